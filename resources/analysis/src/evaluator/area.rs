//! A set of packets of one IP version: for each field of the packet, the ranges of its values.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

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
    pub(super) const ALL: [Dimension; 5] = [
        Dimension::Protocol,
        Dimension::Port,
        Dimension::SourcePort,
        Dimension::Source,
        Dimension::Destination,
    ];

    pub(super) const ADDRESSES: [Dimension; 2] = [Dimension::Source, Dimension::Destination];
}

/// All packets whose fields are in these ranges.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Area {
    /// The IP version.
    pub(crate) is_ipv4: bool,
    /// The first and the last value of each range, by dimension. They are sorted and do not touch. `None` stands for all values.
    ranges: [Option<Ranges>; Dimension::ALL.len()],
}

type Ranges = Arc<[(u128, u128)]>;

impl Area {
    pub(super) fn all(is_ipv4: bool) -> Area {
        Area { is_ipv4, ranges: Default::default() }
    }

    /// Replaces the values of one field.
    pub(super) fn with<N: Into<u128>>(
        mut self,
        dimension: Dimension,
        ranges: impl IntoIterator<Item = (N, N)>,
    ) -> Area {
        let mut ranges: Vec<(u128, u128)> =
            ranges.into_iter().map(|(first, last)| (first.into(), last.into())).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, previous| {
            let touches = next.0 <= previous.1.saturating_add(1);
            previous.1 = if touches { previous.1.max(next.1) } else { previous.1 };
            touches
        });
        self.ranges[dimension as usize] = Some(ranges.into());
        self
    }

    /// Replaces the values of one field by one value, if there is one.
    pub(super) fn with_value<N: Copy + Into<u128>>(self, dimension: Dimension, value: Option<N>) -> Area {
        value.into_iter().fold(self, |area, value| area.with(dimension, [(value, value)]))
    }

    /// Areas with the packets whose answers are in this one.
    pub(super) fn requests(&self) -> [Area; 2] {
        let [protocol, port, source_port, source, destination] = self.ranges.clone();
        // An ICMP answer has another type and the same code.
        let icmp = [protocol.clone(), None, source_port.clone(), destination.clone(), source.clone()];
        [icmp, [protocol, source_port, port, destination, source]]
            .map(|ranges| Area { is_ipv4: self.is_ipv4, ranges })
    }

    /// The first and the last value of each range. `None` stands for all values.
    pub(crate) fn ranges(&self, dimension: Dimension) -> Option<&[(u128, u128)]> {
        self.ranges[dimension as usize].as_deref()
    }

    /// The ranges of the values that the area does not have.
    pub(crate) fn gaps(&self, dimension: Dimension) -> Vec<(u128, u128)> {
        let Some(ranges) = self.ranges(dimension) else { return Vec::new() };
        let (lowest, highest) = self.limits(dimension);
        let starts = [Some(lowest)].into_iter().chain(ranges.iter().map(|(_, last)| last.checked_add(1)));
        let ends = ranges.iter().map(|(first, _)| first.checked_sub(1)).chain([Some(highest)]);
        starts
            .zip(ends)
            .filter_map(|(first, last)| first.zip(last))
            .filter(|(first, last)| first <= last)
            .collect()
    }

    /// The address for a value of the source or the destination.
    pub(crate) fn address(&self, value: u128) -> IpAddr {
        address(value, self.is_ipv4)
    }

    pub(crate) fn contains(&self, dimension: Dimension, value: u128) -> bool {
        self.ranges(dimension).is_none_or(|ranges| {
            let after = ranges.partition_point(|(first, _)| *first <= value);
            after > 0 && value <= ranges[after - 1].1
        })
    }

    /// The lowest and the highest value that a field can have, with the first protocol of this area.
    pub(super) fn limits(&self, dimension: Dimension) -> (u128, u128) {
        let protocol: u8 = self.first(Dimension::Protocol);
        match dimension {
            Dimension::Protocol => (1, u8::MAX.into()),
            Dimension::Source | Dimension::Destination if self.is_ipv4 => (0, u32::MAX.into()),
            Dimension::Source | Dimension::Destination => (0, u128::MAX),
            _ if WITH_PORTS.contains(&protocol) => (1, u16::MAX.into()),
            _ if self.is_icmp() => (0, u8::MAX.into()),
            _ => (0, 0),
        }
    }

    /// The packet with the first value of each field, as the first one of a connection.
    pub(super) fn first_packet(&self, path: &Path) -> Packet {
        let protocol = self.first(Dimension::Protocol);
        let message =
            IcmpMessage { r#type: self.first(Dimension::Port), code: self.first(Dimension::SourcePort) };
        let icmp = self.is_icmp().then_some(message);
        let end = |address, port| {
            SocketAddr::new(
                self.address(self.first(address)),
                if icmp.is_some() { 0 } else { self.first(port) },
            )
        };
        let (source, destination) =
            (end(Dimension::Source, Dimension::SourcePort), end(Dimension::Destination, Dimension::Port));
        let connection = ConnectionState::of_first(protocol, icmp);
        Packet { icmp, connection, ..Packet::new(path.clone(), protocol, source, destination) }
    }

    /// Whether the area has only ICMP answers and errors. They begin no connection.
    pub(crate) fn has_only_icmp_answers(&self) -> bool {
        let protocol: u8 = self.first(Dimension::Protocol);
        let is_answer = |r#type| {
            ConnectionState::of_first(protocol, Some(IcmpMessage { r#type, code: 0 }))
                == ConnectionState::Invalid
        };
        self.is_icmp()
            && (0..=u8::MAX).all(|r#type| is_answer(r#type) || !self.contains(Dimension::Port, r#type.into()))
    }

    fn is_icmp(&self) -> bool {
        self.first::<u8>(Dimension::Protocol) == if self.is_ipv4 { ICMP } else { ICMP_V6 }
    }

    pub(super) fn first<N: Default + TryFrom<u128>>(&self, dimension: Dimension) -> N {
        let range = self.ranges(dimension).and_then(|ranges| ranges.first());
        range.and_then(|(first, _)| N::try_from(*first).ok()).unwrap_or_default()
    }
}

/// The address for a value in an area.
pub(crate) fn address(value: u128, is_ipv4: bool) -> IpAddr {
    match u32::try_from(value) {
        Ok(value) if is_ipv4 => Ipv4Addr::from_bits(value).into(),
        _ => Ipv6Addr::from_bits(value).into(),
    }
}

/// The value of an address in an area.
pub(crate) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
