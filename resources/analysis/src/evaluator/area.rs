//! An [`Area`] is a set of packets of one IP version, with ranges of values for each field, such as "TCP to the ports 80-90 from anywhere".
//! The searches describe rules and their results with areas.

use std::net::SocketAddr;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::packet::{ConnectionState, ICMP, ICMP_V6, IcmpMessage, Packet, Path, WITH_PORTS};

/// A field of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dimension {
    /// The protocol number.
    Protocol,
    /// The destination port, or the ICMP type.
    Port,
    /// The source port, or the ICMP code.
    SourcePort,
    /// The source address.
    Source,
    /// The destination address.
    Destination,
}

impl Dimension {
    /// The protocol is the first, because it decides what the ports mean.
    pub(crate) const ALL: [Dimension; 5] = [
        Dimension::Protocol,
        Dimension::Port,
        Dimension::SourcePort,
        Dimension::Source,
        Dimension::Destination,
    ];

    pub(crate) const ADDRESSES: [Dimension; 2] = [Dimension::Source, Dimension::Destination];
}

/// All packets whose fields are in these ranges.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Area {
    /// The IP version.
    pub(crate) family: Family,
    /// The values of each dimension. `None` stands for all values.
    ranges: [Option<Ranges>; Dimension::ALL.len()],
}

impl Area {
    pub(crate) fn all(family: Family) -> Area {
        Area { family, ranges: Default::default() }
    }

    /// Replaces the values of one field.
    pub(crate) fn with<N: Into<u128>>(
        mut self,
        dimension: Dimension,
        ranges: impl IntoIterator<Item = (N, N)>,
    ) -> Area {
        let ranges = ranges.into_iter().map(|(first, last)| (first.into(), last.into()));
        self.ranges[dimension as usize] = Some(Ranges::new(ranges));
        self
    }

    /// Replaces the values of one field by one value, if there is one.
    pub(crate) fn with_value<N: Copy + Into<u128>>(self, dimension: Dimension, value: Option<N>) -> Area {
        value.into_iter().fold(self, |area, value| area.with(dimension, [(value, value)]))
    }

    /// The first packets whose replies are in this area: one area for ICMP, and one for the protocols with ports.
    pub(crate) fn requests(&self) -> [Area; 2] {
        let [protocol, port, source_port, source, destination] = self.ranges.clone();
        // An ICMP answer has another type and the same code.
        let icmp = [protocol.clone(), None, source_port.clone(), destination.clone(), source.clone()];
        [icmp, [protocol, source_port, port, destination, source]]
            .map(|ranges| Area { family: self.family, ranges })
    }

    /// The first and the last value of each range. `None` stands for all values.
    pub(crate) fn ranges(&self, dimension: Dimension) -> Option<&[Range]> {
        self.ranges[dimension as usize].as_ref().map(Ranges::as_slice)
    }

    /// The lowest and the highest value that a field can have, with the first protocol of this area.
    pub(crate) fn limits(&self, dimension: Dimension) -> Range {
        let protocol: u8 = self.first(Dimension::Protocol);
        match dimension {
            Dimension::Protocol => (1, u8::MAX.into()),
            Dimension::Source | Dimension::Destination => (0, self.family.highest()),
            _ if WITH_PORTS.contains(&protocol) => (1, u16::MAX.into()),
            _ if self.is_icmp() => (0, u8::MAX.into()),
            _ => (0, 0),
        }
    }

    /// The packet with the first value of each field, as the first one of a connection.
    pub(crate) fn first_packet(&self, path: &Path) -> Packet {
        let protocol = self.first(Dimension::Protocol);
        let message =
            IcmpMessage { r#type: self.first(Dimension::Port), code: self.first(Dimension::SourcePort) };
        let icmp = self.is_icmp().then_some(message);
        let end = |address, port| {
            SocketAddr::new(
                self.family.address(self.first(address)),
                if icmp.is_some() { 0 } else { self.first(port) },
            )
        };

        let (source, destination) =
            (end(Dimension::Source, Dimension::SourcePort), end(Dimension::Destination, Dimension::Port));
        let connection = ConnectionState::of_first(protocol, icmp);
        Packet { icmp, connection, ..Packet::new(path.clone(), protocol, source, destination) }
    }

    fn is_icmp(&self) -> bool {
        self.first::<u8>(Dimension::Protocol) == self.family.select(ICMP, ICMP_V6)
    }

    /// The lowest value of a field, or 0 if the area does not restrict it.
    pub(crate) fn first<N: Default + TryFrom<u128>>(&self, dimension: Dimension) -> N {
        let range = self.ranges(dimension).and_then(|ranges| ranges.first());
        range.and_then(|(first, _)| N::try_from(*first).ok()).unwrap_or_default()
    }
}
