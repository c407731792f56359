//! Where an address has a meaning.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::address::Family;

/// Whether an address of a guest bridge has a meaning only inside its host, as 172.17.0.1 has. If one of the `members` of the
/// cluster is a guest there, it knows the host by this address.
pub fn is_internal_bridge_address(address: IpNet, mut members: impl Iterator<Item = IpAddr>) -> bool {
    !is_public(address.addr()) && !members.any(|member| address.contains(&member))
}

/// Whether an address belongs to the internet.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
            !(address.is_private()
                || is_shared
                || address.is_link_local()
                || address.is_loopback()
                || address.is_unspecified())
                && address.octets()[0] < 224
        }
        IpAddr::V6(address) => address.segments()[0] >> 13 == 1,
    }
}

/// An address for documentation, which stands for everybody in the internet.
pub fn anybody(family: Family) -> IpAddr {
    family.select(IpAddr::from([203, 0, 113, 1]), IpAddr::from([0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1]))
}
