//! Recognises new content of a list that is probably the result of an accident.

use ipnet::IpNet;

use crate::nets::{NetSet, is_very_wide};

/// A list can grow by this factor in one download.
const GROWTH_FACTOR_MAX: u128 = 2;

/// A short list can also gain so many addresses: those of a /20, and of a /44.
const IPV4_GROWTH_MAX: u128 = 1 << (32 - 20);
const IPV6_GROWTH_MAX: u128 = 1 << (128 - 44);

/// Says so if a list loses more than half of its entries. Entries that are only joined to larger networks are not lost.
pub(crate) fn smaller(before: &[IpNet], after: &[IpNet]) -> Option<String> {
    if after.len() * 2 >= before.len() || NetSet::new(after.to_vec()).remove_from(before.to_vec()).is_empty()
    {
        return None;
    }
    Some(format!("loses more than half of its entries: {} instead of {}", after.len(), before.len()))
}

/// Says so if a list has many more addresses of one IP version.
pub(crate) fn wider(before: &[IpNet], after: &[IpNet]) -> Option<String> {
    let (before, after) = (Size::of(before), Size::of(after));
    let versions = [
        ("IPv4", before.ipv4, after.ipv4, IPV4_GROWTH_MAX),
        ("IPv6", before.ipv6, after.ipv6, IPV6_GROWTH_MAX),
    ];
    for (version, before, after, growth_max) in versions {
        if after > before.saturating_mul(GROWTH_FACTOR_MAX).saturating_add(growth_max) {
            return Some(format!("becomes much wider: {after} {version} addresses instead of {before}"));
        }
    }
    None
}

/// Names the first very wide network that is new. `before` is sorted.
pub(crate) fn very_wide(before: &[IpNet], after: &[IpNet]) -> Option<String> {
    let net = after.iter().find(|net| is_very_wide(net) && before.binary_search(net).is_err())?;
    Some(format!("gains the very wide network {net}"))
}

/// Numbers of addresses.
#[derive(Default)]
struct Size {
    ipv4: u128,
    ipv6: u128,
}

impl Size {
    fn of(nets: &[IpNet]) -> Size {
        let mut size = Size::default();
        for net in NetSet::new(nets.to_vec()).all() {
            let sum = if net.addr().is_ipv4() { &mut size.ipv4 } else { &mut size.ipv6 };
            let host_bits = u32::from(net.max_prefix_len() - net.prefix_len());
            *sum = sum.saturating_add(2_u128.saturating_pow(host_bits));
        }
        size
    }
}
