//! The conditions in the rules of other tables, and how one follows from others. For example, a packet that has met `tcp dport 80` also
//! meets `tcp dport 1-1024`, and cannot meet `tcp dport 443`.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::NatCondition;
use appliance_resources::network::ForwardCondition;
use ipnet::IpNet;

/// A condition of a rule. In each variant with a `bool`, false stands for the opposite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// A condition on the headers or on the arriving interface.
    Packet(NatCondition),
    /// The packet leaves at an interface with this pattern.
    Leaving(String, bool),
    /// The source is an address of the host.
    FromHost(bool),
    /// These bits of the mark have this value.
    Mark { mask: u32, value: u32, is_equal: bool },
    /// A condition on the connection. Its opposite is not known.
    Tracked(ForwardCondition),
    /// Some connections meet it, and others of the same client do not.
    Chance,
}

/// A condition that is not understood.
pub(super) const UNKNOWN: Condition = Condition::Packet(NatCondition::Unknown);

impl Condition {
    pub(super) fn negated_if(self, is_negated: bool) -> Condition {
        match self {
            _ if !is_negated => self,
            Condition::Packet(condition) => Condition::Packet(condition.negated()),
            Condition::Leaving(name, leaves) => Condition::Leaving(name, !leaves),
            Condition::FromHost(is_own) => Condition::FromHost(!is_own),
            Condition::Mark { mask, value, is_equal } => Condition::Mark { mask, value, is_equal: !is_equal },
            Condition::Tracked(_) => UNKNOWN,
            Condition::Chance => Condition::Chance,
        }
    }

    /// Whether two equal conditions can have different results for one packet.
    pub(super) fn is_uncertain(&self) -> bool {
        *self == Condition::Chance || *self == UNKNOWN
    }

    /// Its result for all packets that meet the `known` conditions. `None` if none of them decides it.
    pub(super) fn result_after(&self, known: &[Condition]) -> Option<bool> {
        if self.is_uncertain() {
            return None;
        }

        known.iter().find_map(|known| match (self, known) {
            _ if self == known => Some(true),
            (Condition::Packet(own), Condition::Packet(known)) => result_after(own, known),
            _ => None,
        })
    }
}

/// The result of `own` for all packets that meet `known`. `None` if it depends on the packet.
fn result_after(own: &NatCondition, known: &NatCondition) -> Option<bool> {
    use NatCondition::{Destination, Family, Not, Ports, Protocols, Source};

    let ports = |ranges: &[(u16, u16)]| {
        Ranges::new(ranges.iter().map(|(first, last)| ((*first).into(), (*last).into())))
    };
    match (own, known) {
        _ if own == known => Some(true),
        (Not(own), _) => result_after(own, known).map(|result| !result),
        (_, Not(excluded)) => (result_after(excluded, own) == Some(true)).then_some(false),
        (Family(_), Family(_)) => Some(false),
        (Protocols(own), Protocols(known)) => {
            result_within(&Ranges::of(own.iter().copied()), &Ranges::of(known.iter().copied()))
        }
        (Ports(own), Ports(known)) => result_within(&ports(own), &ports(known)),
        (Source(own), Source(known)) | (Destination(own), Destination(known)) => result_in_nets(own, known),
        _ => None,
    }
}

/// The same for the networks of two conditions. Those of one condition all have the same IP version.
fn result_in_nets(own: &[IpNet], known: &[IpNet]) -> Option<bool> {
    let family = Family::of(known.first()?);
    let addresses = |nets: &[IpNet]| Ranges::new(nets.iter().filter_map(|net| family.range(net)));

    result_within(&addresses(own), &addresses(known))
}

/// True if all `possible` values are wanted, false if none is, and otherwise `None`.
fn result_within(wanted: &Ranges, possible: &Ranges) -> Option<bool> {
    if wanted.covers(possible) { Some(true) } else { (!wanted.overlaps(possible)).then_some(false) }
}
