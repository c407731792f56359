//! `Family` is an IP version. It converts addresses and networks to `u128` numbers and back, so that the same code calculates with both.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::ranges::{Range, Ranges};

/// IPv4 or IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both families.
    pub const ALL: [Family; 2] = [Family::V4, Family::V6];

    /// The family of a network.
    pub fn of(net: &IpNet) -> Family {
        Family::of_address(net.addr())
    }

    /// The family of an address.
    pub fn of_address(address: IpAddr) -> Family {
        match address {
            IpAddr::V4(_) => Family::V4,
            IpAddr::V6(_) => Family::V6,
        }
    }

    /// The one of two values that is for this family.
    pub fn select<T>(self, ipv4: T, ipv6: T) -> T {
        match self {
            Family::V4 => ipv4,
            Family::V6 => ipv6,
        }
    }

    /// 4 or 6, as in the field `ipVersion`.
    pub fn version(self) -> u8 {
        self.select(4, 6)
    }

    /// The address with which a socket listens at all addresses of this family.
    pub fn unspecified(self) -> IpAddr {
        self.address(0)
    }

    /// The number of the highest address.
    pub fn highest(self) -> u128 {
        self.select(u32::MAX.into(), u128::MAX)
    }

    /// All addresses.
    pub fn addresses(self) -> Ranges {
        Ranges::new([(0, self.highest())])
    }

    /// The address with this number, which must not exceed [`Family::highest`].
    pub fn address(self, number: u128) -> IpAddr {
        match self {
            Family::V4 => Ipv4Addr::from_bits(number as u32).into(),
            Family::V6 => Ipv6Addr::from_bits(number).into(),
        }
    }

    /// The number of an address. `None` for an address of the other family.
    pub fn number(self, address: IpAddr) -> Option<u128> {
        (Family::of_address(address) == self).then(|| number(address))
    }

    /// The addresses of a network. `None` for a network of the other family.
    pub fn range(self, net: &IpNet) -> Option<Range> {
        (Family::of(net) == self).then(|| range_of(net))
    }

    /// The fewest networks with exactly these addresses, sorted.
    pub fn nets(self, addresses: &Ranges) -> Vec<IpNet> {
        let bits = self.select(32, 128);
        let mut nets = Vec::new();
        for (mut first, last) in addresses.within((0, self.highest())) {
            loop {
                // A network must not pass the end of the range, and begins at a multiple of its size.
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

/// `IPv4` or `IPv6`.
impl fmt::Display for Family {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.select("IPv4", "IPv6"))
    }
}

/// The number of an address in its family.
pub fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// The numbers of the first and the last address of a network.
pub fn range_of(net: &IpNet) -> Range {
    (number(net.network()), number(net.broadcast()))
}

/// One value for each address family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ByFamily<T> {
    /// The value for IPv4.
    pub v4: T,
    /// The value for IPv6.
    pub v6: T,
}

impl<T> ByFamily<T> {
    /// Calculates the value for each family.
    pub fn from_fn(value: impl Fn(Family) -> T) -> ByFamily<T> {
        ByFamily { v4: value(Family::V4), v6: value(Family::V6) }
    }

    /// The value for one family.
    pub fn get(&self, family: Family) -> &T {
        match family {
            Family::V4 => &self.v4,
            Family::V6 => &self.v6,
        }
    }

    /// The value for one family, to change it.
    pub fn get_mut(&mut self, family: Family) -> &mut T {
        match family {
            Family::V4 => &mut self.v4,
            Family::V6 => &mut self.v6,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nets(first: &str, last: &str) -> Vec<String> {
        let [first, last] = [first, last].map(|text| text.parse::<IpAddr>().unwrap());
        let addresses = Ranges::new([(number(first), number(last))]);
        Family::of_address(first).nets(&addresses).iter().map(IpNet::to_string).collect()
    }

    #[test]
    fn range_becomes_the_fewest_networks() {
        assert_eq!(
            nets("192.0.2.1", "192.0.2.8"),
            ["192.0.2.1/32", "192.0.2.2/31", "192.0.2.4/30", "192.0.2.8/32"]
        );
        assert_eq!(nets("0.0.0.0", "255.255.255.255"), ["0.0.0.0/0"]);
        assert_eq!(nets("0.0.0.0", "255.255.255.254").len(), 32);
        assert_eq!(nets("::", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"), ["::/0"]);
        assert_eq!(nets("::1", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff").len(), 128);
    }

    #[test]
    fn family_has_no_numbers_for_the_other_one() {
        let net: IpNet = "::/96".parse().unwrap();
        assert_eq!(Family::ALL.map(|family| family.range(&net)), [None, Some((0, u32::MAX.into()))]);
        assert_eq!(Family::ALL.map(|family| family.number(net.addr())), [None, Some(0)]);
    }
}
