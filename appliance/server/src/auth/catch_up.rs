//! Fetches the newest records before the node refuses a credential.
//!
//! Anybody can send invalid credentials, and each catch-up costs a round trip to a majority of the voters. So concurrent requests share
//! one catch-up, and the rate of catch-ups is limited.

use std::time::Duration;

use appliance_cluster::records::record_store::RecordStore;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// How long a request waits for the records.
const TIME_LIMIT: Duration = Duration::from_secs(3);

/// The pause before each catch-up, which limits their rate.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct CatchUp {
    /// When the last finished catch-up began. The lock is held during a catch-up.
    last_start: Mutex<Option<Instant>>,
}

impl CatchUp {
    /// Waits until this node has all records that the leader has now. If that is not possible, the local records must do.
    pub(super) async fn wait(&self, records: &RecordStore) {
        if records.raft().status().has_quorum() {
            let _ = timeout(TIME_LIMIT, self.share(records.catch_up())).await;
        }
    }

    /// Runs `catch_up`, unless another request runs one that begins after this call.
    async fn share(&self, catch_up: impl Future) {
        let arrival = Instant::now();
        let mut last_start = self.last_start.lock().await;
        if *last_start > Some(arrival) {
            return;
        }

        sleep(PAUSE).await;
        let start = Instant::now();
        catch_up.await;
        *last_start = Some(start);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_catch_up_only_if_it_begins_after_them() {
        let shared = CatchUp::default();
        let runs = Cell::new(0);
        let request = async |delay: Duration| {
            let catch_up = async {
                sleep(10 * PAUSE).await;
                runs.set(runs.get() + 1);
            };

            sleep(delay).await;
            shared.share(catch_up).await;
            runs.get()
        };

        let runs_before_response =
            join_all([Duration::ZERO, PAUSE / 2, 2 * PAUSE, 3 * PAUSE].map(request)).await;

        assert_eq!(runs_before_response, [1, 1, 2, 2]);
    }
}
