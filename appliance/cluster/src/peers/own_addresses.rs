//! The addresses on which others reach this node.
//!
//! Without `--advertise-address`, they are those of the default route's interface. A node that starts without a default
//! route uses the addresses in its record until there is a route, because no other host can connect to a loopback address. A
//! running node keeps its addresses as long as the host has them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use appliance_resources::compact::CompactSort;
use appliance_resources::is_visible_to_others;
use tokio::sync::watch;

use crate::address::{ADVERTISE_ADDRESSES_MAX, Host, parse_member_address};
use crate::host;

/// Between two searches for a public address.
const PUBLIC_INTERVAL: Duration = Duration::from_secs(60);

/// The addresses of this node. Clones share them.
#[derive(Clone, Debug)]
pub struct OwnAddresses {
    pub(crate) api_port: u16,
    pub peer_port: u16,
    hosts: watch::Sender<Vec<Host>>,
    /// `host:port` for its peers.
    peer: watch::Sender<Vec<String>>,
    origin: Origin,
    /// The addresses of this host behind the names in `hosts`.
    pub resolved: Vec<IpAddr>,
    /// Whether the host has a public address, and when that was checked.
    public: Option<(bool, Instant)>,
}

/// Where the addresses come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Setting,
    Route,
    /// The node started without a default route, and needs the address of one.
    AwaitsRoute,
}

impl OwnAddresses {
    /// Chooses the addresses at the start. `configured` are those of the settings, `recorded` those in this member's record.
    pub fn choose(configured: Vec<Host>, recorded: Vec<Host>, api_port: u16, peer_port: u16) -> OwnAddresses {
        let (hosts, origin) = choose_hosts(configured, default_route_hosts(), recorded);
        OwnAddresses { origin, ..OwnAddresses::new(hosts, api_port, peer_port) }
    }

    pub fn new(hosts: Vec<Host>, api_port: u16, peer_port: u16) -> OwnAddresses {
        let peer = watch::Sender::new(on_port(&hosts, peer_port));
        OwnAddresses {
            api_port,
            peer_port,
            hosts: watch::Sender::new(hosts),
            peer,
            origin: Origin::Setting,
            resolved: Vec::new(),
            public: None,
        }
    }

    /// Uses the addresses of the default route if the node waits for one, or if the host has lost an address. Returns the new hosts.
    ///
    /// Another change of the route counts at the next start only: a VPN may change it for a short time.
    pub(crate) fn update_from_route(&mut self) -> Option<Vec<Host>> {
        let (old, route) = (self.hosts(), default_route_hosts());
        let is_unchanged = self.origin == Origin::Route && route == old;
        if self.origin == Origin::Setting || route.is_empty() || is_unchanged {
            return None;
        }

        let hosts = match self.origin {
            Origin::Route => replace_lost(&old, &host::addresses()?, route)?,
            _ => route,
        };
        tracing::info!("the advertised address is {} now (from the default route)", join(&hosts));
        self.origin = Origin::Route;
        self.hosts.send_replace(hosts.clone());
        self.peer.send_replace(on_port(&hosts, self.peer_port));
        Some(hosts)
    }

    /// If this node advertises a DNS name, sets `resolved` to the addresses of this host behind that name. `looked_up` has the addresses
    /// behind the names of all members. Debian's `/etc/hosts` gives the host's own name a loopback address; then the addresses of the
    /// default route count.
    pub(crate) fn resolve_names(&mut self, looked_up: &BTreeSet<SocketAddr>) {
        let has_name = self.hosts().iter().any(|host| matches!(host, Host::Name(_)) && !host.is_loopback());
        if !has_name {
            return;
        }
        let Some(assigned) = host::addresses() else { return };

        let is_looked_up =
            |own: &IpAddr| !own.is_loopback() && looked_up.contains(&SocketAddr::new(*own, self.peer_port));
        let found: Vec<IpAddr> =
            assigned.into_iter().filter(is_looked_up).take(ADVERTISE_ADDRESSES_MAX).collect();
        self.resolved = if found.is_empty() { host::default_route_addresses() } else { found };
    }

    /// The addresses that the record of this member gets, including those behind its names.
    pub(crate) fn advertised(&self, looked_up: &BTreeSet<SocketAddr>) -> BTreeSet<IpAddr> {
        let mut own = self.clone();
        own.resolve_names(looked_up);

        let literal = self.hosts().into_iter().filter_map(|host| match host {
            Host::Address(address) => Some(address),
            Host::Name(_) => None,
        });
        literal.chain(own.resolved).collect()
    }

    /// Checks whether any interface has a public address, unless the last check is recent.
    pub(crate) fn check_public(&mut self) {
        if self.public.is_none_or(|(_, at)| at.elapsed() >= PUBLIC_INTERVAL)
            && let Some(assigned) = host::addresses()
        {
            self.public = Some((assigned.iter().any(is_public), Instant::now()));
        }
    }

    pub(crate) fn has_public(&self) -> bool {
        self.public.is_some_and(|(is_public, _)| is_public)
    }

    pub fn hosts(&self) -> Vec<Host> {
        self.hosts.borrow().clone()
    }

    /// `host:port` of the API.
    pub fn api(&self) -> Vec<String> {
        on_port(&self.hosts.borrow(), self.api_port)
    }

    /// The URL of the API, for `admin.kubeconfig`.
    pub fn server(&self) -> String {
        format!("https://{}", self.api().first().map_or("localhost", String::as_str))
    }

    /// `host:port` for the peers, and every later version of it.
    pub fn peer(&self) -> watch::Receiver<Vec<String>> {
        self.peer.subscribe()
    }
}

/// Whether the internet routes to an address.
fn is_public(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_carrier_nat = matches!(v4.octets(), [100, 64..128, ..]);
            is_visible_to_others(address) && !v4.is_private() && !is_carrier_nat
        }
        IpAddr::V6(v6) => matches!(v6.segments(), [0x2000..0x4000, ..]),
    }
}

fn on_port(hosts: &[Host], port: u16) -> Vec<String> {
    hosts.iter().map(|host| format!("{}:{port}", host.in_url())).collect()
}

/// The new advertised addresses: those of `old` that the host still has, and those of the default route for each IP version that is left
/// without one. `None` if nothing changes.
fn replace_lost(old: &[Host], assigned: &BTreeSet<IpAddr>, route: Vec<Host>) -> Option<Vec<Host>> {
    let is_ipv6 = |host: &Host| matches!(host, Host::Address(IpAddr::V6(_)));
    let is_kept = |host: &&Host| matches!(host, Host::Address(address) if assigned.contains(address));

    let mut hosts: Vec<Host> = old.iter().filter(is_kept).cloned().collect();
    let kept_versions: Vec<bool> = hosts.iter().map(is_ipv6).collect();
    hosts.extend(route.into_iter().filter(|host| !kept_versions.contains(&is_ipv6(host))));
    hosts.compact_sort_by_key(is_ipv6);
    (hosts != old).then_some(hosts)
}

fn choose_hosts(configured: Vec<Host>, default_route: Vec<Host>, recorded: Vec<Host>) -> (Vec<Host>, Origin) {
    if !configured.is_empty() {
        (configured, Origin::Setting)
    } else if !default_route.is_empty() {
        tracing::info!("advertised address is {} (from the default route)", join(&default_route));
        (default_route, Origin::Route)
    } else if !recorded.is_empty() {
        tracing::warn!("there is no default route; the advertised address stays {}", join(&recorded));
        (recorded, Origin::AwaitsRoute)
    } else {
        tracing::warn!(
            "there is no default route, so no other host can connect to this node; set --advertise-address"
        );
        (vec![Host::Address(IpAddr::V4(Ipv4Addr::LOCALHOST))], Origin::AwaitsRoute)
    }
}

fn default_route_hosts() -> Vec<Host> {
    host::default_route_addresses().into_iter().map(Host::Address).collect()
}

fn join(hosts: &[Host]) -> String {
    hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(", ")
}

/// The host in `host:port`; `None` for a loopback address, to which no other host can connect.
pub fn reachable_host(address: &str) -> Option<Host> {
    parse_member_address(address).ok().map(|target| target.host).filter(|host| !host.is_loopback())
}

/// Whether no other host can connect to any of these `host:port`.
pub(crate) fn only_loopback(addresses: &[String]) -> bool {
    !addresses.is_empty() && addresses.iter().all(|address| reachable_host(address).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(texts: &[&str]) -> Vec<Host> {
        texts.iter().map(|text| text.parse().expect("host")).collect()
    }

    fn check(configured: &[&str], route: &[&str], recorded: &[&str], expected: (&str, bool)) {
        let (chosen, origin) = choose_hosts(hosts(configured), hosts(route), hosts(recorded));
        assert_eq!((join(&chosen).as_str(), origin == Origin::AwaitsRoute), expected);
    }

    #[test]
    fn only_a_lost_address_is_replaced() {
        let replace = |assigned: &[&str], route: &[&str]| {
            let assigned = assigned.iter().map(|address| address.parse().expect("an address")).collect();
            replace_lost(&hosts(&["10.0.0.1", "fd00::1"]), &assigned, hosts(route)).map(|hosts| join(&hosts))
        };
        assert_eq!(replace(&["10.0.0.1", "fd00::1", "10.8.0.2"], &["10.8.0.2"]), None, "a VPN");
        let moved = replace(&["10.0.0.7", "fd00::1", "fd00::2"], &["10.0.0.7", "fd00::2"]);
        assert_eq!(moved.as_deref(), Some("10.0.0.7, fd00::1"));
    }

    #[test]
    fn recorded_address_stays_without_a_default_route() {
        check(&[], &["10.0.0.1"], &["10.0.0.9"], ("10.0.0.1", false));
        check(&[], &[], &["10.0.0.9"], ("10.0.0.9", true));
        check(&[], &[], &[], ("127.0.0.1", true));
        check(&["n1.lab"], &["10.0.0.1"], &["10.0.0.9"], ("n1.lab", false));
    }

    #[test]
    fn loopback_addresses_are_not_reachable() {
        let loopback = ["127.0.0.1:2380", "[::1]:2380", "localhost:2380"].map(str::to_owned);
        assert!(only_loopback(&loopback) && !only_loopback(&[]));
        for address in ["[fd00::1]:2380", "n1.lab:2380"] {
            assert!(!only_loopback(&[&loopback[..], &[address.to_owned()]].concat()), "{address}");
        }
    }
}
