//! Reads the NodeReports, in which each node says what it enforces, and lists the objects that are stored but not enforced.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

use appliance_protocol::OpenEnum;
use appliance_protocol::problem::{Problem, ProblemKind};
use appliance_protocol::status::{ClusterStatus, MemberStatus};
use appliance_resources::compact::CompactSort;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{
    EndpointReport, EndpointState, EnforcementState, Kind, NodeReportStatus, ResourceKey, TrialReport,
    TrialState, UncoveredInterface,
};
use serde::Deserialize;
use serde_json::Value;

use crate::object;
use crate::output::first_names;

/// A `NodeReportStatus` that also accepts the unknown states of newer nodes. The fields with a state are declared again here with an
/// `OpenEnum`, and `Deref` gives access to all others.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    #[serde(skip)]
    pub(crate) node: String,
    pub(crate) state: OpenEnum<EnforcementState>,
    pub(crate) endpoints: Vec<EndpointEntry>,
    pub(crate) trial: Option<WithOpenState<TrialReport, TrialState>>,
    #[serde(flatten)]
    pub(super) rest: NodeReportStatus,
}

/// A part of a report whose `state` can be unknown to this version. `Deref` gives access to its other fields.
#[derive(Deserialize)]
pub(crate) struct WithOpenState<Part, State> {
    #[serde(default = "OpenEnum::default")]
    pub(crate) state: OpenEnum<State>,
    #[serde(flatten)]
    rest: Part,
}

/// What a node reports about an endpoint.
pub(crate) type EndpointEntry = WithOpenState<EndpointReport, EndpointState>;

impl NodeReport {
    /// Reads a NodeReport. An unreadable status has no state, so the node does not count as enforcing.
    pub(crate) fn read(report: &Value) -> NodeReport {
        let status = NodeReport::deserialize(&report["status"]).unwrap_or_default();
        NodeReport { node: object::name(report).to_string(), ..status }
    }

    pub(crate) fn read_list(list: &Value) -> Vec<NodeReport> {
        object::items(list).iter().map(NodeReport::read).collect()
    }

    /// Whether the node does not support the feature level of the cluster. Such a node refuses the ClusterInformation, also in earlier
    /// releases.
    pub(super) fn is_too_old(&self) -> bool {
        self.refusals.iter().any(|refusal| refusal.kind == Kind::ClusterInformation.name())
    }
}

impl Deref for NodeReport {
    type Target = NodeReportStatus;

    fn deref(&self) -> &NodeReportStatus {
        &self.rest
    }
}

impl<Part, State> Deref for WithOpenState<Part, State> {
    type Target = Part;

    fn deref(&self) -> &Part {
        &self.rest
    }
}

impl EndpointEntry {
    pub(crate) fn id(&self) -> String {
        object_id(&self.kind, self.namespace.as_deref(), &self.name)
    }
}

/// A reported object, in calicoctl's notation.
pub(crate) fn object_id(kind: &str, namespace: Option<&str>, name: &str) -> String {
    match namespace {
        None | Some("") => format!("{kind}({name})"),
        Some(namespace) => format!("{kind}({namespace}/{name})"),
    }
}

/// An object that a node does not enforce as written.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NotEnforced {
    /// In calicoctl's notation: `HostEndpoint(endpoint1)`.
    pub(crate) object: String,
    node: String,
    reason: String,
    /// Whether it is the endpoint of `protect` for a host that is no member, usually after its removal.
    is_left_over: bool,
}

impl NotEnforced {
    /// The entry for an endpoint whose node is not a member, so that no node reports it.
    pub(crate) fn without_member(object: String, endpoint: &Value) -> NotEnforced {
        let node = node_of(endpoint);

        NotEnforced {
            is_left_over: object == endpoint_key(node).to_string(),
            object,
            node: node.to_string(),
            reason: "the cluster has no member with this name".to_string(),
        }
    }

    /// The reason, if this entry is about the given object on the given node.
    pub(crate) fn reason_for(&self, object: &str, node: &str) -> Option<&str> {
        (self.object == object && self.node == node).then_some(&self.reason)
    }
}

impl fmt::Display for NotEnforced {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} on {}: {}", self.object, self.node, self.reason)
    }
}

/// How many nodes a line names. It only counts the others.
const NODES_MAX: usize = 3;

/// One problem for each object and reason, with the nodes.
pub(crate) fn problems(found: &[NotEnforced], status: &ClusterStatus) -> Vec<Problem> {
    let mut groups: BTreeMap<(&str, &str), Vec<&NotEnforced>> = BTreeMap::new();
    for one in found {
        groups.entry((&one.object, &one.reason)).or_default().push(one);
    }

    let line = |group: &[&NotEnforced]| {
        let NotEnforced { object, node, reason, is_left_over } = group[0];
        let nodes = first_names(group.iter().map(|one| &one.node), NODES_MAX);
        let line = format!("{object} on {nodes}: {reason}");
        if !is_left_over {
            return line;
        }

        // For a host that is no member, say how to let it join or how to remove its rules.
        let not_returned = status.not_returned.iter().find(|host| host.name == *node);
        let command = format!("appliance token create --node-name {node}");
        let is_restricted = not_returned.map(|host| &host.restricted).or(status.was_restricted.get(node));
        let token = match is_restricted {
            Some(true) => format!("`{command} --restricted`"),
            Some(false) => format!("`{command}`"),
            None => format!(
                "`{command} --restricted`, without the last flag only if it may administer the cluster"
            ),
        };
        let remedy = format!(
            "To let it join: {token}. Only if it will never return: `appliance member remove {node} --purge`"
        );
        let problem = format!(
            "the current rules for {node}, because {node} must first join this cluster. If it still runs, it may have its old rules"
        );
        format!("{problem}. {remedy}")
    };
    let problem = |group: Vec<&NotEnforced>| {
        let hosts = group.iter().map(|one| &one.node);
        Problem::new(ProblemKind::NotEnforced, hosts, format!("Not enforced: {}", line(&group)))
    };
    groups.into_values().map(problem).collect()
}

/// The endpoints in the state `error`, and the objects that a node refused. Each object is listed once for each node.
pub(crate) fn not_enforced(reports: &[NodeReport]) -> Vec<NotEnforced> {
    let mut found = Vec::new();
    for report in reports {
        let failed = report.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Error);
        let failed = failed.map(|endpoint| (endpoint.id(), &endpoint.reason));
        let refused = report
            .refusals
            .iter()
            .map(|refusal| (object_id(&refusal.kind, None, &refusal.name), &refusal.reason));
        for (object, reason) in failed.chain(refused) {
            found.push(NotEnforced {
                object,
                node: report.node.clone(),
                reason: reason.clone(),
                is_left_over: false,
            });
        }
    }
    found.compact_sort();
    found.dedup_by(|a, b| (&a.object, &a.node) == (&b.object, &b.node));
    found
}

/// The host endpoints whose node is not a member, or does not enforce any policy.
pub(crate) fn unreported_endpoints(
    endpoints: &[Value],
    members: &[MemberStatus],
) -> impl Iterator<Item = NotEnforced> {
    endpoints.iter().filter_map(|endpoint| {
        let id = ResourceKey::global(Kind::HostEndpoint, object::name(endpoint)).to_string();
        let unreported = NotEnforced::without_member(id, endpoint);
        match members.iter().find(|member| member.name == unreported.node) {
            None => Some(unreported),
            Some(member) if member.enforcement == Some(OpenEnum::Known(EnforcementState::Disabled)) => {
                Some(NotEnforced {
                    reason: "the node runs with --no-enforce".to_string(),
                    is_left_over: false,
                    ..unreported
                })
            }
            Some(_) => None,
        }
    })
}

/// The sentence about the open interfaces of a protected host, if it has any.
pub(crate) fn uncovered(report: &NodeReport) -> Option<String> {
    let describe = |open: &UncoveredInterface| format!("{} ({})", open.name, open.addresses.join(", "));
    let open = report.uncovered.iter().map(describe).collect::<Vec<_>>().join(", ");
    (!open.is_empty())
        .then(|| format!("{} accepts all traffic on {open}: no endpoint applies there", report.node))
}

pub(crate) fn node_of(endpoint: &Value) -> &str {
    endpoint["spec"]["node"].as_str().unwrap_or_default()
}

/// Whether a node does not enforce everything, or is not connected.
pub(crate) fn has_problem(report: &Value) -> bool {
    let report = NodeReport::read(report);
    report.state != EnforcementState::Enforcing
        || report.disconnected.is_some()
        || !not_enforced(&[report]).is_empty()
}

/// Whether a node reports this endpoint as its own.
pub(crate) fn has_endpoint(reports: &[NodeReport], object: &str) -> bool {
    reports.iter().flat_map(|report| &report.endpoints).any(|endpoint| endpoint.id() == object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn report_of_a_newer_node_is_read() {
        let part = json!({"name": "a", "state": "Paused", "new": 1});
        let status = json!({"state": "Paused", "revision": 7, "endpoints": [part], "trial": part});
        let report = NodeReport::read(&json!({"status": status}));

        assert_eq!((report.state.to_string().as_str(), report.revision), ("Paused", 7));
        assert_eq!(report.endpoints[0].state.to_string(), "Paused");
        assert_eq!(report.trial.unwrap().name, "a");
    }

    #[test]
    fn object_that_many_nodes_refuse_has_one_line() {
        let refused = |node: usize| NotEnforced {
            is_left_over: false,
            object: "Tier(t)".to_string(),
            node: format!("n{node}"),
            reason: "odd".to_string(),
        };
        let refused: Vec<NotEnforced> = (1..=5).map(refused).collect();
        let problem = |found| problems(found, &ClusterStatus::default()).remove(0);

        assert_eq!(problem(&refused).text.to_string(), "Not enforced: Tier(t) on n1, n2, n3 and 2 more: odd");
        assert_eq!(problem(&refused).subject.hosts, ["n1", "n2", "n3", "n4", "n5"]);
        assert_eq!(problem(&refused[..1]).text.to_string(), "Not enforced: Tier(t) on n1: odd");
    }

    #[test]
    fn failed_endpoints_and_refused_objects_are_listed_once() {
        let report = json!({"metadata": {"name": "n1"}, "status": {
            "endpoints": [
                {"kind": "HostEndpoint", "name": "a", "state": "up"},
                {"kind": "HostEndpoint", "name": "b", "state": "down", "reason": "down: eth1"},
                {"kind": "HostEndpoint", "name": "c", "state": "error", "reason": "no eth9"},
                {"kind": "WorkloadEndpoint", "namespace": "ns", "name": "w", "state": "error", "reason": "workload"}],
            "refusals": [
                {"kind": "HostEndpoint", "name": "c", "reason": "refused"},
                {"kind": "Profile", "name": "p", "reason": "it does not exist"}]}});
        let lines: Vec<String> =
            not_enforced(&[NodeReport::read(&report)]).iter().map(NotEnforced::to_string).collect();
        assert_eq!(
            lines,
            [
                "HostEndpoint(c) on n1: no eth9",
                "Profile(p) on n1: it does not exist",
                "WorkloadEndpoint(ns/w) on n1: workload",
            ]
        );
    }
}
