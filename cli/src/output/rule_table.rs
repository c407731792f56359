//! The table of rules in `status` for a pipe: which port of an endpoint is open to whom, and by which rule.

use appliance_analysis::exposure::{EndpointExposure, Exposure, RuleExposure};
use appliance_resources::packet::TCP;
use appliance_resources::rule_text::{ANYWHERE, shared_ports_text};
use appliance_resources::services::port_text;
use appliance_resources::{Kind, PolicyType, Rule};

use super::table::Table;
use crate::facts::rule_cells::{cells, own_addresses};

/// The table, with at most `limit` rules of policies.
pub(super) fn render(exposure: &Exposure, endpoint: &EndpointExposure, limit: usize) -> String {
    let row = |cells: [&str; 4]| cells.map(str::to_owned).to_vec();
    let mut rows = Vec::new();
    for open in &exposure.failsafes {
        let mut from = open.net.as_deref().unwrap_or(ANYWHERE).to_owned();
        let mut rule = "(failsafe port)".to_owned();
        if let Some(interface) = &open.interface {
            from += &format!(" on {interface}");
            if open.is_absent {
                rule += &absence(interface);
            }
        }
        rows.push(row([&port_text(open.protocol, open.port), "allow", &from, &rule]));
    }
    if !exposure.cluster_ports.is_empty() {
        let ports =
            exposure.cluster_ports.iter().map(|number| port_text(TCP, *number)).collect::<Vec<_>>().join(",");
        rows.push(row([
            &ports,
            "allow",
            if exposure.has_cluster_access { "members, ClusterAccess" } else { ANYWHERE },
            "(cluster)",
        ]));
    }

    let mut rules = rule_rows(&endpoint.rules, PolicyType::Ingress);
    rules.extend(rule_rows(&endpoint.outgoing, PolicyType::Egress));
    let more = rules.len().saturating_sub(limit);
    rules.truncate(limit);
    rows.extend(rules);
    rows.extend((more > 0).then(|| row(["…", "", "", &format!("and {more} more; -o wide lists all")])));
    Table::new(&["PORT", "ACTION", "FROM", "RULE"], rows).render()
}

/// One row for each rule. The rules of one command for TCP and UDP, or for IPv4 and IPv6, share a row.
fn rule_rows(rules: &[RuleExposure], direction: PolicyType) -> Vec<Vec<String>> {
    // Each row is paired with its rule if the row for the other protocol can still be merged into it.
    let mut rows: Vec<(Vec<String>, Option<&Rule>)> = Vec::new();
    for listed in rules {
        let can_share = own_addresses(&listed.rule, direction).is_none();
        rows.push((rule_row(listed, direction), can_share.then_some(&listed.rule)));
    }

    // Neighbours that differ only in the first cell, such as `53/tcp` and `53/udp`, become one row with the ports of both.
    // `dedup_by` passes the later row first, and removes it if the closure returns true.
    rows.dedup_by(|(next, udp), (row, tcp)| {
        if next[1..] == row[1..]
            && let Some(ports) = tcp.zip(*udp).and_then(|(tcp, udp)| shared_ports_text(tcp, udp))
        {
            row[0] = ports;
            *tcp = None;
            return true;
        }
        next == row
    });
    rows.into_iter().map(|(row, _)| row).collect()
}

fn rule_row(
    RuleExposure { policy, rule, is_hidden, is_bypassed, absent_interfaces, comment, .. }: &RuleExposure,
    direction: PolicyType,
) -> Vec<String> {
    let kind = if policy.kind == Kind::Profile.name() { "profile " } else { "" };
    let note = if *is_hidden {
        " (no effect: an earlier rule decides)".to_owned()
    } else if *is_bypassed {
        " (no effect: allowed before any rule)".to_owned()
    } else if absent_interfaces.is_empty() {
        String::new()
    } else {
        absence(&absent_interfaces.join(","))
    };
    let comment = comment.as_ref().map(|comment| format!(" # {comment}")).unwrap_or_default();
    cells(rule, direction).into_iter().chain([format!("{kind}{}{note}{comment}", policy.name)]).collect()
}

fn absence(interface: &str) -> String {
    format!(" (interface {interface} is absent)")
}
