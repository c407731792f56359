//! IP versions, and addresses as numbers.
//!
//! A [`Family`] converts between the addresses of one IP version and numbers. [`Ranges`] is a set of such numbers, and also serves
//! for ports and protocols. The dataplane has sets of its own, because tests compare it with the evaluator, which uses these.

mod family;
mod ranges;

pub use self::family::{ByFamily, Family, number, range_of};
pub use self::ranges::{Range, Ranges, partition};

/// Whether the address is in `fe80::/10`, of which each interface has one.
pub fn is_link_local_v6(address: &std::net::IpAddr) -> bool {
    matches!(address, std::net::IpAddr::V6(address) if address.is_unicast_link_local())
}
