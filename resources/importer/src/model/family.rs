//! The two IP versions, and their addresses as numbers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::ranges::Ranges;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    V4,
    V6,
}

impl Family {
    pub(crate) const ALL: [Family; 2] = [Family::V4, Family::V6];

    pub(crate) fn select<T>(self, ipv4: T, ipv6: T) -> T {
        if self == Family::V4 { ipv4 } else { ipv6 }
    }

    pub(crate) fn addresses(self) -> Ranges {
        Ranges::new([(0, self.select(u32::MAX.into(), u128::MAX))])
    }

    pub(crate) fn loopback(self) -> Ranges {
        Ranges::new(self.parse(self.select("127.0.0.0/8", "::1")))
    }

    pub(crate) fn multicast(self) -> Ranges {
        Ranges::new(self.parse(self.select("224.0.0.0/4", "ff00::/8")))
    }

    /// `None` for an address of the other version.
    pub(crate) fn number(self, address: IpAddr) -> Option<u128> {
        match (self, address) {
            (Family::V4, IpAddr::V4(address)) => Some(address.to_bits().into()),
            (Family::V6, IpAddr::V6(address)) => Some(address.to_bits()),
            _ => None,
        }
    }

    pub(crate) fn address(self, number: u128) -> IpAddr {
        self.select(Ipv4Addr::from_bits(number as u32).into(), Ipv6Addr::from_bits(number).into())
    }

    pub(crate) fn range(self, net: &IpNet) -> Option<(u128, u128)> {
        self.number(net.network()).zip(self.number(net.broadcast()))
    }

    /// Reads an address, `FIRST-LAST`, or a network with a prefix length or a mask.
    pub(crate) fn parse(self, text: &str) -> Option<(u128, u128)> {
        if let Some((address, length)) = text.split_once('/') {
            let address = if address == "0" { self.address(0) } else { address.parse().ok()? };
            let net = match length.parse() {
                Ok(length) => IpNet::new(address, length),
                Err(_) => IpNet::with_netmask(address, length.parse().ok()?),
            };
            return self.range(&net.ok()?);
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        self.number(first.parse().ok()?).zip(self.number(last.parse().ok()?))
    }

    /// The fewest networks with exactly these addresses.
    pub(crate) fn nets(self, addresses: &Ranges) -> Vec<IpNet> {
        let (bits, mut nets) = (self.select(32, 128), Vec::new());
        for (mut first, last) in addresses.and(&self.addresses()).iter() {
            loop {
                let fitting = (last - first).checked_add(1).map_or(128, u128::ilog2);
                let host_bits = first.trailing_zeros().min(fitting);
                nets.push(IpNet::new_assert(self.address(first), (bits - host_bits) as u8));
                match 1_u128.checked_shl(host_bits).and_then(|size| first.checked_add(size)) {
                    Some(next) if next <= last => first = next,
                    _ => break,
                }
            }
        }
        nets
    }
}
