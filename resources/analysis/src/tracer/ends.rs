//! Finds the addresses and hosts that the two ends of a trace stand for, and the hosts between them.
//!
//! An end such as `web1` can have several addresses, so a question becomes a list of [`Pair`]s of a client and a server. For each pair,
//! [`PreparedPolicy::routers`] guesses from the hosts' networks which host forwards the packet, unless `--via` names it.
//!
//! A *site* is an address with the host or workload that has it. `prefer` keeps only the items that pass a test, unless none does.

use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::host::nat::{NatCondition, NatRule};
use appliance_resources::is_link_local_v6;
use appliance_resources::network::{HostNetwork, OWN_NAT_TABLE, SourceTranslation};
use appliance_resources::packet::{self, Path};
use appliance_resources::rule::domain;
use appliance_resources::{AnyResource, HostEndpoint, Kind, Message, ResourceKey, Rule};
use ipnet::IpNet;

use super::PreparedPolicy;
use super::question::{Peer, Question, QuestionError};
use super::topology::{Site, prefer};

/// An end of the connection: an address, and the host or workload that has it if that is known.
#[derive(Clone, Copy)]
pub(super) struct End<'t> {
    pub(super) address: IpAddr,
    pub(super) site: Option<&'t Site>,
}

/// A client and a server with the same IP version.
#[derive(Clone, Copy)]
pub(super) struct Pair<'t> {
    pub(super) from: End<'t>,
    pub(super) to: End<'t>,
}

impl<'t> From<&'t Site> for End<'t> {
    fn from(site: &'t Site) -> End<'t> {
        End { address: site.address, site: Some(site) }
    }
}

impl<'t> End<'t> {
    pub(super) fn node(&self) -> Option<&'t str> {
        Some(&self.site?.node)
    }
}

impl PreparedPolicy {
    /// The clients and servers that a question can mean.
    pub(super) fn pairs(&self, question: &Question) -> Result<Vec<Pair<'_>>, QuestionError> {
        let clients = self.ends("from", &question.from, question)?;
        let mut pairs = Vec::new();
        for to in self.ends("to", &question.to, question)? {
            let same_version = clients.iter().filter(|from| from.address.is_ipv4() == to.address.is_ipv4());
            let mut of_server: Vec<Pair<'_>> = same_version.map(|from| Pair { from: *from, to }).collect();
            let names_client_address = matches!(question.from, Peer::Address(_) | Peer::Domain { .. });
            if !names_client_address && question.out_interface.is_none() {
                prefer(&mut of_server, |pair| self.has_usual_source(*pair));
            }
            pairs.extend(of_server);
        }

        prefer(&mut pairs, |Pair { from, to }| !self.is_also_at(*from, *to) && !self.is_also_at(*to, *from));
        Ok(pairs)
    }

    /// Whether the client has the address of the interface by which its host reaches the server.
    fn has_usual_source(&self, Pair { from, to }: Pair<'_>) -> bool {
        let Some(network) = from.node().and_then(|node| self.network(node)) else { return true };
        let leaving = network.leaving(None, from.address, to.address);
        network.interface_with(from.address).is_none_or(|name| leaving.contains(&name))
    }

    /// Whether the host of the `other` end has this address too. No packet between the two hosts can have it.
    fn is_also_at(&self, end: End<'_>, other: End<'_>) -> bool {
        let Some(node) = other.node().filter(|node| end.node() != Some(node)) else { return false };
        self.topology.site(node, end.address).is_some()
            && self.network(node).is_none_or(|network| network.is_own(end.address))
    }

    /// The hosts that can see the packet although they are no end: the one that the question names, or else the probable ones.
    pub(super) fn routers(&self, question: &Question, pair: Pair<'_>) -> Vec<&str> {
        if question.via.is_some() || !question.assumptions.finds_routers {
            return Vec::from_iter(self.via(question));
        }
        let Pair { from, to } = pair;

        // An end is unknown if no host has its address, and it is not on a link of the other end's host.
        let is_unknown = |end: End<'_>, other: End<'_>| {
            let network = other.node().and_then(|node| self.network(node));
            end.site.is_none() && !network.is_some_and(|network| is_neighbour(network, end.address))
        };
        let (is_client_unknown, is_server_unknown) = (is_unknown(from, to), is_unknown(to, from));

        if is_server_unknown && let Some(first) = self.first_translators(pair, is_client_unknown) {
            return first;
        }

        let mut routers = Vec::new();
        for (node, network) in self.topology.trusted_networks() {
            let has_guest = |end: End<'_>| self.topology.is_guest_of(node, end.address);
            // A host can be on the way as that of a guest or a pod, as the publisher of the server's address, or as a router.
            let is_on_the_way = if to.address.is_multicast() {
                is_neighbour(network, from.address)
            } else {
                (is_client_unknown && (has_guest(from) || masquerades_guest(network, pair, question)))
                    || (is_server_unknown && (has_guest(to) || network.has_pod(to.address)))
                    || (network.has_pod(from.address) && to.site.is_none() && network.is_own(to.address))
                    || (is_server_unknown && publishes_at(&network.nat, to.address))
                    || (is_client_unknown && is_server_unknown && connects(network, from.address, to.address))
            };
            let is_on_a_link = question.assumptions.follows_links
                && (receives_for_group(network, pair, question)
                    || (is_client_unknown
                        && is_server_unknown
                        && network.connects_vpn_peers(from.address, to.address)));

            if (is_on_the_way || is_on_a_link) && ![from.node(), to.node()].contains(&Some(node)) {
                routers.push(node);
            }
        }

        // No host knows which machines are at the ports of its bridges, so a bridge counts only if the packet meets no other host.
        if routers.is_empty() && from.site.is_none() && to.site.is_none() {
            let networks = self.topology.trusted_networks();
            let with_bridge = networks.filter(|(_, network)| network.may_bridge(from.address, to.address));
            routers.extend(with_bridge.map(|(node, _)| node));
        }
        routers
    }

    /// The routers if the host of the client translates the server's address. All nodes of Kubernetes do that for a service, but only
    /// the first one on the way sees the address.
    fn first_translators(&self, Pair { from, to }: Pair<'_>, is_client_unknown: bool) -> Option<Vec<&str>> {
        if let Some(node) = from.node() {
            // If the client's own host translates the address, the packet needs no router.
            let translates_itself = publishes_at(self.topology.output_nat(node), to.address);
            return if translates_itself { Some(Vec::new()) } else { None };
        }

        let is_first = |(_, network): &(&str, &HostNetwork)| {
            is_client_unknown && network.has_inside(from.address) && publishes_at(&network.nat, to.address)
        };
        let hosts = Vec::from_iter(self.topology.trusted_networks().filter(is_first).map(|(node, _)| node));
        (!hosts.is_empty()).then_some(hosts)
    }

    /// The hosts and workloads that have an address.
    pub(super) fn owners(&self, address: IpAddr, question: &Question) -> Vec<&Site> {
        if !question.assumptions.uses_present_addresses {
            return self.topology.with_address(address).collect();
        }

        let mut sites: Vec<&Site> = self.topology.all_with_address(address).collect();
        if let Some(via) = question.via.as_deref() {
            sites.retain(|site| !site.is_internal || site.node == via);
            prefer(&mut sites, |site| site.node == via);
        }

        // The endpoints of several hosts can name a floating address.
        prefer(&mut sites, |site| {
            site.is_workload || self.network(&site.node).is_none_or(|network| network.is_own(address))
        });
        sites
    }

    /// The host that the question names with `--via`, if it exists.
    pub(super) fn via(&self, question: &Question) -> Option<&str> {
        let via = question.via.as_deref()?;
        self.topology.nodes().find(|node| *node == via)
    }

    /// All addresses that one end can have.
    pub(super) fn ends(
        &self,
        field: &'static str,
        peer: &Peer,
        question: &Question,
    ) -> Result<Vec<End<'_>>, QuestionError> {
        let mut ends = match peer {
            Peer::Address(address) => self.ends_at(*address, question),
            Peer::Domain { addresses, .. } => {
                addresses.iter().flat_map(|one| self.ends_at(*one, question)).collect()
            }
            name => {
                let sites = self.sites(name).map_err(|reason| QuestionError::new(field, reason))?;
                sites.into_iter().map(End::from).collect()
            }
        };

        ends.retain(|end| question.message.fits(end.address));
        if ends.is_empty() {
            let reason =
                "no address is known for this protocol; write an address, or set expectedIPs. IPv6 needs icmpv6".to_owned();
            return Err(QuestionError::new(field, reason));
        }
        Ok(ends)
    }

    fn ends_at(&self, address: IpAddr, question: &Question) -> Vec<End<'_>> {
        let known: Vec<End<'_>> = self.owners(address, question).into_iter().map(End::from).collect();
        if known.is_empty() { vec![End { address, site: None }] } else { known }
    }

    /// The name in DNS that an end stands for, because it has that form, and no host or endpoint has it.
    pub fn domain_of(&self, peer: &Peer) -> Option<String> {
        let Peer::Name(name) = peer else { return None };
        let is_known = self.node(name).is_some() || self.endpoint(name).is_some();
        Some(domain::canonical(name)).filter(|name| !is_known && domain::is_name(name))
    }

    /// A member that has this end.
    pub fn member_at(&self, peer: &Peer, question: &Question) -> Option<&str> {
        self.ends("", peer, question)
            .ok()?
            .iter()
            .filter_map(End::node)
            .find(|node| self.topology.is_member(node))
    }

    /// Whether a verdict can depend on what hosts know about DNS names.
    pub fn has_domains(&self) -> bool {
        self.of_kind(Kind::GlobalNetworkPolicy).flat_map(AnyResource::rules).any(Rule::has_domains)
    }

    /// The addresses behind a name.
    fn sites(&self, peer: &Peer) -> Result<Vec<&Site>, Message> {
        let (Peer::Name(name) | Peer::Node(name) | Peer::Endpoint(name)) = peer else {
            return Ok(Vec::new());
        };
        let node = if matches!(peer, Peer::Endpoint(_)) { None } else { self.node(name) };
        let endpoint = if matches!(peer, Peer::Node(_)) { None } else { self.endpoint(name) };
        match (node, endpoint) {
            (Some(_), Some(_)) => {
                Err(format!("{name:?} is a node and a HostEndpoint; write node/{name} or hep/{name}").into())
            }
            (Some(sites), None) => Ok(sites),
            (None, Some(endpoint)) => Ok(self.topology.of_endpoint(endpoint)),
            (None, None) => Err(unknown_host(name)),
        }
    }

    /// The addresses of a node. `None` if it does not exist.
    fn node(&self, name: &str) -> Option<Vec<&Site>> {
        self.topology.has_node(name).then(|| self.topology.of_node(name))
    }

    fn endpoint(&self, name: &str) -> Option<&HostEndpoint> {
        match self.objects().get(&ResourceKey::global(Kind::HostEndpoint, name))? {
            AnyResource::HostEndpoint(endpoint) => Some(endpoint),
            _ => None,
        }
    }
}

pub(super) fn unknown_host(name: &str) -> Message {
    Message::from(format!("there is no host {name:?}; write an address, or a name that "))
        .mention("status --all")
        .then(" lists")
}

fn is_neighbour(network: &HostNetwork, address: IpAddr) -> bool {
    network.links().any(|(_, net)| net.contains(&address))
}

/// Whether the address of a client says nothing about its link, as that of a DHCP client does.
pub(super) fn can_be_on_any_link(client: IpAddr) -> bool {
    client.is_unspecified() || is_link_local_v6(&client)
}

/// Whether the packet is a broadcast or multicast, and its client can be on a link of the host.
fn receives_for_group(network: &HostNetwork, Pair { from, to }: Pair<'_>, question: &Question) -> bool {
    // The guest bridges of different hosts can have the same network.
    if to.site.is_some() || !network.is_group(to.address) || from.site.is_some_and(|site| site.is_internal) {
        return false;
    }

    if can_be_on_any_link(from.address) {
        question.interface.as_ref().is_none_or(|name| network.interfaces.contains_key(name))
    } else {
        is_neighbour(network, from.address)
    }
}

/// Whether the client is behind a bridge of the host, and another program there may change its source.
fn masquerades_guest(network: &HostNetwork, Pair { from, to }: Pair<'_>, question: &Question) -> bool {
    network.has_inside(from.address) && changes_source(network, question.message, from.address, to.address)
}

/// Whether a rule of another program may change the source if the host routes this connection.
pub(super) fn changes_source(
    network: &HostNetwork,
    message: packet::TransportMessage,
    client: IpAddr,
    server: IpAddr,
) -> bool {
    if network.source_nat.is_empty() || !network.forwards(client) {
        return false;
    }

    let packets = network
        .arriving(client, server)
        .into_iter()
        .flat_map(|arriving| network.route_to(None, arriving, message, client, server));
    packets.filter(|packet| matches!(&packet.path, Path::Through { from, to } if from != to)).any(|packet| {
        let SourceTranslation { found, doubt } = network.source_translation(&packet);
        found.map(|(table, _)| table).or(doubt).is_some_and(|table| table != OWN_NAT_TABLE)
    })
}

/// Whether a DNAT rule names this single address, as that of a load balancer, or an outline contains it.
fn publishes_at(rules: &[NatRule], address: IpAddr) -> bool {
    rules.iter().any(|rule| {
        let has_address = |net: &IpNet| *net == address.into() || (rule.is_outline && net.contains(&address));
        rule.conditions
            .iter()
            .any(|one| matches!(one, NatCondition::Destination(nets) if nets.iter().any(has_address)))
    })
}

/// Whether a host forwards between two addresses, because they are behind different interfaces.
fn connects(network: &HostNetwork, source: IpAddr, destination: IpAddr) -> bool {
    let arriving = network.arriving(source, destination);
    let leaving = network.leaving(arriving.first().copied(), source, destination);
    let forwards = network.forwards(source)
        || network.own_nat.iter().any(|nat| nat.needs_forwarding(Family::of_address(source)));

    forwards && !arriving.is_empty() && !leaving.is_empty() && arriving != leaving
}
