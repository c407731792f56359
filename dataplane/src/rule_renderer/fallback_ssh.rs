//! Copies the rules that admit SSH into the fallback, for an operator whom the failsafe ports do not admit. If SSH has limits, it also
//! copies the rules for the usual ports of VPN servers, because the operator may need the tunnel.
//!
//! The fallback has no lists, DNS names or timers. An Allow rule that needs one is left out, and an earlier Deny or Pass rule drops
//! without that condition. So the copies admit no client that the rules deny.

use std::collections::BTreeSet;

use appliance_resources::Action;
use appliance_resources::packet::stage::{PolicyClass, Stage};
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::protection::{WIREGUARD_PORT, are_particular};
use ipnet::IpNet;

use crate::nft::{Expr, PortRange, Rule, RuleLabel};
use crate::policy::desired::{Endpoint, EntityMatch, PolicyRule, Settings};
use crate::rule_renderer::TableBuilder;
use crate::rule_renderer::rule_matches::kernel_rules;

/// Upper limits that keep the fallback small: for the Allow rules, and for all rules and their networks together.
const ALLOW_RULES_MAX: usize = 32;
const SIZE_MAX: usize = 512;

/// The usual ports of IPsec with NAT traversal, of OpenVPN, and of WireGuard, which is not always in the kernel.
const VPN_PORTS: [(u8, &[u16]); 2] = [(UDP, &[500, 4500, 1194, WIREGUARD_PORT]), (TCP, &[1194])];

/// The ports whose rules are copied.
struct Service {
    protocol: u8,
    ports: BTreeSet<u16>,
    /// Whether a rule for everybody opens nothing.
    needs_named_clients: bool,
}

/// The kernel rules for the SSH rules of an endpoint. A rule that drops all other packets must follow them.
pub(super) fn render(table: &mut TableBuilder<'_>, endpoint: &Endpoint) -> Vec<Rule> {
    let label = RuleLabel::from("rule for SSH");
    let mut rules = Vec::new();
    let mut size = 0;

    for copy in services(&table.structure.settings).iter().flat_map(|service| copies(service, endpoint)) {
        let sides = [&copy.source, &copy.destination];
        size += 1 + sides.iter().map(|side| side.nets.len() + side.not_nets.len()).sum::<usize>();
        if size > SIZE_MAX {
            break;
        }

        let verdict = if copy.action == Action::Allow { Expr::accept() } else { Expr::drop() };
        rules.extend(kernel_rules(table, &copy, &label, &[verdict]));
    }
    rules
}

/// The services for which the rules are copied. There are none if SSH is open to everybody.
fn services(settings: &Settings) -> Vec<Service> {
    let ports = ssh_ports(settings);
    if ports.is_empty() {
        return Vec::new();
    }

    // Each port has its own copies, so that a denial moves together with the rules behind it (`fallback_port`).
    let needs_named_clients = settings.ssh.needs_named_clients;
    let ssh =
        ports.into_iter().map(|port| Service { protocol: TCP, ports: [port].into(), needs_named_clients });
    let vpns = VPN_PORTS.map(|(protocol, ports)| Service {
        protocol,
        ports: ports.iter().copied().collect(),
        needs_named_clients: false,
    });
    ssh.chain(vpns).collect()
}

/// The Allow rules for a service in their order, with the other rules that can take a client from one of them.
fn copies(service: &Service, endpoint: &Endpoint) -> Vec<PolicyRule> {
    if endpoint.is_observed || !endpoint.denied.is_empty() {
        return Vec::new();
    }

    let mut all = Vec::new();
    let mut allowing = Vec::new();
    for class in [PolicyClass::Untracked, PolicyClass::PreDnat, PolicyClass::Normal] {
        for tier in endpoint.tiers.get(&class).into_iter().flatten() {
            for rule in tier.ingress.iter().flat_map(|policy| &policy.ingress) {
                let Some(copy) = for_service(rule, service) else { continue };

                if rule.action == Action::Allow {
                    let counts = !service.needs_named_clients || are_particular(&rule.source.nets);
                    if !counts || class != PolicyClass::Normal || allowing.len() == ALLOW_RULES_MAX {
                        continue;
                    }
                    allowing.push((all.len(), &rule.source.nets));
                }
                all.push((all.len(), copy));
            }

            let is_last = !tier.ingress.is_empty() && tier.denies_at_the_end(&Stage::Input.info());
            if class == PolicyClass::Normal && is_last {
                break;
            }
        }
    }

    all.retain(|(index, copy)| {
        allowing.iter().any(|(later, nets)| later >= index && overlap(nets, &copy.source.nets))
    });
    all.into_iter().map(|(_, copy)| copy).collect()
}

/// The ports of SSH on a host that limits its clients. If SSH is left to the rules, they are failsafe ports for loopback addresses.
fn ssh_ports(settings: &Settings) -> BTreeSet<u16> {
    let failsafes = settings.failsafe_inbound.iter().filter(|open| open.protocol == TCP);
    let local = failsafes.filter(|open| open.net.is_some_and(|net| net.addr().is_loopback()));

    local.map(|open| open.port).chain(settings.ssh.ports.iter().copied()).collect()
}

/// The rule for only this service, with only its addresses and interfaces. `None` if it decides nothing about the service, or if it is an
/// Allow rule with further conditions.
fn for_service(rule: &PolicyRule, Service { protocol, ports, .. }: &Service) -> Option<PolicyRule> {
    let (source, destination) = (&rule.source, &rule.destination);
    let has_protocol =
        rule.protocol.is_none_or(|only| only == *protocol) && rule.not_protocol != Some(*protocol);
    if rule.action == Action::Log || !has_protocol || rule.icmp.is_some() || rule.not_icmp.is_some() {
        return None;
    }

    let has = |ranges: &[PortRange], port: u16| ranges.iter().any(|one| (one.min..=one.max).contains(&port));
    let has_all = destination.ports.is_empty() || !destination.named_ports.is_empty();
    let matches =
        |port: &u16| (has_all || has(&destination.ports, *port)) && !has(&destination.not_ports, *port);
    let ports =
        Vec::from_iter(ports.iter().copied().filter(matches).map(|port| PortRange { min: port, max: port }));
    if ports.is_empty() {
        return None;
    }

    let with_numbers = EntityMatch {
        ports: destination.ports.clone(),
        not_ports: destination.not_ports.clone(),
        ..plain(destination)
    };
    let is_exact = plain(source) == *source
        && with_numbers == *destination
        && rule.options.expires.is_none()
        && !rule.is_before_nat;

    (is_exact || rule.action != Action::Allow).then(|| PolicyRule {
        action: rule.action,
        options: Default::default(),
        family: rule.family,
        protocol: Some(*protocol),
        not_protocol: None,
        icmp: None,
        not_icmp: None,
        source: plain(source),
        destination: EntityMatch { ports, ..plain(destination) },
        is_before_nat: false,
    })
}

/// Only the networks and interfaces of one side.
fn plain(side: &EntityMatch) -> EntityMatch {
    EntityMatch {
        nets: side.nets.clone(),
        not_nets: side.not_nets.clone(),
        interfaces: side.interfaces.clone(),
        ..EntityMatch::default()
    }
}

/// Whether an address can be in both lists. An empty list stands for all addresses.
fn overlap(left: &[IpNet], right: &[IpNet]) -> bool {
    let meets = |one: &IpNet| right.iter().any(|other| one.contains(other) || other.contains(one));

    left.is_empty() || right.is_empty() || left.iter().any(meets)
}
