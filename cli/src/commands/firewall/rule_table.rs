//! The rules of an endpoint as a table: which port is open to whom, and by which rule.

use appliance_analysis::exposure::{EndpointExposure, Exposure, RuleExposure};
use appliance_resources::block::LIST;
use appliance_resources::packet::TCP;
use appliance_resources::protection::{HOST, PROTECTED};
use appliance_resources::{Action, EntityRule, Kind, PolicyType, Port, ProtocolName, Rule, parse_net};

use crate::output::first_names;
use crate::output::table::Table;

/// Networks that a cell names.
const NETS_MAX: usize = 3;

/// The table, with at most `limit` rules of policies.
pub(super) fn render(exposure: &Exposure, endpoint: &EndpointExposure, limit: usize) -> String {
    let row = |cells: [&str; 4]| cells.map(str::to_owned).to_vec();
    let mut rows = Vec::new();
    for open in &exposure.failsafes {
        rows.push(row([
            &port(open.protocol, open.port),
            "allow",
            open.net.as_deref().unwrap_or("anywhere"),
            "(failsafe port)",
        ]));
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

/// `22/tcp`.
pub(super) fn port(protocol: u8, port: u16) -> String {
    let known = ProtocolName::ALL.iter().find(|known| known.number() == protocol);
    format!("{port}/{}", known.map_or(protocol.to_string(), |known| known.as_str().to_lowercase()))
}

fn rule_row(
    RuleExposure { policy, rule, is_hidden, .. }: &RuleExposure,
    direction: PolicyType,
) -> Vec<String> {
    let kind = if policy.kind == Kind::Profile.name() { "profile " } else { "" };
    let note = if *is_hidden { " (no effect: an earlier rule decides)" } else { "" };
    cells(rule, direction).into_iter().chain([format!("{kind}{}{note}", policy.name)]).collect()
}

/// The port, the action and the other end.
pub(super) fn cells(rule: &Rule, direction: PolicyType) -> [String; 3] {
    let options = rule.options();
    let mut action = match rule.action {
        Action::Allow => "allow",
        _ if options.rejects => "reject",
        Action::Deny => "deny",
        Action::Pass => "pass",
        Action::Log => "log",
    }
    .to_owned();
    let is_outgoing = direction == PolicyType::Egress;
    action.extend(is_outgoing.then_some(" out"));
    action.extend(options.limit.map(|limit| format!(" {limit}")));
    action.extend(options.expires.map(|end| format!(" until {end}")));
    let (own, other) =
        if is_outgoing { (&rule.source, &rule.destination) } else { (&rule.destination, &rule.source) };
    let mut from =
        if is_outgoing { "to " } else { "" }.to_owned() + peers(other).as_deref().unwrap_or("anywhere");
    from.extend(rule.ip_version.map(|version| format!(", IPv{version}")));
    from.extend(
        (!rule.source.ports.is_empty() || !rule.source.not_ports.is_empty()).then_some(", some ports"),
    );
    let to = peers(own).map(|to| format!(" at {to}")).unwrap_or_default();
    [ports(rule) + &to, action, from]
}

fn ports(rule: &Rule) -> String {
    let list = |ports: &[Port]| {
        ports.iter().map(|port| port.to_string().replace(':', "-")).collect::<Vec<_>>().join(",")
    };
    let protocol = rule.protocol.map(|protocol| protocol.to_string().to_lowercase());
    let mut text = match (list(&rule.destination.ports), protocol, rule.icmp.and_then(|icmp| icmp.r#type)) {
        _ if Rule::ping(rule.action)
            .iter()
            .any(|ping| (ping.protocol, ping.icmp) == (rule.protocol, rule.icmp)) =>
        {
            "ping".to_owned()
        }
        (_, Some(protocol), Some(r#type)) => format!("{protocol} type {type}"),
        (ports, None, _) if ports.is_empty() => "any".to_owned(),
        (ports, Some(protocol), _) if ports.is_empty() => format!("any/{protocol}"),
        (ports, protocol, _) => ports + &protocol.map(|protocol| format!("/{protocol}")).unwrap_or_default(),
    };
    text.extend(
        (!rule.destination.not_ports.is_empty())
            .then(|| format!(" except {}", list(&rule.destination.not_ports))),
    );
    text.extend(rule.not_protocol.map(|protocol| format!(" except {protocol}")));
    text
}

/// `None` if the rule matches all addresses.
fn peers(end: &EntityRule) -> Option<String> {
    let nets = |nets: &[String]| {
        first_names(
            nets.iter().filter_map(|net| parse_net(net)).map(|net| appliance_planner::nets::text(&net)),
            NETS_MAX,
        )
    };
    let mut parts = vec![nets(&end.nets), selector(&end.selector)];
    parts.extend(
        (!end.namespace_selector.is_empty())
            .then(|| format!("namespaces {}", selector(&end.namespace_selector))),
    );
    parts.extend(end.service_accounts.as_ref().map(|_| "service accounts".to_owned()));
    parts.extend(
        [nets(&end.not_nets), selector(&end.not_selector)]
            .into_iter()
            .filter(|text| !text.is_empty())
            .map(|text| format!("not {text}")),
    );
    parts.retain(|part| !part.is_empty());
    (!parts.is_empty()).then(|| parts.join(" and "))
}

/// A selector of `allow` as it was typed. Others stay as they are.
fn selector(text: &str) -> String {
    let term = |term: &str| match term.strip_suffix('\'').and_then(|term| term.split_once(" == '")) {
        _ if term == format!("has({PROTECTED})") => Some("protected hosts".to_owned()),
        Some((key, value)) if key.contains([' ', '(', '!']) || value.contains('\'') => None,
        Some((HOST, name)) => Some(name.to_owned()),
        Some((LIST, name)) => Some(format!("list {name}")),
        pair => pair.map(|(key, value)| format!("{key}={value}")),
    };
    let alternative =
        |terms: &str| Some(terms.split(" && ").map(term).collect::<Option<Vec<_>>>()?.join(","));
    text.split(" || ")
        .map(alternative)
        .collect::<Option<Vec<_>>>()
        .map_or_else(|| text.to_owned(), |parts| parts.join(" or "))
}

#[test]
fn only_simple_selectors_are_shortened() {
    assert_eq!(
        selector("appliance/host == 'web1' || env == 'prod' && role == 'db'"),
        "web1 or env=prod,role=db"
    );
    for text in ["", "role != 'db'", "!(a == 'b' || c == 'd')", "(a == 'b' || c == 'd') && e == 'f'"] {
        assert_eq!(selector(text), text);
    }
}
