//! Checks after a write whether the hosts enforce it. If they do not, the outcome of the command gets the reason, and its result is shown
//! without the *tick* (✓).
//!
//! An everyday command waits a moment for the hosts. A command of calicoctl, such as `apply`, has no tick. It asks only if the node has said in
//! its last response that it knows of a problem, such as a host that is down.

use std::time::Duration;

use appliance_protocol::enforcement::{Enforcement, EnforcementQuery};
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::error::ClientError;
use crate::facts::lagging::NotInForce;
use crate::response::decode;

/// How long a command waits for its tick. The build of `make run` and of the tests is not optimised, so it gets more time.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 20 } else { 2 });

/// The pause between two requests grows with the time of waiting, because most changes need only milliseconds.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(250);

/// Checks the changes that the command has stored. A command that has stored none may repeat an earlier one, so then all changes count.
pub(crate) async fn check_command(client: &Client) {
    check(client, of_command(client)).await;
}

/// The query for the revisions that the command has written. If they are unknown, the query covers all changes.
pub(super) fn of_command(client: &Client) -> EnforcementQuery {
    let stored = client.outcome().record().stored.clone();
    match stored {
        Some(revisions) if !client.has_lost_response() => between(*revisions.start(), *revisions.end()),
        _ => EnforcementQuery::default(),
    }
}

/// Checks the revision that has begun or ended a trial.
pub(crate) async fn check_revision(client: &Client, revision: u64) {
    check(client, between(revision, revision)).await;
}

/// Why the revision that has ended a trial is not in force everywhere. The outcome stays as it is.
pub(crate) async fn wait_for_revision(client: &Client, revision: u64) -> Option<NotInForce> {
    let _activity = client.progress().begin("waiting until the hosts have reverted");
    poll(between(revision, revision), async |query| ask(client, query).await).await
}

fn between(first: u64, last: u64) -> EnforcementQuery {
    EnforcementQuery { after: first.checked_sub(1), revision: Some(last), only_silent: false }
}

async fn check(client: &Client, query: EnforcementQuery) {
    let waits = client.outcome().record().waits_for_hosts;
    if !waits && !client.has_silent_hosts() {
        return;
    }

    let _activity = client.progress().begin("waiting until the hosts enforce the change");
    let query = EnforcementQuery { only_silent: !waits, ..query };
    let not_in_force = poll(query, async |query| ask_and_note(client, query).await).await;
    client.outcome().record().missing = not_in_force;
}

/// Repeats the query while a lagging host may catch up soon, at most for `TIME_LIMIT`. Returns `None` if the changes are in force.
async fn poll(
    mut query: EnforcementQuery,
    mut ask: impl AsyncFnMut(EnforcementQuery) -> Result<Enforcement, ClientError>,
) -> Option<NotInForce> {
    let started = Instant::now();
    let mut last = None;
    let polling = async {
        while let Ok(response) = ask(query).await {
            // Keep asking for the same revision. While other changes keep arriving, a host would never have the newest one.
            query.revision = Some(response.revision);

            if !last.insert(response).lagging.iter().any(|host| host.cause.may_end_soon()) {
                break;
            }
            sleep(pause_after(started.elapsed())).await;
        }
    };
    let _ = timeout(TIME_LIMIT, polling).await;

    match last {
        None => Some(NotInForce::Unknown),
        Some(enforcement) if enforcement.lagging.is_empty() => None,
        Some(enforcement) if query.after.is_some() => Some(NotInForce::Change(enforcement)),
        Some(enforcement) => Some(NotInForce::Earlier(enforcement.lagging)),
    }
}

pub(super) fn pause_after(waited: Duration) -> Duration {
    (waited / 4).clamp(POLL_MIN, POLL_MAX)
}

async fn ask_and_note(client: &Client, query: EnforcementQuery) -> Result<Enforcement, ClientError> {
    let response = ask(client, query).await?;

    client.outcome().record().unsaved.clone_from(&response.unsaved);
    Ok(response)
}

pub(super) async fn ask(client: &Client, query: EnforcementQuery) -> Result<Enforcement, ClientError> {
    decode(&client.get_without_retry(&query.path()).await?)
}

#[cfg(test)]
mod tests {
    use appliance_protocol::enforcement::LagCause::{self, Behind, Disarmed, KeepsRules, Silent};
    use appliance_protocol::enforcement::LaggingHost;

    use super::*;

    fn lagging(causes: &[LagCause]) -> Enforcement {
        let host =
            |cause: &LagCause| LaggingHost { name: "h".to_owned(), cause: *cause, silent_seconds: None };
        Enforcement { revision: 7, lagging: causes.iter().map(host).collect(), ..Enforcement::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn command_waits_only_for_hosts_that_can_follow_and_only_until_the_limit() {
        let cases: [(&[LagCause], &[LagCause], Duration); 4] = [
            (&[Silent, Disarmed, KeepsRules], &[Silent, Disarmed, KeepsRules], Duration::ZERO),
            (&[Silent, Behind], &[Silent], POLL_MIN),
            (&[Behind], &[], POLL_MIN),
            (&[Behind], &[Behind], TIME_LIMIT),
        ];
        for (first, later, time) in cases {
            let started = Instant::now();
            let mut next = first;
            let result =
                poll(between(7, 7), async |_| Ok(lagging(std::mem::replace(&mut next, later)))).await;

            let expected = if later.is_empty() { None } else { Some(NotInForce::Change(lagging(later))) };
            assert_eq!((result, started.elapsed()), (expected, time), "{first:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_hangs_or_fails_gives_no_tick() {
        let started = Instant::now();
        let hanging = poll(between(7, 7), async |_| std::future::pending().await).await;
        let failing = poll(between(7, 7), async |_| Err(ClientError::ConnectionLost(String::new()))).await;

        assert_eq!([hanging, failing], [Some(NotInForce::Unknown), Some(NotInForce::Unknown)]);
        assert_eq!(started.elapsed(), TIME_LIMIT);
    }
}
