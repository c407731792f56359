//! Leads the first packet of a connection from host to host, and asks the policy of each.
//!
//! The cluster does not know the routes of its hosts. If an interface is unknown, every possible one gives a route of its own.

use std::net::{IpAddr, SocketAddr};

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::nat::NatTarget;
use appliance_resources::network::{Arrival, Translation};
use appliance_resources::packet::{Packet, Path};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::stage::InterfaceSide;

use super::Tracer;
use super::question::Question;
use super::topology::{Site, Topology};
use crate::evaluator::{ConnectionEvaluation, Steps};

/// Combinations of addresses and interfaces for one question. Each costs an evaluation, and memory for its steps.
const ROUTES_MAX: usize = 512;

/// One way of the packet, through the hosts with policy.
#[derive(Clone)]
pub(super) struct Route<'t> {
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) hops: Vec<Hop<'t>>,
}

/// A host on the way.
#[derive(Clone)]
pub(super) struct Hop<'t> {
    pub(super) node: &'t str,
    pub(super) path: Path,
    pub(super) nat: Translation<'t>,
    pub(super) evaluation: ConnectionEvaluation<'t>,
}

/// An end of the connection: an address, and the place that has it if it is known.
#[derive(Clone, Copy)]
pub(super) struct End<'t> {
    pub(super) address: IpAddr,
    pub(super) site: Option<&'t Site>,
}

impl<'t> From<&'t Site> for End<'t> {
    fn from(site: &'t Site) -> End<'t> {
        End { address: site.address, site: Some(site) }
    }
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
    tracer: &'t Tracer,
    question: &'q Question,
    steps: Steps,
    from: End<'t>,
    to: End<'t>,
    /// The host that translates the destination.
    translator: Option<&'t str>,
    hops: Vec<Hop<'t>>,
    routes: &'q mut Vec<Route<'t>>,
}

impl<'t, 'q> Search<'t, 'q> {
    /// Adds the routes of this pair to those of the others.
    pub(super) fn run(
        tracer: &'t Tracer,
        question: &'q Question,
        steps: Steps,
        from: End<'t>,
        to: End<'t>,
        routes: &'q mut Vec<Route<'t>>,
    ) -> Result<(), TooMany> {
        let hosts = [
            tracer.via(question),
            to.site.map(|site| site.node.as_str()),
            from.site.map(|site| site.node.as_str()),
        ];
        let translator = hosts.into_iter().flatten().next().filter(|_| question.translated_to.is_some());
        let mut search = Search { tracer, question, steps, from, to, translator, hops: Vec::new(), routes };
        let destination = SocketAddr::new(to.address, question.message.port);
        match from.site {
            Some(Site { node, interface: Some(interface), is_workload: true, .. }) => {
                search.host(node, Entry::Workload(interface), destination)
            }
            Some(site) => search.host(&site.node, Entry::Process, destination),
            None => search.network(destination),
        }
    }

    /// The packet is on its way to the next host. Each host is on a route only once.
    fn network(&mut self, destination: SocketAddr) -> Result<(), TooMany> {
        let is_new = |node: &&str| self.hops.iter().all(|hop| hop.node != *node);
        if let Some(via) = self.tracer.via(self.question).filter(is_new) {
            return self.host(via, Entry::Network, destination);
        }
        let chosen = self.to.site.filter(|_| destination.ip() == self.to.address);
        let owners: Vec<&'t str> = match chosen {
            Some(site) => vec![&site.node],
            None => {
                self.tracer.topology.with_address(destination.ip()).map(|site| site.node.as_str()).collect()
            }
        };
        let next: Vec<&str> = owners.into_iter().filter(is_new).collect();
        if next.is_empty() {
            return self.arrived();
        }
        next.into_iter().try_for_each(|node| self.host(node, Entry::Network, destination))
    }

    fn arrived(&mut self) -> Result<(), TooMany> {
        if self.routes.len() == ROUTES_MAX {
            return Err(TooMany);
        }
        let (from, to) = (self.from.address, self.to.address);
        self.routes.push(Route { from, to, hops: self.hops.clone() });
        Ok(())
    }

    fn host(&mut self, node: &'t str, entry: Entry<'t>, destination: SocketAddr) -> Result<(), TooMany> {
        let asked = self.question.translated_to.filter(|_| self.translator == Some(node));
        for arriving in self.arriving(node, entry, destination) {
            let nat = match (asked, &arriving) {
                (None, Some(interface)) => self.translation(node, interface, destination),
                _ => Translation::default(),
            };
            let target = nat.found.map(|(_, target)| target);
            let translated_to = asked.or(target.map(|target| target.apply(destination)));
            for path in self.paths(node, entry, arriving, translated_to.unwrap_or(destination), target) {
                let first = self.question.message.first_packet(path.clone(), self.from.address, destination);
                let evaluation =
                    self.tracer.evaluator(node).connection(&Packet { translated_to, ..first }, self.steps);
                // An untracked packet keeps its destination.
                let packet = &evaluation.request.packet;
                let last = packet.translated_to.unwrap_or(packet.destination);
                let stays = matches!(packet.path, Path::In { .. })
                    || self.tracer.topology.site(node, last.ip()).is_some();
                self.hops.push(Hop { node, path, nat, evaluation });
                if stays {
                    self.arrived()?
                } else {
                    self.network(last)?
                }
                self.hops.pop();
            }
        }
        Ok(())
    }

    /// The interfaces where the packet can arrive. `None` stands for a process of the host.
    fn arriving(&self, node: &str, entry: Entry<'t>, destination: SocketAddr) -> Vec<Option<String>> {
        match entry {
            Entry::Process => vec![None],
            Entry::Workload(interface) => vec![Some(interface.to_owned())],
            Entry::Network => self.interfaces(node, &self.question.interface, Some(destination.ip())),
        }
    }

    fn translation(&self, node: &str, interface: &str, destination: SocketAddr) -> Translation<'t> {
        let topology = &self.tracer.topology;
        let rules = topology.nat(node);
        if rules.is_empty() {
            return Translation::default();
        }
        // An address stands for an interface whose name is not known.
        let interface =
            Some(interface).filter(|name| *name != ANY_INTERFACE && name.parse::<IpAddr>().is_err());
        let is_local = topology.site(node, destination.ip()).is_some_and(|site| !site.is_workload);
        let (protocol, source) = (self.question.message.protocol, self.from.address);
        let at = |interface| Arrival { interface, protocol, source, destination, is_local }.translate(rules);
        let Some(real) = interface.and_then(|name| topology.real_interfaces(node, name)) else {
            return at(interface);
        };
        // It is not known at which of them the packet arrives, so the one that publishes the port counts.
        let all = real.iter().map(|name| at(Some(name.as_str())));
        all.max_by_key(|translation| (translation.found.is_some(), translation.doubt.is_some()))
            .unwrap_or_default()
    }

    /// The ways through a host to the destination `last`. `target` is that of the rule that has translated it.
    fn paths(
        &self,
        node: &str,
        entry: Entry<'t>,
        arriving: Option<String>,
        last: SocketAddr,
        target: Option<&NatTarget>,
    ) -> Vec<Path> {
        let question = self.question;
        let sender = matches!(entry, Entry::Process).then_some(self.from.address);
        let site = self.tracer.topology.site(node, last.ip());
        let leaving = match (site, target) {
            (Some(site), _) if site.is_workload => vec![site.interface.clone()],
            (Some(_), _) => vec![None],
            (None, Some(target)) => vec![target.interface.clone()],
            (None, None) => self.interfaces(node, &question.out_interface, sender),
        };
        let is_guessed = matches!(entry, Entry::Network) && site.is_none() && target.is_none();
        // A router can send a packet back through the same interface. This is rare, so the question must name it twice.
        let allows_same = !is_guessed
            || (self.is_asked(node) && question.interface.is_some() && question.out_interface.is_some());
        leaving
            .into_iter()
            .filter(|to| allows_same || arriving != *to || to.as_deref() == Some(ANY_INTERFACE))
            .map(|to| match (arriving.clone(), to) {
                (None, None) => Path::Loopback,
                (None, Some(to)) => Path::Out { to },
                (Some(from), None) => Path::In { from },
                (Some(from), Some(to)) => Path::Through { from, to },
            })
            .collect()
    }

    /// The interface that the question names, or all possible ones. `address` is that of the host itself, if the packet has one.
    fn interfaces(&self, node: &str, given: &Option<String>, address: Option<IpAddr>) -> Vec<Option<String>> {
        let topology = &self.tracer.topology;
        let own = address.and_then(|address| topology.site(node, address)).filter(|site| !site.is_workload);
        match given.clone().filter(|_| self.is_asked(node)) {
            Some(name) => vec![Some(name)],
            None => candidates(topology, node, own).into_iter().map(Some).collect(),
        }
    }

    /// Whether the interfaces in the question are those of this host.
    fn is_asked(&self, node: &str) -> bool {
        self.question.via.as_deref().is_none_or(|via| via == node)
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

    /// The interfaces that [`Question::interface`] and [`Question::out_interface`] choose.
    pub(super) fn interfaces(&self, via: Option<&str>) -> (Option<String>, Option<String>) {
        let (first, last) = match self.hops.iter().find(|hop| Some(hop.node) == via) {
            Some(hop) => (Some(hop), Some(hop)),
            None => (self.hops.first(), self.hops.last()),
        };
        let name = |hop: Option<&Hop<'_>>, side| hop?.path.interface(side).map(str::to_owned);
        (name(last, InterfaceSide::Arriving), name(first, InterfaceSide::Leaving))
    }
}
