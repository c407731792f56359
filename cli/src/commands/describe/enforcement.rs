//! What the NodeReports say about one object.

use appliance_resources::{Kind, ResourceKey};
use serde_json::Value;

use super::relations::{self, Objects, id};
use super::{block, line};
use crate::node_reports::{self, NotEnforced};
use crate::object::{self, array, text};
use crate::output::table::Table;

/// The reports of all nodes.
pub(super) struct Reports {
    reports: Vec<Value>,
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
        let reports = object::items(list).to_vec();
        let refused = node_reports::not_enforced(&reports);
        Reports { reports, refused }
    }

    /// The state of an endpoint, and its policies in the order of their evaluation.
    pub(super) fn endpoint(&self, target: &ResourceKey, endpoint: &Value, policies: &Objects) -> String {
        let enforcement = self.enforcement(target.kind, endpoint, endpoint);
        let node = text(endpoint, "/spec/node");
        let state = match &enforcement.result {
            Ok(()) => format!("yes, by node {node} at revision {}", enforcement.revision),
            Err(reason) => format!("no: {reason}"),
        };
        let mut lines = line("Enforced", &[state]);
        lines += &self.uncovered(&node);
        let Some(reported) = self.entry(&node, &target.to_string()) else { return lines };
        lines += &line("Interfaces", &[text(reported, "/interfaces").replace(',', ", ")]);
        let directions = [("ingress", "/ingressPolicies"), ("egress", "/egressPolicies")];
        let rows = directions.into_iter().flat_map(|(direction, pointer)| {
            array(reported, pointer).iter().filter_map(Value::as_str).map(move |policy| {
                let (tier, name) = policy.split_once('/').unwrap_or(("", policy));
                [direction, tier, name, relations::traffic(policies, name)].map(str::to_string).to_vec()
            })
        });
        let rows: Vec<_> = rows.collect();
        lines += &match rows.is_empty() {
            true => line("Policies", &["none".to_string()]),
            false => {
                block("Policies", &Table::new(&["DIRECTION", "TIER", "POLICY", "TRAFFIC"], rows).render())
            }
        };
        lines + &line("Profiles", &[text(reported, "/profiles").replace(',', ", ")])
    }

    /// The line about the open interfaces of a protected host. Empty if it has none.
    pub(super) fn uncovered(&self, node: &str) -> String {
        let report = self.reports.iter().find(|report| object::name(report) == node);
        report.and_then(node_reports::uncovered).map(|text| line("Uncovered", &[text])).unwrap_or_default()
    }

    /// What a staged policy would have denied on each node.
    pub(super) fn staged(&self, policy: &ResourceKey) -> Vec<Vec<String>> {
        let policy = policy.to_string();
        let row = |report: &Value| {
            let entries = array(report, "/status/staged").iter();
            let entry = entries.into_iter().find(|entry| node_reports::id(entry) == policy)?;
            Some(vec![object::name(report).to_string(), text(entry, "/packets")])
        };
        self.reports.iter().filter_map(row).collect()
    }

    /// One row for each endpoint that a policy or profile selects.
    pub(super) fn endpoints(
        &self,
        kind: Kind,
        object: &Value,
        selected: &[(Kind, &Value)],
    ) -> Vec<Vec<String>> {
        let row = |(endpoint_kind, endpoint): &(Kind, &Value)| {
            let enforcement = self.policy(kind, object, *endpoint_kind, endpoint, object);
            let place = [id(*endpoint_kind, endpoint), text(endpoint, "/spec/node")];
            place.into_iter().chain(enforcement.cells()).collect()
        };
        selected.iter().map(row).collect()
    }

    /// One row for each endpoint of a policy, with its node. `newest` is an object that the policy uses.
    pub(super) fn hosts(
        &self,
        kind: Kind,
        policy: &Value,
        newest: &Value,
        selected: &[(Kind, &Value)],
    ) -> Vec<Vec<String>> {
        let row = |(endpoint_kind, endpoint): &(Kind, &Value)| {
            let enforcement = self.policy(kind, policy, *endpoint_kind, endpoint, newest);
            std::iter::once(text(endpoint, "/spec/node")).chain(enforcement.cells()).collect()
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
        let Some(report) = self.reports.iter().find(|report| object::name(report) == node) else {
            let reason = format!("no node with the name {node} has sent a report");
            return Enforcement { result: Err(reason), revision: String::new() };
        };
        let status = &report["status"];
        let number = |object: &Value| object::version(object).parse::<u64>().unwrap_or(0);
        let (enforced, needed) =
            (status["revision"].as_u64().unwrap_or(0), number(endpoint).max(number(newest)));
        let result = match (text(report, "/status/state").as_str(), self.entry(&node, &id(kind, endpoint))) {
            ("Enforcing", _) if enforced < needed => {
                Err(format!("the node is at revision {enforced}, the change at {needed}"))
            }
            ("Enforcing", Some(entry)) if entry["state"] == "error" => Err(text(entry, "/reason")),
            ("Enforcing", Some(_)) => Ok(()),
            ("Enforcing", None) => Err("the node does not report this endpoint".to_string()),
            (state, _) => Err([state, &text(report, "/status/message")].join(" ").trim().to_string()),
        };
        Enforcement { result, revision: enforced.to_string() }
    }

    /// What a node reports about an endpoint.
    fn entry(&self, node: &str, endpoint: &str) -> Option<&Value> {
        let report = self.reports.iter().find(|report| object::name(report) == node)?;
        array(report, "/status/endpoints").iter().find(|entry| node_reports::id(entry) == endpoint)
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

/// Whether a reported endpoint has the policy, as `TIER/POLICY`, or the profile.
fn applies(reported: &Value, policy: &Value) -> bool {
    let name = object::name(policy);
    let tier = match text(policy, "/spec/tier") {
        tier if tier.is_empty() => "default".to_string(),
        tier => tier,
    };
    let names = [format!("{tier}/{name}"), format!("{tier}/{}/{name}", text(policy, "/metadata/namespace"))];
    let listed =
        ["/ingressPolicies", "/egressPolicies"].into_iter().flat_map(|pointer| array(reported, pointer));
    listed.filter_map(Value::as_str).any(|policy| names.iter().any(|name| name == policy))
        || array(reported, "/profiles").iter().any(|profile| profile == name)
}
