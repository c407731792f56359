//! Matches the rules of `port-forward` to the rows of a host's access table, so that `port_rows` can show each forward in its rows.
//!
//! A row names only the rule that decides, which can be an `allow` beside the forward. So a forward is recognised by its ports, its address
//! and its target instead.

use appliance_analysis::access::{AccessRow, Ports, Translation};
use appliance_analysis::exposure::RuleExposure;
use appliance_analysis::port_index::PortIndex;
use appliance_resources::address::Range;
use appliance_resources::nat::admission;
use appliance_resources::{Port, Rule, parse_net};

/// The rules of each port forward of a host.
pub(super) struct Forwards<'a> {
    groups: Vec<Vec<&'a RuleExposure>>,
    by_port: PortIndex,
}

const ALL_PORTS: Range = (0, u16::MAX as u128);

impl<'a> Forwards<'a> {
    pub(super) fn new(groups: Vec<Vec<&'a RuleExposure>>) -> Forwards<'a> {
        let mut ports = Vec::new();
        for (position, group) in groups.iter().enumerate() {
            for listed in group {
                let ranges = listed.rule.destination.ports.iter().filter_map(|port| match *port {
                    Port::Range { min, max } => Some((min.into(), max.into())),
                    Port::Named(_) => None,
                });
                let whole = is_whole_address(listed).then_some(ALL_PORTS);
                ports.extend(ranges.chain(whole).map(|range| (range, position)));
            }
        }
        Forwards { groups, by_port: PortIndex::new(ports) }
    }

    /// The forwards that translate some connections of a row.
    pub(super) fn in_row(&self, row: &AccessRow) -> impl Iterator<Item = &Vec<&'a RuleExposure>> {
        let positions = match row.target.ports {
            _ if row.access.nat_targets().is_empty() => Vec::new(),
            Ports::Range { first, last, .. } => self.by_port.find(&[(first.into(), last.into())]),
            _ => self.by_port.find(&[ALL_PORTS]),
        };

        let candidates = positions.into_iter().map(|position| &self.groups[position]);
        candidates.filter(move |group| group.iter().any(|listed| translates_in(listed, row)))
    }
}

/// Whether a rule for connections to the host admits the clients of a port forward.
pub(super) fn is_forward(listed: &RuleExposure) -> bool {
    listed.forwards_to.is_some() || admission::nat_name(&listed.policy.name).is_some()
}

/// Whether a forward comes from `port-forward any`, which forwards a whole address. Only its rule has no protocol.
pub(super) fn is_whole_address(listed: &RuleExposure) -> bool {
    listed.rule.protocol.is_none()
}

/// Whether the forward of this rule translates some connections of a row.
fn translates_in(listed: &RuleExposure, row: &AccessRow) -> bool {
    let is_target = |found: Translation| {
        let Some(target) = listed.forwards_to else { return true };
        // The translation in a row has no port if the forward keeps the port.
        let keeps_port =
            |port| listed.rule.protocol.is_some_and(|own| row.target.ports.contains(own.number(), port));
        let is_same_port =
            found.port == target.port || (found.port.is_none() && target.port.is_some_and(keeps_port));
        found.address == target.address && is_same_port
    };
    let mut translations = row.access.shares.iter().filter_map(|share| share.decision.translation);

    translations.any(is_target) && has_port_of(&listed.rule, row) && is_at_address_of(&listed.rule, row)
}

/// Whether a row can be about an address of the host to which the rule is limited. A rule without addresses matches each row.
pub(super) fn is_at_address_of(rule: &Rule, row: &AccessRow) -> bool {
    let nets = &rule.destination.nets;
    let is_in_row = |text: &String| {
        // Only a single address can rule a row out, and only if the row is known not to contain it.
        let single = parse_net(text).filter(|net| net.prefix_len() == net.max_prefix_len());

        single.is_none_or(|net| row.target.at.contains(net.addr()) != Some(false))
    };

    nets.is_empty() || nets.iter().any(is_in_row)
}

fn has_port_of(rule: &Rule, row: &AccessRow) -> bool {
    let Some(protocol) = rule.protocol.map(|protocol| protocol.number()) else { return true };

    rule.destination.ports.iter().any(|port| match *port {
        Port::Range { min, max } => {
            Ports::Range { protocol, first: min, last: max }.overlaps(&row.target.ports)
        }
        Port::Named(_) => false,
    })
}
