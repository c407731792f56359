//! The rules of an endpoint as a table: which port is open to whom, and by which rule.

use appliance_analysis::exposure::{EndpointExposure, Exposure, RuleExposure};
use appliance_resources::packet::TCP;
use appliance_resources::rule_text::RuleText;
pub(crate) use appliance_resources::services::port_text as port;
use appliance_resources::{Kind, PolicyType, Rule};

use crate::output::table::Table;

/// The table, with at most `limit` rules of policies.
pub(crate) fn render(exposure: &Exposure, endpoint: &EndpointExposure, limit: usize) -> String {
    let row = |cells: [&str; 4]| cells.map(str::to_owned).to_vec();
    let mut rows = Vec::new();
    for open in &exposure.failsafes {
        let mut from = open.net.as_deref().unwrap_or("anywhere").to_owned();
        let mut rule = "(failsafe port)".to_owned();
        if let Some(interface) = &open.interface {
            from += &format!(" on {interface}");
            if open.is_absent {
                rule += &absence(interface);
            }
        }
        rows.push(row([&port(open.protocol, open.port), "allow", &from, &rule]));
    }
    if !exposure.cluster_ports.is_empty() {
        let ports =
            exposure.cluster_ports.iter().map(|number| port(TCP, *number)).collect::<Vec<_>>().join(",");
        rows.push(row([
            &ports,
            "allow",
            if exposure.has_cluster_access { "members, ClusterAccess" } else { "anywhere" },
            "(cluster)",
        ]));
    }
    let mut rules: Vec<Vec<String>> =
        endpoint.rules.iter().map(|rule| rule_row(rule, PolicyType::Ingress)).collect();
    rules.extend(endpoint.outgoing.iter().map(|rule| rule_row(rule, PolicyType::Egress)));
    // The rules of one command for TCP and UDP, or for IPv4 and IPv6.
    rules.dedup_by(|next, one| {
        let is_same_port =
            next[0].strip_suffix("/udp").is_some_and(|ports| one[0].strip_suffix("/tcp") == Some(ports));
        let is_joined = next[1..] == one[1..] && (is_same_port || next[0] == one[0]);
        if is_joined && is_same_port {
            one[0] = one[0].replace("/tcp", "");
        }
        is_joined
    });
    let more = rules.drain(limit.min(rules.len())..).count();
    rows.extend(rules);
    rows.extend((more > 0).then(|| row(["…", "", "", &format!("and {more} more; -o wide lists all")])));
    Table::new(&["PORT", "ACTION", "FROM", "RULE"], rows).render()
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

/// The port, the action and the other end.
pub(crate) fn cells(rule: &Rule, direction: PolicyType) -> [String; 3] {
    let RuleText { mut action, options, mut service, ip_version, source, source_ports, destination } =
        RuleText::of(rule);
    let (own, other, preposition) = match direction {
        PolicyType::Ingress => (destination, source, ""),
        PolicyType::Egress => (source, destination, "to "),
    };
    if direction == PolicyType::Egress {
        action += " out";
    }
    let is_forwarded = direction == PolicyType::Ingress && !rule.destination.interfaces.is_empty();
    if is_forwarded {
        action += " forward";
    }
    if let Some(limit) = options.limit {
        action += &format!(" {limit}");
    }
    if let Some(end) = options.expires {
        action += &format!(" until {end}");
    }
    let mut peers = format!("{preposition}{}", other.as_deref().unwrap_or("anywhere"));
    match own {
        Some(servers) if is_forwarded => {
            peers += &format!(" to {}", servers.trim_end_matches(" on any interface"))
        }
        Some(own) => service += &format!(" at {own}"),
        None => {}
    }
    if let Some(version) = ip_version {
        peers += &format!(", {version}");
    }
    if source_ports.is_some() {
        peers += ", some ports";
    }
    [service, action, peers]
}
