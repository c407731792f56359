//! Translates the conditions of one policy rule into matches of kernel rules.
//!
//! All matches of a kernel rule must hold; the cheapest is first. Alternatives, such as a port range or a named port,
//! need several kernel rules (`alternatives`). If they overlap, a Log rule can write one line for each that matches. A rule with
//! addresses or ICMP becomes one kernel rule for each family; a family that the rule cannot match is left out.
//!
//! `notICMP` matches only ICMP packets, as in Calico.
//!
//! A `Variant` is one way in which a side of the rule can match: a selector needs further ones for the link-local addresses of its hosts.

use appliance_resources::Action;
use appliance_resources::expiry::EARLIEST;
use ipnet::IpNet;

use crate::nft::{
    CtState, Element, Elements, Expr, Family, Op, PortRange, Rule, RuleLabel, Set, SetKind, Side,
};
use crate::policy::desired::{Domains, EntityMatch, IcmpMatch, PolicyRule, SetId};
use crate::policy::prefix_set::outermost;
use crate::rule_renderer::alternatives::{self, Conditions};
use crate::rule_renderer::link_local::{self, Variant};
use crate::rule_renderer::shared_lookups::SetLookup;
use crate::rule_renderer::timers::End;
use crate::rule_renderer::{TableBuilder, names};

/// More networks get a set. The kernel refuses rules with more than 128 expressions, and the comparison with a prefix needs three.
const COMPARED_SOURCES_MAX: usize = 16;

/// The kernel rules that run `action` for the packets of a policy rule. Adds sets for address lists to the table.
pub(crate) fn kernel_rules(
    table: &mut TableBuilder<'_>,
    rule: &PolicyRule,
    label: &RuleLabel,
    action: &[Expr],
) -> Vec<Rule> {
    let families: Vec<Family> =
        Family::ALL.into_iter().filter(|family| can_match(table, rule, *family)).collect();
    let is_same_for_both = families.len() == 2 && !reads_addresses(rule) && timer(table, rule).is_none();
    if is_same_for_both {
        return for_family(table, rule, None, label, action);
    }
    families.into_iter().flat_map(|family| for_family(table, rule, Some(family), label, action)).collect()
}

/// The protocol number of ICMP or ICMPv6.
fn icmp_protocol(family: Family) -> u8 {
    match family {
        Family::V4 => 1,
        Family::V6 => 58,
    }
}

/// Whether the rule can match a packet of this family.
fn can_match(table: &TableBuilder<'_>, rule: &PolicyRule, family: Family) -> bool {
    let is_filtered = family == Family::V4 || table.structure.settings.ipv6;
    let fits_ip_version = rule.family.is_none_or(|only| only == family);
    let lists =
        [&rule.source.nets, &rule.source.not_nets, &rule.destination.nets, &rule.destination.not_nets];
    let fits_all_lists =
        lists.into_iter().all(|nets| nets.is_empty() || nets.iter().any(|net| Family::of(net) == family));
    let excludes_all =
        |nets: &[IpNet]| nets.iter().any(|net| Family::of(net) == family && net.prefix_len() == 0);
    let excluded = excludes_all(&rule.source.not_nets) || excludes_all(&rule.destination.not_nets);
    let wants_icmp = rule.icmp.is_some() || rule.not_icmp.is_some();
    let carries_icmp = rule.protocol.is_none_or(|protocol| protocol == icmp_protocol(family));
    let fits_icmp = !wants_icmp || carries_icmp;

    is_filtered && fits_ip_version && fits_all_lists && !excluded && fits_icmp
}

/// Whether a condition of the rule differs between IPv4 and IPv6. The patterns name each field, so that a new field cannot be
/// forgotten.
fn reads_addresses(rule: &PolicyRule) -> bool {
    let PolicyRule {
        action: _,
        options: _,
        family: _,
        protocol: _,
        not_protocol: _,
        icmp,
        not_icmp,
        source,
        destination,
        is_before_nat: _,
    } = rule;
    let entity = |entity: &EntityMatch| {
        let EntityMatch {
            nets,
            not_nets,
            set,
            not_set,
            ports: _,
            named_ports,
            not_ports: _,
            not_named_ports,
            interfaces: _,
            domains,
        } = entity;
        !(nets.is_empty()
            && domains.is_none()
            && not_nets.is_empty()
            && set.is_none()
            && not_set.is_none()
            && named_ports.is_empty()
            && not_named_ports.is_empty())
    };
    entity(source) || entity(destination) || icmp.is_some() || not_icmp.is_some()
}

/// The kernel rules for one family, or for both if `family` is `None`.
fn for_family(
    table: &mut TableBuilder<'_>,
    rule: &PolicyRule,
    family: Option<Family>,
    label: &RuleLabel,
    action: &[Expr],
) -> Vec<Rule> {
    let sources = link_local::variants(table, &rule.source, family);
    let destinations = link_local::variants(table, &rule.destination, family);

    let mut rules = Vec::new();
    for source in &sources {
        for destination in &destinations {
            let variants = [source, destination];
            let alternatives = match family {
                Some(family) if rule.is_before_nat => before_nat(table, rule, family, variants),
                _ => vec![conditions(table, rule, family, variants)],
            };
            for alternative in alternatives {
                rules.extend(alternative.rules(table, label, action));
            }
        }
    }
    rules
}

/// The conditions for the destination that the client has dialled. Connection tracking remembers it. A packet without a tracked
/// connection, as most of IPVS are, still has it in its header.
fn before_nat(
    table: &mut TableBuilder<'_>,
    rule: &PolicyRule,
    family: Family,
    variants: [&Variant; 2],
) -> Vec<Conditions> {
    let EntityMatch { nets, ports, .. } = &rule.destination;
    let any_destination = PolicyRule { destination: EntityMatch::default(), ..rule.clone() };

    let mut tracked = conditions(table, &any_destination, Some(family), variants);
    let dialled = outermost(nets).into_iter().filter(|net| Family::of(net) == family);
    tracked.ports.push(dialled.map(Expr::OriginalAddress).collect());

    // nft needs the protocol in the same rule as this port, so the ports cannot be a list with a chain of its own.
    let with_port = |port: &PortRange| {
        let mut conditions = tracked.clone();
        conditions.ports.push(vec![Expr::OriginalPort(*port)]);
        conditions
    };
    let mut all = if ports.is_empty() { vec![tracked] } else { ports.iter().map(with_port).collect() };

    let mut untracked = conditions(table, rule, Some(family), variants);
    untracked.head.push(Expr::CtState(vec![CtState::Invalid, CtState::Untracked]));

    all.push(untracked);
    all
}

/// The conditions for one variant of the source and one of the destination.
fn conditions(
    table: &mut TableBuilder<'_>,
    rule: &PolicyRule,
    family: Option<Family>,
    variants: [&Variant; 2],
) -> Conditions {
    // The caller has chosen the family and the action, and has read `is_before_nat`. `lifetime` reads the options.
    let PolicyRule {
        action: _,
        options: _,
        family: _,
        protocol,
        not_protocol,
        icmp,
        not_icmp,
        source,
        destination,
        is_before_nat: _,
    } = rule;
    let mut head = Vec::from_iter(timer(table, rule));
    head.extend(family.map(Expr::NfProto));
    let l4_proto = |op, protocol| Expr::L4Proto { op, protocol };
    head.extend(protocol.map(|number| l4_proto(Op::Eq, number)));
    head.extend(not_protocol.map(|number| l4_proto(Op::NotEq, number)));

    let mut conditions = Conditions::default();
    let mut tail = lifetime(table, rule);
    for ((side, entity), variant) in
        [(Side::Source, source), (Side::Destination, destination)].into_iter().zip(variants)
    {
        // `port_alternatives` reads the other ports.
        let EntityMatch {
            nets,
            not_nets,
            set,
            not_set,
            ports: _,
            named_ports: _,
            not_ports,
            not_named_ports,
            interfaces,
            domains,
        } = entity;
        conditions.interfaces.push(alternatives::interfaces(side, interfaces));
        conditions.ports.push(port_alternatives(table, side, family, entity));
        conditions.excluded_ports.extend(excluded_ports(side, not_ports));

        let Some(family) = family else { continue };
        tail.extend(addresses(table, side, family, Op::Eq, nets));
        tail.extend(addresses(table, side, family, Op::NotEq, not_nets));
        tail.extend(domains.as_ref().map(|domains| by_name(table, side, family, domains)));

        tail.extend(addresses(table, side, family, Op::Eq, &variant.addresses));
        tail.extend(addresses(table, side, family, Op::NotEq, &variant.excluded_addresses));
        tail.extend(
            variant.excluded_interfaces.iter().map(|name| Expr::OtherInterface { side, name: name.clone() }),
        );
        conditions.interfaces.push(alternatives::interfaces(side, &variant.interfaces));

        let set = if variant.replaces_set { None } else { set.as_ref() };
        for (op, id) in [(Op::Eq, set), (Op::NotEq, not_set.as_ref())] {
            let Some(id) = id else { continue };
            let lookup = SetLookup { side, op, family, sets: selector_sets(table, id, family) };
            match &lookup.sets[..] {
                [only] => tail.push(lookup.expr(op, only)),
                _ => conditions.lookups.push(lookup),
            }
        }
        conditions
            .excluded_ports
            .extend(not_named_ports.iter().map(|id| named_ports(table, side, family, Op::NotEq, id)));
    }
    if let Some(family) = family {
        head.extend(icmp_matches(*icmp, *not_icmp, family));
    }

    Conditions { head, tail, ..conditions }
}

/// The match for the timer of a local rule (`timers`). A match of the family must follow it, or nft 1.1 refuses addresses and
/// rejections in the same rule.
fn timer(table: &TableBuilder<'_>, rule: &PolicyRule) -> Option<Expr> {
    match End::decode(table, rule.options.expires?) {
        End::At(_) => None,
        timer @ End::Timer(_) => Some(timer.not_reached()),
    }
}

/// The time in which a rule applies. On a host whose clock is not set, a rule that can admit packets counts as expired.
fn lifetime(table: &TableBuilder<'_>, rule: &PolicyRule) -> Vec<Expr> {
    let end = rule.options.expires.map(|end| End::decode(table, end));
    let Some(end @ End::At(_)) = end else { return Vec::new() };

    let start = (rule.action != Action::Deny).then(|| Expr::NotBefore(EARLIEST.into()));
    start.into_iter().chain([end.not_reached()]).collect()
}

fn icmp_matches(icmp: Option<IcmpMatch>, not_icmp: Option<IcmpMatch>, family: Family) -> Vec<Expr> {
    let wanted = [(Op::Eq, icmp), (Op::NotEq, not_icmp)];
    wanted
        .into_iter()
        .filter_map(|(op, icmp)| Some((op, icmp?)))
        .map(|(op, icmp)| match icmp.code {
            None => Expr::IcmpType { family, op, types: vec![icmp.kind] },
            Some(code) => Expr::IcmpTypeCode { family, op, kind: icmp.kind, code },
        })
        .collect()
}

/// The alternatives for the ports of one side. There are none if the rule is for every port.
fn port_alternatives(
    table: &TableBuilder<'_>,
    side: Side,
    family: Option<Family>,
    entity: &EntityMatch,
) -> Vec<Expr> {
    let mut alternatives = Vec::from_iter(numeric(&entity.ports).into_iter().map(|ports| Expr::Port {
        side,
        op: Op::Eq,
        ports,
    }));
    if let Some(family) = family {
        let named = entity.named_ports.iter().map(|id| named_ports(table, side, family, Op::Eq, id));
        alternatives.extend(named);
    }
    alternatives
}

fn excluded_ports(side: Side, ports: &[PortRange]) -> impl Iterator<Item = Expr> {
    numeric(ports).into_iter().map(move |ports| Expr::Port { side, op: Op::NotEq, ports })
}

/// Groups ports for matches: all single ports together, which become a hash set, and each range alone, which becomes a comparison. One
/// match for both would need an anonymous interval set.
fn numeric(ports: &[PortRange]) -> Vec<Vec<PortRange>> {
    let (single, ranges): (Vec<PortRange>, Vec<PortRange>) =
        ports.iter().partition(|range| range.min == range.max);
    let single = Some(single).filter(|single| !single.is_empty());
    single.into_iter().chain(ranges.into_iter().map(|range| vec![range])).collect()
}

/// Matches the addresses of DNS names. The set is empty here, and `crate::dns` fills it.
fn by_name(table: &mut TableBuilder<'_>, side: Side, family: Family, domains: &Domains) -> Expr {
    let (name, set) = match side {
        Side::Source => {
            (names::followed(domains, family), Set::new(SetKind::Addresses(family), Elements::new()))
        }
        Side::Destination => (names::learned(domains, family), Set::timed(SetKind::Learned(family))),
    };
    table.add_set(name.clone(), set);
    Expr::AddressSet { side, op: Op::Eq, family, set: name }
}

fn named_ports(table: &TableBuilder<'_>, side: Side, family: Family, op: Op, id: &SetId) -> Expr {
    Expr::AddressPortSet { side, op, family, set: set_name(table, id, family) }
}

/// The kernel sets that together have the addresses of a selector.
pub(super) fn selector_sets(table: &TableBuilder<'_>, id: &SetId, family: Family) -> Vec<String> {
    let shared = table.structure.shared.get(id).into_iter().flat_map(|shared| shared.get(family));
    [id].into_iter().chain(shared).map(|id| set_name(table, id, family)).collect()
}

fn set_name(table: &TableBuilder<'_>, id: &SetId, family: Family) -> String {
    // The structure has every set of its rules. If one were missing, the kernel would refuse this name and not
    // enforce a part of the rule.
    let kinds = table.structure.sets.get(id);
    kinds.map_or_else(|| format!("missing_{id}"), |kinds| names::ip_set(id, *kinds.get(family)))
}

/// Matches the sources outside of `nets`, which are all of this family. Few networks are compared without a set, so that the interim
/// ruleset can keep the rule.
pub(super) fn other_sources(table: &mut TableBuilder<'_>, family: Family, nets: &[IpNet]) -> Vec<Expr> {
    if nets.len() > COMPARED_SOURCES_MAX {
        return Vec::from_iter(addresses(table, Side::Source, family, Op::NotEq, &outermost(nets)));
    }
    nets.iter().map(|net| Expr::Address { side: Side::Source, op: Op::NotEq, net: *net }).collect()
}

/// Matches the addresses in `nets`, which are all of this family and can overlap. No match is needed for the whole family.
pub(super) fn in_nets(
    table: &mut TableBuilder<'_>,
    side: Side,
    family: Family,
    nets: &[IpNet],
) -> Option<Expr> {
    addresses(table, side, family, Op::Eq, &outermost(nets))
}

/// Matches a list of nets: by comparison if there is one net of this family, by a named set if there are several. No
/// match is needed for the whole family.
fn addresses(
    table: &mut TableBuilder<'_>,
    side: Side,
    family: Family,
    op: Op,
    nets: &[IpNet],
) -> Option<Expr> {
    let nets: Vec<IpNet> = nets.iter().filter(|net| Family::of(net) == family).copied().collect();
    match nets.as_slice() {
        [] => None,
        [net] if net.prefix_len() == 0 => None,
        [net] => Some(Expr::Address { side, op, net: *net }),
        _ => {
            let (set, kind) = names::literal(family, &nets);
            table.add_set(set.clone(), Set::new(kind, nets.iter().map(|net| Element::Net(*net)).collect()));
            Some(Expr::AddressSet { side, op, family, set })
        }
    }
}
