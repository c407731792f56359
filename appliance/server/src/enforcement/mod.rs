//! Decides which hosts do not yet enforce a change that can affect them. This serves the tick that `ctl` shows after a command, `--wait`
//! and traces.
//!
//! `standing` says up to which revision each host is known to be up to date, and why it is no further. `missed_changes` searches the
//! history after that revision.
//!
//! A host is *silent* while it has no connection to the leader. [`silence_recorder`] stores the revision of each silent host, for the other
//! members and later leaders. [`last_report`] passes a host's revision on when its node stops, and `copied_reports` saves the reports from
//! a crash of the leader.

mod copied_reports;
pub mod last_report;
mod missed_changes;
pub mod silence_recorder;
mod standing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::SILENT;
use appliance_protocol::enforcement::{Enforcement, EnforcementQuery, LagCause, LaggingHost};
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::compact::CompactSort;
use appliance_resources::host::state::GapKind;
use appliance_storage::Key;
use http::StatusCode;

use self::standing::Standing;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::options::enforcement_query;
use crate::response::json;

/// `GET /cluster/enforcement`.
pub(crate) async fn get(api: &Api, call: &Call<'_>) -> Answer {
    let query = enforcement_query(call.query)?;
    let reader = api.registry.reader();

    // The client may have written through another member.
    if query.revision > Some(reader.revision().0) {
        api.cluster().records.catch_up().await?;
    }

    let query = EnforcementQuery { revision: query.revision.or(Some(reader.revision().0)), ..query };
    let hosts = if query.only_silent {
        standing::of_known_problems(api)?
    } else {
        standing::of_members(api, |_| true).await?
    };
    Ok(json(StatusCode::OK, &decide(&api.registry, hosts, query).await?))
}

/// Those of these hosts that lack any change which can affect them. This needs no quorum.
pub(crate) async fn lagging_among(api: &Api, names: &BTreeSet<String>) -> Result<Vec<LaggingHost>, ApiError> {
    let query = EnforcementQuery {
        revision: Some(api.registry.reader().revision().0),
        ..EnforcementQuery::default()
    };
    let hosts = standing::of_members(api, |name| names.contains(name)).await?;
    Ok(decide(&api.registry, hosts, query).await?.lagging)
}

/// The names of the hosts that this node knows to be down, so that a request need not wait for them.
pub(crate) fn silent_hosts(cluster: &ClusterHandle) -> Result<BTreeSet<String>, ApiError> {
    Ok(standing::of_silent(cluster)?.into_iter().map(|host| host.lag.name).collect())
}

/// Whether this node knows of a host that is silent, too old, or unable to save its rules. Each response to `ctl` carries this flag, so the
/// function reads only memory.
pub(crate) fn knows_problem(api: &Api) -> bool {
    let ClusterHandle { records, reports, .. } = api.cluster();
    let is_reported = reports.has_disconnected() || reports.has_gap(GapKind::Unsaved);

    records.reader().has_any(&Key::from(SILENT))
        || !api.options.report.borrow().save_problems.is_empty()
        || !standing::too_old(api.cluster()).is_empty()
        || (is_reported && records.raft().status().is_leader())
}

/// Builds the response to `query` from the known state of `hosts`.
async fn decide(
    registry: &Registry,
    hosts: Vec<Standing>,
    query: EnforcementQuery,
) -> Result<Enforcement, ApiError> {
    let revision = query.revision.unwrap_or(registry.reader().revision().0);

    // Search the changes that each host lacks. With `query.after`, only those after that revision count.
    let mut behind = hosts.clone();
    behind.retain(|host| host.up_to_date < Some(revision));
    for host in &mut behind {
        host.up_to_date = host.up_to_date.max(query.after);
    }
    let mut lagging = missed_changes::affected(registry, behind, revision).await?;

    // A host that has received the change can still refuse its objects.
    let mut missing_modules = BTreeMap::new();
    for host in &hosts {
        let Some(after) = query.after else { break };
        let refused = host.refused_changes(registry.reader(), after, revision)?;
        if !refused.is_empty() {
            lagging.push(LaggingHost { cause: LagCause::Refuses, ..host.lag.clone() });
        }

        let mut gaps = host.missing_modules.clone();
        gaps.retain(|gap| refused.iter().any(|key| key.ends_with(&format!("/{}", gap.name))));
        if !gaps.is_empty() {
            missing_modules.insert(host.lag.name.clone(), gaps);
        }
    }
    lagging.compact_sort_by(|one, other| one.name.cmp(&other.name));
    lagging.dedup_by(|one, other| one.name == other.name);

    // The affected hosts that cannot save their rules for the next boot.
    let unsaved = hosts.iter().filter(|host| host.is_unsaved);
    let unsaved = unsaved.map(|host| Standing { up_to_date: query.after, ..host.clone() });
    let unsaved = missed_changes::affected(registry, unsaved.collect(), revision).await?;
    let unsaved = BTreeSet::from_iter(unsaved.into_iter().map(|host| host.name));

    // If some hosts lag, count the affected hosts that do enforce the change.
    let mut enforcing = 0;
    if query.after.is_some() && !query.only_silent && !lagging.is_empty() {
        let before_change = hosts.into_iter().map(|host| Standing { up_to_date: query.after, ..host });
        let concerned = missed_changes::affected(registry, before_change.collect(), revision).await?;
        enforcing = concerned.len().saturating_sub(lagging.len());
    }
    Ok(Enforcement { revision, lagging, enforcing, unsaved: Vec::from_iter(unsaved), missing_modules })
}
