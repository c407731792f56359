//! Where an address has a meaning.

use std::net::IpAddr;

use ipnet::IpNet;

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
