//! The *standing* of a host: the revision that it is known to enforce, and why it is no further.
//!
//! The standing comes from the host's last report to the leader and, if the host has lost its connection, from its `SilentRecord` in the
//! store.

use std::collections::BTreeSet;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::silent_hosts::{self, SilentRecord};
use appliance_cluster::records::{self, MemberId, MemberRecord, author, feature_level};
use appliance_cluster::status::node_reports::{HostStatus, refused_keys};
use appliance_protocol::enforcement::{LagCause, LaggingHost};
use appliance_registry::error::ApiError;
use appliance_resources::host::state::{Gap, GapKind, HostState};
use appliance_resources::{EnforcementState, MissingModule, NodeReportStatus};
use appliance_storage::{Fatal, Key, Reader};
use tokio::sync::watch;

use crate::api::Api;
use crate::host_reports::{self, Hosts};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Standing {
    /// Up to this revision, the host enforces every change that can affect it. `None` if no such revision is known.
    pub(super) up_to_date: Option<u64>,
    /// What a client is told if a later change can affect the host.
    pub(super) lag: LaggingHost,
    /// The keys of the objects that the host has, but does not enforce.
    pub(super) refused: Vec<String>,
    /// The reported gaps in the host's protection whose cause is a missing kernel module.
    pub(super) missing_modules: Vec<Gap>,
    /// Whether the host cannot save its rules for the next boot.
    pub(super) is_unsaved: bool,
}

impl Standing {
    pub(super) fn new(
        name: &str,
        report: Option<&HostStatus>,
        record: Option<&SilentRecord>,
        now_ms: u64,
    ) -> Standing {
        let recorded = record.and_then(|record| record.up_to_date);
        let gaps = || report.iter().flat_map(|report| &report.host_state).flat_map(|state| &state.gaps);
        let standing = |cause, up_to_date, silent_ms: Option<u64>| Standing {
            up_to_date,
            refused: report.map(|report| report.refused.clone()).unwrap_or_default(),
            missing_modules: gaps().filter(|gap| gap.kind == GapKind::MissingModule).cloned().collect(),
            is_unsaved: report.is_some_and(is_unsaved),
            lag: LaggingHost {
                name: name.to_owned(),
                cause,
                silent_seconds: silent_ms.map(|time| time / 1_000),
            },
        };

        match (report, record) {
            (Some(report), _) if report.connected => standing(cause(report), enforced(report), None),
            (Some(report), _) => {
                let up_to_date = enforced(report).map(|revision| revision.max(recorded.unwrap_or(0)));
                standing(LagCause::Silent, up_to_date, Some(report.age_ms))
            }
            (None, Some(record)) => standing(
                LagCause::Silent,
                recorded,
                record.since_ms.and_then(|since| now_ms.checked_sub(since)),
            ),
            (None, None) => standing(LagCause::Unknown, None, None),
        }
    }

    /// The keys of the refused objects that were written after the revision `after`, and up to `last`.
    pub(super) fn refused_changes(&self, reader: &Reader, after: u64, last: u64) -> Result<Vec<&str>, Fatal> {
        // A host that is behind reports about an older version of the object.
        let last = last.min(self.up_to_date.unwrap_or(0));

        let mut keys = Vec::new();
        for key in &self.refused {
            let written = reader.get(&Key::from(key.clone()))?.map(|record| record.mod_revision.0);
            if written.is_some_and(|revision| after < revision && revision <= last) {
                keys.push(key.as_str());
            }
        }
        Ok(keys)
    }
}

/// The members with a wanted name. The leader is asked unless only this host is wanted.
pub(super) async fn of_members(
    api: &Api,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Standing>, ApiError> {
    let cluster = api.cluster();
    let mut members = cluster.records.members_local()?;
    members.retain(|member| is_wanted(&member.name));

    let mut reports = Hosts::new();
    if members.iter().any(|member| member.id != cluster.member) {
        reports = host_reports::of_leader(cluster).await?.unwrap_or_default();
    }
    reports.insert(cluster.member, own_status(cluster, &api.options.report));

    // A member is contested if a node has seen two machines with its id. Only connected nodes count, because a node without a connection
    // cannot withdraw what it has reported.
    let connected = reports.values().filter(|report| report.connected);
    let contested: BTreeSet<&String> = connected.flat_map(|report| &report.contested_members).collect();

    let silent = silent_hosts::all(&cluster.records)?;
    let too_old = too_old(cluster);
    let now_ms = author::now_ms();
    let standing = |MemberRecord { id, name, .. }: &MemberRecord| {
        let mut standing = Standing::new(name, reports.get(id), silent.get(id), now_ms);
        if too_old.contains(id) && !matches!(standing.lag.cause, LagCause::Disabled | LagCause::Disarmed) {
            standing.lag.cause = LagCause::TooOld;
        }
        if contested.contains(&id.to_string()) {
            standing.up_to_date = None;
            standing.lag.cause = LagCause::Contested;
        }
        standing
    };
    Ok(members.iter().map(standing).collect())
}

/// The members that this node knows to be down, without a request to the leader.
pub(super) fn of_silent(cluster: &ClusterHandle) -> Result<Vec<Standing>, ApiError> {
    let silent = silent_hosts::all(&cluster.records)?;
    let is_leader = cluster.records.raft().status().is_leader();
    let reports = if is_leader { host_reports::received(cluster) } else { Hosts::new() };

    let mut ids = BTreeSet::from_iter(silent.keys().chain(reports.keys()));
    ids.retain(|id| **id != cluster.member && reports.get(id).is_none_or(|report| !report.connected));

    let mut hosts = Vec::new();
    for id in ids {
        if let Some(member) = cluster.records.get_local::<MemberRecord>(&records::member_key(*id))? {
            hosts.push(Standing::new(&member.value.name, reports.get(id), silent.get(id), author::now_ms()));
        }
    }
    Ok(hosts)
}

/// The silent members, and the connected ones with a problem that this node knows of without a request to the leader.
pub(super) fn of_known_problems(api: &Api) -> Result<Vec<Standing>, ApiError> {
    let cluster = api.cluster();
    let mut hosts = of_silent(cluster)?;

    let is_leader = cluster.records.raft().status().is_leader();
    let mut reports = if is_leader { host_reports::received(cluster) } else { Hosts::new() };
    reports.insert(cluster.member, own_status(cluster, &api.options.report));

    // Add the hosts that cannot save their rules.
    for (id, report) in reports.iter().filter(|(_, report)| is_unsaved(report)) {
        if let Some(member) = cluster.records.get_local::<MemberRecord>(&records::member_key(*id))? {
            // The client does not wait for a connected host, so that host counts as up to date.
            let standing = Standing::new(&member.value.name, Some(report), None, author::now_ms());
            hosts.push(Standing { up_to_date: Some(u64::MAX), ..standing });
        }
    }

    // Add the hosts that are too old. This cause replaces any other of the same host.
    for id in too_old(cluster) {
        if let Some(member) = cluster.records.get_local::<MemberRecord>(&records::member_key(id))? {
            let mut standing = Standing::new(&member.value.name, reports.get(&id), None, author::now_ms());
            if standing.lag.cause != LagCause::Disabled {
                standing.lag.cause = LagCause::TooOld;
                hosts.retain(|host| host.lag.name != standing.lag.name);
                hosts.push(standing);
            }
        }
    }
    Ok(hosts)
}

/// The members that do not support the feature level of the cluster. The record of this node can be that of its previous version.
pub(super) fn too_old(cluster: &ClusterHandle) -> BTreeSet<MemberId> {
    let mut members = cluster.reports.too_old();

    members.remove(&cluster.member);
    if feature_level::is_too_old(cluster.records.reader()) {
        members.insert(cluster.member);
    }
    members
}

fn is_unsaved(report: &HostStatus) -> bool {
    report.connected && report.host_state.as_ref().is_some_and(|state| state.has_gap(GapKind::Unsaved))
}

/// The report of this host, read locally because this node knows it earlier than the leader does. Its gaps are limited to failed saves and
/// missing kernel modules.
pub(super) fn own_status(cluster: &ClusterHandle, report: &watch::Receiver<NodeReportStatus>) -> HostStatus {
    let report = report.borrow();
    let mut gaps = report.save_problems.clone();
    gaps.extend(report.missing_modules.iter().map(MissingModule::gap));

    HostStatus {
        state: report.state,
        revision: report.revision,
        connected: true,
        host_state: Some(HostState { gaps, ..HostState::default() }),
        lost_changes: report.lost_changes.clone(),
        contested_members: cluster.reports.contested(),
        refused: refused_keys(&report.refusals, &report.endpoints),
        ..HostStatus::default()
    }
}

/// The revision that the kernel of a host has.
pub(super) fn enforced(report: &HostStatus) -> Option<u64> {
    (report.state == EnforcementState::Enforcing && report.lost_changes.is_none()).then_some(report.revision)
}

/// Why a connected host lacks a change, if it does.
pub(super) fn cause(report: &HostStatus) -> LagCause {
    match report.state {
        EnforcementState::Disabled => LagCause::Disabled,
        EnforcementState::Disarmed => LagCause::Disarmed,
        _ if report.lost_changes.is_some() => LagCause::KeepsRules,
        EnforcementState::Failed => LagCause::Failing,
        EnforcementState::Enforcing | EnforcementState::WaitingForSync => LagCause::Behind,
    }
}
