//! An index of a host's DNAT rules by port and address. A node of Kubernetes has thousands of such rules, and the search must not compare
//! each of its packets with all of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::host::nat::{NatCondition, NatRule};

/// The positions of the rules, by the only port and the only address that each can translate. `None` stands for several.
pub(super) struct NatIndex(BTreeMap<(Option<u16>, Option<IpAddr>), Vec<usize>>);

impl NatIndex {
    pub(super) fn new(rules: &[NatRule]) -> NatIndex {
        let mut positions: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (position, rule) in rules.iter().enumerate() {
            let key =
                (rule.conditions.iter().find_map(only_port), rule.conditions.iter().find_map(only_address));
            positions.entry(key).or_default().push(position);
        }
        NatIndex(positions)
    }

    /// The rules that name only this port, or that are not limited to one port. `rules` must be the list from which the index was made.
    pub(super) fn rules_for_port<'a>(
        &self,
        rules: &'a [NatRule],
        port: u16,
    ) -> impl Iterator<Item = &'a NatRule> {
        let with_port = |port| self.0.range((port, None)..).take_while(move |((other, _), _)| *other == port);

        with_port(Some(port))
            .chain(with_port(None))
            .flat_map(|(_, positions)| positions)
            .filter_map(|position| rules.get(*position))
    }

    /// The rules that can match this destination, in their order. `rules` must be the list from which the index was made.
    pub(super) fn rules_for<'a>(&self, rules: &'a [NatRule], destination: SocketAddr) -> Vec<&'a NatRule> {
        let (port, address) = (Some(destination.port()), Some(destination.ip()));
        let keys = [(port, address), (port, None), (None, address), (None, None)];

        let mut positions = Vec::from_iter(keys.iter().filter_map(|key| self.0.get(key)).flatten());
        positions.sort_unstable();
        positions.into_iter().filter_map(|position| rules.get(*position)).collect()
    }
}

fn only_port(condition: &NatCondition) -> Option<u16> {
    let NatCondition::Ports(ranges) = condition else { return None };
    let [(first, last)] = ranges[..] else { return None };

    (first == last).then_some(first)
}

fn only_address(condition: &NatCondition) -> Option<IpAddr> {
    let NatCondition::Destination(nets) = condition else { return None };
    let [net] = nets[..] else { return None };

    (net.prefix_len() == net.max_prefix_len()).then_some(net.addr())
}
