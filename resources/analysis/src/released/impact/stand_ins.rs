//! Gives each DNS name in the rules an address, so that a comparison of two policies also finds the verdicts that change for names.
//!
//! The addresses are in reserved networks. A set that has such a network hides the change in its IP version, but hardly in both.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use appliance_resources::address::Family;
use appliance_resources::rule::NETS_MAX;
use appliance_resources::rule::domain;
use appliance_resources::{AnyResource, Kind, Rule};
use ipnet::IpNet;

use crate::evaluator::{self, Area, Changes, Dimension};
use crate::tracer::PreparedPolicy;

/// These stand for an address without a name. The addresses of the names follow them: the first name gets 240.0.0.2 and 100::2.
const UNNAMED_V4: u32 = Ipv4Addr::new(240, 0, 0, 1).to_bits();
const UNNAMED_V6: u128 = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1).to_bits();

/// The names and patterns of both policies, sorted. A pattern stands for those of its names that no other rule has.
pub(super) struct StandIns(Vec<String>);

impl StandIns {
    /// `None` if no rule has a name.
    pub(super) fn of(before: &PreparedPolicy, after: &PreparedPolicy) -> Option<StandIns> {
        let written = with_names(before).chain(with_names(after)).flat_map(AnyResource::domains);
        let patterns: BTreeSet<String> = written.map(|pattern| domain::canonical(pattern)).collect();
        (!patterns.is_empty()).then(|| StandIns(Vec::from_iter(patterns)))
    }

    /// The same policy with addresses instead of names.
    pub(super) fn replace_in(&self, prepared: &PreparedPolicy) -> PreparedPolicy {
        let mut changes = Changes::new();
        for stored in with_names(prepared) {
            let AnyResource::GlobalNetworkPolicy(mut policy) = stored.clone() else { continue };
            for rules in [&mut policy.spec.ingress, &mut policy.spec.egress] {
                *rules = rules.iter().flat_map(|rule| self.with_addresses(rule)).collect();
            }
            // With too many rules, the policy would close its endpoints, and so hide all other changes.
            let policy = AnyResource::GlobalNetworkPolicy(policy);
            if policy.validate().is_ok() {
                changes.insert(stored.key(), Some(policy));
            }
        }
        prepared.with_changes(changes)
    }

    /// The names at one end of these packets. There are none if that end also has addresses without a name.
    pub(super) fn names_in(&self, packets: &Area, end: Dimension) -> Vec<String> {
        let unnamed = unnamed_address(packets.family);
        if packets.contains(end, unnamed) {
            return Vec::new();
        }
        let numbered = self.0.iter().zip(unnamed + 1..);
        numbered.filter(|(_, number)| packets.contains(end, *number)).map(|(name, _)| name.clone()).collect()
    }

    /// A rule with names becomes several, because its networks have one IP version and a limit.
    fn with_addresses(&self, rule: &Rule) -> Vec<Rule> {
        if !rule.has_domains() {
            return vec![rule.clone()];
        }

        let patterns = rule.source.domains.iter().chain(&rule.destination.domains);
        let positions: BTreeSet<usize> =
            patterns.flat_map(|pattern| self.matched_by(&domain::canonical(pattern))).collect();
        let only_family = evaluator::only_family(rule);
        let mut rules = Vec::new();
        for family in Family::ALL.into_iter().filter(|family| only_family.is_none_or(|only| only == *family))
        {
            let address = |position: &usize| family.address(unnamed_address(family) + 1 + *position as u128);
            let nets: Vec<IpNet> = positions.iter().map(address).map(IpNet::from).collect();
            for nets in IpNet::aggregate(&nets).chunks(NETS_MAX) {
                let mut rule = rule.clone();
                let end =
                    if rule.source.domains.is_empty() { &mut rule.destination } else { &mut rule.source };
                end.domains.clear();
                end.nets = nets.iter().map(IpNet::to_string).collect();
                rules.push(rule);
            }
        }
        rules
    }

    /// The positions of the names that have this pattern.
    fn matched_by(&self, pattern: &String) -> Vec<usize> {
        if domain::is_wildcard(pattern) {
            (0..self.0.len()).filter(|index| domain::matches(pattern, &self.0[*index])).collect()
        } else {
            Vec::from_iter(self.0.binary_search(pattern).ok())
        }
    }
}

fn unnamed_address(family: Family) -> u128 {
    family.select(UNNAMED_V4.into(), UNNAMED_V6)
}

fn with_names(policy: &PreparedPolicy) -> impl Iterator<Item = &AnyResource> {
    policy.objects().with_names().filter(|object| object.kind() == Kind::GlobalNetworkPolicy)
}
