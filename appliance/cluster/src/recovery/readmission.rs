//! Lets a host that its cluster does not admit keep asking. Both sides then have an alarm, and the host joins as soon as an operator has
//! approved it.
//!
//! This concerns a host that a restored snapshot lacks, and one that was removed while it was away. A host that was connected at its
//! removal does not ask, because the operator has retired it on purpose.

use std::path::Path;
use std::time::Duration;

use appliance_consensus::{Raft, Status};
use appliance_dataplane::test_clock;
use appliance_resources::Message;
use tokio::time::{Instant, sleep, timeout};

use crate::data_dir::files::{self, FileError};
use crate::data_dir::node_identity::NodeIdentity;
use crate::data_dir::{layout, left_open};
use crate::members::cluster_handle::ClusterHandle;
use crate::records::MemberId;
use crate::recovery::quorum_probe::{self, Found};
use crate::recovery::reseed;

/// The name of the alarm on the host.
pub const ALARM: &str = "not admitted";

/// A member counts as away after this time without a quorum. A shorter time would include each removal, which ends the connection a moment
/// before the member learns the reason.
const AWAY_AFTER: Duration = Duration::from_secs(10);

/// The pause between two requests is half of the time since the first one, within these limits.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// Waits for the removal of this member, and returns whether the member was away at that time.
pub async fn was_away_at(removal: impl Future<Output = ()>, raft: &Raft) -> bool {
    let mut is_away = true;
    let follow_contact = async {
        while raft.wait_status(Status::has_quorum).await.is_some() {
            is_away = false;
            raft.wait_status(|status| !status.has_quorum()).await;
            is_away = timeout(AWAY_AFTER, raft.wait_status(Status::has_quorum)).await.is_err();
        }
        std::future::pending().await
    };

    tokio::select! {
        () = removal => {}
        () = follow_contact => {}
    }
    is_away
}

/// Notes that this member was removed while it was away.
pub fn note_removal(data_dir: &Path, member: MemberId) -> Result<(), FileError> {
    files::write_json(&data_dir.join(layout::REMOVED_WHILE_AWAY), &member)
}

/// Runs on a removed node. If the node was away at its removal, this asks the members until one admits it.
pub async fn run(cluster: ClusterHandle, identity: NodeIdentity) {
    let noted = files::read_json(&cluster.data_dir.join(layout::REMOVED_WHILE_AWAY));
    if !noted.is_ok_and(|member| member == Some(cluster.member)) {
        return;
    }

    let first_request = Instant::now();
    loop {
        let found = quorum_probe::find_approval(&cluster.data_dir, &identity).await;
        if follow(&cluster, found, "admits this host again") {
            return;
        }
        pause(first_request).await;
    }
}

/// The notice of a removed host about its removal. `None` if an alarm with the cluster's own refusal explains it already, or if the host
/// has left with `leave --open`.
pub fn describe_removal(cluster: &ClusterHandle) -> Option<Message> {
    let is_explained = !cluster.alarms.messages_of(ALARM).is_empty() || left_open::is_set(&cluster.data_dir);
    let removal = Message::from(
        "the cluster has removed this host, so it keeps its last rules. With a new token, it can join again: ",
    );

    (cluster.removed && !is_explained).then(|| removal.ctl("join HOST:PORT --token TOKEN"))
}

/// Raises the alarm for a refusal, or joins through the member that was found. Returns whether the node restarts for that.
pub(super) fn follow(cluster: &ClusterHandle, found: Found, event: &str) -> bool {
    match found {
        Found::Nothing => {}
        Found::Refusal(reason) => cluster.alarms.raise(ALARM, reason),
        Found::Member(member) => {
            let reason = format!("{member} {event}, and this node joins it");
            match reseed::request(&cluster.data_dir, &reason) {
                Ok(()) => {
                    cluster.restart.request(reason);
                    return true;
                }
                Err(error) => tracing::error!("cannot join the cluster of {member}: {error}"),
            }
        }
    }
    false
}

/// Waits until the next request is due.
pub(super) async fn pause(first_request: Instant) {
    sleep_unless_skipped((first_request.elapsed() / 2).clamp(PAUSE_MIN, PAUSE_MAX)).await;
}

/// Sleeps for `pause`. A test can shorten that to one second.
pub(super) async fn sleep_unless_skipped(pause: Duration) {
    sleep(pause.saturating_sub(test_clock::skipped("search")).max(Duration::from_secs(1))).await;
}
