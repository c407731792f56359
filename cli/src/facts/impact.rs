//! Divides the response to `--impact` into sections of text: the verdicts that change, the open connections and recent flows that the
//! change denies, and the tests that it breaks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::policy_tests::CaseReport;
use appliance_analysis::released::impact::{RuleImpact, Traffic, VerdictChange};
use appliance_protocol::queries::impact::{Connections, Example, ImpactStatus, NodeConnections, UnknownNode};
use appliance_protocol::queries::traffic::TrafficStatus;
use appliance_resources::PolicyType;
use appliance_resources::name_list::first_names;
use appliance_resources::rule::verdict::Verdict;

use crate::duration::humanize;

/// Endpoints that a line about verdicts names. The others are counted.
const LINE_ENDPOINTS_MAX: usize = 4;

/// Flows that get a line each.
const FLOWS_MAX: usize = 20;

/// A title, and the rows that are indented below it.
pub(crate) struct Section {
    pub(crate) title: &'static str,
    /// What follows on the line of the title, such as a number.
    pub(crate) summary: Option<String>,
    pub(crate) rows: Vec<String>,
}

pub(crate) fn sections(impact: &ImpactStatus) -> Vec<Section> {
    let mut sections = verdicts(&impact.rules);
    sections.push(connections("Open connections that cannot reconnect", "YOU", &impact.connections));
    sections.extend(impact.flows.as_ref().map(recent_flows));
    sections.push(broken_tests(&impact.tests));
    sections
}

fn verdicts(rules: &RuleImpact) -> Vec<Section> {
    let title = "Endpoints with other verdicts";
    let summary = Some(names(&rules.endpoints, usize::MAX));
    let mut sections = vec![Section { title, summary, rows: Vec::new() }];

    for changes in rules.verdicts.chunk_by(|one, next| one.verdict == next.verdict) {
        let title = match changes[0].verdict {
            Verdict::Deny => "Denied after the change",
            Verdict::Allow => "Allowed after the change",
        };
        let rows = changes.iter().map(describe).collect();
        sections.push(Section { title, summary: None, rows });
    }

    if !rules.incomplete.is_empty() {
        let summary = format!("more verdicts can change at {}", names(&rules.incomplete, usize::MAX));
        sections.push(Section { title: "Incomplete", summary: Some(summary), rows: Vec::new() });
    }
    sections
}

pub(crate) fn broken_tests(cases: &[CaseReport]) -> Section {
    let mut rows = Vec::new();
    for case in cases {
        rows.push(format!("{}: {}", case.name(), case.message));
        rows.extend(case.trace.iter().map(|line| format!("  {line}")));
    }
    Section { title: "Test cases that the change breaks", summary: Some(cases.len().to_string()), rows }
}

fn recent_flows(status: &TrafficStatus) -> Section {
    let at_least = if status.unknown.is_empty() && status.traffic.omitted == 0 { "" } else { "at least " };
    let summary = Some(format!("{at_least}{}", flow_count(status)));
    Section { title: "Flows of the last hour that would be denied", summary, rows: flow_lines(status) }
}

/// The number of recent flows that a change denies. It includes those that the response only counts. The role `viewer` gets only a count.
pub(crate) fn flow_count(status: &TrafficStatus) -> usize {
    status.traffic.flows.len().saturating_add(status.traffic.more_flows)
}

/// One line for each of the first denied flows: `web1: 9100/tcp from mon1 (10.0.0.4) to web1, last seen 5s ago`.
pub(crate) fn flow_lines(status: &TrafficStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for flow in status.traffic.flows.iter().take(FLOWS_MAX) {
        let end = |address: IpAddr, name: &Option<String>| match name {
            None => address.to_string(),
            Some(name) if *name == flow.host => name.clone(),
            Some(name) => format!("{name} ({address})"),
        };
        let from = end(flow.key.source, &flow.description.source_name);
        let to = end(flow.key.destination, &flow.description.destination_name);
        let age = humanize(u64::from(flow.last_seconds_ago.max(1)) * 1_000);
        lines.push(format!("{}: {} from {from} to {to}, last seen {age} ago", flow.host, flow.key.service()));
    }
    let more = flow_count(status) - lines.len();
    if more > 0 && !lines.is_empty() {
        lines.push(format!("and {more} more"));
    }
    lines
}

/// The section with the denied connections of each node, and the nodes without an answer. `yours` is the word that marks the sessions of
/// the operator.
pub(crate) fn connections(title: &'static str, yours: &str, connections: &Connections) -> Section {
    let Connections { nodes, unknown, .. } = connections;

    let mut rows = Vec::new();
    for NodeConnections { node, count, examples } in nodes {
        for Example { from, to, count, yours: is_yours } in examples {
            let mark = if *is_yours { format!(" ({yours})") } else { String::new() };
            rows.push(format!("{node}: {count} from {from} to {to}{mark}"));
        }
        let others = count.saturating_sub(examples.iter().map(|example| example.count).sum());
        if others > 0 {
            rows.push(format!("{node}: {others}{}", if examples.is_empty() { "" } else { " others" }));
        }
    }
    rows.extend(unknown.iter().map(|UnknownNode { node, reason }| format!("{node} {reason}")));

    let at_least = if unknown.is_empty() { "" } else { "at least " };
    let total: usize = nodes.iter().map(|node| node.count).sum();
    Section { title, summary: Some(format!("{at_least}{total}")), rows }
}

/// One changed verdict as a line: `web1-eth0 ingress: tcp port 443 from 10.0.0.0/8`.
fn describe(change: &VerdictChange) -> String {
    let way = match change.direction {
        PolicyType::Ingress => "ingress",
        PolicyType::Egress => "egress",
    };
    let direction = match (change.traffic, change.direction) {
        (Traffic::Own, _) => way.to_owned(),
        (Traffic::Forwarded, _) => format!("forwarded {way}"),
        (Traffic::WithHost, PolicyType::Ingress) => format!("{way} from its host"),
        (Traffic::WithHost, PolicyType::Egress) => format!("{way} to its host"),
    };

    let are_named = change.protocols.iter().all(|name| name.starts_with(char::is_alphabetic));
    let protocols = match change.protocols.as_slice() {
        [] => "all protocols".to_owned(),
        named if are_named => values(named),
        others => format!("protocol {}", values(others)),
    };

    let is_icmp = are_named && change.protocols.first().is_some_and(|name| name.starts_with("icmp"));
    let (port, source_port) = if is_icmp { ("type", "code") } else { ("port", "source port") };
    let fields = [
        (port, &change.ports),
        (source_port, &change.source_ports),
        ("from", &change.from),
        ("to", &change.to),
    ];
    let mut words = vec![protocols];
    words.extend(
        fields
            .iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(name, list)| format!("{name} {}", values(list))),
    );
    words.extend(change.ip_version.map(|version| format!("(IPv{version})")));
    format!("{} {direction}: {}", names(&change.endpoints, LINE_ENDPOINTS_MAX), words.join(" "))
}

/// Joins values with commas. A list of exclusions such as `!22,!80` becomes `other than 22,80`.
fn values(list: &[String]) -> String {
    match list.join(",") {
        excluded if excluded.starts_with('!') => format!("other than {}", excluded.replace('!', "")),
        included => included,
    }
}

fn names(endpoints: &BTreeSet<String>, limit: usize) -> String {
    if endpoints.is_empty() { "none".to_owned() } else { first_names(endpoints, limit) }
}
