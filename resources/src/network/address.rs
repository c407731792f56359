//! Classifies IP addresses: whether one is public, or only used inside its host. It also provides a sample address for a client in the
//! internet.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::address::Family;

/// Whether the host's address on a bridge for guests is used only inside that host, as Docker's 172.17.0.1 is.
///
/// That is true for a private address, unless one of the cluster's `members` is a guest on the bridge, and so knows the host by this
/// address.
pub fn is_internal_bridge_address(address: IpNet, mut members: impl Iterator<Item = IpAddr>) -> bool {
    !is_public(address.addr()) && !members.any(|member| address.contains(&member))
}

/// Whether an address belongs to the internet.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            // 100.64.0.0/10 is the shared address space of carrier-grade NAT.
            let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
            !(address.is_private()
                || is_shared
                || address.is_link_local()
                || address.is_loopback()
                || address.is_unspecified())
                && address.octets()[0] < 224
        }

        // The global unicast addresses are 2000::/3.
        IpAddr::V6(address) => address.segments()[0] >> 13 == 1,
    }
}

/// An address for documentation, which stands for everybody in the internet.
pub fn anybody(family: Family) -> IpAddr {
    family.select(IpAddr::from([203, 0, 113, 1]), IpAddr::from([0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1]))
}
