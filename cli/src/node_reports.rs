//! What the nodes report in their NodeReports about the objects that they do not enforce.

use std::collections::BTreeMap;
use std::fmt;

use appliance_protocol::OpenEnum;
use appliance_protocol::status::MemberStatus;
use appliance_resources::{EnforcementState, Kind, ResourceKey};
use serde_json::Value;

use crate::object;

/// An object that a node does not enforce as written.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NotEnforced {
    /// In calicoctl's notation: `HostEndpoint(endpoint1)`.
    pub(crate) object: String,
    node: String,
    reason: String,
}

impl NotEnforced {
    /// The node of this endpoint is not a member, so no node reports the endpoint.
    pub(crate) fn without_member(object: String, endpoint: &Value) -> NotEnforced {
        NotEnforced {
            object,
            node: node_of(endpoint).to_string(),
            reason: "the cluster has no member with this name".to_string(),
        }
    }

    /// Why the node does not enforce the object, if this is about them.
    pub(crate) fn reason_for(&self, object: &str, node: &str) -> Option<&str> {
        (self.object == object && self.node == node).then_some(&self.reason)
    }
}

impl fmt::Display for NotEnforced {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} on {}: {}", self.object, self.node, self.reason)
    }
}

/// Nodes that a line names before it counts the others.
const NODES_MAX: usize = 3;

/// One line for each object and reason, with the nodes.
pub(crate) fn lines(found: &[NotEnforced]) -> Vec<String> {
    let mut nodes: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for NotEnforced { object, node, reason } in found {
        nodes.entry((object, reason)).or_default().push(node);
    }
    let line = |((object, reason), nodes): ((&str, &str), Vec<&str>)| {
        let named = nodes.iter().take(NODES_MAX).copied().collect::<Vec<_>>().join(", ");
        let more = match nodes.len().saturating_sub(NODES_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("{object} on {named}{more}: {reason}")
    };
    nodes.into_iter().map(line).collect()
}

/// The endpoints in the state `error`, and the objects that a node refused. Each object is listed once for each node.
pub(crate) fn not_enforced(reports: &[Value]) -> Vec<NotEnforced> {
    let mut found = Vec::new();
    for report in reports {
        let failed = endpoints(report).iter().filter(|endpoint| endpoint["state"] == "error");
        found.extend(failed.chain(object::array(report, "/status/refusals")).map(|entry| NotEnforced {
            object: id(entry),
            node: object::name(report).to_string(),
            reason: entry["reason"].as_str().unwrap_or_default().to_string(),
        }));
    }
    found.sort();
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
                Some(NotEnforced { reason: "the node runs with --no-enforce".to_string(), ..unreported })
            }
            Some(_) => None,
        }
    })
}

/// The sentence about the open interfaces of a protected host, if it has any.
pub(crate) fn uncovered(report: &Value) -> Option<String> {
    let describe = |interface: &Value| {
        format!(
            "{} ({})",
            object::text(interface, "/name"),
            object::text(interface, "/addresses").replace(',', ", ")
        )
    };
    let open: Vec<String> = object::array(report, "/status/uncovered").iter().map(describe).collect();
    (!open.is_empty()).then(|| {
        format!(
            "{} accepts all traffic on {}: no endpoint applies there",
            object::name(report),
            open.join(", ")
        )
    })
}

fn node_of(endpoint: &Value) -> &str {
    endpoint["spec"]["node"].as_str().unwrap_or_default()
}

/// Whether a node does not enforce everything, or is not connected.
pub(crate) fn has_problem(report: &Value) -> bool {
    report["status"]["state"] != "Enforcing"
        || report["status"].get("disconnected").is_some()
        || !not_enforced(std::slice::from_ref(report)).is_empty()
}

/// Whether a node reports this endpoint as its own.
pub(crate) fn has_endpoint(reports: &[Value], object: &str) -> bool {
    reports.iter().flat_map(endpoints).any(|endpoint| id(endpoint) == object)
}

fn endpoints(report: &Value) -> &[Value] {
    object::array(report, "/status/endpoints")
}

/// The object that an entry of a report is about, in calicoctl's notation.
pub(crate) fn id(entry: &Value) -> String {
    let text = |field: &str| entry[field].as_str().unwrap_or_default();
    match text("namespace") {
        "" => format!("{}({})", text("kind"), text("name")),
        namespace => format!("{}({namespace}/{})", text("kind"), text("name")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn object_that_many_nodes_refuse_has_one_line() {
        let refused = |node: usize| NotEnforced {
            object: "Tier(t)".to_string(),
            node: format!("n{node}"),
            reason: "odd".to_string(),
        };
        let refused: Vec<NotEnforced> = (1..=5).map(refused).collect();
        assert_eq!(lines(&refused), ["Tier(t) on n1, n2, n3 and 2 more: odd"]);
        assert_eq!(lines(&refused[..1]), ["Tier(t) on n1: odd"]);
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
        let lines: Vec<String> = not_enforced(&[report]).iter().map(NotEnforced::to_string).collect();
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
