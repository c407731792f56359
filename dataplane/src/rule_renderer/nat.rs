//! The rules for port forwards and masquerading (`appliance_resources::nat`).
//!
//! ```text
//!  nat-prerouting, nat-output ──► to an own address ──► nat/ports ──► a tree of port ranges ──► dnat, redirect
//!                                                         └──► SSH and the cluster: only nat/whole_addresses
//!  nat-forward                ──► clamps the MSS; with a guard, drops all IPv4 that is not for NAT
//!  nat-postrouting            ──► masquerades, also the clients of a forward whose target would reply past this host
//! ```
//!
//! A *forward* sends ports to a *target*, such as 8080 to 10.0.0.5:80. A *redirect* is a forward to another port of this host. A *whole
//! address* is forwarded with all its ports. The *guard* limits the IPv4 forwarding that the node has switched on to the connections of
//! NAT.
//!
//! Each connection of a rule gets the conntrack label [`OF_NAT`]. So the node recognises it after the rule has ended, also after
//! a restart.
//!
//! A list of client networks becomes a set, and a long list of interfaces a chain (`alternatives`). Rules with the same list share them.
//!
//! These chains filter nothing that the policy decides, so `disarm` leaves them alone.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use appliance_resources::expiry::EARLIEST;
use appliance_resources::nat::{Masquerading, Nat, PortForward};
use appliance_resources::packet::TCP;
use appliance_resources::rule::interface::ANY;
use ipnet::IpNet;

use crate::nft::ruleset::OF_NAT;
use crate::nft::{
    Chain, CtState, Element, Expr, Family, Hook, HookPoint, Interim, Op, PortRange, Purpose, Rule, RuleLabel,
    Set, SetKind, Side,
};
use crate::rule_renderer::alternatives::{self, Conditions};
use crate::rule_renderer::failsafe_groups::FailsafeGroup;
use crate::rule_renderer::names::NAT_PREFIX;
use crate::rule_renderer::rule_matches::in_nets;
use crate::rule_renderer::{TableBuilder, ipvs, samples};

const PREROUTING: &str = "nat-prerouting";
const POSTROUTING: &str = "nat-postrouting";

/// A table with NAT has one of these chains.
pub(crate) const NAT_HOOKS: [&str; 2] = [PREROUTING, POSTROUTING];

/// The chain that has the [`Guard`].
pub(crate) const FORWARD: &str = "nat-forward";

const PORTS: &str = "nat/ports";
const WHOLE_ADDRESSES: &str = "nat/whole_addresses";
const TO_TARGET: &str = "nat/to_target";

/// Just before the NAT of iptables, Docker and firewalld, so that our translation applies if both have one.
const DESTINATION_PRIORITY: i32 = -101;

/// After the NAT of iptables and firewalld, so that an SNAT rule of the user applies if both have one.
const SOURCE_PRIORITY: i32 = 120;

/// After the stages of the policy, with any `chainInsertMode`, so that the policy records the packets that it denies.
const FORWARD_PRIORITY: i32 = 10;

/// A chain with more forwards divides its ports among [`BRANCHES`] further chains. So a packet meets a few rules on each of at most
/// eight levels, and a new forward changes only the chains on its way.
const FORWARDS_PER_CHAIN: usize = 4;
const BRANCHES: u32 = 4;

const LOOPBACK_NETS: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 0)), 8),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
];

/// What the rules for NAT need to know about the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NatOptions {
    /// `Some` if the node switches IPv4 forwarding on, or has done so.
    pub guard: Option<Guard>,
    /// Whether TCP connections of ended rules are still open. The kernel stops translating them when the last chain for NAT is gone.
    pub is_draining: bool,
    /// The protocols and sockets of the targets of redirects that are bound to a single address.
    pub bound: BTreeSet<(u8, SocketAddr)>,
}

/// Limits the IPv4 forwarding that the node has switched on to the connections of NAT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// The interfaces that forward because the administrator wants that.
    pub(crate) forwarding: BTreeSet<String>,
    /// The bridges within which the guard accepts packets. The module br_netfilter shows these packets to the hook for forwarded ones.
    /// Without the module this is empty, because the same rule would then only accept packets that are routed back to the same bridge.
    pub(crate) bridges: BTreeSet<String>,
}

type Forward<'a> = (&'a Nat, &'a PortForward);

/// The forwarded connections of one masquerading in one IP version.
struct MasqueradedPath<'a> {
    label: RuleLabel,
    masquerading: &'a Masquerading,
    family: Family,
    conditions: Conditions,
}

pub(super) fn render(table: &mut TableBuilder<'_>) {
    let all = &table.structure.nat;
    let forwards = Vec::from_iter(all.iter().filter_map(|nat| Some((nat, nat.forward()?))));
    let to_targets = add_targets(table, &forwards);
    let masqueraded = Vec::from_iter(all.iter().flat_map(|nat| masqueraded_paths(table, nat)));
    let forwards_packets = !to_targets.is_empty() || !masqueraded.is_empty();

    if !forwards.is_empty() {
        translate_destinations(table, &forwards);
    }
    if forwards_packets || table.options.nat.is_draining {
        translate_sources(table, &forwards, &to_targets, &masqueraded);
    }
    if forwards_packets || table.options.nat.guard.is_some() {
        add_forward_chain(table, &to_targets, &masqueraded);
    }
}

/// Adds the chains that give the packets of port forwards their new destination.
fn translate_destinations(table: &mut TableBuilder<'_>, forwards: &[Forward<'_>]) {
    let whole = whole_addresses(table);
    let to_whole = (!whole.is_empty()).then(|| Expr::goto(WHOLE_ADDRESSES));
    if !whole.is_empty() {
        let rules = whole.iter().flat_map(|(nat, forward)| translations(table, nat, forward)).collect();
        add_chain(table, WHOLE_ADDRESSES, None, rules);
    }

    let mut rules = reserved_ports(table, &to_whole.clone().unwrap_or_else(Expr::accept));
    rules.extend(by_port(table, forwards, 0..=u16::MAX));
    // The tree of ports cannot lead a packet without a port to its forward.
    rules.extend(to_whole.map(|verdict| with("other protocols", &[], verdict)));
    add_chain(table, PORTS, None, rules);

    let to_ports = Rule::new("to an address of this host", vec![Expr::OwnDestination, Expr::goto(PORTS)]);
    let prerouting = Hook::nat(HookPoint::Prerouting, DESTINATION_PRIORITY);
    add_chain(table, PREROUTING, Some(prerouting), vec![to_ports.clone()]);

    // The kernel does not route a packet from a loopback address to another machine.
    let keep = |net: IpNet| {
        let to_loopback = Expr::Address { side: Side::Destination, op: Op::Eq, net };
        Rule::new("loopback", vec![Expr::NfProto(Family::of(&net)), to_loopback, Expr::accept()])
    };
    let rules = LOOPBACK_NETS.into_iter().map(keep).chain([to_ports]).collect();
    add_chain(table, "nat-output", Some(Hook::nat(HookPoint::Output, DESTINATION_PRIORITY)), rules);
}

/// The forwards that give an address to another machine with all its ports, even those of SSH and of the cluster.
fn whole_addresses<'a>(table: &TableBuilder<'a>) -> Vec<Forward<'a>> {
    let advertised = &table.options.always_open.advertised;
    let forwards = table.structure.nat.iter().filter_map(|nat| Some((nat, nat.forward()?)));

    forwards.filter(|(_, forward)| forward.takes_reserved_ports(advertised)).collect()
}

/// The rules that run `action` for the arriving TCP packets of these forwards, before NAT.
pub(super) fn to_whole_addresses(
    table: &mut TableBuilder<'_>,
    label: &RuleLabel,
    action: &[Expr],
) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (nat, forward) in whole_addresses(table) {
        for (_, mut conditions) in clients(table, nat) {
            conditions.head.push(protocol(TCP));
            conditions.head.extend(forward.public.map(to_address));
            rules.extend(conditions.rules(table, label, action));
        }
    }
    rules
}

/// The rules that keep the ports of SSH and of the cluster from being forwarded. The command refuses such a forward, but a host can get
/// one later, through a label or a new SSH port.
///
/// A failsafe port is reserved only for its own clients. The forward allows the port for its clients too, so these must be translated,
/// or they would reach the SSH server in spite of `--ssh-from`.
fn reserved_ports(table: &mut TableBuilder<'_>, verdict: &Expr) -> Vec<Rule> {
    let reserve = |matches: &[Expr]| with("SSH and the cluster", matches, verdict.clone());
    let of_cluster = table.options.always_open.inbound.iter();
    let mut rules = Vec::from_iter(
        of_cluster.map(|port| reserve(&[protocol(TCP), Expr::port(Side::Destination, *port)])),
    );
    if table.structure.protected.is_none() {
        return rules;
    }

    let failsafes = table.structure.settings.failsafe_inbound.iter().filter(|open| open.protocol == TCP);
    for group in FailsafeGroup::all(&Vec::from_iter(failsafes)) {
        rules.push(reserve(&group.matches(table, Side::Destination, Side::Source)));
    }
    rules
}

/// The rules for the forwards that have some of these ports. Adds the chains to which the rules lead.
fn by_port(table: &mut TableBuilder<'_>, forwards: &[Forward<'_>], ports: RangeInclusive<u16>) -> Vec<Rule> {
    let has_all =
        |forward: &PortForward| forward.ports.contains(ports.start()) && forward.ports.contains(ports.end());
    // A forward with all these ports would be in every branch, so it is no reason to divide them.
    let partial_forwards = forwards.iter().filter(|(_, forward)| !has_all(forward)).count();
    if partial_forwards <= FORWARDS_PER_CHAIN {
        return forwards.iter().flat_map(|(nat, forward)| translations(table, nat, forward)).collect();
    }

    let width = ports.len() as u32 / BRANCHES;
    let mut branches = Vec::new();
    for first in (0..BRANCHES).map(|branch| u32::from(*ports.start()) + branch * width) {
        let part = first as u16..=(first + width - 1) as u16;
        let overlaps = |(_, forward): &&Forward<'_>| {
            forward.ports.start() <= part.end() && part.start() <= forward.ports.end()
        };
        let within = Vec::from_iter(forwards.iter().filter(overlaps).copied());
        if !within.is_empty() {
            branches.push((part, within));
        }
    }

    // The rule of each forward checks its ports itself, so a single branch needs no chain.
    if let [(part, within)] = &branches[..] {
        return by_port(table, within, part.clone());
    }
    let mut rules = Vec::new();
    for (part, within) in branches {
        let name = format!("{PORTS}/{}-{}", part.start(), part.end());
        rules.push(Rule::new("ports", vec![destination_ports(&part), Expr::goto(&name)]));

        let inner = by_port(table, &within, part);
        add_chain(table, &name, None, inner);
    }
    rules
}

/// The rules that translate the destination for one forward.
fn translations(table: &mut TableBuilder<'_>, nat: &Nat, forward: &PortForward) -> Vec<Rule> {
    let mut rules = Vec::new();
    let mut translate = |table: &mut TableBuilder<'_>, forward: &PortForward| {
        let mut destination =
            Vec::from_iter((!forward.is_whole_address()).then(|| destination_ports(&forward.ports)));
        destination.extend(forward.public.map(to_address));

        let action =
            labelled(table, Expr::TranslateDestination { address: forward.address, port: forward.port });
        rules.extend(forward_rules(table, (nat, forward), &destination, &action));
    };

    // `redirect` leads to the first address of the arriving interface. A socket at another address must get the clients of that one.
    for (protocol, socket) in &table.options.nat.bound {
        let address = Some(socket.ip());
        let is_target = forward.address.is_none()
            && forward.port == Some(socket.port())
            && forward.protocols.contains(protocol);

        if is_target && (forward.public.is_none() || forward.public == address) {
            translate(
                table,
                &PortForward { public: address, address, protocols: vec![*protocol], ..forward.clone() },
            );
        }
    }
    translate(table, forward);
    rules
}

/// The rules that run `action` for the clients and protocols of a forward, if `destination` matches too.
fn forward_rules(
    table: &mut TableBuilder<'_>,
    (nat, forward): Forward<'_>,
    destination: &[Expr],
    action: &[Expr],
) -> Vec<Rule> {
    let protocols = match forward.is_whole_address() {
        true => vec![None],
        false => forward.protocols.iter().map(|number| Some(protocol(*number))).collect(),
    };

    let mut rules = Vec::new();
    for (family, clients) in clients(table, nat) {
        if forward.public.is_some_and(|only| Family::of_address(only) != family) {
            continue;
        }
        for protocol in &protocols {
            let mut conditions = clients.clone();
            conditions.head.extend(protocol.clone());
            conditions.head.extend_from_slice(destination);
            rules.extend(conditions.rules(table, &nat.name.clone().into(), action));
        }
    }
    rules
}

/// The rules that run `action` for the connections of a NAT on their way through the host. Those of a forward also match a connection
/// that was addressed to the target itself.
pub(super) fn forwarded_rules(table: &mut TableBuilder<'_>, nat: &Nat, action: &[Expr]) -> Vec<Rule> {
    let Some(forward) = nat.forward() else {
        let paths = masqueraded_paths(table, nat);
        return paths
            .into_iter()
            .flat_map(|path| path.conditions.rules(table, &path.label, action))
            .collect();
    };
    let Some(target) = forward.address else { return Vec::new() };

    let ports = Expr::OriginalPort(PortRange { min: *forward.ports.start(), max: *forward.ports.end() });
    let mut destination = vec![to_address(target)];
    if !forward.is_whole_address() {
        destination.push(ports);
    }
    destination.extend(forward.public.map(|address| Expr::OriginalAddress(address.into())));

    forward_rules(table, (nat, forward), &destination, action)
}

/// Adds a set with the targets of each IP version, and returns the matches for the forwarded connections to them.
fn add_targets(table: &mut TableBuilder<'_>, forwards: &[Forward<'_>]) -> Vec<Vec<Expr>> {
    let mut matches = Vec::new();
    for family in Family::ALL {
        let targets = forwards.iter().filter_map(|(_, forward)| forward.address);
        let targets = BTreeSet::from_iter(targets.filter(|address| Family::of_address(*address) == family));
        if targets.is_empty() {
            continue;
        }

        let set = format!("{NAT_PREFIX}_targets{}", family.version());
        let elements = targets.into_iter().map(|address| Element::Net(address.into())).collect();
        table.add_set(set.clone(), Set::new(SetKind::Addresses(family), elements));

        let to_target = Expr::AddressSet { side: Side::Destination, op: Op::Eq, family, set };
        matches.push(vec![Expr::Dnat, Expr::NfProto(family), to_target]);
    }
    matches
}

fn masqueraded_paths<'a>(table: &mut TableBuilder<'_>, nat: &'a Nat) -> Vec<MasqueradedPath<'a>> {
    let Some(masquerading) = nat.masquerading() else { return Vec::new() };

    let mut paths = Vec::new();
    for (family, mut conditions) in clients(table, nat) {
        // The host's own packets have no arriving interface.
        conditions.head.push(Expr::interfaces(Side::Source, ANY));
        conditions.interfaces.push(alternatives::interfaces(Side::Destination, &masquerading.out_on));
        paths.push(MasqueradedPath { label: nat.name.clone().into(), masquerading, family, conditions });
    }
    paths
}

fn masquerading_rules(table: &mut TableBuilder<'_>, path: &MasqueradedPath<'_>) -> Vec<Rule> {
    let MasqueradedPath { label, masquerading, family, conditions } = path;
    let mut rules = Vec::new();

    let except = Vec::from_iter(masquerading.except.iter().copied().filter(|net| Family::of(net) == *family));
    if !except.is_empty() {
        let mut excepted = conditions.clone();
        excepted.tail.extend(in_nets(table, Side::Destination, *family, &except));
        rules.extend(excepted.rules(table, label, &[Expr::accept()]));
    }

    let translate =
        labelled(table, masquerading.source(*family).map_or(Expr::Masquerade, Expr::TranslateSource));
    rules.extend(conditions.clone().rules(table, label, &translate));
    rules
}

/// Adds the chains that give packets a new source: for masquerading, and for the clients of a forward whose target would reply past
/// this host.
fn translate_sources(
    table: &mut TableBuilder<'_>,
    forwards: &[Forward<'_>],
    to_targets: &[Vec<Expr>],
    masqueraded: &[MasqueradedPath<'_>],
) {
    // With another source, the packet would no longer match the IPsec policy, and would leave unencrypted.
    let mut rules = vec![with("IPsec", &[Expr::ToIpsec], Expr::accept())];
    rules.extend(to_targets.iter().map(|matches| with("forwarded port", matches, Expr::jump(TO_TARGET))));
    for path in masqueraded {
        rules.extend(masquerading_rules(table, path));
    }
    add_chain(table, POSTROUTING, Some(Hook::nat(HookPoint::Postrouting, SOURCE_PRIORITY)), rules);
    if to_targets.is_empty() {
        return;
    }

    let mut rules = Vec::new();
    for name in &table.structure.routed_interfaces {
        rules.push(with("from the network of the target", &at_both_sides(name), Expr::Masquerade));
    }
    for (nat, _) in forwards.iter().filter(|(_, forward)| forward.masquerades) {
        rules.extend(forwarded_rules(table, nat, &[Expr::Masquerade]));
    }

    // The host's own packets have no arriving interface. Nor have those that the module br_netfilter sends on within their bridge.
    rules.push(with("from another network", &[Expr::interfaces(Side::Source, ANY)], Expr::ret()));
    rules.push(with("from this host, or within a bridge", &[], Expr::Masquerade));
    add_chain(table, TO_TARGET, None, rules);
}

/// Clamps the MSS, because a tunnel or PPPoE has a smaller MTU, and a TCP connection hangs if the ICMP errors about that are lost. With a
/// [`Guard`], the chain also drops the IPv4 packets that no NAT rule needs.
fn add_forward_chain(
    table: &mut TableBuilder<'_>,
    to_targets: &[Vec<Expr>],
    masqueraded: &[MasqueradedPath<'_>],
) {
    let mut rules = vec![Rule::new("clamp the MSS", vec![Expr::ClampMss])];

    if let Some(guard) = &table.options.nat.guard {
        // A connection that began while the table was missing is known, and a host without an endpoint has no other rule for UDP.
        rules.push(with("severed", &[Expr::Severed], Expr::drop()));

        let accept = |label: &'static str, matches: &[Expr]| with(label, matches, Expr::accept());
        rules.push(accept("known connections", &known_connections(table)));
        rules.push(accept("the node has switched on only IPv4", &[Expr::NfProto(Family::V6)]));
        rules.extend(to_targets.iter().map(|matches| accept("forwarded port", matches)));

        // NAT ignores an invalid packet, which would leave with its private source.
        let admit = labelled(table, Expr::accept());
        for path in masqueraded {
            let mut conditions = path.conditions.clone();
            conditions.head.push(Expr::CtState(vec![CtState::New]));
            rules.extend(conditions.rules(table, &path.label, &admit));
        }

        let from = |name: &String| [Expr::Interface { side: Side::Source, name: name.clone() }];
        rules.extend(guard.forwarding.iter().map(|name| accept("forwards without NAT too", &from(name))));
        rules.extend(guard.bridges.iter().map(|name| accept("within a bridge", &at_both_sides(name))));

        // A late packet of a masqueraded connection is invalid, and `drops` must not blame a missing NAT rule for it.
        let invalid =
            with(Purpose::Invalid, &[Expr::CtState(vec![CtState::Invalid]), Expr::Counter], Expr::drop());
        for mut rule in [invalid, with(Purpose::OnlyForNat, &[Expr::Counter], Expr::drop())] {
            samples::redirect(&mut rule, table.options.samples);
            rules.push(rule);
        }
    }

    let priority = FORWARD_PRIORITY + ipvs::delay(table, HookPoint::Forward);
    add_chain(table, FORWARD, Some(Hook::filter(HookPoint::Forward, priority)), rules);
}

/// Matches the later packets of connections that the guard has admitted. It must not accept every reply: if only one
/// interface had forwarded before, the replies would complete a path that no rule names.
fn known_connections(table: &TableBuilder<'_>) -> Vec<Expr> {
    let known = Expr::CtState(vec![CtState::Established, CtState::Related]);

    if table.options.labels { vec![known, Expr::HasLabel(OF_NAT)] } else { vec![known] }
}

/// Labels the connection if the kernel can do that, and then runs the action.
fn labelled(table: &TableBuilder<'_>, action: Expr) -> Vec<Expr> {
    table.options.labels.then_some(Expr::SetLabel(OF_NAT)).into_iter().chain([action]).collect()
}

/// The conditions for the clients of a NAT during its time, for each IP version that has clients.
fn clients(table: &mut TableBuilder<'_>, nat: &Nat) -> Vec<(Family, Conditions)> {
    let mut by_family = Vec::new();
    for family in Family::ALL {
        let nets = nat.clients(family);
        if nets.is_empty() {
            continue;
        }

        let mut tail = Vec::from_iter(in_nets(table, Side::Source, family, &nets));
        if let Some(end) = nat.end {
            tail.extend([Expr::NotBefore(EARLIEST.into()), Expr::Before(end)]);
        }

        let interfaces = vec![alternatives::interfaces(Side::Source, &nat.on)];
        let head = vec![Expr::NfProto(family)];
        by_family.push((family, Conditions { interfaces, head, tail, ..Conditions::default() }));
    }
    by_family
}

/// Adds a chain without leading its drops to `samples`, as `TableBuilder::add_chain` would. That would also take samples of severed
/// connections, whose rule has no counter.
pub(super) fn add_chain(table: &mut TableBuilder<'_>, name: &str, hook: Option<Hook>, rules: Vec<Rule>) {
    let chain = Chain { hook, ..Chain::new(rules).with_interim(Interim::Whole) };

    table.ruleset.chains.insert(name.to_owned(), chain);
}

fn with(label: impl Into<RuleLabel>, matches: &[Expr], action: Expr) -> Rule {
    Rule::new(label, [matches, &[action]].concat())
}

fn at_both_sides(interface: &str) -> [Expr; 2] {
    [Side::Source, Side::Destination].map(|side| Expr::Interface { side, name: interface.to_owned() })
}

fn to_address(address: IpAddr) -> Expr {
    Expr::Address { side: Side::Destination, op: Op::Eq, net: address.into() }
}

fn protocol(protocol: u8) -> Expr {
    Expr::L4Proto { op: Op::Eq, protocol }
}

fn destination_ports(ports: &RangeInclusive<u16>) -> Expr {
    Expr::Port {
        side: Side::Destination,
        op: Op::Eq,
        ports: vec![PortRange { min: *ports.start(), max: *ports.end() }],
    }
}
