//! Each voter copies from the leader which revision each host enforces, in case it becomes the next leader.
//!
//! The reports are only in the leader's memory, and are lost when it crashes. Without the copy, the crashed leader would count as behind
//! until it returns. A voter asks only after a change other than a ban, so neither an idle cluster nor a stream of bans causes traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::MemberId;
use appliance_protocol::enforcement::LagCause;
use appliance_registry::bans;
use appliance_registry::history::History;
use appliance_resources::compact::CollectMap;
use appliance_storage::{Reader, Revision};
use tokio::sync::watch;
use tokio::time::sleep;

use super::standing::{cause, enforced};
use crate::host_reports::{self, Hosts};

/// The hosts get this time to enforce a change before the voter asks the leader. The delay doubles with each further request, until the
/// copy is current.
const DELAY_MIN: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The pause after a response, for each host in it. It limits the traffic in a large cluster.
const PAUSE_PER_HOST: Duration = Duration::from_millis(50);

/// The revision that each host has enforced at the time of the copy.
pub(super) type Revisions = BTreeMap<MemberId, u64>;

/// Keeps the copy current, until the store stops.
pub(super) async fn run(cluster: &ClusterHandle, copy: watch::Sender<Revisions>) {
    let reader = cluster.records.reader();
    let history = History::new(reader.clone());

    // The last revision for which no further copy is needed.
    let mut covered = 0;
    let mut delay = DELAY_MIN;

    loop {
        cluster.records.raft().until_in_group().await;
        let applied = reader.applied_index();
        let revision = reader.revision().0;

        // Skip the revisions that change only bans. If no other revision is left, or if this member needs no copy, wait for the next entry.
        let is_follower = followed_leader(cluster).is_some();
        while is_follower && covered < revision && has_only_bans(reader, Revision(covered + 1)) {
            covered += 1;
        }

        if covered >= revision || !is_follower {
            delay = DELAY_MIN;
            if reader.wait_applied(applied + 1).await.is_err() {
                return;
            }
            continue;
        }

        let last_change = history.recent_enforced(&|_| true);
        sleep(delay).await;
        if delay == DELAY_MAX {
            // This is the last attempt for these changes.
            covered = revision;
        }
        delay = DELAY_MAX.min(2 * delay);

        let Some((leader, hosts)) = ask_leader(cluster).await else { continue };

        copy.send_replace(
            hosts.iter().filter_map(|(id, report)| Some((*id, enforced(report)?))).collect_map(),
        );

        // The copy is current if the leader's own report has the last change, or lacks it for a reason that waiting does not remove.
        let is_current = hosts
            .get(&leader)
            .is_some_and(|report| cause(report) != LagCause::Behind || enforced(report) >= last_change);
        if is_current {
            tracing::debug!(revision, "copied the reports of the leader");
            covered = revision;
        }
        sleep(PAUSE_PER_HOST * hosts.len() as u32).await;
    }
}

/// Fetches the leader's reports. Returns `None` if the leader does not respond, or has changed meanwhile: a new leader lacks the previous
/// leader's report.
async fn ask_leader(cluster: &ClusterHandle) -> Option<(MemberId, Hosts)> {
    let leader = followed_leader(cluster)?;
    let hosts = host_reports::of_leader(cluster).await.ok()??;

    (followed_leader(cluster) == Some(leader)).then_some((leader, hosts))
}

/// The leader, if this member can succeed it and can then store what it knows.
fn followed_leader(cluster: &ClusterHandle) -> Option<MemberId> {
    let status = cluster.records.raft().status();
    let can_succeed = status.voters.contains(&status.node_id) && !status.is_leader();

    status.leader.filter(|_| can_succeed).map(MemberId)
}

fn has_only_bans(reader: &Reader, revision: Revision) -> bool {
    let Ok(Some(outline)) = reader.outline(revision) else { return false };

    outline.changes.iter().all(|change| bans::records::has_owner(&change.key))
}
