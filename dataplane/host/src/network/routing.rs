//! Lists the routes and the routing rules by rtnetlink. The numbers are those of `rtnetlink.h` and `fib_rules.h`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use appliance_resources::compact::CompactSort;
use appliance_resources::is_link_local_v6;
use appliance_resources::is_visible_to_others;
use appliance_resources::network::{HostNetwork, MAIN_TABLE, Route, RouteKind, Routing, RoutingRule};
use appliance_resources::packet::LOOPBACK;
use ipnet::IpNet;

use crate::netlink::Socket;
use crate::netlink::wire::{attribute, ip_address, text};

/// Upper limit for the routes of one IP version that are read. A router can have a million.
pub const READ_ROUTES_MAX: usize = 10_000;

const GET_ROUTE: u16 = 26;
const GET_RULE: u16 = 34;
/// `AF_INET` and `AF_INET6`.
const FAMILIES: [(u8, IpAddr); 2] =
    [(2, IpAddr::V4(Ipv4Addr::UNSPECIFIED)), (10, IpAddr::V6(Ipv6Addr::UNSPECIFIED))];
const HEADER_BYTES: usize = 12;
const DEFAULT_TABLE: u32 = 253;
const LOCAL_TABLE: u32 = 255;

// The attributes of routes and of rules.
const DESTINATION: u16 = 1;
const SOURCE: u16 = 2;
const PRIORITY: u16 = 6;
const TABLE: u16 = 15;

// The attributes, types and flags of routes.
const OUTPUT_INTERFACE: u16 = 4;
const MULTIPATH: u16 = 9;
const UNICAST: u8 = 1;
const LOCAL: u8 = 2;
const THROW: u8 = 9;
/// `RTNH_F_DEAD`, and `RTM_F_CLONED` for an entry of the cache.
const UNUSED: u32 = 0x1 | 0x200;
/// `struct rtnexthop`.
const NEXT_HOP_BYTES: usize = 8;

// The attributes, actions and flags of rules.
const INPUT_NAME: u16 = 3;
const MARK: u16 = 10;
const SUPPRESSED_PREFIX: u16 = 14;
/// The conditions on the tunnel, the bound interface, the VRF, the user, the protocol, the ports and the DSCP.
const OTHER_CONDITIONS: [u16; 8] = [12, 17, 19, 20, 22, 23, 24, 25];
const TO_TABLE: u8 = 1;
const INVERTED: u32 = 0x2;

/// Blackhole, unreachable and prohibit, as the type of a route and as the action of a rule.
const REFUSING: [u8; 3] = [6, 7, 8];

/// A route or a rule. `struct rtmsg` and `struct fib_rule_hdr` have the same layout.
struct Entry<'a> {
    to: IpNet,
    from: IpNet,
    has_tos: bool,
    table: u32,
    r#type: u8,
    flags: u32,
    attributes: &'a [u8],
}

/// Reads the routing of a host whose interfaces are known. `names` has them by index.
pub(super) fn read(network: &HostNetwork, names: &BTreeMap<u32, String>) -> io::Result<Routing> {
    let (mut routes, mut rules) = (Vec::new(), Vec::new());
    for (family, any) in FAMILIES {
        match list(GET_ROUTE, family)? {
            Some(messages) => {
                let mut entries: Vec<Entry<'_>> =
                    messages.iter().filter_map(|bytes| Entry::parse(bytes, any)).collect();
                entries.compact_sort_by_key(|entry| (entry.number(PRIORITY), entry.table));
                routes.extend(entries.iter().filter_map(|entry| entry.route(network, names)));
            }
            // The host has too many routes to read.
            None => routes.extend(routes_of_links(network, any)),
        }

        // The rules that every host has are left out.
        let messages = list(GET_RULE, family)?.unwrap_or_default();
        let mut listed: Vec<RoutingRule> =
            messages.iter().filter_map(|bytes| Entry::parse(bytes, any)?.rule()).collect();
        let uses_default_table = routes.iter().any(|route| route.table == DEFAULT_TABLE);
        listed.retain(|rule| match rule.table {
            Some(LOCAL_TABLE) => false,
            Some(DEFAULT_TABLE) => uses_default_table,
            _ => true,
        });
        listed.pop_if(|last| last.table == Some(MAIN_TABLE));
        rules.extend(listed);
    }
    Ok(Routing::new(routes, rules))
}

/// The messages of one family. `None` if there are too many.
fn list(kind: u16, family: u8) -> io::Result<Option<Vec<Vec<u8>>>> {
    let mut header = [0; HEADER_BYTES];
    header[0] = family;
    let mut messages = match Socket::open(None)?.list_first(kind, &header, READ_ROUTES_MAX + 1) {
        Err(error) if is_unsupported(&error) => Vec::new(),
        listed => listed?,
    };
    if messages.len() > READ_ROUTES_MAX {
        return Ok(None);
    }
    // A kernel without IPv6 lists all other families instead.
    messages.retain(|message| message.first() == Some(&family));
    Ok(Some(messages))
}

fn is_unsupported(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::OPNOTSUPP | Errno::AFNOSUPPORT))
}

/// What is known without the tables: each link has its own network, and can lead to any other.
fn routes_of_links(network: &HostNetwork, any: IpAddr) -> Vec<Route> {
    let mut routes = Vec::new();
    let mut interfaces = Vec::new();
    for (name, net) in network.links().filter(|(name, _)| *name != LOOPBACK) {
        interfaces.push(name.to_owned());
        if net.addr().is_ipv4() == any.is_ipv4() && is_visible_to_others(&net.addr()) {
            routes.push(Route {
                table: MAIN_TABLE,
                to: net.trunc(),
                interfaces: vec![name.to_owned()],
                kind: RouteKind::Usual,
            });
        }
    }
    interfaces.dedup();
    routes.push(Route {
        table: MAIN_TABLE,
        to: IpNet::new_assert(any, 0),
        interfaces,
        kind: RouteKind::Partial,
    });
    routes
}

impl Entry<'_> {
    /// `any` is the unspecified address of the family.
    fn parse(message: &[u8], any: IpAddr) -> Option<Entry<'_>> {
        let (header, attributes) = message.split_first_chunk::<HEADER_BYTES>()?;
        let [_family, to_bits, from_bits, tos, table, _, _, r#type, flags @ ..] = *header;
        let net = |kind, bits| {
            IpNet::new(attribute(attributes, kind).and_then(ip_address).unwrap_or(any), bits).ok()
        };
        Some(Entry {
            to: net(DESTINATION, to_bits)?,
            from: net(SOURCE, from_bits)?,
            has_tos: tos != 0,
            table: attribute(attributes, TABLE).and_then(number).unwrap_or(table.into()),
            r#type,
            flags: u32::from_ne_bytes(flags),
            attributes,
        })
    }

    /// `None` for a route that follows from the addresses of the interfaces, or that no usual packet takes.
    fn route(&self, network: &HostNetwork, names: &BTreeMap<u32, String>) -> Option<Route> {
        let address = self.to.addr();
        if self.flags & UNUSED != 0
            || self.has_tos
            || is_link_local_v6(&address)
            || address.is_multicast()
            || address.is_loopback()
        {
            return None;
        }
        let is_of_interface = self.to == IpNet::from(address) && network.interface_with(address).is_some();
        let (kind, indexes) = match self.r#type {
            // IPv6 has routes that only some sources take.
            UNICAST if self.from.prefix_len() > 0 => (RouteKind::Partial, self.next_hops()),
            UNICAST => (RouteKind::Usual, self.next_hops()),
            LOCAL if self.table == LOCAL_TABLE && !is_of_interface => (RouteKind::Local, Vec::new()),
            THROW => (RouteKind::Throw, Vec::new()),
            other if REFUSING.contains(&other) => (RouteKind::Usual, Vec::new()),
            _ => return None,
        };
        let mut interfaces: Vec<String> =
            indexes.iter().filter_map(|index| names.get(index)).cloned().collect();
        interfaces.retain(|name| name != LOOPBACK);
        Some(Route { table: self.table, to: self.to, interfaces, kind })
    }

    /// The indexes of the interfaces of a route.
    fn next_hops(&self) -> Vec<u32> {
        let mut indexes = Vec::from_iter(self.number(OUTPUT_INTERFACE));
        let mut rest = attribute(self.attributes, MULTIPATH).unwrap_or_default();
        while let Some(&[low, high, flags, _weight, index @ ..]) = rest.first_chunk::<NEXT_HOP_BYTES>() {
            if u32::from(flags) & UNUSED == 0 {
                indexes.push(u32::from_ne_bytes(index));
            }
            let length = usize::from(u16::from_ne_bytes([low, high])).max(NEXT_HOP_BYTES);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        indexes
    }

    /// `None` for a rule that applies only to special packets, such as those with a mark.
    fn rule(&self) -> Option<RoutingRule> {
        let table = match self.r#type {
            TO_TABLE => Some(self.table),
            other if REFUSING.contains(&other) => None,
            _ => return None,
        };
        // A rule that suppresses nothing has the value -1.
        let suppressed = self.number(SUPPRESSED_PREFIX).and_then(|bits| u8::try_from(bits).ok());
        let rule = RoutingRule {
            from: self.from,
            to: self.to,
            interface: attribute(self.attributes, INPUT_NAME).map(text),
            is_inverted: self.flags & INVERTED != 0,
            table,
            prefix_min: suppressed.map_or(0, |bits| bits.saturating_add(1)),
        };
        let is_special = self.has_tos
            || self.number(MARK).is_some_and(|mark| mark != 0)
            || OTHER_CONDITIONS.iter().any(|kind| attribute(self.attributes, *kind).is_some());
        let all = IpNet::new_assert(self.from.addr(), 0).trunc();

        // A usual packet never meets a special condition. So such a rule never applies to it, or always if the rule is inverted.
        match (is_special, rule.is_inverted) {
            (false, _) => Some(rule),
            (true, false) => None,
            (true, true) => {
                Some(RoutingRule { from: all, to: all, interface: None, is_inverted: false, ..rule })
            }
        }
    }

    fn number(&self, kind: u16) -> Option<u32> {
        attribute(self.attributes, kind).and_then(number)
    }
}

fn number(bytes: &[u8]) -> Option<u32> {
    bytes.try_into().ok().map(u32::from_ne_bytes)
}
