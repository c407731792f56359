//! Tells `describe` whether the hosts enforce an endpoint, a policy or a profile, and why not. The source is the NodeReports, in which each
//! node publishes its revision and the state of its endpoints.

use appliance_protocol::OpenEnum::Known;
use appliance_resources::EnforcementState::Enforcing;
use appliance_resources::compact::CompactSort;
use appliance_resources::{EndpointState, Kind, ResourceKey};
use serde_json::Value;

use super::relations::{self, Objects, id};
use super::{block, line};
use crate::enforcement::node_reports::{self, EndpointEntry, NodeReport, NotEnforced};
use crate::object::{self, text};
use crate::output::table::Table;

/// The reports of all nodes.
pub(super) struct Reports {
    /// In the order of the names of their nodes.
    reports: Vec<NodeReport>,
    refused: Vec<NotEnforced>,
}

/// Whether a node enforces an object.
struct Enforcement {
    /// The reason if the object is not enforced.
    result: Result<(), String>,
    /// The revision that the node enforces. Empty if there is no report.
    revision: String,
}

impl Reports {
    pub(super) fn new(list: &Value) -> Reports {
        let mut reports = NodeReport::read_list(list);
        let refused = node_reports::not_enforced(&reports);

        reports.compact_sort_by(|one, other| one.node.cmp(&other.node));
        Reports { reports, refused }
    }

    /// The state of an endpoint, and its policies in the order of their evaluation.
    pub(super) fn endpoint(&self, target: &ResourceKey, endpoint: &Value, policies: &Objects) -> String {
        let newest = endpoint;
        let enforcement = self.enforcement(target.kind, endpoint, newest);
        let node = text(endpoint, "/spec/node");
        let state = match &enforcement.result {
            Ok(()) => format!("yes, by node {node} at revision {}", enforcement.revision),
            Err(reason) => format!("no: {reason}"),
        };
        let mut lines = line("Enforced", &[state]);
        lines += &self.uncovered(&node);
        let Some(reported) = self.entry(&node, &target.to_string()) else { return lines };
        lines += &line("Interfaces", &[reported.interfaces.join(", ")]);

        let traffic = &relations::traffic_by_name(policies);
        let directions = [("ingress", &reported.ingress_policies), ("egress", &reported.egress_policies)];
        let rows = directions.into_iter().flat_map(|(direction, names)| {
            names.iter().map(move |policy| {
                let (tier, name) = policy.split_once('/').unwrap_or(("", policy));
                [direction, tier, name, traffic.get(name).unwrap_or(&"")].map(str::to_string).to_vec()
            })
        });
        let rows: Vec<_> = rows.collect();
        if rows.is_empty() {
            let summary = reported
                .unlisted_policies
                .map_or("none".to_owned(), |count| format!("{count}, too many to list"));
            lines += &line("Policies", &[summary]);
        } else {
            lines +=
                &block("Policies", &Table::new(&["DIRECTION", "TIER", "POLICY", "TRAFFIC"], rows).render());
        }
        lines + &line("Profiles", &[reported.profiles.join(", ")])
    }

    /// The line about the open interfaces of a protected host. Empty if it has none.
    pub(super) fn uncovered(&self, node: &str) -> String {
        self.report(node)
            .and_then(node_reports::uncovered)
            .map(|text| line("Uncovered", &[text]))
            .unwrap_or_default()
    }

    /// What a staged policy would have denied on each node.
    pub(super) fn staged(&self, policy: &ResourceKey) -> Vec<Vec<String>> {
        let policy = policy.to_string();
        let row = |report: &NodeReport| {
            let entry = report.staged.iter().find(|entry| {
                node_reports::object_id(&entry.kind, entry.namespace.as_deref(), &entry.name) == policy
            })?;
            Some(vec![report.node.clone(), entry.packets.to_string()])
        };
        self.reports.iter().filter_map(row).collect()
    }

    /// One row for each endpoint that a policy or profile selects, with its node. `newest` is the object whose revision the node must have
    /// reached: the policy itself, or a set that it uses.
    pub(super) fn endpoints(
        &self,
        kind: Kind,
        policy: &Value,
        newest: &Value,
        selected: &[(Kind, &Value)],
    ) -> Vec<Vec<String>> {
        let row = |(endpoint_kind, endpoint): &(Kind, &Value)| {
            let enforcement = self.policy(kind, policy, *endpoint_kind, endpoint, newest);
            let place = [id(*endpoint_kind, endpoint), text(endpoint, "/spec/node")];
            place.into_iter().chain(enforcement.cells()).collect()
        };
        selected.iter().map(row).collect()
    }

    /// Whether the node of an endpoint enforces a policy or profile for it.
    fn policy(
        &self,
        kind: Kind,
        policy: &Value,
        endpoint_kind: Kind,
        endpoint: &Value,
        newest: &Value,
    ) -> Enforcement {
        let mut enforcement = self.enforcement(endpoint_kind, endpoint, newest);
        let node = text(endpoint, "/spec/node");
        let wanted = id(kind, policy);
        if let Some(reason) = self.refused.iter().find_map(|refused| refused.reason_for(&wanted, &node)) {
            enforcement.result = Err(reason.to_string());
        }
        let reported = self.entry(&node, &id(endpoint_kind, endpoint));
        if enforcement.result.is_ok() && !reported.is_some_and(|reported| applies(reported, policy)) {
            enforcement.result = Err("the node does not apply it to this endpoint".to_string());
        }
        enforcement
    }

    /// Whether the node of an endpoint enforces it, at a revision that contains `newest`.
    fn enforcement(&self, kind: Kind, endpoint: &Value, newest: &Value) -> Enforcement {
        let node = text(endpoint, "/spec/node");
        let Some(report) = self.report(&node) else {
            let reason = format!("no node with the name {node} has sent a report");
            return Enforcement { result: Err(reason), revision: String::new() };
        };
        let number = |object: &Value| object::version(object).parse::<u64>().unwrap_or(0);
        let enforced = report.revision;
        let needed = number(endpoint).max(number(newest));
        let result = match (&report.state, self.entry(&node, &id(kind, endpoint))) {
            (Known(Enforcing), _) if enforced < needed => {
                Err(format!("the node is at revision {enforced}, the change at {needed}"))
            }
            (Known(Enforcing), Some(entry)) if entry.state == EndpointState::Error => {
                Err(entry.reason.clone())
            }
            (Known(Enforcing), Some(_)) => Ok(()),
            (Known(Enforcing), None) => Err("the node does not report this endpoint".to_string()),
            (state, _) => Err(format!("{state} {}", report.message).trim().to_string()),
        };
        Enforcement { result, revision: enforced.to_string() }
    }

    /// What a node reports about an endpoint.
    fn entry(&self, node: &str, endpoint: &str) -> Option<&EndpointEntry> {
        self.report(node)?.endpoints.iter().find(|entry| entry.id() == endpoint)
    }

    fn report(&self, node: &str) -> Option<&NodeReport> {
        let position = self.reports.partition_point(|report| report.node.as_str() < node);
        self.reports.get(position).filter(|report| report.node == node)
    }
}

impl Enforcement {
    /// The cells ENFORCED, REVISION and REASON.
    fn cells(self) -> [String; 3] {
        match self.result {
            Ok(()) => ["yes".to_string(), self.revision, String::new()],
            Err(reason) => ["no".to_string(), self.revision, reason],
        }
    }
}

/// Whether a reported endpoint lists the policy, as `TIER/POLICY`, or the profile. If the node has too many policies to list them, every
/// policy counts, because the caller has already matched its selector.
fn applies(reported: &EndpointEntry, policy: &Value) -> bool {
    let name = object::name(policy);
    let tier = match text(policy, "/spec/tier") {
        tier if tier.is_empty() => "default".to_string(),
        tier => tier,
    };
    let names = [format!("{tier}/{name}"), format!("{tier}/{}/{name}", text(policy, "/metadata/namespace"))];
    reported
        .ingress_policies
        .iter()
        .chain(reported.egress_policies.iter())
        .any(|policy| names.contains(policy))
        || reported.unlisted_policies.is_some()
        || reported.profiles.iter().any(|profile| profile == name)
}
