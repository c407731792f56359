//! Writes a rule as text, for the tables of `ctl` and for the web page.
//!
//! Every condition appears in the text. Otherwise an operator would take the rule for wider than it is.

use std::fmt;

use crate::blocks::LIST;
use crate::host::sites::SITES;
use crate::nat::admission;
use crate::protection::{HOST, PROTECTED};
use crate::rule::cidr::{net_text, parse_net};
use crate::rule::interface;
use crate::rule::options::RuleOptions;
use crate::rule::port::Port;
use crate::rule::protocol::Protocol;
use crate::rule::{Action, EntityRule, Icmp, Rule};

/// The text names this many networks of a list, and counts the others.
const NETS_MAX: usize = 3;

/// The length of the hash at the end of the name of a command's policy.
const HASH_DIGITS: usize = 10;

/// The word for all addresses.
pub const ANYWHERE: &str = "anywhere";

/// The parts of a rule as text. A table puts them into columns, and `Display` into one line. `None` stands for no condition.
pub struct RuleText {
    /// `allow`, `deny`, `reject`, `pass` or `log`.
    pub action: String,
    /// The limit and the end of the rule.
    pub options: RuleOptions,
    /// The protocol with the destination ports or the ICMP message: `80,443/tcp`, `ping` or `any`.
    pub service: String,
    /// `IPv4` or `IPv6`.
    pub ip_version: Option<String>,
    /// The addresses and interfaces of the source.
    pub source: Option<String>,
    /// The ports of the source.
    pub source_ports: Option<String>,
    /// The addresses and interfaces of the destination.
    pub destination: Option<String>,
}

/// The conditions for the source or the destination.
struct EndText {
    addresses: Option<String>,
    ports: Option<String>,
    not_ports: Option<String>,
}

impl RuleText {
    /// Describes all conditions and options of a rule.
    pub fn of(rule: &Rule) -> RuleText {
        let Rule {
            action,
            ip_version,
            protocol,
            icmp,
            not_protocol,
            not_icmp,
            source,
            destination,
            http,
            metadata: _,
        } = rule;
        let options = rule.options();
        let source = EndText::of(source, ANYWHERE);
        let destination = EndText::of(destination, ANYWHERE);

        let mut service = service_text(*protocol, *icmp, destination.ports);
        let exceptions = [
            destination.not_ports,
            not_protocol.map(|protocol| protocol.to_string()),
            not_icmp.map(|icmp| icmp_text("ICMP", icmp)),
        ];
        for exception in exceptions.into_iter().flatten() {
            service += &format!(" except {exception}");
        }
        if http.is_some() {
            service += " with HTTP conditions";
        }

        let source_ports = match source.not_ports {
            Some(excluded) => Some(format!("{} except {excluded}", source.ports.as_deref().unwrap_or("any"))),
            None => source.ports,
        };
        let place = if rule.is_before_nat() { " before NAT" } else { "" };

        RuleText {
            action: if options.rejects { "reject".to_owned() } else { action.as_str().to_lowercase() },
            // The action already says that the rule rejects.
            options: RuleOptions { rejects: false, ..options },
            service,
            ip_version: ip_version.map(|version| format!("IPv{version}")),
            source: source.addresses,
            source_ports,
            destination: destination.addresses.map(|addresses| addresses + place),
        }
    }
}

/// `allow 5432/tcp from role=web`.
impl fmt::Display for RuleText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RuleText { action, options, service, ip_version, source, source_ports, destination } = self;
        write!(formatter, "{action} {service}")?;
        let parts =
            [("over", ip_version), ("from", source), ("from port", source_ports), ("to", destination)];
        for (preposition, part) in parts {
            if let Some(part) = part {
                write!(formatter, " {preposition} {part}")?;
            }
        }
        if *options != RuleOptions::default() {
            write!(formatter, ", {options}")?;
        }
        Ok(())
    }
}

impl EndText {
    fn of(end: &EntityRule, everybody: &str) -> EndText {
        let EntityRule {
            nets,
            selector,
            namespace_selector,
            services,
            ports,
            not_nets,
            not_selector,
            not_ports,
            service_accounts,
            interfaces,
            domains,
        } = end;
        let mut parts = vec![nets_text(nets), selector_text(selector), domains.join(",")];
        if !namespace_selector.is_empty() {
            parts.push(format!("namespaces {}", selector_text(namespace_selector)));
        }
        if service_accounts.is_some() {
            parts.push("service accounts".to_owned());
        }
        if let Some(service) = services {
            parts.push(format!("service {}", service.name));
        }
        for excluded in [nets_text(not_nets), selector_text(not_selector)] {
            if !excluded.is_empty() {
                parts.push(format!("not {excluded}"));
            }
        }

        parts.retain(|part| !part.is_empty());
        let mut addresses = joined(&parts, " and ");
        if let Some(names) = joined(interfaces, ",") {
            let names = if names == interface::ANY { "any interface" } else { &names };
            addresses = Some(format!("{} on {names}", addresses.as_deref().unwrap_or(everybody)));
        }
        EndText { addresses, ports: ports_text(ports), not_ports: ports_text(not_ports) }
    }
}

/// The addresses and interfaces of one end of a rule. `everybody` is the word for all addresses.
pub fn peers_text(end: &EntityRule, everybody: &str) -> String {
    EndText::of(end, everybody).addresses.unwrap_or_else(|| everybody.to_owned())
}

/// One text for two rules that have the same ports, one for TCP and one for UDP: the ports without a protocol, as a command has them.
/// `None` if the rules are no such pair.
pub fn shared_ports_text(tcp: &Rule, udp: &Rule) -> Option<String> {
    let has_only_ports = |rule: &Rule, protocol| {
        rule.protocol == Some(protocol)
            && rule.not_protocol.is_none()
            && rule.destination.not_ports.is_empty()
            && rule.http.is_none()
    };
    let is_pair = has_only_ports(tcp, Protocol::TCP) && has_only_ports(udp, Protocol::UDP);

    let ports = &tcp.destination.ports;
    (is_pair && *ports == udp.destination.ports).then(|| service_text(None, None, ports_text(ports)))
}

/// Shortens a selector that `allow` has generated to what the user typed: `role == 'web'` becomes `role=web`. Other selectors stay as they
/// are.
pub fn selector_text(text: &str) -> String {
    // A selector of `allow` has the form `a == 'x' && b == 'y' || c == 'z'`. `None` stands for a part with any other form.
    let short_term = |term: &str| match term.strip_suffix('\'').and_then(|term| term.split_once(" == '")) {
        _ if term == format!("has({PROTECTED})") => Some("protected hosts".to_owned()),
        Some((key, value)) if key.contains([' ', '(', '!']) || value.contains('\'') => None,
        Some((HOST, name)) => Some(name.to_owned()),
        Some((SITES, name)) => {
            Some(name.rsplit_once('-').map_or(name, |(readable, _hash)| readable).to_owned())
        }
        Some((LIST, name)) => Some(format!("list {name}")),
        pair => pair.map(|(key, value)| format!("{key}={value}")),
    };

    let short_alternative =
        |terms: &str| Some(terms.split(" && ").map(short_term).collect::<Option<Vec<_>>>()?.join(","));
    text.split(" || ")
        .map(short_alternative)
        .collect::<Option<Vec<_>>>()
        .map_or_else(|| text.to_owned(), |parts| parts.join(" or "))
}

fn service_text(protocol: Option<Protocol>, icmp: Option<Icmp>, ports: Option<String>) -> String {
    if Rule::ping(Action::Allow).iter().any(|ping| (ping.protocol, ping.icmp) == (protocol, icmp)) {
        return "ping".to_owned();
    }
    let ports = ports.unwrap_or_else(|| "any".to_owned());
    let Some(protocol) = protocol else { return ports };
    let protocol = protocol.to_string().to_lowercase();
    match icmp {
        Some(icmp) if icmp.r#type.is_some() => icmp_text(&protocol, icmp),
        _ => format!("{ports}/{protocol}"),
    }
}

fn icmp_text(protocol: &str, Icmp { r#type, code }: Icmp) -> String {
    match (r#type, code) {
        (Some(number), Some(code)) => format!("{protocol} type {number} code {code}"),
        (Some(number), None) => format!("{protocol} type {number}"),
        (None, _) => protocol.to_owned(),
    }
}

fn nets_text(nets: &[String]) -> String {
    let first = nets.iter().take(NETS_MAX).filter_map(|net| parse_net(net));
    let mut text = first.map(|net| net_text(&net)).collect::<Vec<_>>().join(", ");
    if nets.len() > NETS_MAX {
        text += &format!(" and {} more", nets.len() - NETS_MAX);
    }
    text
}

fn ports_text(ports: &[Port]) -> Option<String> {
    let ports: Vec<String> = ports.iter().map(|port| port.to_string().replace(':', "-")).collect();
    joined(&ports, ",")
}

fn joined(parts: &[String], separator: &str) -> Option<String> {
    if parts.is_empty() { None } else { Some(parts.join(separator)) }
}

/// Recovers the words of a command from the name of its policy: `allow-80-tcp-to-web1-HASH` gives `allow 80 tcp to web1`. `None` if no
/// command has generated the name.
pub fn command_in_name(name: &str) -> Option<String> {
    let (slug, hash) = admission::nat_name(name).unwrap_or(name).rsplit_once('-')?;
    let is_hash = hash.len() == HASH_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    let has_verb =
        ["allow-", "deny-", "port-forward-", "masquerade-"].iter().any(|verb| slug.starts_with(verb));

    (is_hash && has_verb).then(|| slug.replace('-', " "))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn check(mut rule: Value, expected: &str) {
        rule["action"] = "Deny".into();
        assert_eq!(RuleText::of(&serde_json::from_value(rule).unwrap()).to_string(), expected);
    }

    #[test]
    fn text_has_each_condition_of_the_rule() {
        check(json!({}), "deny any");
        check(json!({"notProtocol": "TCP", "ipVersion": 6}), "deny any except TCP over IPv6");
        check(json!({"protocol": "ICMP", "icmp": {"type": 8}}), "deny ping");
        check(json!({"protocol": "ICMP", "icmp": {"type": 3, "code": 4}}), "deny icmp type 3 code 4");
        check(json!({"protocol": "ICMP", "notICMP": {"type": 8}}), "deny any/icmp except ICMP type 8");
        check(json!({"http": {"methods": ["GET"]}}), "deny any with HTTP conditions");
    }

    #[test]
    fn text_has_each_condition_of_the_ends() {
        let ports = json!({"ports": [22, "80:90"], "notPorts": [85]});
        check(json!({"protocol": "TCP", "destination": ports}), "deny 22,80-90/tcp except 85");
        check(json!({"protocol": "UDP", "source": ports}), "deny any/udp from port 22,80-90 except 85");
        let nets = ["10.0.0.1/32", "10.1.0.0/16", "10.2.0.0/16", "10.3.0.0/16"];
        for (end, text) in [
            (json!({"nets": nets}), "10.0.0.1, 10.1.0.0/16, 10.2.0.0/16 and 1 more"),
            (json!({"selector": "a == 'b'", "notNets": ["10.0.0.0/8"]}), "a=b and not 10.0.0.0/8"),
            (
                json!({"namespaceSelector": "all()", "notSelector": "has(a)"}),
                "namespaces all() and not has(a)",
            ),
            (json!({"serviceAccounts": {"names": ["ci"]}}), "service accounts"),
            (json!({"services": {"name": "dns"}}), "service dns"),
        ] {
            check(json!({"source": end, "destination": end}), &format!("deny any from {text} to {text}"));
        }
    }

    #[test]
    fn text_has_the_options() {
        let annotations = json!({"appliance/reject": "true", "appliance/expires": "2027-03-01T18:00:00Z"});
        check(json!({"metadata": {"annotations": annotations}}), "reject any, until 2027-03-01T18:00:00Z");
    }

    #[test]
    fn only_simple_selectors_are_shortened() {
        assert_eq!(
            selector_text("appliance/host == 'web1' || env == 'prod' && role == 'db'"),
            "web1 or env=prod,role=db"
        );
        for text in ["", "role != 'db'", "!(a == 'b' || c == 'd')", "(a == 'b' || c == 'd') && e == 'f'"] {
            assert_eq!(selector_text(text), text);
        }
    }
}
