//! The values of `meta nfproto` for the two address families. The family of our table is always `inet`, which has both.

use appliance_resources::address::Family;

/// The value as nft writes it.
pub(crate) fn nfproto_name(family: Family) -> &'static str {
    family.select("ipv4", "ipv6")
}

/// The value in the kernel.
pub(crate) fn nfproto_number(family: Family) -> u8 {
    family.select(2, 10)
}
