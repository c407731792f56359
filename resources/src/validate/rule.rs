//! Checks the conditions of a rule, and their combination.

use serde_json::json;

use super::{Checker, ONLY_IN_RULES};
use crate::address::Family;
use crate::expiry::{EXPIRES, Time};
use crate::field_error::Cause;
use crate::labels::Labels;
use crate::rule::NETS_MAX;
use crate::rule::cidr::{parse_cidr, parse_net};
use crate::rule::options::{BEFORE_NAT, EXCEPT, LIMIT, Limit, PAST_DOCKER, REJECT};
use crate::rule::port::Port;
use crate::rule::protocol::Protocol;
use crate::rule::{Action, EntityRule, Icmp, Rule, interface};
use crate::selector::Expr;
use crate::validate::metadata::check_annotations;

/// Maximum number of rules in one direction.
const RULES_MAX: usize = 1_024;
/// Maximum number of ports in a list.
const PORTS_MAX: usize = 50;

/// The kernel accepts 128 expressions in a rule. This many are left for the excluded ports.
const EXCLUDED_PORTS_EXPRESSIONS_MAX: usize = 96;

/// Checks the rules of one direction.
pub(crate) fn check_rules(checker: &mut Checker, path: &str, rules: &[Rule]) {
    checker.at_most(path, rules.len(), RULES_MAX, "move the others to a second policy");
    for (index, rule) in rules.iter().enumerate() {
        check(checker, &format!("{path}[{index}]"), rule);
    }
}

/// Refuses port names such as 6000-6010 before a write. They are valid, but were certainly meant as ranges.
pub(crate) fn refuse_hyphen_ranges(checker: &mut Checker, path: &str, rules: &[Rule]) {
    let is_range =
        |name: &str| name.contains('-') && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    for (index, rule) in rules.iter().enumerate() {
        for (field, ports) in [
            ("source.ports", &rule.source.ports),
            ("source.notPorts", &rule.source.not_ports),
            ("destination.ports", &rule.destination.ports),
            ("destination.notPorts", &rule.destination.not_ports),
        ] {
            for port in ports {
                let text = port.to_string();
                if port.is_named() && is_range(&text) {
                    let (min, max) = text.split_once('-').unwrap_or_default();
                    let min = if min.is_empty() { "1" } else { min };
                    let max = if max.is_empty() { "65535" } else { max };
                    let reason = format!("a range is written with a colon: {min}:{max}");
                    checker.invalid(&format!("{path}[{index}].{field}"), text, reason);
                }
            }
        }
    }
}

fn check(checker: &mut Checker, path: &str, rule: &Rule) {
    let Rule {
        action,
        ip_version,
        protocol,
        icmp,
        not_protocol: _,
        not_icmp,
        source,
        destination,
        http: _,
        metadata,
    } = rule;
    check_version(checker, path, rule);
    check_icmp(checker, path, *protocol, *icmp, *not_icmp);
    let sides = [("source", source), ("destination", destination)];
    for (side, entity) in sides {
        let path = format!("{path}.{side}");
        check_nets(checker, &path, entity, *ip_version);
        check_selectors(checker, &path, entity);
        check_ports(checker, &path, entity, *protocol);
        check_services(checker, &path, entity);
        let path = format!("{path}.interfaces");
        checker.at_most(&path, entity.interfaces.len(), interface::PATTERNS_MAX, "use a prefix such as wg*");
        checker.unique_texts(&path, &entity.interfaces, super::name::interface_pattern);
    }
    let has_ports = !destination.ports.is_empty() || !destination.not_ports.is_empty();
    if destination.services.is_some() && has_ports {
        let reason = "ports and notPorts cannot be specified with services";
        checker.forbidden(&format!("{path}.destination.services"), reason);
    }
    check_families(checker, path, rule);
    check_http(checker, path, rule);
    if let Some(metadata) = metadata {
        let path = format!("{path}.metadata.annotations");
        check_annotations(checker, &path, &metadata.annotations);
        check_options(checker, &path, *action, &metadata.annotations);
    }
    if rule.is_before_nat() {
        check_dialled(checker, &format!("{path}.destination"), &rule.destination);
    }
}

/// Checks the destination of a rule with the annotation [`BEFORE_NAT`]. After NAT, the kernel can compare the original destination only
/// with networks and port numbers.
fn check_dialled(checker: &mut Checker, path: &str, destination: &EntityRule) {
    let supported = EntityRule {
        nets: destination.nets.clone(),
        ports: destination.ports.iter().filter(|port| !port.is_named()).cloned().collect(),
        ..EntityRule::default()
    };

    if destination.nets.is_empty() || *destination != supported {
        checker.forbidden(
            path,
            format!("with {BEFORE_NAT}, it needs nets, and can have only port numbers beside them"),
        );
    }
}

fn check_version(checker: &mut Checker, path: &str, rule: &Rule) {
    if let Some(version) = rule.ip_version.filter(|version| !matches!(version, 4 | 6)) {
        let at = format!("{path}.ipVersion");
        checker.add_error(&at, Some(version.into()), Cause::NotSupported, "supported values: 4, 6");
    }
    for (field, protocol) in [("protocol", rule.protocol), ("notProtocol", rule.not_protocol)] {
        let Some(protocol) = protocol else { continue };
        let at = format!("{path}.{field}");
        if protocol.number() == 0 {
            checker.invalid(&at, 0, "protocol number must be between 1 and 255");
        }
        if protocol.is_icmp() && rule.ip_version == Some(6) {
            checker.invalid(
                &at,
                json!(protocol),
                "protocol ICMP requires ipVersion 4; for IPv6 it is ICMPv6",
            );
        }
        if protocol.is_icmp_v6() && rule.ip_version == Some(4) {
            checker.invalid(
                &at,
                json!(protocol),
                "protocol ICMPv6 requires ipVersion 6; for IPv4 it is ICMP",
            );
        }
    }
}

fn check_icmp(
    checker: &mut Checker,
    path: &str,
    protocol: Option<Protocol>,
    icmp: Option<Icmp>,
    not_icmp: Option<Icmp>,
) {
    let is_icmp = protocol.is_some_and(|protocol| protocol.is_icmp() || protocol.is_icmp_v6());
    if icmp.is_some() && !is_icmp {
        checker.forbidden(&format!("{path}.icmp"), "ICMP fields require protocol to be ICMP or ICMPv6");
    }
    for (field, icmp) in [("icmp", icmp), ("notICMP", not_icmp)] {
        if let Some(Icmp { r#type: None, code: Some(code) }) = icmp {
            checker.invalid(
                &format!("{path}.{field}.code"),
                code,
                "ICMP code specified without an ICMP type",
            );
        }
    }
}

fn check_nets(checker: &mut Checker, path: &str, entity: &EntityRule, version: Option<u8>) {
    let lists = [("nets", &entity.nets), ("notNets", &entity.not_nets)];
    for (field, nets) in lists.into_iter().filter(|(_, nets)| !nets.is_empty()) {
        let path = format!("{path}.{field}");
        checker.at_most(&path, nets.len(), NETS_MAX, "put them into a network set, and select it");
        checker.unique_texts(&path, nets, |text| {
            let Some(net) = parse_cidr(text) else {
                return Err(match parse_net(text) {
                    Some(net) => format!("invalid CIDR: give the prefix length, {net}"),
                    None => "must be an IPv4 or IPv6 CIDR".to_owned(),
                });
            };
            if net.trunc() != net {
                return Err(format!("host bits are set, the CIDR is {}", net.trunc()));
            }
            if field == "notNets" && net.prefix_len() == 0 {
                return Err("excluding all addresses would match nothing".to_owned());
            }
            let family = Family::of(&net);
            match version {
                Some(version @ (4 | 6)) if version != family.version() => {
                    Err(format!("an {family} CIDR in a rule with ipVersion {version}"))
                }
                _ => Ok(()),
            }
        });
    }
}

/// A rule with ranges of both families could match no packet.
fn check_families(checker: &mut Checker, path: &str, rule: &Rule) {
    let mut first = None;
    for (side, entity) in [("source", &rule.source), ("destination", &rule.destination)] {
        for (field, nets) in [("nets", &entity.nets), ("notNets", &entity.not_nets)] {
            for (index, text) in nets.iter().enumerate() {
                let Some(found) = parse_cidr(text).map(|net| Family::of(&net)) else { continue };
                let family = *first.get_or_insert(found);
                if found != family {
                    let at = format!("{path}.{side}.{field}[{index}]");
                    let reason = format!(
                        "the rule has an {family} CIDR already; use a separate rule for each IP version"
                    );
                    checker.invalid(&at, text.as_str(), reason);
                    return;
                }
            }
        }
    }
}

fn check_selectors(checker: &mut Checker, path: &str, entity: &EntityRule) {
    let selectors = [&entity.selector, &entity.not_selector, &entity.namespace_selector];
    if selectors.iter().all(|text| text.is_empty()) && entity.service_accounts.is_none() {
        return;
    }
    checker.selector_without_global(&format!("{path}.selector"), &entity.selector, ONLY_IN_RULES);
    // Like Calico, this allows `notSelector: global()`, which is evaluated as `all()`.
    checker.selector(&format!("{path}.notSelector"), &entity.not_selector);
    let at = format!("{path}.namespaceSelector");
    let expr = checker.selector(&at, &entity.namespace_selector);
    if expr.is_some_and(|expr| expr != Expr::Global && has_global(&expr)) {
        checker.invalid(
            &at,
            entity.namespace_selector.as_str(),
            "global() cannot be combined with other expressions",
        );
    }
    if let Some(accounts) = &entity.service_accounts {
        checker.selector(&format!("{path}.serviceAccounts.selector"), &accounts.selector);
        checker.unique_texts(
            &format!("{path}.serviceAccounts.names"),
            &accounts.names,
            super::name::subdomain,
        );
    }
}

fn has_global(expr: &Expr) -> bool {
    match expr {
        Expr::Global => true,
        Expr::Not(operand) => has_global(operand),
        Expr::And(operands) | Expr::Or(operands) => operands.iter().any(has_global),
        _ => false,
    }
}

fn check_ports(checker: &mut Checker, path: &str, entity: &EntityRule, protocol: Option<Protocol>) {
    let lists = [("ports", &entity.ports), ("notPorts", &entity.not_ports)];
    for (field, ports) in lists.into_iter().filter(|(_, ports)| !ports.is_empty()) {
        let path = format!("{path}.{field}");
        checker.at_most(&path, ports.len(), PORTS_MAX, "use ranges, or a second rule");
        let reason = match protocol {
            Some(protocol) if !protocol.supports_ports() => "rules with ports need protocol TCP, UDP or SCTP",
            None => "rules with port numbers need protocol TCP, UDP or SCTP",
            Some(_) => continue,
        };
        // Without a protocol, a port name means the ports with this name of all protocols.
        let is_wrong = |port: &Port| protocol.is_some() || !port.is_named();
        if let Some((index, port)) = ports.iter().enumerate().find(|(_, port)| is_wrong(port)) {
            checker.invalid(&format!("{path}[{index}]"), json!(port), reason);
        }
    }
}

/// A condition for a service contains the addresses, so it excludes other conditions for them.
fn check_services(checker: &mut Checker, path: &str, entity: &EntityRule) {
    let EntityRule {
        nets,
        selector,
        namespace_selector,
        services,
        ports: _,
        not_nets,
        not_selector,
        not_ports: _,
        service_accounts,
        interfaces: _,
        domains: _,
    } = entity;
    let Some(services) = services else { return };
    let path = format!("{path}.services");
    if services.name.is_empty() {
        checker.required(&path, "services must specify a service name");
    }
    let has_selector = !selector.is_empty() || !not_selector.is_empty();
    let has_nets = !nets.is_empty() || !not_nets.is_empty();
    for (is_set, other) in [
        (!namespace_selector.is_empty(), "NamespaceSelector"),
        (service_accounts.is_some(), "ServiceAccounts"),
        (has_selector, "Selector/NotSelector"),
        (has_nets, "Nets/NotNets"),
    ] {
        if is_set {
            checker.forbidden(&path, format!("cannot specify {other} and Services on the same rule"));
        }
    }
}

fn check_http(checker: &mut Checker, path: &str, rule: &Rule) {
    const TCP: u8 = 6;
    let path = format!("{path}.http");
    if rule.http.is_some() && rule.protocol.is_some_and(|protocol| protocol.number() != TCP) {
        checker.forbidden(&path, "rules with HTTP match must have protocol TCP or unset");
    }
    if rule.http.is_some() && rule.action != Action::Allow {
        checker.forbidden(&path, "HTTP match is only valid on Allow rules");
    }
}

/// Refuses the conditions that the enforcer cannot apply, for kinds that are enforced.
///
/// There are no Kubernetes services here, so a condition for them could never be true. The kernel does not parse HTTP. Calico
/// ignores the condition there, but then an `Allow` rule would allow more than its author wants.
pub(crate) fn refuse_unenforced(checker: &mut Checker, path: &str, rules: &[Rule]) {
    for (index, rule) in rules.iter().enumerate() {
        for (side, entity) in [("source", &rule.source), ("destination", &rule.destination)] {
            if entity.services.is_some() {
                let reason = "Kubernetes services are not supported; use nets, a selector or ports";
                checker.forbidden(&format!("{path}[{index}].{side}.services"), reason);
            }
        }
        if rule.http.is_some() {
            checker.forbidden(&format!("{path}[{index}].http"), "HTTP conditions cannot be enforced");
        }
        let excluded = rule.source.not_ports.iter().chain(&rule.destination.not_ports);
        let of_interfaces = if rule.has_interfaces() { 4 } else { 0 };
        if excluded.map(expressions).sum::<usize>() + of_interfaces > EXCLUDED_PORTS_EXPRESSIONS_MAX {
            let reason = "the kernel cannot exclude so many port ranges in one rule: source.notPorts and destination.notPorts \
                          may have 48 ranges together (a port name or interfaces count as two, a single port as none)";
            checker.forbidden(&format!("{path}[{index}]"), reason);
        }
    }
}

/// The number of expressions in a kernel rule that exclude this port. All single ports are in one set.
fn expressions(port: &Port) -> usize {
    match port {
        Port::Range { min, max } if min == max => 0,
        Port::Range { .. } => 2,
        Port::Named(_) => 4,
    }
}

/// Checks the annotations at `path` of a rule with this action.
fn check_options(checker: &mut Checker, path: &str, action: Action, annotations: &Labels) {
    for (key, value) in annotations {
        checker.text(&format!("{path}[{key}]"), value, |value| match key.as_str() {
            REJECT if action != Action::Deny => Err("needs the action Deny".to_owned()),
            REJECT | PAST_DOCKER | EXCEPT | BEFORE_NAT if !matches!(value, "true" | "false") => {
                Err("must be \"true\" or \"false\"".to_owned())
            }
            LIMIT | PAST_DOCKER if action != Action::Allow => Err("needs the action Allow".to_owned()),
            LIMIT => value.parse::<Limit>().map(drop),
            EXPIRES => value.parse::<Time>().map(drop),
            _ => Ok(()),
        });
    }
}
