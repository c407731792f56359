//! Matches the link-local addresses of the hosts in a selector.
//!
//! Such an address identifies a host only on its own link, so it cannot be a member of the selector's set. Each group of addresses
//! that have the same interfaces gets a further kernel rule:
//!
//! ```text
//!  selector       ip6 saddr @selected
//!                 iifname "eth0"     ip6 saddr fe80::2
//!  notSelector    ip6 saddr != fe80::2                      ip6 saddr != @selected
//!                 iifname != "eth0"  ip6 saddr fe80::2      ip6 saddr != @selected
//! ```

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use crate::nft::{Expr, Family, Op, Side};
use crate::policy::desired::{EntityMatch, LinkLocal, SetId};
use crate::rule_renderer::TableBuilder;

const LINK_LOCAL: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10);

/// The further conditions of one kernel rule for the source or the destination. Each line of the table above is a variant.
#[derive(Default)]
pub(super) struct Variant {
    /// Whether `addresses` take the place of the set of the positive selector.
    pub(super) replaces_set: bool,
    /// The address must be one of these, unless there are none.
    pub(super) addresses: Vec<IpNet>,
    pub(super) excluded_addresses: Vec<IpNet>,
    /// The same for the interface.
    pub(super) interfaces: Vec<String>,
    pub(super) excluded_interfaces: Vec<String>,
}

/// The variants for one end of a rule. Without link-local addresses, there is one without any condition.
pub(super) fn variants(
    table: &TableBuilder<'_>,
    entity: &EntityMatch,
    family: Option<Family>,
) -> Vec<Variant> {
    if family != Some(Family::V6) {
        return vec![Variant::default()];
    }

    let of_selector = |id: &Option<SetId>| {
        let found = id.as_ref().and_then(|id| table.structure.link_local.get(id));
        found.cloned().unwrap_or_default()
    };
    let excluded = of_selector(&entity.not_set);

    let mut selected = of_selector(&entity.set);
    for (address, interfaces) in &mut selected {
        interfaces.retain(|name| excluded.get(address).is_none_or(|others| !others.contains(name)));
    }

    let excluded_addresses = excluded.keys().copied().map(IpNet::from).collect();
    let mut variants = vec![Variant { excluded_addresses, ..Variant::default() }];
    for (interfaces, addresses) in by_interfaces(selected) {
        variants.push(Variant { replaces_set: true, addresses, interfaces, ..Variant::default() });
    }
    for (excluded_interfaces, addresses) in by_interfaces(excluded) {
        variants.push(Variant { addresses, excluded_interfaces, ..Variant::default() });
    }
    variants
}

/// Matches each link-local address.
pub(super) fn any_address(side: Side) -> Vec<Expr> {
    vec![Expr::NfProto(Family::V6), Expr::Address { side, op: Op::Eq, net: LINK_LOCAL }]
}

/// Groups the addresses that have the same interfaces.
fn by_interfaces(addresses: LinkLocal) -> BTreeMap<Vec<String>, Vec<IpNet>> {
    let mut groups: BTreeMap<Vec<String>, Vec<IpNet>> = BTreeMap::new();
    for (address, interfaces) in addresses.into_iter().filter(|(_, names)| !names.is_empty()) {
        groups.entry(Vec::from_iter(interfaces)).or_default().push(address.into());
    }
    groups
}
