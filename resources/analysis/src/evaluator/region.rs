//! A [`Region`] is the set of packets for which a condition is true, such as "TCP to port 22 from the list `office`".
//!
//! It is an [`Area`] whose addresses are references to shared sets, because a copy of a long list for each rule would be too large.

use appliance_resources::address::Range;
use appliance_resources::packet::{Packet, Path};
use ipnet::IpNet;

use super::address_set::{AddressSet, AddressUnion};
use super::area::{Area, Dimension};

/// The packets of an area that have certain addresses.
#[derive(Clone)]
pub(crate) struct Region {
    /// The protocols and ports. It does not restrict the addresses.
    pub(crate) area: Area,
    /// The addresses for each of [`Dimension::ADDRESSES`]. `None` stands for all.
    pub(crate) ends: [Option<AddressUnion>; 2],
}

/// Chooses the value of a field from its first and its last range.
pub(super) type Pick = fn(Range, Range) -> u128;

impl From<Area> for Region {
    fn from(area: Area) -> Region {
        Region { area, ends: Default::default() }
    }
}

impl Region {
    /// Changes the fields that are no addresses.
    pub(super) fn map(self, change: impl FnOnce(Area) -> Area) -> Region {
        Region { area: change(self.area), ..self }
    }

    /// Replaces the addresses of one end, if there are some.
    pub(crate) fn with_addresses(mut self, end: Dimension, addresses: Option<&AddressUnion>) -> Region {
        if let Some(addresses) = addresses {
            self.ends[usize::from(end == Dimension::Destination)] = Some(addresses.clone());
        }
        self
    }

    /// Replaces the addresses of one end by a network, if there is one.
    pub(super) fn with_net(self, end: Dimension, net: Option<IpNet>) -> Region {
        self.with_addresses(end, net.map(|net| AddressSet::from_iter([net]).into()).as_ref())
    }

    /// Regions with the packets whose replies are in this one.
    pub(crate) fn requests(&self) -> [Region; 2] {
        let [source, destination] = &self.ends;
        self.area.requests().map(|area| Region { area, ends: [destination.clone(), source.clone()] })
    }

    /// One packet of the region. Of an address set, only the first range counts. `None` if a set has no address of this IP version.
    pub(super) fn sample(&self, path: &Path, pick: Pick) -> Option<Packet> {
        let family = self.area.family;
        let mut area = self.area.clone();
        for (dimension, addresses) in Dimension::ADDRESSES.into_iter().zip(&self.ends) {
            let Some(addresses) = addresses else { continue };
            let range = addresses.0.iter().find_map(|set| set.range(family, 0))?;
            area = area.with(dimension, [range]);
        }

        for dimension in Dimension::ALL {
            let all = [area.limits(dimension)];
            let ranges = area.ranges(dimension).unwrap_or(&all);
            let value = pick(*ranges.first()?, *ranges.last()?);
            area = area.with_value(dimension, Some(value));
        }
        Some(area.first_packet(path))
    }
}
