//! Leads the first packet of a connection from host to host, and evaluates it at each.
//!
//! A [`Route`] is one possible way of the packet, with a [`Hop`] for each host. The [`Search`] is depth-first: `send` starts it, `enter`
//! tries each arriving interface, NAT target and path of one host, `pass` evaluates the packet there, and `next_host` continues the route.
//!
//! The network of a host decides about the interfaces. If the host has not described it, or has no route, every possible interface gives a
//! route of its own.
//!
//! A *site* is an address with the host or workload that has it.
//!
//! `Question::via` is the host that the user has named, and `PreparedPolicy::via` returns it if it exists. `Search::via` and `Route::via`
//! are the *router* of one route: that host, or else a probable one between the ends.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use appliance_resources::host::nat::NatTarget;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::network::{Arrival, HostNetwork, OWN_NAT_TABLE, SourceTranslation, Translation};
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{LOOPBACK, Packet, Path};
use appliance_resources::rule::verdict::Verdict;

use super::PreparedPolicy;
use super::ends::{End, Pair, can_be_on_any_link};
use super::question::{Peer, Question};
use super::topology::{Site, Topology};
use crate::evaluator::{ConnectionEvaluation, Steps};

/// Upper limit for the combinations of addresses, interfaces and targets of NAT in one question. Each costs an evaluation, and memory for its
/// steps.
const ROUTES_MAX: usize = 2_048;

/// One way of the packet, through the hosts with policy.
#[derive(Clone)]
pub(super) struct Route<'t> {
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) via: Option<&'t str>,
    pub(super) hops: Vec<Hop<'t>>,
}

/// A host on the way.
#[derive(Clone)]
pub(super) struct Hop<'t> {
    pub(super) node: &'t str,
    pub(super) path: Path,
    /// Whether the packet comes from the network, and the question names no interface.
    pub(super) assumes_arrival: bool,
    /// The DNAT rules that the packet meets. Each of their targets has a route of its own.
    pub(super) nat: Translation<'t>,
    pub(super) new_source: SourceTranslation<'t>,
    pub(super) evaluation: ConnectionEvaluation<'t>,
}

/// There are too many combinations.
pub(super) struct TooMany;

/// How the packet comes to a host.
#[derive(Clone, Copy)]
enum Entry<'t> {
    Process,
    Workload(&'t str),
    Network,
}

/// The search for all routes between two addresses.
pub(super) struct Search<'t, 'q> {
    policy: &'t PreparedPolicy,
    question: &'q Question,
    steps: Steps,
    from: End<'t>,
    to: End<'t>,
    /// The host between the ends.
    via: Option<&'t str>,
    /// The host that translates the destination.
    translator: Option<&'t str>,
    hops: Vec<Hop<'t>>,
    routes: &'q mut Vec<Route<'t>>,
}

impl<'t, 'q> Search<'t, 'q> {
    /// Adds the routes of this pair to those of the others.
    pub(super) fn run(
        policy: &'t PreparedPolicy,
        question: &'q Question,
        steps: Steps,
        pair: Pair<'t>,
        routes: &'q mut Vec<Route<'t>>,
    ) -> Result<(), TooMany> {
        let Pair { from, to } = pair;
        let mut search = Search {
            policy,
            question,
            steps,
            from,
            to,
            via: None,
            translator: None,
            hops: Vec::new(),
            routes,
        };

        let routers = policy.routers(question, pair);
        if routers.is_empty() {
            return search.send(None);
        }
        routers.into_iter().try_for_each(|router| search.send(Some(router)))
    }

    /// Starts the packet at its client.
    fn send(&mut self, router: Option<&'t str>) -> Result<(), TooMany> {
        self.via = router;

        // Only one host applies the question's `translated_to`. The user's choice comes first, then the server's host, where DNAT usually
        // happens, then the client's. A router that is only probable comes last.
        let named_host = self.policy.via(self.question);
        self.translator = named_host.or(self.to.node()).or(self.from.node()).or(router);

        let destination = SocketAddr::new(self.to.address, self.question.message.port);
        match self.from.site {
            Some(Site { node, interface: Some(interface), is_workload: true, .. }) => {
                self.enter(node, Entry::Workload(interface), destination)
            }
            Some(site) => self.enter(&site.node, Entry::Process, destination),
            None => self.next_host(destination),
        }
    }

    /// Leads the packet to the next host, or ends the route if there is none. Each host is on a route only once.
    fn next_host(&mut self, destination: SocketAddr) -> Result<(), TooMany> {
        let is_new = |node: &&str| self.hops.iter().all(|hop| hop.node != *node);
        if let Some(via) = self.via.filter(is_new) {
            return self.enter(via, Entry::Network, destination);
        }

        let chosen = self.to.site.filter(|_| destination.ip() == self.to.address);
        let owners: Vec<&'t str> = match chosen {
            Some(site) => vec![&site.node],
            None => {
                let sites = self.policy.owners(destination.ip(), self.question).into_iter();
                sites.filter(|site| !site.is_internal).map(|site| site.node.as_str()).collect()
            }
        };

        let mut next: Vec<&str> = owners.iter().copied().filter(is_new).collect();
        if owners.is_empty() && destination.ip() != self.to.address {
            next.extend(self.host_of_target(destination.ip()).filter(is_new));
        }
        if next.is_empty() {
            return self.arrived();
        }
        next.into_iter().try_for_each(|node| self.enter(node, Entry::Network, destination))
    }

    /// The host that has the target of NAT as a pod or behind a bridge. Several hosts can have the same network there.
    fn host_of_target(&self, target: IpAddr) -> Option<&'t str> {
        // A host that has the target on one of its own links sends the packet there.
        let sender = self.policy.network(self.hops.last()?.node)?;
        if sender.links().any(|(_, net)| net.contains(&target)) {
            return None;
        }

        let mut hosts =
            self.policy.topology.trusted_networks().filter(|(_, network)| network.has_inside(target));
        let (node, _) = hosts.next()?;
        hosts.next().is_none().then_some(node)
    }

    /// Records the hops so far as one route.
    fn arrived(&mut self) -> Result<(), TooMany> {
        if self.routes.len() == ROUTES_MAX {
            return Err(TooMany);
        }
        let (from, to) = (self.from.address, self.to.address);
        self.routes.push(Route { from, to, via: self.via, hops: self.hops.clone() });
        Ok(())
    }

    /// Tries each way of the packet through one host.
    fn enter(&mut self, node: &'t str, entry: Entry<'t>, destination: SocketAddr) -> Result<(), TooMany> {
        let asked = self.question.translated_to.filter(|_| self.translator == Some(node));
        let assumes_arrival =
            matches!(entry, Entry::Network) && self.named_at(node, &self.question.interface).is_none();
        for arriving in self.arriving(node, entry, destination) {
            let nat = match (asked, &arriving) {
                (None, Some(interface)) => self.translation(node, interface, destination),
                (None, None) => self.own_translation(node, destination),
                (Some(_), _) => Translation::default(),
            };
            for outcome in nat.outcomes() {
                let translated_to = outcome
                    .map(|found| self.translated(node, found, arriving.as_deref(), destination))
                    .or(asked);
                let last = translated_to.unwrap_or(destination).ip();

                for path in self.paths(node, arriving.as_deref(), last, outcome.map(|(_, target)| target)) {
                    let first = self.question.message.first_packet(path, self.source_at(node), destination);
                    self.pass(node, Packet { translated_to, ..first }, &nat, assumes_arrival)?;
                }
            }
        }
        Ok(())
    }

    /// Asks the policy of a host, and continues behind it.
    fn pass(
        &mut self,
        node: &'t str,
        mut first: Packet,
        nat: &Translation<'t>,
        assumes_arrival: bool,
    ) -> Result<(), TooMany> {
        first.names = self.question.names_of(node, &first);
        let evaluation = self.evaluate(node, &first);

        // An untracked packet keeps its destination.
        let packet = &evaluation.request.packet;
        let last = packet.final_destination();
        let stays =
            matches!(packet.path, Path::In { .. }) || self.policy.topology.site(node, last.ip()).is_some();

        let network = self.policy.network(node).filter(|_| !evaluation.request.skips_tracking);
        let new_source = network.map(|network| network.source_translation(packet)).unwrap_or_default();

        self.hops.push(Hop {
            node,
            path: first.path,
            assumes_arrival,
            nat: nat.clone(),
            new_source,
            evaluation,
        });
        let result = if stays { self.arrived() } else { self.next_host(last) };
        self.hops.pop();
        result
    }

    /// The new destination that a rule with this table and this target gives to a packet.
    fn translated(
        &self,
        node: &str,
        (table, target): (&str, &NatTarget),
        arriving: Option<&str>,
        destination: SocketAddr,
    ) -> SocketAddr {
        match (self.policy.network(node), arriving) {
            (Some(network), Some(interface)) => network.translated(target, interface, destination),
            // The kernel redirects the host's own connections to its loopback address.
            (_, None) if table != OWN_NAT_TABLE => {
                let loopback: IpAddr = if destination.is_ipv4() {
                    Ipv4Addr::LOCALHOST.into()
                } else {
                    Ipv6Addr::LOCALHOST.into()
                };
                target.apply(SocketAddr::new(loopback, destination.port()))
            }
            _ => target.apply(destination),
        }
    }

    fn evaluate(&self, node: &str, first: &Packet) -> ConnectionEvaluation<'t> {
        let evaluator = self.policy.evaluator(node);
        if self.question.assumptions.limits_forwarding {
            evaluator.connection(first, self.steps)
        } else {
            evaluator.connection_in_stages(first, self.steps)
        }
    }

    /// The interfaces where the packet can arrive. `None` stands for a process of the host.
    fn arriving(&self, node: &str, entry: Entry<'t>, destination: SocketAddr) -> Vec<Option<String>> {
        match entry {
            Entry::Process => vec![None],
            Entry::Workload(interface) => vec![Some(interface.to_owned())],
            Entry::Network => {
                self.arriving_from_network(node, destination.ip()).into_iter().map(Some).collect()
            }
        }
    }

    fn arriving_from_network(&self, node: &str, destination: IpAddr) -> Vec<String> {
        if let Some(name) = self.named_at(node, &self.question.interface) {
            return vec![name];
        }

        let own = self.own_site(node, destination);
        // A source such as 0.0.0.0 or fe80::1 says nothing about its link, so the destination must tell.
        let is_on_any_link =
            self.question.assumptions.follows_links && can_be_on_any_link(self.source_at(node));
        let routed = match self.routing(node, own) {
            Some(network) if is_on_any_link => network.links_to(destination),
            Some(network) if self.question.assumptions.tries_all_uplinks => {
                network.possible_arrivals(self.source_at(node), destination)
            }
            Some(network) => network.arriving(self.source_at(node), destination),
            None => Vec::new(),
        };

        if routed.is_empty() {
            return candidates(&self.policy.topology, node, own);
        }
        routed.into_iter().map(str::to_owned).collect()
    }

    /// The DNAT rules that a packet from this interface meets.
    fn translation(&self, node: &str, interface: &str, destination: SocketAddr) -> Translation<'t> {
        let topology = &self.policy.topology;
        let rules = topology.nat(node);
        if rules.is_empty() {
            return Translation::default();
        }

        // An address stands for an interface whose name is not known.
        let interface =
            Some(interface).filter(|name| *name != ANY_INTERFACE && name.parse::<IpAddr>().is_err());
        let is_local = self.is_own(node, destination.ip());
        let (protocol, source) = (self.question.message.protocol, self.source_at(node));
        let at = |interface| Arrival { interface, protocol, source, destination, is_local }.translate(rules);
        let Some(real) = interface.and_then(|name| topology.real_interfaces(node, name)) else {
            return at(interface);
        };

        // It is not known at which of them the packet arrives, so the one that publishes the port counts.
        let all = real.iter().map(|name| at(Some(name.as_str())));
        all.max_by_key(|translation| (translation.found.is_some(), translation.doubt.is_some()))
            .unwrap_or_default()
    }

    /// The rules that a connection of the host itself meets: our forwards, and then the rules of other programs.
    fn own_translation(&self, node: &str, destination: SocketAddr) -> Translation<'t> {
        let topology = &self.policy.topology;
        let protocol = self.question.message.protocol;
        let is_local = self.is_own(node, destination.ip());
        // The connections of the host arrive at no interface. The empty name stands for that, because `None` means an unknown one.
        let sent =
            Arrival { interface: Some(""), protocol, source: self.source_at(node), destination, is_local };

        // For our forwards, the host's own connections come from `lo`. A destination such as 127.0.0.1 does not count as the host's.
        let forwards = topology.nat(node).iter().take_while(|rule| rule.table == OWN_NAT_TABLE);
        let is_forwardable = is_local && !destination.ip().is_loopback();
        let own = Arrival { interface: Some(LOOPBACK), is_local: is_forwardable, ..sent }.translate(forwards);

        if own.found.is_some() { own } else { sent.translate(topology.output_nat(node)) }
    }

    /// The ways through a host to the destination `last`. `target` is that of the rule that has translated it.
    fn paths(
        &self,
        node: &str,
        arriving: Option<&str>,
        last: IpAddr,
        target: Option<&NatTarget>,
    ) -> Vec<Path> {
        let topology = &self.policy.topology;
        let path = |leaving: Option<&str>| Path::between(arriving, leaving);
        if let Some(workload) = topology.site(node, last).filter(|site| site.is_workload) {
            return vec![path(workload.interface.as_deref())];
        }

        let named = self.named_at(node, &self.question.out_interface);
        let is_group = last.is_multicast()
            || (self.question.assumptions.follows_links && last == Ipv4Addr::BROADCAST)
            || topology.network(node).is_some_and(|network| network.is_group(last));
        if self.is_own(node, last) || (is_group && arriving.is_some() && named.is_none()) {
            return vec![path(None)];
        }

        // The packet leaves the host. The NAT target, the question or the routes name the interface. Otherwise each candidate is tried.
        let sender = if arriving.is_none() { self.own_site(node, self.source_at(node)) } else { None };
        let network = self.routing(node, sender);
        let routed =
            network.map(|network| network.leaving(arriving, self.source_at(node), last)).unwrap_or_default();
        let leaving = match (target, named) {
            // The NAT target decides, unless there is exactly one route to it. A target without an interface is the host itself.
            (Some(target), _) if routed.len() != 1 || target.interface.is_none() => {
                return vec![path(target.interface.as_deref())];
            }
            // The question names the way out, and the routes or the question name the way in. So both may be the same interface.
            (None, Some(name)) if network.is_some() || self.question.interface.is_some() => {
                return vec![path(Some(&name))];
            }
            // The question names the way out, but the way in is a guess, which the filter below checks.
            (None, Some(name)) => vec![name],
            // No route is known, so the way out is a guess.
            _ if routed.is_empty() => candidates(topology, node, sender),
            // The routes decide, also if they lead back through the arriving interface.
            _ => return routed.into_iter().map(|name| path(Some(name))).collect(),
        };

        // A router seldom sends a packet back through the same interface, so that is never a guess.
        let others = leaving.iter().filter(|name| arriving != Some(name) || *name == ANY_INTERFACE);
        others.map(|name| path(Some(name))).collect()
    }

    /// The source of the packet at the next host. A question with an address asks about packets that have it.
    fn source_at(&self, node: &str) -> IpAddr {
        if let Some((_, source)) = self.hops.iter().rev().find_map(|hop| hop.new_source.found) {
            return source;
        }

        match (self.hops.first(), &self.question.from) {
            (None, _) | (_, Peer::Address(_)) => self.from.address,
            (Some(sender), _) => self.policy.source_after_nat(sender, node).unwrap_or(self.from.address),
        }
    }

    /// The network whose routes apply to a packet with this address of the host. They do not if only an endpoint says which
    /// interface has the address, or if that interface is in a VRF.
    fn routing(&self, node: &str, own: Option<&Site>) -> Option<&'t HostNetwork> {
        let network = self.policy.network(node)?;
        let Some(site) = own.filter(|site| site.interface.is_some()) else { return Some(network) };
        let interface = network.interfaces.get(network.interface_with(site.address)?)?;
        interface.port_of.is_none().then_some(network)
    }

    fn own_site(&self, node: &str, address: IpAddr) -> Option<&'t Site> {
        self.policy.topology.site(node, address).filter(|site| !site.is_workload)
    }

    /// Whether a host has an address. One that only its own description has does not count if the cluster knows another host by it.
    fn is_own(&self, node: &str, address: IpAddr) -> bool {
        let is_described = self.policy.network(node).is_some_and(|network| network.is_own(address));
        self.own_site(node, address).is_some()
            || (is_described && self.policy.hosts_with(address).next().is_none())
    }

    /// Returns an interface that the question names, if the name is meant for this host.
    fn named_at(&self, node: &str, interface: &Option<String>) -> Option<String> {
        let is_for_this_host = match &self.question.via {
            Some(via) => via == node,
            // The names are meant for the hosts of the ends. They apply to a probable router only if neither end has a known host.
            None => self.via != Some(node) || (self.from.site.is_none() && self.to.site.is_none()),
        };
        if is_for_this_host { interface.clone() } else { None }
    }
}

/// The interfaces to the network that a packet can use. `own` is the address of the host in the packet.
///
/// `*` stands for all interfaces without an endpoint of their own.
fn candidates(topology: &Topology, node: &str, own: Option<&Site>) -> Vec<String> {
    if let Some(interface) = own.and_then(|site| site.interface.clone()) {
        return vec![interface];
    }
    let mut names: Vec<String> = topology.interfaces(node).map(str::to_owned).collect();
    // A forwarded packet needs two interfaces. One with an unknown address can be at any.
    if own.is_some() || names.len() < 2 {
        names.push(ANY_INTERFACE.to_owned());
    }
    names
}

impl Route<'_> {
    pub(super) fn verdict(&self) -> Verdict {
        let denies = |hop: &Hop<'_>| hop.evaluation.verdict() == Verdict::Deny;
        if self.hops.iter().any(denies) { Verdict::Deny } else { Verdict::Allow }
    }

    /// The target that [`Question::translated_to`] chooses, if chance decides about it.
    pub(super) fn chosen_target(&self) -> Option<SocketAddr> {
        self.hops.iter().find(|hop| hop.nat.has_choice())?.evaluation.request.packet.translated_to
    }

    /// The interfaces that [`Question::interface`] and [`Question::out_interface`] choose: where the packet arrives at the server, which
    /// is the last hop, and where it leaves the client, which is the first. On a route with a router, both are interfaces of the router.
    pub(super) fn interfaces(&self) -> (Option<String>, Option<String>) {
        let (sender, receiver) = match self.hops.iter().find(|hop| Some(hop.node) == self.via) {
            Some(hop) => (Some(hop), Some(hop)),
            None => (self.hops.first(), self.hops.last()),
        };
        let name = |hop: Option<&Hop<'_>>, side| hop?.path.interface(side).map(str::to_owned);
        (name(receiver, InterfaceSide::Arriving), name(sender, InterfaceSide::Leaving))
    }
}
