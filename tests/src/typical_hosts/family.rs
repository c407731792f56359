//! The two IP versions. A layout has only IPv4 addresses, and each of them has a counterpart in IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// An IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both versions.
    pub const ALL: [Family; 2] = [Family::V4, Family::V6];

    /// The IPv4 address, or its counterpart: `fd00:a:0:1::5` for `10.0.1.5`. Public and multicast addresses keep their kind.
    pub fn address(self, ipv4: impl Into<Ipv4Addr>) -> IpAddr {
        let ipv4 = ipv4.into();
        let [a, b, c, d] = ipv4.octets().map(u16::from);
        match self {
            Family::V4 => ipv4.into(),
            Family::V6 if ipv4.is_multicast() => Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, d).into(),
            Family::V6 if ipv4.is_documentation() => Ipv6Addr::new(0x2001, 0xdb8, b, c, 0, 0, 0, d).into(),
            Family::V6 => Ipv6Addr::new(0xfd00, a, b, c, 0, 0, 0, d).into(),
        }
    }

    /// The address with the prefix length of its link, which is 24 or 64.
    pub fn on_link(self, ipv4: Ipv4Addr) -> IpNet {
        IpNet::new_assert(self.address(ipv4), self.select(24, 64))
    }

    /// The value for this version.
    pub fn select<T>(self, ipv4: T, ipv6: T) -> T {
        match self {
            Family::V4 => ipv4,
            Family::V6 => ipv6,
        }
    }
}
