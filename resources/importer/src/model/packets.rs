//! A set of packets as one rule matches it: a set of values for each field, such as "TCP, port 80 or 443, from 10.0.0.0/8, anything else".
//! The packets are the first ones of their connections, and have one IP version.

use std::ops::{Index, IndexMut};

use appliance_resources::address::{Family, Ranges};
use appliance_resources::packet::{TCP, UDP};

/// In both IP versions, this protocol stands for an echo request. Other ICMP messages belong to a connection or always pass.
pub(crate) const PING: u8 = 1;
pub(crate) const ICMP_V6: u8 = 58;
pub(crate) const SCTP: u8 = 132;
pub(crate) const WITH_PORTS: [u8; 3] = [TCP, UDP, SCTP];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    Protocol,
    /// The destination port.
    Port,
    SourcePort,
    /// The interface at which the packet arrives.
    Arriving,
    /// The interface through which it leaves.
    Leaving,
    Source,
    Destination,
}

impl Field {
    /// The protocol comes before the ports, so a subtraction restricts ports only for protocols that have them.
    pub(crate) const ALL: [Field; 7] = [
        Field::Protocol,
        Field::Port,
        Field::SourcePort,
        Field::Arriving,
        Field::Leaving,
        Field::Source,
        Field::Destination,
    ];
}

/// The values of each [`Field`]. The set has every combination of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Packets([Ranges; 7]);

impl Packets {
    pub(crate) fn all(family: Family) -> Packets {
        Packets(Field::ALL.map(|field| match field {
            Field::Protocol => Ranges::new([(1, 255)]).without(&Ranges::of([ICMP_V6])),
            Field::Port | Field::SourcePort => Ranges::new([(1, 65_535)]),
            Field::Arriving | Field::Leaving => Ranges::all(),
            Field::Source | Field::Destination => family.addresses(),
        }))
    }

    pub(crate) fn with(&self, field: Field, values: Ranges) -> Packets {
        let mut packets = self.clone();
        packets[field] = values;
        packets
    }

    pub(crate) fn with_port(&self, protocol: u8, port: u16) -> Packets {
        self.with(Field::Protocol, Ranges::of([protocol])).with(Field::Port, Ranges::of([port]))
    }

    pub(crate) fn overlaps(&self, other: &Packets) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own.overlaps(other))
    }

    pub(crate) fn covers(&self, other: &Packets) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| own.covers(other))
    }

    pub(crate) fn covers_except(&self, ignored: Field, other: &Packets) -> bool {
        Field::ALL.into_iter().all(|field| field == ignored || self[field].covers(&other[field]))
    }

    /// The intersection. `None` if no packet is in both sets.
    pub(crate) fn and(&self, other: &Packets) -> Option<Packets> {
        self.overlaps(other).then(|| Packets(Field::ALL.map(|field| self[field].and(&other[field]))))
    }

    /// The packets that are not in `other`, as sets that do not overlap.
    pub(crate) fn without(&self, other: &Packets) -> Vec<Packets> {
        if !self.overlaps(other) {
            return vec![self.clone()];
        }
        let (mut rest, mut parts) = (self.clone(), Vec::new());
        for field in Field::ALL.into_iter().filter(|field| !other[*field].covers(&self[*field])) {
            parts.push(rest.with(field, self[field].without(&other[field])));
            rest[field] = self[field].and(&other[field]);
        }
        parts
    }
}

impl Index<Field> for Packets {
    type Output = Ranges;

    fn index(&self, field: Field) -> &Ranges {
        &self.0[field as usize]
    }
}

impl IndexMut<Field> for Packets {
    fn index_mut(&mut self, field: Field) -> &mut Ranges {
        &mut self.0[field as usize]
    }
}
