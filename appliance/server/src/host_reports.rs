//! Reads the nodes' reports of what they enforce, which only the leader has in full. Also finds the last change of policy, with which the
//! revision in a report is compared.

use std::collections::BTreeSet;

use appliance_cluster::members::cluster_handle::ClusterHandle;
pub(crate) use appliance_cluster::members::leader_reports::{Hosts, of_leader, received};
use appliance_cluster::records::author;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_registry::stored;
use appliance_resources::host::state::GapKind;
use appliance_storage::{Fatal, Outline, Reader, Revision};

/// A node enforces and reports a change within this time.
const REPORT_TIME_MS: u64 = 10_000;

/// Upper limit for the recent revisions that are searched for the last change of policy.
const REVISIONS_MAX: usize = 1_000;

/// The names of the hosts that have reported local rules.
pub(crate) async fn with_local_rules(cluster: &ClusterHandle) -> Result<BTreeSet<String>, ApiError> {
    let mut names = BTreeSet::new();
    for (id, report) in of_leader(cluster).await?.unwrap_or_default() {
        if report.host_state.is_some_and(|state| state.has_gap(GapKind::LocalRule)) {
            names.extend(cluster.records.host_local(id)?.map(|member| member.value.name));
        }
    }
    Ok(names)
}

/// The revision of the last change of policy that every host should enforce by now, because it is older than [`REPORT_TIME_MS`]. Returns 0
/// if there is no recent one.
pub(crate) fn settled_policy(reader: &Reader) -> u64 {
    let is_settled = |revision| {
        let author = reader.author(revision).ok().flatten();
        author.is_some_and(|author| author::now_ms().abs_diff(author.time) > REPORT_TIME_MS)
    };

    find_recent(reader, is_settled).unwrap_or(0)
}

/// The revision of the last change of policy, or 0. With `--wait`, a command that has nothing to change waits for this revision.
pub(crate) fn last_policy(registry: &Registry) -> Result<u64, Fatal> {
    if let Some(recent) = find_recent(registry.reader(), |_| true) {
        return Ok(recent);
    }

    let history = registry.history();
    for revision in history.revisions()?.into_iter().rev() {
        if history.outline(revision)?.as_ref().is_some_and(is_enforced) {
            return Ok(revision.0);
        }
    }
    Ok(0)
}

fn is_enforced(outline: &Outline) -> bool {
    outline.changes.iter().any(|change| stored::is_enforced(&change.key))
}

/// The newest recent revision that passes `is_wanted` and changes an object that hosts enforce. It reads only the outline of each revision,
/// and not its changes, which can be thousands.
pub(crate) fn find_recent(reader: &Reader, is_wanted: impl Fn(Revision) -> bool) -> Option<u64> {
    let revisions = (reader.compacted().0..=reader.revision().0).rev().take(REVISIONS_MAX).map(Revision);
    let changes_policy =
        |revision: &Revision| reader.outline(*revision).ok().flatten().as_ref().is_some_and(is_enforced);

    revisions.filter(|revision| is_wanted(*revision)).find(changes_policy).map(|revision| revision.0)
}
