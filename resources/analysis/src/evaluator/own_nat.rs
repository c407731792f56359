//! The port forwards and the masquerading of a host, arranged so that a packet is not compared with each of thousands of forwards.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::nat::Nat;

use crate::port_index::PortIndex;

#[derive(Default)]
pub(super) struct OwnNat {
    /// In the order of their precedence, as `masquerading` is.
    forwards: Vec<Nat>,
    by_port: PortIndex,
    pub(super) masquerading: Vec<Nat>,
    /// The addresses to which the forwards lead.
    pub(super) targets: BTreeSet<IpAddr>,
    pub(super) needs_ipv4_forwarding: bool,
}

impl OwnNat {
    /// `all` is in the order of precedence.
    pub(super) fn new(all: Vec<Nat>) -> OwnNat {
        let needs_ipv4_forwarding = all.iter().any(|nat| nat.needs_forwarding(Family::V4));
        let (forwards, masquerading): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|nat| nat.forward().is_some());

        let mut targets = BTreeSet::new();
        let mut ports = Vec::new();
        for (position, forward) in forwards.iter().filter_map(Nat::forward).enumerate() {
            targets.extend(forward.address);
            ports.push((((*forward.ports.start()).into(), (*forward.ports.end()).into()), position));
        }
        OwnNat { forwards, by_port: PortIndex::new(ports), masquerading, targets, needs_ipv4_forwarding }
    }

    /// The forwards that have this port, in the order of their precedence.
    pub(super) fn forwards_of(&self, port: u16) -> impl Iterator<Item = &Nat> {
        let positions = self.by_port.find(&[(port.into(), port.into())]);

        positions.into_iter().map(|position| &self.forwards[position])
    }
}
