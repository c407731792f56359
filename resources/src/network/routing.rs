//! The routing tables of a host, and the rules that choose among them, as in `ip route` and `ip rule`.

use std::cmp::Reverse;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::address::Family;
use crate::compact::CompactSort;

/// The number of the table `main`.
pub const MAIN_TABLE: u32 = 254;

/// The routing of packets without a mark, in both IP versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Routing {
    /// The routes of all tables, the longest prefix first. Of equal prefixes, the preferred route is first.
    pub routes: Vec<Route>,
    /// The rules in their order. The table `main` follows the last one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<RoutingRule>,
}

/// One route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The number of its table.
    pub table: u32,
    /// The destinations.
    pub to: IpNet,
    /// A multipath route has several, and an unreachable destination has none.
    pub interfaces: Vec<String>,
    /// What it means for the destinations.
    #[serde(default, skip_serializing_if = "RouteKind::is_usual")]
    pub kind: RouteKind,
}

/// What a route means for its destinations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RouteKind {
    /// They are behind the interfaces.
    #[default]
    Usual,
    /// They belong to the host itself, although no interface has them.
    Local,
    /// The search continues with the next rule.
    Throw,
    /// Some of them are behind the interfaces. The kernel has no such route: `summary.rs` creates one in place of many others, to limit the
    /// size of the stored description.
    #[serde(other)]
    Partial,
}

/// A rule that chooses a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RoutingRule {
    /// The sources. Their IP version is that of the rule.
    pub from: IpNet,
    /// The destinations.
    pub to: IpNet,
    /// The arriving interface, which is `lo` for the packets of the host itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// Whether the rule is for the packets that do not meet these conditions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inverted: bool,
    /// `None` if the destination is unreachable.
    pub table: Option<u32>,
    /// Routes with a shorter prefix are ignored. wg-quick uses this to skip the default route.
    #[serde(default)]
    pub prefix_min: u8,
}

impl Routing {
    /// Sorts the routes for lookups. Among routes with the same destinations, the caller must put the preferred one first.
    pub fn new(mut routes: Vec<Route>, rules: Vec<RoutingRule>) -> Routing {
        routes.compact_sort_by_key(|route| {
            (Reverse(route.to.prefix_len()), route.kind != RouteKind::Partial, route.to)
        });
        Routing { routes, rules }
    }

    /// The interfaces with a default route, in any table.
    pub fn uplinks(&self, family: Family) -> Vec<&str> {
        let has_version = |route: &&Route| Family::of(&route.to) == family;
        interfaces_of(self.routes.iter().filter(has_version).filter(|route| route.is_default()))
    }

    /// Looks up the route of a packet as the kernel does. The result ends with that route, if there is one. Before it come the
    /// [partial](RouteKind::Partial) routes that the packet may take instead.
    pub(super) fn find(&self, arriving: &str, source: IpAddr, destination: IpAddr) -> Vec<&Route> {
        let rules = self.rules.iter().filter(|rule| rule.matches(arriving, source, destination));
        let tables = rules.map(|rule| (rule.table, rule.prefix_min)).chain([(Some(MAIN_TABLE), 0)]);

        let mut found = Vec::new();
        for (table, prefix_min) in tables {
            let Some(table) = table else { break };
            for route in
                self.routes.iter().filter(|route| route.table == table && route.to.contains(&destination))
            {
                if route.kind == RouteKind::Partial {
                    found.push(route);
                } else if route.kind == RouteKind::Throw || route.to.prefix_len() < prefix_min {
                    break;
                } else {
                    found.push(route);
                    return found;
                }
            }
        }
        found
    }
}

impl Route {
    /// Whether it leads to the internet. OpenVPN overrides the default route with its two halves.
    pub fn is_default(&self) -> bool {
        // For IPv6, a route to 2000::/3 covers all global addresses.
        let longest_prefix = Family::of(&self.to).select(1, 3);
        self.to.prefix_len() <= longest_prefix
    }
}

impl RouteKind {
    fn is_usual(&self) -> bool {
        *self == RouteKind::Usual
    }
}

impl RoutingRule {
    fn matches(&self, arriving: &str, source: IpAddr, destination: IpAddr) -> bool {
        let meets_conditions = self.from.contains(&source)
            && self.to.contains(&destination)
            && self.interface.as_deref().is_none_or(|name| name == arriving);
        let has_same_version = self.from.addr().is_ipv4() == source.is_ipv4();

        has_same_version && meets_conditions != self.is_inverted
    }
}

/// The interfaces of these routes in their order, each once.
pub(super) fn interfaces_of<'a>(routes: impl IntoIterator<Item = &'a Route>) -> Vec<&'a str> {
    let mut names = Vec::new();
    for name in routes.into_iter().flat_map(|route| &route.interfaces) {
        if !names.contains(&name.as_str()) {
            names.push(name.as_str());
        }
    }
    names
}
