//! Compares the conditions of two rules: whether one covers the other, and whether a packet can match both. Warnings use this, for example
//! to report a rule that an earlier one makes useless.
//!
//! The comparison sees only the rules, and not the objects that their selectors match. So each function returns true only if that is
//! certain, and two different selectors or port names are never comparable.
//!
//! The functions destructure a rule without `..`, so that a new field does not compile until it is handled here.

use std::cell::Cell;

use ipnet::IpNet;

use super::{
    Action, EntityRule, Icmp, Rule,
    cidr::parse_net,
    port::Port,
    protocol::{Protocol, ProtocolName},
};
use super::{domain, interface};
use crate::address::Family;

/// Maximum number of comparisons of rules, ranges and ports for one [`Comparer`]. They take about 0.1 seconds.
const COMPARISONS_MAX: usize = 10_000_000;
/// A comparison of two rules without lists costs about as much as this many comparisons of ranges.
const COMPARISONS_PER_RULE: usize = 5;

/// A rule with parsed ranges.
pub struct Conditions<'a> {
    /// The rule as it was written.
    pub rule: &'a Rule,
    protocol: Option<u8>,
    /// The only IP version that the rule can match.
    version: Option<u8>,
    ends: [End<'a>; 2],
}

/// The source or the destination.
struct End<'a> {
    entity: &'a EntityRule,
    nets: Vec<IpNet>,
    not_nets: Vec<IpNet>,
}

impl<'a> Conditions<'a> {
    /// Parses the ranges of a rule.
    pub fn new(rule: &'a Rule) -> Conditions<'a> {
        let parse = |nets: &[String]| nets.iter().filter_map(|net| parse_net(net)).collect();
        let ends = [&rule.source, &rule.destination].map(|entity| End {
            entity,
            nets: parse(&entity.nets),
            not_nets: parse(&entity.not_nets),
        });
        let version = rule.ip_version.or(version_of_protocol(rule)).or(version_of_nets(&ends));
        Conditions { rule, protocol: number(rule.protocol), version, ends }
    }

    /// Whether a matching packet skips the rules that follow, also in the future.
    pub fn decides(&self) -> bool {
        self.rule.action != Action::Log && self.rule.options().expires.is_none()
    }

    /// Why the conditions exclude each other. `None` if a packet can match.
    pub fn contradiction(&self) -> Option<String> {
        let Rule {
            action: _,
            ip_version: _,
            protocol,
            icmp,
            not_protocol,
            not_icmp,
            source: _,
            destination: _,
            http: _,
            metadata: _,
        } = self.rule;
        let is_icmp = protocol.is_none_or(|protocol| protocol.is_icmp() || protocol.is_icmp_v6());
        let reason = if self.protocol.is_some() && self.protocol == number(*not_protocol) {
            "notProtocol excludes its protocol"
        } else if not_icmp.is_some() && !is_icmp {
            "notICMP matches only ICMP packets"
        } else if not_icmp.is_some() && icmp_covers(*not_icmp, *icmp) {
            "notICMP excludes its ICMP type"
        } else if differ(version_of_protocol(self.rule), version_of_nets(&self.ends)) {
            "ICMP is for IPv4 ranges, and ICMPv6 for IPv6 ranges"
        } else {
            let mut ends = ["source", "destination"].into_iter().zip(&self.ends);
            return ends.find_map(|(side, end)| Some(format!("{side}.{}", end.contradiction()?)));
        };
        Some(reason.to_owned())
    }

    /// Whether the rule matches the same packets before and after NAT.
    fn has_any_destination(&self) -> bool {
        self.rule.destination == EntityRule::default()
    }

    /// The number of networks and ports in the rule.
    fn items(&self) -> usize {
        let items = |end: &End<'_>| {
            end.nets.len() + end.not_nets.len() + end.entity.ports.len() + end.entity.not_ports.len()
        };
        self.ends.iter().map(items).sum()
    }
}

/// Compares rules with each other. After too many comparisons, all results are false.
pub struct Comparer {
    comparisons_left: Cell<usize>,
}

impl Default for Comparer {
    fn default() -> Comparer {
        Comparer { comparisons_left: Cell::new(COMPARISONS_MAX) }
    }
}

impl Comparer {
    /// Whether further comparisons are useless.
    pub fn is_exhausted(&self) -> bool {
        self.comparisons_left.get() == 0
    }

    /// Whether `wide` matches every packet that `narrow` matches.
    pub fn covers(&self, wide: &Conditions<'_>, narrow: &Conditions<'_>) -> bool {
        // `Conditions` has the parsed protocol, version and ends.
        let Rule {
            action: _,
            ip_version: _,
            protocol: _,
            icmp,
            not_protocol,
            not_icmp,
            source: _,
            destination: _,
            http,
            metadata: _,
        } = wide.rule;
        let narrow_excludes = |excluded| {
            number(narrow.rule.not_protocol) == Some(excluded) || differ(Some(excluded), narrow.protocol)
        };
        self.charge(wide, narrow)
            && (wide.rule.is_before_nat() == narrow.rule.is_before_nat() || wide.has_any_destination())
            && wide.protocol.is_none_or(|protocol| narrow.protocol == Some(protocol))
            && wide.version.is_none_or(|version| narrow.version == Some(version))
            && number(*not_protocol).is_none_or(narrow_excludes)
            && icmp_covers(*icmp, narrow.rule.icmp)
            && (not_icmp.is_none() || *not_icmp == narrow.rule.not_icmp)
            && (http.is_none() || *http == narrow.rule.http)
            && wide.ends.iter().zip(&narrow.ends).all(|(wide, narrow)| wide.covers(narrow))
    }

    /// Whether a packet can match both rules.
    pub fn overlap(&self, a: &Conditions<'_>, b: &Conditions<'_>) -> bool {
        // Whether the negated protocol and the ICMP conditions of `a` are certain to leave some packets of `b`.
        let admits = |a: &Conditions<'_>, b: &Conditions<'_>| {
            // `Conditions` has the parsed protocol, version and ends.
            let Rule {
                action: _,
                ip_version: _,
                protocol: _,
                icmp,
                not_protocol,
                not_icmp,
                source: _,
                destination: _,
                http: _,
                metadata: _,
            } = a.rule;
            number(*not_protocol).is_none_or(|excluded| b.protocol != Some(excluded))
                && (not_icmp.is_none() || b.protocol.is_none())
                && (icmp_covers(*icmp, b.rule.icmp) || icmp_covers(b.rule.icmp, *icmp))
        };
        self.charge(a, b)
            && (a.rule.is_before_nat() == b.rule.is_before_nat()
                || a.has_any_destination()
                || b.has_any_destination())
            && !differ(a.protocol, b.protocol)
            && !differ(a.version, b.version)
            && admits(a, b)
            && admits(b, a)
            && a.ends.iter().zip(&b.ends).all(|(a, b)| a.overlaps(b))
    }

    /// Deducts the cost of comparing two rules from the budget. Returns false if the budget is used up.
    fn charge(&self, a: &Conditions<'_>, b: &Conditions<'_>) -> bool {
        let left = self.comparisons_left.get().saturating_sub(COMPARISONS_PER_RULE + a.items() * b.items());
        self.comparisons_left.set(left);
        left > 0
    }
}

impl End<'_> {
    fn contradiction(&self) -> Option<&'static str> {
        let EntityRule {
            nets: _,
            selector,
            namespace_selector: _,
            services: _,
            ports,
            not_nets: _,
            not_selector,
            not_ports,
            service_accounts: _,
            interfaces: _,
            domains: _,
        } = self.entity;
        if !self.nets.is_empty() && nets_contain(&self.not_nets, &self.nets) {
            Some("notNets excludes all of its nets")
        } else if !ports.is_empty() && ports_contain(not_ports, ports) {
            Some("notPorts excludes all of its ports")
        } else if !selector.is_empty() && [selector.as_str(), "all()"].contains(&not_selector.as_str()) {
            Some("notSelector excludes all that its selector matches")
        } else {
            None
        }
    }

    fn covers(&self, narrow: &End<'_>) -> bool {
        // `End` has the parsed ranges, and `selects_like` compares the selectors.
        let EntityRule {
            nets: _,
            selector: _,
            namespace_selector: _,
            services: _,
            ports,
            not_nets: _,
            not_selector: _,
            not_ports,
            service_accounts: _,
            interfaces,
            domains: _,
        } = self.entity;
        let other = narrow.entity;
        (self.nets.is_empty() || self.has_all_nets() || (!narrow.nets.is_empty() && nets_contain(&self.nets, &narrow.nets)))
            && (ports.is_empty() || (!other.ports.is_empty() && ports_contain(ports, &other.ports)))
            && interface::covers(interfaces, &other.interfaces)
            && nets_contain(&narrow.not_nets, &self.not_nets)
            && ports_contain(&other.not_ports, not_ports)
            && (!self.selects() || self.selects_like(narrow.entity))
            // A port name stands for the ports of the selected endpoints.
            && (!not_ports.iter().any(Port::is_named) || self.selects_like(narrow.entity))
    }

    fn overlaps(&self, other: &End<'_>) -> bool {
        // `End` has the parsed ranges, and `selects_like` compares the selectors.
        let EntityRule {
            nets: _,
            selector: _,
            namespace_selector: _,
            services: _,
            ports,
            not_nets: _,
            not_selector: _,
            not_ports: _,
            service_accounts: _,
            interfaces,
            domains: _,
        } = self.entity;
        let excludes = |a: &End<'_>, b: &End<'_>| {
            (!b.nets.is_empty() && nets_contain(&a.not_nets, &b.nets))
                || (!b.entity.ports.is_empty() && ports_contain(&a.entity.not_ports, &b.entity.ports))
        };

        // The addresses that `a` selects are not known. They surely overlap only with the same selectors, or with all addresses.
        let is_unknown = |a: &End<'_>, b: &End<'_>| {
            a.selects()
                && if b.selects() {
                    !a.selects_like(b.entity)
                } else {
                    !b.nets.is_empty() && !b.has_all_nets()
                }
        };
        lists_overlap(&self.nets, &other.nets, |a, b| a.contains(b) || b.contains(a))
            && interface::overlap(interfaces, &other.entity.interfaces)
            && lists_overlap(ports, &other.entity.ports, |a, b| match (a, b) {
                (Port::Range { min, max }, Port::Range { min: other_min, max: other_max }) => {
                    min <= other_max && other_min <= max
                }
                _ => a == b,
            })
            && [(self, other), (other, self)].into_iter().all(|(a, b)| !excludes(a, b) && !is_unknown(a, b))
    }

    fn has_all_nets(&self) -> bool {
        self.nets.iter().any(|net| net.prefix_len() == 0)
    }

    /// Whether the addresses depend on other objects, or on DNS.
    fn selects(&self) -> bool {
        !self.selects_like(&EntityRule::default())
    }

    /// Whether both ends have the same selectors, and this end has all DNS names of the other.
    fn selects_like(&self, b: &EntityRule) -> bool {
        let EntityRule {
            nets: _,
            selector,
            namespace_selector,
            services,
            ports: _,
            not_nets: _,
            not_selector,
            not_ports: _,
            service_accounts,
            interfaces: _,
            domains,
        } = self.entity;
        (selector, not_selector, namespace_selector, service_accounts, services)
            == (&b.selector, &b.not_selector, &b.namespace_selector, &b.service_accounts, &b.services)
            && domains.is_empty() == b.domains.is_empty()
            && domain::covers(domains, &b.domains)
    }
}

fn number(protocol: Option<Protocol>) -> Option<u8> {
    protocol.map(|protocol| protocol.number())
}

fn version_of_protocol(rule: &Rule) -> Option<u8> {
    match rule.protocol? {
        Protocol::Name(ProtocolName::Icmp) => Some(4),
        Protocol::Name(ProtocolName::IcmpV6) => Some(6),
        _ => None,
    }
}

/// All ranges of a valid rule have the same version.
fn version_of_nets(ends: &[End<'_>]) -> Option<u8> {
    let net = ends.iter().flat_map(|end| end.nets.iter().chain(&end.not_nets)).next()?;
    Some(Family::of(net).version())
}

/// Whether both values exist and are not equal.
fn differ(a: Option<u8>, b: Option<u8>) -> bool {
    a.is_some() && b.is_some() && a != b
}

fn icmp_covers(wide: Option<Icmp>, narrow: Option<Icmp>) -> bool {
    let (wide, narrow) = (wide.unwrap_or_default(), narrow.unwrap_or_default());
    (wide.r#type.is_none() || wide.r#type == narrow.r#type)
        && (wide.code.is_none() || wide.code == narrow.code)
}

fn nets_contain(outer: &[IpNet], inner: &[IpNet]) -> bool {
    inner.iter().all(|inner| outer.iter().any(|outer| outer.contains(inner)))
}

fn ports_contain(outer: &[Port], inner: &[Port]) -> bool {
    inner.iter().all(|inner| outer.iter().any(|outer| outer.contains(inner)))
}

/// An empty list is no condition.
fn lists_overlap<T>(a: &[T], b: &[T], overlap: impl Fn(&T, &T) -> bool) -> bool {
    a.is_empty() || b.is_empty() || a.iter().any(|a| b.iter().any(|b| overlap(a, b)))
}
