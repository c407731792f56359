//! Calculates between which interfaces a host forwards connections by default, that is, if no rule names their protocol or port.
//!
//! Each result is a `ForwardedPath`, such as "eth0 to docker0 is open for IPv4". A *side* is one interface with one IP version, and a
//! *preview* is the exposure of a change that is not stored yet.

use std::fmt;
use std::ops::Not;

use appliance_resources::address::Family;
use appliance_resources::compact::CompactSort;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{Packet, Path};
use appliance_resources::protection;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::access::{Excerpts, Side, State, Way};
use crate::default_forwarding::{DefaultForwarding, Origin, UNNAMED_PROTOCOL};

/// The kinds of interfaces whose clients reach each other through the host: tunnels with several peers, and bridges, whose frames
/// meet the rules with `br_netfilter`.
const HUBS: [&str; 13] = [
    "wireguard",
    "tun",
    "ovpn",
    "ovpn-dco",
    "xfrm",
    "vti",
    "vti6",
    "gre",
    "ip6gre",
    "ipip",
    "sit",
    "ip6tnl",
    "bridge",
];

/// Upper limit for the interfaces whose paths are listed. Those with an address are preferred.
const INTERFACES_MAX: usize = 32;

/// What a host does with packets for other machines.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Forwarding {
    /// The IP versions that its kernel forwards.
    pub ip_versions: Vec<u8>,
    /// Whether the connections of other machines need a rule.
    pub is_closed: bool,
    /// Whether it still forwards the connections of its containers, virtual machines and pods, as it does by default.
    #[serde(skip_serializing_if = "Not::not")]
    pub forwards_guests: bool,
    /// The interfaces to inner networks whose connections that default denies. Only the response about a single host has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_interfaces: Vec<String>,
    /// The interfaces that lead to its containers and virtual machines.
    pub guest_bridges: Vec<String>,
    /// The filtered bridges whose frames with a VLAN tag or PPPoE pass, although the other connections within them need a rule.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tagged_bridges: Vec<String>,
    /// The result for each pair of interfaces. Only a preview and the response about a single host have it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<ForwardedPath>,
}

/// The connections from one interface to another, without DNAT and without a rule for their protocol or port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ForwardedPath {
    /// The arriving interface.
    pub from: String,
    /// Whether it has a default route, so that the clients can be anywhere.
    #[serde(skip_serializing_if = "Not::not")]
    pub from_uplink: bool,
    /// The leaving interface.
    pub to: String,
    /// 4 or 6.
    pub ip_version: u8,
    /// Whether any such connection passes.
    pub is_open: bool,
    /// Whether some of the connections pass and others do not.
    #[serde(skip_serializing_if = "Not::not")]
    pub partly: bool,
    /// In a preview: whether the change closes it for some or all clients.
    #[serde(skip_serializing_if = "Not::not")]
    pub closes: bool,
}

impl Forwarding {
    /// Fills in the facts about the host. `add_paths` adds the paths.
    pub(super) fn new(State { network, evaluator, .. }: &State<'_>) -> Forwarding {
        let versions = [(4, network.forwards_ipv4), (6, network.forwards_ipv6)];
        let is_closed_within_bridges = evaluator.closes_forwarding()
            && evaluator.scope().is_some_and(|scope| scope.forwarding == protection::Forwarding::Closed);
        let tagged = network.bridges_by_family().filter(|&(name, family)| {
            is_closed_within_bridges
                && !evaluator.leads_to_guests(name)
                && network.passes_tagged_frames(name, family)
        });
        let mut tagged_bridges = Vec::from_iter(tagged.map(|(name, _)| name.to_owned()));
        tagged_bridges.dedup();

        Forwarding {
            ip_versions: versions
                .into_iter()
                .filter(|(_, forwards)| *forwards)
                .map(|(version, _)| version)
                .collect(),
            is_closed: evaluator.closes_forwarding(),
            forwards_guests: evaluator.closes_forwarding()
                && evaluator.scope().is_some_and(|scope| scope.forwarding == protection::Forwarding::Guests),
            closed_interfaces: Vec::new(),
            guest_bridges: network
                .interfaces
                .keys()
                .filter(|name| evaluator.leads_to_guests(name))
                .cloned()
                .collect(),
            tagged_bridges,
            paths: Vec::new(),
        }
    }

    /// Whether the host enforces `protect --forward closed`.
    pub fn is_closed_for_guests(&self) -> bool {
        self.is_closed && !self.forwards_guests
    }

    /// Names the interfaces that are closed because the host does not know what is behind them.
    pub(super) fn add_closed_interfaces(&mut self, State { network, evaluator, .. }: &State<'_>) {
        if !self.forwards_guests {
            return;
        }

        for origin in (DefaultForwarding { network, evaluator }).closed_origins() {
            if let Origin::Interface(name) = origin {
                self.closed_interfaces.push(name);
            }
        }
    }

    /// Adds a path for each pair of `sides`. The sides in `bridges` are paired only with themselves.
    pub(super) fn add_paths(
        &mut self,
        excerpts: &Excerpts<'_>,
        network: &HostNetwork,
        sides: &[Side<'_>],
        bridges: &[Side<'_>],
    ) {
        let cells = excerpts.of_port(Way::Forwarded, UNNAMED_PROTOCOL, 0);

        for family in Family::ALL {
            let uplinks = network.routing.uplinks(family);
            let mut sides =
                Vec::from_iter(sides.iter().filter(|side| side.family == family && !side.routed.is_empty()));
            let kernel_forwards = self.ip_versions.contains(&family.version());

            // A bridge passes packets even if the kernel does not forward. If its packets bypass the rules, it is listed only as an
            // exception to closed forwarding.
            let is_listed_bridge = |side: &Side<'_>| {
                network
                    .filters_bridge(side.interface, family)
                    .is_some_and(|filters| filters || self.is_closed)
            };
            sides.retain(|side| kernel_forwards || is_listed_bridge(side));
            // The limit keeps the uplinks first, and then the interfaces with an address.
            sides.compact_sort_by_key(|side| (!uplinks.contains(&side.interface), side.own.is_unspecified()));
            sides.truncate(INTERFACES_MAX);

            let pairs = sides.iter().flat_map(|from| sides.iter().map(move |to| (*from, *to)));
            let pairs = pairs.filter(|(from, to)| kernel_forwards || from.interface == to.interface);
            let bridges = bridges.iter().filter(|side| side.family == family).take(INTERFACES_MAX);

            for (from, to) in pairs.chain(bridges.map(|side| (side, side))) {
                if from.interface == to.interface && !connects_its_clients(network, from) {
                    continue;
                }

                // Routes of other tables can lead elsewhere, so each range needs its own packets.
                let servers = Vec::from_iter(to.routed.iter().map(|range| vec![*range]));
                let path = Path::Through { from: from.interface.to_owned(), to: to.interface.to_owned() };
                let takes_path = |packet: &Packet| packet.translated_to.is_none() && packet.path == path;

                let summary = cells.between(from, &from.routed, &servers, takes_path);
                if !summary.is_empty() {
                    self.paths.push(ForwardedPath {
                        from: from.interface.to_owned(),
                        from_uplink: uplinks.contains(&from.interface),
                        to: to.interface.to_owned(),
                        ip_version: family.version(),
                        is_open: summary.some_pass,
                        partly: summary.is_partial(),
                        closes: summary.some_close,
                    });
                }
            }
        }
    }
}

/// `eth0 to docker0`.
impl fmt::Display for ForwardedPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} to {}{}", self.from, self.to, if self.partly { " (partly)" } else { "" })
    }
}

/// The networks of the containers that the protection of an older version leaves open at their own addresses.
pub(super) fn open_container_networks(State { network, evaluator, .. }: &State<'_>) -> Vec<IpNet> {
    let open = network.links().filter(|(name, _)| evaluator.leaves_containers_open(name));

    open.map(|(_, net)| net).filter(|net| network.forwards(net.addr())).collect()
}

/// Whether the clients at this interface reach each other through the host.
fn connects_its_clients(network: &HostNetwork, side: &Side<'_>) -> bool {
    let interface = network.interfaces.get(side.interface);
    interface.is_some_and(|interface| HUBS.contains(&interface.kind.as_str()))
}
