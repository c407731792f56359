//! Reads the nodes' reports of what they enforce, which only the leader has in full. Also finds the last change of policy, with which the
//! revision in a report is compared.

use std::collections::BTreeSet;

use appliance_cluster::members::cluster_handle::ClusterHandle;
pub(crate) use appliance_cluster::members::leader_reports::{Hosts, of_leader, received};
use appliance_cluster::records::author;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::host::state::GapKind;

/// A node enforces and reports a change within this time.
const REPORT_TIME_MS: u64 = 10_000;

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
pub(crate) fn settled_policy(registry: &Registry) -> u64 {
    let is_settled = |revision| {
        let author = registry.reader().author(revision).ok().flatten();
        author.is_some_and(|author| author::now_ms().abs_diff(author.time) > REPORT_TIME_MS)
    };

    registry.history().recent_enforced(&is_settled).unwrap_or(0)
}
