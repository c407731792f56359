//! Measures for how long a host has been silent, for ephemeral hosts and for `member remove --silent-for`.
//!
//! A wrong result would remove hosts that work. So this clock never reads the wall clock, and it advances only while hosts could reach the
//! cluster: not without a quorum, not while the node is stopped or suspended, and not while all replicas are silent together.
//!
//! The store has an earlier reading, and each member adds the time that it has counted since. The leader renews that reading each hour,
//! so a restart loses at most an hour, which only delays a removal.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use appliance_dataplane::test_clock;
use appliance_storage::{Key, Op, Revision};
use tokio::time::{Instant, sleep};

use crate::records::record_store::{self, RecordStore, RecordStoreError};
use crate::records::silent_hosts::SilentRecord;
use crate::records::{self, MEMBERS, MemberId, SILENCE_CLOCK, SILENT, author};

const INTERVAL: Duration = Duration::from_secs(1);

/// Upper limit for the time that one step counts. A longer step means that the process did not run.
const STEP_MAX: Duration = Duration::from_secs(5);

/// The leader stores the reading after it has counted this much.
const UNSTORED_MAX: Duration = Duration::from_secs(60 * 60);

/// Clones share their state.
#[derive(Clone, Default)]
pub struct SilenceClock(Arc<Mutex<Counted>>);

/// The time that this member has counted since the stored reading with this revision.
#[derive(Default)]
struct Counted {
    revision: Revision,
    time: Duration,
}

impl SilenceClock {
    /// The current reading, in seconds.
    pub fn now(&self, store: &RecordStore) -> Result<u64, RecordStoreError> {
        let (stored, counted) = self.advance(store, Duration::ZERO)?;

        Ok(stored.saturating_add(counted.as_secs()))
    }

    /// For how many seconds the host of this record has been silent.
    pub fn silence(&self, store: &RecordStore, record: &SilentRecord) -> Result<u64, RecordStoreError> {
        let now = self.now(store)?;

        Ok(record.counted_from.map_or(0, |start| now.saturating_sub(start)))
    }

    /// The write that stores a reading. A transaction that records the start of a silence needs it, or a restart could set the clock back.
    pub fn store_reading(seconds: u64) -> Result<Op, RecordStoreError> {
        record_store::put(Key::from(SILENCE_CLOCK), &seconds)
    }

    /// Counts the time until it is aborted.
    pub(crate) async fn run(self, store: RecordStore, node_name: String) {
        let mut skipped_by_test = Duration::ZERO;
        loop {
            let start = Instant::now();
            sleep(INTERVAL).await;

            let skipped = test_clock::skipped("silence");
            let step = start.elapsed().min(STEP_MAX) + skipped.saturating_sub(skipped_by_test);
            skipped_by_test = skipped_by_test.max(skipped);

            if let Err(error) = self.count(&store, &node_name, step).await {
                tracing::debug!("cannot count the silence of hosts: {error}");
            }
        }
    }

    /// Counts `step` if a host is silent and the cluster is reachable. On the leader, it also stores the reading when that is due.
    async fn count(
        &self,
        store: &RecordStore,
        node_name: &str,
        step: Duration,
    ) -> Result<(), RecordStoreError> {
        if !store.reader().has_any(&Key::from(SILENT)) || !is_reachable(store) {
            return Ok(());
        }

        let (_, counted) = self.advance(store, step)?;
        if counted >= UNSTORED_MAX && store.raft().status().is_leader() {
            let reading = SilenceClock::store_reading(self.now(store)?)?;
            store
                .txn(author::node(node_name, "hosts without a connection"), Vec::new(), vec![reading])
                .await?;
        }
        Ok(())
    }

    /// Counts `step`, and returns the stored reading in seconds with the time counted since. A new stored reading starts the count again.
    fn advance(&self, store: &RecordStore, step: Duration) -> Result<(u64, Duration), RecordStoreError> {
        let mut counted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let stored = store.get_local::<u64>(&Key::from(SILENCE_CLOCK))?;
        let (seconds, revision) =
            stored.map_or((0, Revision::ZERO), |stored| (stored.value, stored.revision));

        if counted.revision != revision {
            *counted = Counted { revision, time: Duration::ZERO };
        }
        counted.time += step;
        Ok((seconds, counted.time))
    }
}

/// Whether a host that works could reach the cluster now.
fn is_reachable(store: &RecordStore) -> bool {
    let status = store.raft().status();
    let count_replicas = |prefix: &str| {
        let keys = store.reader().keys(&Key::from(prefix));
        let ids = keys.iter().filter_map(|key| records::id_of(key)?.parse::<MemberId>().ok());
        ids.filter(|id| !status.is_in_group(id.0)).count()
    };

    // The voters can keep their quorum while the link between them and all devices is down.
    let silent = count_replicas(SILENT);
    let is_cut_off = silent > 1 && silent >= count_replicas(MEMBERS);

    status.has_quorum() && !is_cut_off
}
