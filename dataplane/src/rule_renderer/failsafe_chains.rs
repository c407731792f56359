//! The chains for packets that no policy can deny: IPv6 neighbour discovery, IGMP, DHCP, the ports and members of the cluster,
//! and the configured failsafe ports.
//!
//! Endpoints usually share these chains. Rate limits also apply to the configured ports, so an endpoint with a limit has a failsafe
//! chain of its own.
//!
//! A *whole address* is one that a port forward gives to another machine with all its ports (`port-forward any`). Such an address has
//! no failsafe ports, so rules and blocks apply to all of its ports.
//!
//! Calico has no rule for neighbour discovery. Without this rule, an endpoint that denies everything loses IPv6 on its
//! link: connection tracking does not track these packets, so they never count as established.

use std::collections::BTreeSet;

use appliance_resources::packet::always_open::{DHCP, Dhcp, NEIGHBOUR_DISCOVERY, NODE_PRIORITY};
use appliance_resources::packet::stage::{Failsafes, PolicyClass, Stage, StageInfo};
use appliance_resources::packet::{IGMP, TCP, UDP};
use appliance_resources::{PolicyType, ResourceKey};

use crate::nft::{
    Chain, Element, Elements, Expr, Family, Interim, Op, Purpose, Rule, RuleLabel, Set, SetKind, Side,
};
use crate::policy::desired::{Endpoint, Failsafe, ProfileRef};
use crate::rule_renderer::failsafe_groups::FailsafeGroup;
use crate::rule_renderer::rule_matches::kernel_rules;
use crate::rule_renderer::{TableBuilder, names, nat, policy_chains};

/// The chains of an endpoint with limits: one that finds the failsafe ports, and one with the rules that limit them.
pub(crate) const OWN_CHAINS: [&str; 2] = ["failsafes", "failsafe-limits"];

/// Up to this number, each port has a rule. A lookup in a set costs a packet about as much as four such rules.
const PORT_RULES_MAX: usize = 4;

/// The name of the failsafe chain that the endpoint chains of a stage jump to.
pub(crate) fn chain(stage: &StageInfo) -> &'static str {
    match (stage.direction(), stage.failsafes == Failsafes::PortsAndReplies) {
        (PolicyType::Ingress, false) => "failsafe_in",
        (PolicyType::Egress, false) => "failsafe_out",
        (PolicyType::Ingress, true) => "failsafe_untracked_in",
        (PolicyType::Egress, true) => "failsafe_untracked_out",
    }
}

/// Adds the chains that endpoints need, and their sets.
pub(crate) fn render(table: &mut TableBuilder<'_>) {
    let used: BTreeSet<(&str, PolicyType, bool)> = table
        .stages
        .iter()
        .copied()
        .map(Stage::info)
        .filter(|info| info.failsafes != Failsafes::None)
        .map(|info| (chain(&info), info.direction(), info.failsafes == Failsafes::PortsAndReplies))
        .collect();

    for (name, direction, with_replies) in used {
        let mut rules = link_protocols(table);
        if direction == PolicyType::Ingress && !with_replies {
            rules.extend(skip_whole_addresses(table));
        }
        rules.extend(ports(table, direction, Side::Destination));
        if direction == PolicyType::Egress && table.options.always_open.node_sockets {
            let tcp = Expr::L4Proto { op: Op::Eq, protocol: TCP };
            rules.push(Rule::new(
                "sockets of the node",
                vec![Expr::Priority(NODE_PRIORITY), tcp, Expr::accept()],
            ));
        }
        if with_replies {
            rules.extend(ports(table, opposite(direction), Side::Source));
        }
        rules.extend(DHCP.iter().filter_map(|packets| dhcp(table, direction, packets)));
        table.add_chain(name, Chain::new(rules).with_interim(Interim::Whole));
    }
}

/// The failsafe chain of an endpoint. If its rules have limits, this adds one in which they apply to the configured ports.
pub(super) fn of_endpoint(
    table: &mut TableBuilder<'_>,
    stage: Stage,
    key: &ResourceKey,
    endpoint: &Endpoint,
) -> String {
    let mut limited = if stage == Stage::Input { limited_rules(table, endpoint) } else { Vec::new() };
    if limited.is_empty() {
        return chain(&stage.info()).to_owned();
    }

    let [name, limits] = OWN_CHAINS.map(|purpose| names::of_endpoint(stage, key, purpose));
    limited.push(Rule::new("failsafe ports", vec![Expr::accept()]));
    table.add_chain(&limits, Chain::new(limited).with_interim(Interim::Last));

    let mut rules = skip_whole_addresses(table);
    rules.extend(always_open_inbound(table));
    rules.extend(configured_ports(table, PolicyType::Ingress, Side::Destination, &Expr::goto(limits)));
    table.add_chain(&name, Chain::new(rules).with_interim(Interim::Whole));
    name
}

/// The rules that leave a chain for packets to a whole address.
pub(super) fn skip_whole_addresses(table: &mut TableBuilder<'_>) -> Vec<Rule> {
    nat::to_whole_addresses(table, &"address of another machine".into(), &[Expr::ret()])
}

/// The rules with a limit in all policies and profiles of an endpoint.
fn limited_rules(table: &mut TableBuilder<'_>, endpoint: &Endpoint) -> Vec<Rule> {
    let is_closed = endpoint.denied.contains(&PolicyClass::Normal);
    if is_closed {
        return Vec::new();
    }

    let direction = PolicyType::Ingress;
    let lists = endpoint.tiers.get(&PolicyClass::Normal).into_iter().flatten().map(|tier| &tier.ingress);
    let policies = lists.filter(|list| list.has_limit()).flat_map(|list| list.iter());
    let profiles = endpoint.profiles.iter().filter_map(ProfileRef::rules);

    let mut limited = Vec::new();
    for rules in policies.chain(profiles) {
        let key = &rules.key;
        for (index, rule) in rules.ingress.iter().enumerate() {
            let label = RuleLabel::Policy { direction, index, policy: (**key).clone() };
            if let Some(action) =
                policy_chains::limit(table, key, direction, index, rule, &[Expr::Counter, Expr::accept()])
            {
                limited.extend(kernel_rules(table, rule, &label, &[action]));
            }
        }
    }
    limited
}

/// The rules for the arriving packets that the host needs to stay in its network and in its cluster.
fn always_open_inbound(table: &mut TableBuilder<'_>) -> Vec<Rule> {
    let mut rules = link_protocols(table);
    rules.extend(local_ports(table, Side::Destination));
    rules.extend(DHCP.iter().filter_map(|packets| dhcp(table, PolicyType::Ingress, packets)));
    rules
}

/// The rules of `always_open_inbound` for the chain of blocks, which runs before routing. They also accept the replies of members,
/// because connection tracking may not have seen who has opened the connection.
pub(super) fn never_blocked(table: &mut TableBuilder<'_>) -> Vec<Rule> {
    let mut rules = nat::to_whole_addresses(table, &Purpose::Blocked.into(), &[Expr::Counter, Expr::drop()]);
    rules.extend(always_open_inbound(table));
    rules.extend(members(table, Side::Source));

    // Before routing, a packet to a port of the cluster can be for another host behind this one. That packet must stay blocked.
    let is_for_cluster_ports =
        |rule: &Rule| rule.label().parse() == Ok(RuleLabel::Plain(Purpose::ClusterPorts));
    for rule in rules.iter_mut().filter(|rule| is_for_cluster_ports(rule)) {
        // The lookup of the route is expensive, so it comes after that of the port.
        let verdict = rule.exprs.len() - 1;
        rule.exprs_mut().insert(verdict, Expr::OwnDestination);
    }
    rules
}

fn opposite(direction: PolicyType) -> PolicyType {
    match direction {
        PolicyType::Ingress => PolicyType::Egress,
        PolicyType::Egress => PolicyType::Ingress,
    }
}

/// Neighbour discovery, and the membership in multicast groups.
fn link_protocols(table: &TableBuilder<'_>) -> Vec<Rule> {
    let mut rules = Vec::new();
    if !table.options.always_open.neighbour_discovery {
        return rules;
    }
    if table.structure.settings.ipv6 {
        let discovery =
            Expr::IcmpType { family: Family::V6, op: Op::Eq, types: NEIGHBOUR_DISCOVERY.to_vec() };
        rules.push(Rule::new(
            "IPv6 neighbour discovery",
            vec![Expr::NfProto(Family::V6), discovery, Expr::accept()],
        ));
    }
    let igmp = Expr::L4Proto { op: Op::Eq, protocol: IGMP };
    rules.push(Rule::new("IGMP", vec![Expr::NfProto(Family::V4), igmp, Expr::accept()]));
    rules
}

fn dhcp(table: &TableBuilder<'_>, direction: PolicyType, packets: &Dhcp) -> Option<Rule> {
    let mut exprs = vec![Expr::NfProto(packets.family), Expr::L4Proto { op: Op::Eq, protocol: UDP }];
    exprs.extend(packets.source.map(|source| Expr::port(Side::Source, source)));
    exprs.extend([Expr::port(Side::Destination, packets.destination), Expr::accept()]);

    let is_needed = table.options.always_open.neighbour_discovery
        && packets.is_ingress == (direction == PolicyType::Ingress)
        && (packets.family == Family::V4 || table.structure.settings.ipv6);
    is_needed.then(|| Rule::new("DHCP", exprs))
}

/// The rules for the failsafe ports of connections in one direction. `side` has these ports: the destination of packets
/// in this direction, and the source of replies.
fn ports(table: &mut TableBuilder<'_>, direction: PolicyType, side: Side) -> Vec<Rule> {
    let mut rules = match direction {
        PolicyType::Ingress => local_ports(table, side),
        PolicyType::Egress => members(table, side),
    };
    rules.extend(configured_ports(table, direction, side, &Expr::accept()));
    rules
}

/// The rules for the failsafe ports in the FelixConfiguration.
fn configured_ports(
    table: &mut TableBuilder<'_>,
    direction: PolicyType,
    side: Side,
    verdict: &Expr,
) -> Vec<Rule> {
    let settings = &table.structure.settings;
    let (set, configured) = match direction {
        PolicyType::Ingress => ("fs_in", &settings.failsafe_inbound),
        PolicyType::Egress => ("fs_out", &outgoing_ports(table)),
    };

    let (for_all, restricted): (Vec<_>, Vec<_>) = configured.iter().partition(|open| {
        open.net.is_none() && open.interface.is_none() && Some(open.port) != table.options.separate_port
    });
    let for_all = for_all.iter().map(|failsafe| (failsafe.protocol, failsafe.port)).collect();
    let mut rules = port_rules(table, set, side, &for_all, "failsafe ports".into(), verdict);

    for group in FailsafeGroup::all(&restricted) {
        if settings.ipv6 || group.family() != Some(Family::V6) {
            let mut exprs = group.matches(table, side, remote(direction, side));
            exprs.push(verdict.clone());
            rules.push(Rule::new(group.label(), exprs));
        }
    }
    rules
}

/// The outgoing failsafe ports. On a protected host, the one for DNS becomes one for each resolver.
fn outgoing_ports(table: &TableBuilder<'_>) -> Vec<Failsafe> {
    let scope = table.structure.protected.as_ref().map(|host| &host.scope);

    let mut ports = Vec::new();
    for open in &table.structure.settings.failsafe_outbound {
        if scope.is_some_and(|scope| scope.limits_to_resolvers(open.protocol, open.port, open.net)) {
            let resolvers = table.options.always_open.resolvers.iter();
            ports.extend(resolvers.map(|server| Failsafe { net: Some((*server).into()), ..open.clone() }));
        } else {
            ports.push(open.clone());
        }
    }
    ports
}

/// The rules for the API port and the peer port of this host.
fn local_ports(table: &mut TableBuilder<'_>, side: Side) -> Vec<Rule> {
    let ports = table.options.always_open.inbound.iter();
    let ports = ports.map(|port| (TCP, *port)).collect();
    port_rules(table, "protected_in", side, &ports, Purpose::ClusterPorts, &Expr::accept())
}

/// The rules for the addresses and ports of the other members.
fn members(table: &mut TableBuilder<'_>, side: Side) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (family, name) in [(Family::V4, "protected_out4"), (Family::V6, "protected_out6")] {
        let members = table.options.always_open.outbound.iter();
        let elements: Elements = members
            .filter(|member| member.is_ipv4() == (family == Family::V4))
            .map(|member| Element::AddressPort { address: member.ip(), protocol: TCP, port: member.port() })
            .collect();
        if elements.is_empty() {
            continue;
        }
        table.add_set(name, Set::new(SetKind::AddressPorts(family), elements));
        let exprs = vec![
            Expr::NfProto(family),
            Expr::L4Proto { op: Op::Eq, protocol: TCP },
            Expr::AddressPortSet { side, op: Op::Eq, family, set: name.to_owned() },
            Expr::accept(),
        ];
        rules.push(Rule::new("members of the cluster", exprs));
    }
    rules
}

/// The rules for these protocols and ports. For many, it adds a set with this name.
fn port_rules(
    table: &mut TableBuilder<'_>,
    name: &str,
    side: Side,
    ports: &BTreeSet<(u8, u16)>,
    purpose: Purpose,
    verdict: &Expr,
) -> Vec<Rule> {
    if ports.len() <= PORT_RULES_MAX {
        let rule = |&(protocol, port): &(u8, u16)| {
            Rule::new(
                purpose.clone(),
                vec![Expr::L4Proto { op: Op::Eq, protocol }, Expr::port(side, port), verdict.clone()],
            )
        };
        return ports.iter().map(rule).collect();
    }

    let elements = ports.iter().map(|&(protocol, port)| Element::ProtocolPort { protocol, port }).collect();
    table.add_set(name, Set::new(SetKind::ProtocolPorts, elements));
    vec![Rule::new(purpose, vec![Expr::ProtocolPortSet { side, set: name.to_owned() }, verdict.clone()])]
}

/// The side of the other host. A packet to a port of this host comes from there, and a reply goes there.
fn remote(direction: PolicyType, ports: Side) -> Side {
    match (direction, ports) {
        (PolicyType::Egress, side) => side,
        (PolicyType::Ingress, Side::Destination) => Side::Source,
        (PolicyType::Ingress, Side::Source) => Side::Destination,
    }
}
