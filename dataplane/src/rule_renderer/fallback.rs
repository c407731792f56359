//! Renders the *fallback*: the very small table that a boot loads if it cannot load the saved ruleset.
//!
//! It admits only the failsafe ports, the cluster and the SSH clients of rules, and forwards nothing. It has no other policy, no block
//! and no NAT, so it rarely changes, and needs little memory and no optional module. Its last rule has the label of an endpoint, so a node
//! without data recognises that the host is protected.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{LOOPBACK, UDP};
use appliance_resources::protection::Outgoing;
use appliance_resources::{Kind, PolicyType, ResourceKey};

use crate::nft::{Chain, CtState, Expr, Hook, Op, Rule, RuleLabel, Ruleset, Side};
use crate::policy::desired::Structure;
use crate::rule_renderer::endpoint_chains::KNOWN;
use crate::rule_renderer::{
    Cache, RenderOptions, TableBuilder, base_chains, cluster_access, disarm_rules, failsafe_chains,
    fallback_port, fallback_ssh, protected_host,
};

/// The chain for the packets that arrive at a closed interface. The boot unit uses this name too.
pub(crate) const CHAIN: &str = "fallback";

/// The fallback of a host. `None` if no endpoint closes it. `tunnels` has the UDP ports of its WireGuard interfaces.
pub(crate) fn render(
    structure: &Structure,
    options: &RenderOptions,
    tunnels: &BTreeSet<u16>,
) -> Option<Ruleset> {
    let mut endpoints = structure.any_interface.iter().chain(structure.endpoints.keys());
    let endpoint = endpoints.find(|key| closes(structure, key))?;
    let closes_outgoing = structure.outgoing() == Outgoing::Closed;

    let options =
        RenderOptions { samples: false, separate_port: structure.settings.ssh_port, ..options.clone() };
    let mut table = TableBuilder {
        structure,
        options: &options,
        ruleset: Ruleset::new(options.table.clone()),
        stages: [Stage::Input].into_iter().chain(closes_outgoing.then_some(Stage::Output)).collect(),
        used: BTreeMap::new(),
        sections: Default::default(),
        selecting: BTreeMap::new(),
        staged: Vec::new(),
        spent: Default::default(),
        cache: &mut Cache::default(),
    };
    failsafe_chains::render(&mut table);
    disarm_rules::add_set(&mut table.ruleset);

    // An SSH port with limits may be reachable only through a tunnel.
    let has_limits =
        structure.settings.failsafe_inbound.iter().any(|open| open.net.is_some() || open.interface.is_some());
    let tunnels = if has_limits { tunnels.iter().copied().collect() } else { Vec::new() };

    add_input(&mut table, endpoint, &tunnels);
    let forward = by_interface(structure, &Expr::drop(), &[Side::Source, Side::Destination]);
    add_base_chain(&mut table, Stage::ForwardIngress, forward);
    if closes_outgoing {
        add_output(&mut table, &tunnels);
    }
    fallback_port::move_into_set(&mut table, CHAIN);
    Some(table.ruleset)
}

fn closes(structure: &Structure, key: &ResourceKey) -> bool {
    structure.endpoints.get(key).is_some_and(|endpoint| !endpoint.is_observed)
}

fn add_input(table: &mut TableBuilder<'_>, endpoint: &ResourceKey, tunnels: &[u16]) {
    let label = RuleLabel::Endpoint {
        endpoint: endpoint.clone(),
        direction: Some(PolicyType::Ingress),
        purpose: CHAIN.into(),
    };
    let mut closed = always_open(Stage::Input, Side::Destination, tunnels);
    closed.extend(ssh_rules(table));
    closed.push(Rule::new(label, vec![Expr::drop()]));
    table.add_chain(CHAIN, Chain::new(closed));

    let mut rules = cluster_access::rules(table);
    rules.push(accept_loopback(Side::Source));
    rules.extend(by_interface(table.structure, &Expr::goto(CHAIN), &[Side::Source]));
    add_base_chain(table, Stage::Input, rules);
}

/// The SSH rules of the endpoint `*`. They do not apply at the interfaces of other endpoints.
fn ssh_rules(table: &mut TableBuilder<'_>) -> Vec<Rule> {
    let structure = table.structure;
    let endpoint = structure.any_interface.as_ref().and_then(|key| structure.endpoints.get(key));
    let copies = endpoint.map(|endpoint| fallback_ssh::render(table, endpoint)).unwrap_or_default();
    if copies.is_empty() {
        return copies;
    }

    let mut rules = by_named_interface(structure, &Expr::drop(), &[Side::Source]);
    rules.extend(copies);
    rules
}

fn add_output(table: &mut TableBuilder<'_>, tunnels: &[u16]) {
    let mut rules = vec![accept_loopback(Side::Destination)];
    rules.extend(always_open(Stage::Output, Side::Source, tunnels));

    let host = table.structure.protected.as_ref();
    let needed = host.and_then(|host| protected_host::needed_connections(table, host));
    rules.extend(needed.map(|jump| Rule::new("DNS and DHCP", vec![jump])));

    rules.push(Rule::new(CHAIN, vec![Expr::drop()]));
    add_base_chain(table, Stage::Output, rules);
}

/// The rules for the failsafe ports of a stage, and for the tunnels, whose port is on this side of a packet.
fn always_open(stage: Stage, side: Side, tunnels: &[u16]) -> Vec<Rule> {
    let failsafes = Rule::new("failsafes", vec![Expr::jump(failsafe_chains::chain(&stage.info()))]);
    let udp = Expr::L4Proto { op: Op::Eq, protocol: UDP };
    let tunnel =
        |port: &u16| Rule::new("WireGuard", vec![udp.clone(), Expr::port(side, *port), Expr::accept()]);

    [failsafes].into_iter().chain(tunnels.iter().map(tunnel)).collect()
}

fn accept_loopback(side: Side) -> Rule {
    Rule::new("loopback", vec![Expr::Interface { side, name: LOOPBACK.to_owned() }, Expr::accept()])
}

/// The rules that run `close` for the packets with a closed interface on one of these sides.
fn by_interface(structure: &Structure, close: &Expr, sides: &[Side]) -> Vec<Rule> {
    if structure.any_interface.as_ref().is_some_and(|any| closes(structure, any)) {
        return vec![Rule::new("all interfaces", vec![close.clone()])];
    }
    by_named_interface(structure, close, sides)
}

/// The same for the interfaces that do not belong to the endpoint `*`.
fn by_named_interface(structure: &Structure, close: &Expr, sides: &[Side]) -> Vec<Rule> {
    let any = structure.any_interface.as_ref();
    let of_host =
        structure.interfaces.iter().filter(|(_, key)| key.kind == Kind::HostEndpoint && Some(*key) != any);
    let mut names =
        Vec::from_iter(of_host.filter(|(_, key)| closes(structure, key)).map(|(name, _)| name.clone()));
    if structure.has_workloads {
        names.extend(structure.settings.workload_prefixes.iter().map(|prefix| format!("{prefix}*")));
    }

    let mut rules = Vec::new();
    for name in names {
        for &side in sides {
            let interface = Expr::Interface { side, name: name.clone() };
            rules.push(Rule::new("interface of an endpoint", vec![interface, close.clone()]));
        }
    }
    rules
}

fn add_base_chain(table: &mut TableBuilder<'_>, stage: Stage, own: Vec<Rule>) {
    let known = Expr::CtState(vec![CtState::Established, CtState::Related]);

    let mut rules = vec![Rule::new(KNOWN, vec![known, Expr::accept()]), disarm_rules::rule()];
    rules.extend(base_chains::accept_ipv6(table));
    rules.extend(own);

    let info = stage.info();
    table.add_chain(info.name, Chain::base(Hook::filter(info.hook, info.priority), rules));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use appliance_host::interfaces::{Interface, Interfaces};

    use super::*;
    use crate::filtered_endpoints;
    use crate::nft::{script, stand_ins};
    use crate::policy::Calculator;
    use crate::policy::desired::Failsafe;
    use crate::rule_renderer::golden_case::{cases, desired, options, updates};

    const SSH_RULES: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: all}
spec: {node: h1, interfaceName: '*'}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: ssh}
spec:
  selector: all()
  ingress:
  - {action: Deny, source: {nets: [192.0.2.9/32]}}
  - {action: Deny, source: {nets: [203.0.113.0/24]}}
  - {action: Allow, protocol: TCP, source: {nets: [192.0.2.0/24]}, destination: {ports: [22, 8055]}}
  - {action: Allow, protocol: TCP, source: {nets: [198.51.100.0/24]}, destination: {ports: [8055]}}
  - {action: Allow, protocol: TCP, source: {selector: has(admin)}, destination: {ports: [22]}}
  - {action: Allow, protocol: TCP, destination: {ports: [22]}}
";

    fn structure_of(objects: &str) -> Structure {
        let mut calculator = Calculator::new("h1");
        updates(objects).into_iter().for_each(|update| calculator.on_update(update));
        let interface = Interface { up: true, ..Interface::default() };
        calculator.on_interfaces(&Interfaces::from_iter([("eth0".to_owned(), interface)]));
        calculator.on_in_sync();
        Arc::unwrap_or_clone(calculator.flush().unwrap().structure)
    }

    #[test]
    fn rules_for_ssh_are_copied_behind_the_denials_that_concern_them() {
        let mut structure = structure_of(SSH_RULES);

        let assert_copies = |structure: &Structure, expected: &[(&str, &str)]| {
            let fallback = render(structure, &RenderOptions::default(), &BTreeSet::new()).unwrap();
            let text = script::boot(&fallback);
            let copies = Vec::from_iter(text.lines().filter(|line| line.contains("rule for SSH")));

            assert_eq!(copies.len(), expected.len(), "{text}");
            for (line, &(client, verdict)) in copies.iter().zip(expected) {
                assert!(
                    line.contains("dport 22 ") && line.contains(client) && line.contains(verdict),
                    "{text}"
                );
            }
        };
        let (denied, allowed) = (("192.0.2.9", "drop"), ("192.0.2.0/24", "accept"));
        assert_copies(&structure, &[]);

        // SSH is left to the rules, so the rule for everybody counts too.
        let net = "127.0.0.1/32".parse().ok();
        structure.settings.failsafe_inbound = vec![Failsafe { protocol: 6, port: 22, net, interface: None }];
        assert_copies(&structure, &[denied, ("203.0.113.0/24", "drop"), allowed, ("", "accept")]);

        structure.settings.failsafe_inbound.clear();
        structure.settings.ssh.ports.insert(22);
        structure.settings.ssh.needs_named_clients = true;
        assert_copies(&structure, &[denied, allowed]);
    }

    #[test]
    fn rule_for_openvpn_is_copied_only_if_ssh_has_limits() {
        let policy =
            SSH_RULES.replace("TCP, destination: {ports: [22]}", "UDP, destination: {ports: [1194, 8055]}");
        let mut structure = structure_of(&policy);

        for has_limits in [false, true] {
            if has_limits {
                structure.settings.ssh.ports.insert(22);
            }
            let text =
                script::boot(&render(&structure, &RenderOptions::default(), &BTreeSet::new()).unwrap());

            let opens_vpn = text.lines().any(|line| line.contains("dport 1194 ") && line.contains("accept"));
            assert!(opens_vpn == has_limits && !text.contains("8055"), "{text}");
        }
    }

    #[test]
    fn fallback_is_small_needs_no_optional_module_and_is_recognised_as_closing() {
        let mut count = 0;
        for case in cases() {
            let Some(fallback) = render(&desired(&case).structure, &options(&case), &BTreeSet::new()) else {
                continue;
            };
            let text = script::boot(&fallback);

            assert!(text.len() < 8_000 && filtered_endpoints::closes_anything(&text), "{text}");
            assert_eq!(*stand_ins::ruleset(&fallback, &stand_ins::AT_BOOT), fallback);
            count += 1;
        }
        assert!(count >= 15, "{count}");
        assert_eq!(render(&Structure::default(), &RenderOptions::default(), &BTreeSet::new()), None);
    }

    #[test]
    fn wireguard_stays_open_only_if_ssh_has_limits() {
        let mut closed = cases().into_iter().map(|case| desired(&case).structure);
        let mut structure = Arc::unwrap_or_clone(closed.find(|one| one.any_interface.is_some()).unwrap());

        for interface in [None, Some("wg0".to_owned())] {
            let is_limited = interface.is_some();
            structure.settings.failsafe_inbound =
                vec![Failsafe { protocol: 6, port: 22, net: None, interface }];

            let fallback = render(&structure, &RenderOptions::default(), &[51_820].into()).unwrap();
            assert_eq!(script::boot(&fallback).contains("th dport 51820 accept"), is_limited);
        }
    }
}
