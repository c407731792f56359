//! Leads the first packet of a connection from host to host, and asks the policy of each.
//!
//! The cluster does not know the routes of its hosts. If an interface is unknown, every possible one gives a route of its own.

use std::net::{IpAddr, SocketAddr};

use super::{
    Tracer,
    question::Question,
    topology::{Site, Topology},
};
use crate::{
    evaluator::{ConnectionEvaluation, Packet, Path, Steps, Verdict},
    kinds::host_endpoint::ANY_INTERFACE,
    stage::InterfaceSide,
};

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
        let translated_to = self.question.translated_to.filter(|_| self.translator == Some(node));
        let last = translated_to.unwrap_or(destination);
        let evaluator = self.tracer.evaluator(node);
        for path in self.paths(node, entry, destination, last) {
            let first = self.question.message.first_packet(path.clone(), self.from.address, destination);
            let packet = Packet { translated_to, ..first };
            let evaluation = evaluator.connection(&packet, self.steps);
            // An untracked packet keeps its destination.
            let packet = &evaluation.request.packet;
            let last = packet.translated_to.unwrap_or(packet.destination);
            let stays = self.tracer.topology.site(node, last.ip()).is_some();
            self.hops.push(Hop { node, path, evaluation });
            if stays {
                self.arrived()?
            } else {
                self.network(last)?
            }
            self.hops.pop();
        }
        Ok(())
    }

    /// The ways through a host to the destination `last`. `first` is the destination when the packet arrives.
    fn paths(&self, node: &str, entry: Entry<'t>, first: SocketAddr, last: SocketAddr) -> Vec<Path> {
        let (topology, question) = (&self.tracer.topology, self.question);
        let is_asked = question.via.as_deref().is_none_or(|via| via == node);
        // `address` is that of the host itself, if it has one in the packet.
        let interfaces = |given: &Option<String>, address: Option<IpAddr>| {
            let own =
                address.and_then(|address| topology.site(node, address)).filter(|site| !site.is_workload);
            match given.clone().filter(|_| is_asked) {
                Some(name) => vec![Some(name)],
                None => candidates(topology, node, own).into_iter().map(Some).collect(),
            }
        };
        // `None` stands for a process of the host.
        let arriving = match entry {
            Entry::Process => vec![None],
            Entry::Workload(interface) => vec![Some(interface.to_owned())],
            Entry::Network => interfaces(&question.interface, Some(first.ip())),
        };
        let sender = matches!(entry, Entry::Process).then_some(self.from.address);
        let target = topology.site(node, last.ip());
        let leaving = match target {
            Some(site) if site.is_workload => vec![site.interface.clone()],
            Some(_) => vec![None],
            None => interfaces(&question.out_interface, sender),
        };
        let is_forwarded = matches!(entry, Entry::Network) && target.is_none();
        // A router can send a packet back through the same interface. This is rare, so the question must name it twice.
        let allows_same =
            !is_forwarded || (is_asked && question.interface.is_some() && question.out_interface.is_some());
        let pairs = arriving.iter().flat_map(|from| leaving.iter().map(move |to| (from.clone(), to.clone())));
        pairs
            .filter(|(from, to)| allows_same || from != to || from.as_deref() == Some(ANY_INTERFACE))
            .take(ROUTES_MAX + 1)
            .map(|pair| match pair {
                (None, None) => Path::Loopback,
                (None, Some(to)) => Path::Out { to },
                (Some(from), None) => Path::In { from },
                (Some(from), Some(to)) => Path::Through { from, to },
            })
            .collect()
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
