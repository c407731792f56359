//! Formats one rule as the cells of a table, for `unused` and for the data of `report`. The cells describe it from the side of its host.

use appliance_resources::rule::interface;
use appliance_resources::rule_text::{ANYWHERE, RuleText, peers_text};
use appliance_resources::{PolicyType, Rule};

/// The three cells of a rule: its ports, its action with the options, and its peers.
pub(crate) fn cells(rule: &Rule, direction: PolicyType) -> [String; 3] {
    let RuleText { action, mut service, .. } = RuleText::of(rule);
    if let Some(own) = own_addresses(rule, direction) {
        service += &format!(" at {own}");
    }

    let action = [vec![action], options(rule, direction)].concat().join(" ");
    [service, action, peers(rule, direction)]
}

/// The addresses of the host to which the rule is limited.
pub(crate) fn own_addresses(rule: &Rule, direction: PolicyType) -> Option<String> {
    match direction {
        _ if is_forwarded(rule, direction) => None,
        PolicyType::Ingress => RuleText::of(rule).destination,
        PolicyType::Egress => RuleText::of(rule).source,
    }
}

/// The words that follow the action: `out` or `forward`, the rate limit, and the expiry time.
pub(super) fn options(rule: &Rule, direction: PolicyType) -> Vec<String> {
    let options = rule.options();

    let mut words = Vec::new();
    if direction == PolicyType::Egress {
        words.push("out".to_owned());
    } else if is_forwarded(rule, direction) {
        words.push("forward".to_owned());
    }
    words.extend(options.limit.map(|limit| limit.to_string()));
    words.extend(options.expires.map(|end| format!("until {end}")));
    words
}

/// The other end of the connections: the clients, or the servers of an outgoing rule. A rule for forwarding has both.
fn peers(rule: &Rule, direction: PolicyType) -> String {
    let mut peers = match direction {
        PolicyType::Ingress => peers_text(&rule.source, ANYWHERE),
        PolicyType::Egress => format!("to {}", peers_text(&rule.destination, ANYWHERE)),
    };

    if is_forwarded(rule, direction) {
        let mut servers = rule.destination.clone();
        if servers.interfaces == [interface::ANY] {
            servers.interfaces.clear();
        }
        peers += &format!(" to {}", peers_text(&servers, ANYWHERE));
    }
    if let Some(version) = rule.ip_version {
        peers += &format!(", IPv{version}");
    }
    if !rule.source.ports.is_empty() || !rule.source.not_ports.is_empty() {
        peers += ", some ports";
    }
    peers
}

fn is_forwarded(rule: &Rule, direction: PolicyType) -> bool {
    direction == PolicyType::Ingress && !rule.destination.interfaces.is_empty()
}
