//! Answers whether a client can connect to a server, and which rule decides.
//!
//! ```text
//!   objects, networks ──► Topology ─┐
//!                                   ├─► routes: hosts with interfaces ─► Evaluator of each host ─► Answer
//!   Question ───────────────────────┘
//! ```
//!
//! [`Tracer::new`] prepares the objects once for many questions. [`crate::evaluator`] decides what one host does with a packet;
//! this module finds the hosts and interfaces on the way of the packet, and puts their verdicts together.

mod answer;
mod comparison;
mod ends;
mod notes;
mod places;
mod question;
mod route;
mod sites;
mod topology;

#[cfg(test)]
mod network_tests;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::OnceLock;

use appliance_planner::as_command;
use appliance_resources::expiry::Time;
use appliance_resources::host::nat::NatRule;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::nat::admission;
use appliance_resources::network::HostNetwork;
use appliance_resources::protection::end_observation;
use appliance_resources::rule_text::RuleText;
use ipnet::IpNet;

pub(crate) use self::answer::steps;
pub(crate) use self::comparison::{AtAddress, Comparison};
pub use self::{
    answer::{Answer, Choice, Half, NoteKind, Step},
    places::Places,
    question::{Assumptions, NamesAt, Peer, Question, QuestionError},
    topology::Member,
};
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::nat::Nat;
use appliance_resources::packet::origin::Reference;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, HostEndpoint, Kind, Message, ReportedAddresses, ResourceKey};

use self::ends::unknown_host;
use self::notes::{dhcp_note, nat_notes, way_notes};
use self::route::{Hop, Route, Search, TooMany};
use self::topology::{Known, Topology};
use crate::evaluator::{Changes, ClusterPolicy, Evaluation, Evaluator, Host, Objects, StageTrace, Steps};
use crate::words;

const NO_COMMON_VERSION: &str =
    "the ends have no known addresses of the same IP version; add them to expectedIPs";

const NO_HOST: &str = "no host is known to have one of these addresses; if one has, add it to expectedIPs";

/// The policy of a whole cluster, prepared for many questions.
#[derive(Default)]
pub struct Tracer {
    policy: ClusterPolicy,
    topology: Topology,
    /// The policy of each host, from the first question about it on.
    evaluators: BTreeMap<String, OnceLock<Evaluator>>,
}

impl Tracer {
    /// Prepares the objects of a cluster, the addresses that its hosts report, and its members. Without members, every node that
    /// an endpoint names counts as one.
    pub fn new(objects: Vec<AnyResource>, reported: &ReportedAddresses, members: Vec<Member>) -> Tracer {
        let objects = objects.into_iter().map(|object| (object.key(), Some(object))).collect();
        Tracer::default().with_hosts(reported, members, objects)
    }

    /// The same cluster after a change. This is faster than [`Tracer::new`], because the other objects stay prepared.
    pub fn with_changes(&self, changes: Changes) -> Tracer {
        self.changed(&self.topology, changes)
    }

    /// The same, if members or reported addresses have changed too. `changes` must have all HostEndpoints, because those of this
    /// tracer contain the old addresses.
    pub fn with_hosts(&self, reported: &ReportedAddresses, members: Vec<Member>, changes: Changes) -> Tracer {
        self.changed(&Topology::new(reported, members), changes)
    }

    fn changed(&self, hosts: &Topology, mut changes: Changes) -> Tracer {
        changes.values_mut().flatten().for_each(|object| hosts.reported.complete(object));
        Tracer::of(hosts, self.policy.with_changes(changes))
    }

    /// The key of the NatPolicy from which the policy with this key is derived. `None` for any other object.
    pub fn nat_source(&self, policy: &ResourceKey) -> Option<ResourceKey> {
        admission::source(self.objects().get(policy)?)
    }

    /// The same cluster, in which some hosts enforce objects of their own too.
    pub fn with_local_rules(&self, hosts: BTreeMap<String, Changes>) -> Tracer {
        let mut tracer = self.with_changes(Changes::new());
        for (node, objects) in hosts {
            if let Some(evaluator) = tracer.evaluators.get_mut(&node) {
                *evaluator = self.with_changes(objects).new_evaluator(&node).into();
            }
        }
        tracer
    }

    /// Whether the same rules and blocks are in force at this time.
    pub fn is_at(&self, now: Time) -> bool {
        self.policy.is_at(now)
    }

    /// The same cluster at this time. `None` if that makes no difference.
    pub fn at(&self, now: Time) -> Option<Tracer> {
        Some(Tracer::of(&self.topology, self.policy.at(now)?))
    }

    fn of(hosts: &Topology, policy: ClusterPolicy) -> Tracer {
        let mut topology = hosts.with_objects(&policy.objects);
        topology.add_own_nat(&policy);

        let evaluators = topology.nodes().map(|node| (node.to_owned(), OnceLock::new())).collect();
        Tracer { policy, topology, evaluators }
    }

    /// The same cluster as if no host translated destinations. `None` if none does.
    pub fn without_nat(&self) -> Option<Tracer> {
        self.nat_rules().next().map(|_| self.changed(&self.topology.without_nat(), Changes::new()))
    }

    /// Does work in advance that the first questions would have to do.
    pub fn prepare_rules(&self) {
        self.policy.prepare_rules();
    }

    /// The policy for a host whose interfaces the caller knows.
    pub fn evaluator_for(&self, host: Host) -> Evaluator {
        Evaluator::in_cluster(host, &self.policy)
    }

    /// The policy of a host, with the interfaces that the cluster knows.
    pub(crate) fn evaluator_of(&self, node: &str) -> Evaluator {
        self.evaluator_for(self.topology.host(node))
    }

    /// The same for a member, with these interfaces instead of those that the cluster knows.
    pub fn evaluator_with(
        &self,
        node: &str,
        interfaces: BTreeMap<String, Vec<IpAddr>>,
        protected: BTreeMap<String, String>,
    ) -> Evaluator {
        self.evaluator_for(Host { interfaces, protected, ..self.topology.host(node) })
    }

    /// The network of a host. `None` if the host has not described it.
    pub fn network(&self, node: &str) -> Option<&HostNetwork> {
        self.topology.network(node)
    }

    /// A network that a host has just described, together with the NAT that the policy gives to the host.
    pub fn with_own_nat<'a>(&self, node: &str, network: &'a HostNetwork) -> Cow<'a, HostNetwork> {
        self.topology.with_own_nat(node, network, &self.policy).map_or(Cow::Borrowed(network), Cow::Owned)
    }

    /// The port forwards and the masquerading that the policy gives to a host.
    pub(crate) fn own_nat_of(&self, node: &str) -> Vec<Nat> {
        self.policy.nat_of(node)
    }

    /// The policy of a host with this network.
    pub fn evaluator_in(&self, node: &str, network: &HostNetwork) -> Evaluator {
        self.evaluator_for(self.host_in(node, network))
    }

    /// A trace can also ask about the interfaces and addresses that only an endpoint names, such as a floating address.
    fn host_with_expected_addresses(&self, node: &str, network: &HostNetwork) -> Host {
        let mut host = self.host_in(node, network);
        for (name, mut addresses) in self.topology.host(node).interfaces {
            if network.interfaces.contains_key(&name) {
                addresses.retain(|address| network.interface_with(*address).is_none());
            }
            host.interfaces.entry(name).or_default().extend(addresses);
        }
        host
    }

    fn host_in(&self, node: &str, network: &HostNetwork) -> Host {
        let mut host = self.topology.host(node);
        host.interfaces = network.addresses();
        host.protected = self.inherited_endpoints(node, network);
        host.always_open.resolvers.clone_from(&network.resolvers);
        host
    }

    /// The HostEndpoint of each interface that gets the packets of the one that the endpoint names, as its bridge does.
    fn inherited_endpoints(&self, node: &str, network: &HostNetwork) -> BTreeMap<String, String> {
        let mut endpoints = BTreeMap::new();
        for object in self.of_kind(Kind::HostEndpoint) {
            if let AnyResource::HostEndpoint(HostEndpoint { metadata, spec }) = object
                && spec.node == node
            {
                let names = match self.topology.real_interfaces(node, &spec.interface_name) {
                    Some(reported) => reported.iter().map(String::as_str).collect(),
                    None => network.above(&spec.interface_name),
                };
                for name in names {
                    endpoints.entry(name.to_owned()).or_insert_with(|| metadata.name.clone());
                }
            }
        }
        endpoints
    }

    /// The objects of a kind.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &AnyResource> {
        self.objects().of_kind(kind).map(|(_, object)| object)
    }

    /// The node of each endpoint, and the labels that selectors see.
    pub fn endpoint_labels(&self) -> Vec<(&str, BTreeMap<&str, &str>)> {
        let endpoints = self.of_kind(Kind::HostEndpoint).chain(self.of_kind(Kind::WorkloadEndpoint));
        let labelled = endpoints.filter_map(|object| match object {
            AnyResource::HostEndpoint(found) => {
                Some((found.spec.node.as_str(), self.objects().host_endpoint_labels(found)))
            }
            AnyResource::WorkloadEndpoint(found) => {
                Some((found.spec.node.as_str(), self.objects().workload_endpoint_labels(found)))
            }
            _ => None,
        });
        labelled.collect()
    }

    /// The known addresses of a host, such as those at which the other members reach it.
    pub(crate) fn addresses_of(&self, node: &str) -> Vec<IpAddr> {
        let sites = self.topology.of_node(node).into_iter();
        sites.filter(|site| site.known != Known::FromDescription).map(|site| site.address).collect()
    }

    /// The hosts that others know by this address. A workload does not count as its host.
    pub(crate) fn hosts_with(&self, address: IpAddr) -> impl Iterator<Item = &str> {
        self.topology
            .with_address(address)
            .filter(|site| !site.is_workload && !site.is_internal)
            .map(|site| site.node.as_str())
    }

    /// Whether an address of a host has a meaning only for its guests.
    pub(crate) fn is_only_for_guests(&self, node: &str, address: IpAddr) -> bool {
        self.topology.site(node, address).is_some_and(|site| site.is_internal)
    }

    /// Whether one address belongs to a guest of the host that has the other.
    pub(crate) fn is_between_host_and_guest(&self, one: IpAddr, other: IpAddr) -> bool {
        [(one, other), (other, one)].into_iter().any(|(host, guest)| {
            self.hosts_with(host).any(|node| self.topology.is_guest_of(node, guest))
                && self.topology.with_address(guest).all(|site| site.is_internal)
        })
    }

    /// Whether a network has only guests of one host.
    pub(crate) fn has_only_guests(&self, net: IpNet) -> bool {
        self.topology.guest_networks.values().flatten().any(|guests| guests.contains(&net))
    }

    /// The networks whose packets some host receives at another interface than the rest.
    pub(crate) fn routed_networks(&self) -> BTreeSet<IpNet> {
        let mut nets = BTreeSet::new();
        for (_, network) in self.topology.trusted_networks() {
            let routes = &network.routing.routes;
            if routes.iter().any(|route| route.interfaces != routes[0].interfaces) {
                nets.extend(routes.iter().map(|route| route.to));
                nets.extend(network.routing.rules.iter().flat_map(|rule| [rule.from, rule.to]));
            }
        }
        nets
    }

    /// The same cluster after the end of all observation, and with these staged policies enforced.
    pub fn as_if_enforced(&self, staged: &[AnyResource]) -> Tracer {
        let mut changes = Changes::new();
        for (key, object) in self.objects().of_kind(Kind::HostEndpoint) {
            let mut enforced = object.clone();
            end_observation(&mut enforced.meta_mut().labels);
            if enforced.meta().labels != object.meta().labels {
                changes.insert(key.clone(), Some(enforced));
            }
        }
        changes.extend(
            staged.iter().filter_map(AnyResource::as_enforced).map(|policy| (policy.key(), Some(policy))),
        );
        self.with_changes(changes)
    }

    /// The name of the HostEndpoint that names this interface.
    pub fn endpoint_at(&self, node: &str, interface: &str) -> Option<String> {
        self.objects().of_kind(Kind::HostEndpoint).find_map(|(key, object)| {
            let AnyResource::HostEndpoint(endpoint) = object else { return None };
            (endpoint.spec.node == node && endpoint.spec.interface_name == interface)
                .then(|| key.name.clone())
        })
    }

    /// A warning for each table with a DNAT rule that its host cannot read completely.
    pub fn nat_warnings(&self) -> BTreeSet<String> {
        let of_node = |node| {
            self.topology.nat(node).iter().filter(|rule| !rule.is_known()).map(move |rule| {
                let table = &rule.table;
                format!("{node} cannot read all DNAT rules in table {table}, so a port may be open although a Deny passes")
            })
        };
        let policed: BTreeSet<&str> = self.endpoint_labels().into_iter().map(|(node, _)| node).collect();
        policed.into_iter().flat_map(of_node).collect()
    }

    pub(crate) fn nat_rules(&self) -> impl Iterator<Item = &NatRule> {
        self.topology.nodes().flat_map(|node| self.topology.nat(node))
    }

    /// The policy, with the addresses that the hosts report.
    pub(crate) fn objects(&self) -> &Objects {
        &self.policy.objects
    }

    /// The object with this key.
    pub fn object(&self, key: &ResourceKey) -> Option<&AnyResource> {
        self.objects().get(key)
    }

    /// Whether two addresses belong to the same host, or are the address of one workload.
    pub(crate) fn is_internal(&self, client: IpAddr, server: IpAddr) -> bool {
        self.topology.with_address(client).any(|from| {
            let to = self.topology.site(&from.node, server).filter(|to| !self.topology.is_claim(to));
            to.is_some_and(|to| client == server || !(from.is_workload || to.is_workload))
        })
    }

    /// Answers a question. The error names the field that cannot be understood.
    pub fn answer(&self, question: &Question) -> Result<Answer, QuestionError> {
        Ok(self.combine(question, &self.routes(question, Steps::Recorded)?))
    }

    /// The verdict alone, which is faster. `None` if the ways that the packet can take have different verdicts.
    pub fn verdict(&self, question: &Question) -> Result<Option<Verdict>, QuestionError> {
        let routes = self.routes(question, Steps::Omitted)?;
        let mut verdicts = routes.iter().map(Route::verdict);
        let first = verdicts.next();
        Ok(first.filter(|first| verdicts.all(|verdict| verdict == *first)))
    }

    /// All ways that the packet can take: at least one.
    fn routes(&self, question: &Question, steps: Steps) -> Result<Vec<Route<'_>>, QuestionError> {
        let mut routes = Vec::new();
        for pair in self.pairs(question)? {
            Search::run(self, question, steps, pair, &mut routes).map_err(|TooMany| {
                let reason = Message::from("there are too many ways; write addresses, via, interface and ")
                    .either("outInterface", "out-interface");
                QuestionError::new("to", reason)
            })?;
        }
        if routes.is_empty() {
            return Err(QuestionError::new("to", NO_COMMON_VERSION));
        }
        self.check_names(question, &routes)?;
        Ok(routes)
    }

    /// Refuses misspelled names, and interfaces that the hosts on these routes do not have. A packet there would be allowed.
    fn check_names(&self, question: &Question, routes: &[Route<'_>]) -> Result<(), QuestionError> {
        if let (Some(via), None) = (&question.via, self.via(question)) {
            return Err(QuestionError::new("via", unknown_host(via)));
        }
        for (field, name, side) in [
            ("interface", &question.interface, InterfaceSide::Arriving),
            ("outInterface", &question.out_interface, InterfaceSide::Leaving),
        ] {
            let Some(name) = name.as_deref().filter(|name| *name != ANY_INTERFACE) else { continue };
            let lacks_it = |node: &&str| !self.topology.has_interface(node, name);
            let hops = routes.iter().flat_map(|route| &route.hops);
            let mut users = hops.filter(|hop| hop.path.interface(side) == Some(name)).map(|hop| hop.node);
            let endpoints = match users.find(lacks_it) {
                _ if self.topology.nodes().all(|node| lacks_it(&node)) => "no endpoint".to_owned(),
                Some(node) => format!("no endpoint of {node}"),
                None => continue,
            };
            let reason = format!("{endpoints} has the interface {name:?}; '*' is one without an endpoint");
            return Err(QuestionError::new(field, reason));
        }
        Ok(())
    }

    fn evaluator(&self, node: &str) -> &Evaluator {
        // `Topology` knows each node that a route can have.
        let prepared = self.evaluators.get(node).expect("the node is known");
        prepared.get_or_init(|| self.new_evaluator(node))
    }

    fn new_evaluator(&self, node: &str) -> Evaluator {
        match self.network(node) {
            Some(network) => self.evaluator_for(self.host_with_expected_addresses(node, network)),
            None => self.evaluator_of(node),
        }
    }

    /// One answer if all routes have the same verdict, otherwise the choices.
    fn combine(&self, question: &Question, routes: &[Route<'_>]) -> Answer {
        let mut answer = Answer::default();
        let meets_no_host = routes.iter().all(|route| route.hops.is_empty());
        if meets_no_host && question.assumptions.needs_host && self.has_policy() {
            let advice =
                "if a host forwards the packet or gets it through NAT, name that host with --via or --to";
            answer.add_notes([NO_HOST, advice]);
            return answer;
        }

        let verdicts: Vec<Verdict> = routes.iter().map(Route::verdict).collect();
        if verdicts.iter().any(|verdict| *verdict != verdicts[0]) {
            let choice = |(route, verdict): (&Route<'_>, &Verdict)| {
                let (interface, out_interface) = route.interfaces();
                let (from, to) = (question.message.client(route.from), question.message.server(route.to));
                Choice {
                    from,
                    to,
                    via: route.via.map(str::to_owned),
                    interface,
                    out_interface,
                    verdict: *verdict,
                }
            };
            let mut choices: Vec<Choice> = routes.iter().zip(&verdicts).map(choice).collect();
            choices.sort();
            choices.dedup();
            return Answer { choices, ..answer };
        }

        // A route with policy explains more than one without.
        let shown = routes.iter().find(|route| !halves(route, false).is_empty()).unwrap_or(&routes[0]);
        answer.verdict = Some(verdicts[0]);
        answer.halves = halves(shown, question.each_rule);
        if question.each_rule {
            answer.halves.iter_mut().for_each(|half| self.add_rules(half));
        }

        let hops = routes.iter().flat_map(|route| &route.hops);
        let mut of_nat: Vec<Message> = hops.flat_map(|hop| nat_notes(hop, verdicts[0])).collect();
        of_nat.sort_by_cached_key(Message::to_string);
        of_nat.dedup();

        answer.add_notes(of_nat);
        self.note_way(&mut answer, question, shown);
        self.note_limits(&mut answer);
        answer.add_notes(meets_no_host.then_some(NO_HOST));
        answer
    }

    /// Whether any host could deny a packet. If none can, the way of the packet does not matter.
    fn has_policy(&self) -> bool {
        let kinds = [Kind::HostEndpoint, Kind::WorkloadEndpoint, Kind::ClusterAccess];
        kinds.into_iter().any(|kind| self.of_kind(kind).next().is_some())
            || self.of_kind(Kind::GlobalNetworkSet).any(|set| set.block().is_some())
    }

    /// Adds the notes about the way of the packet.
    fn note_way(&self, answer: &mut Answer, question: &Question, route: &Route<'_>) {
        answer.add_notes(self.site_notes(route));
        for hop in &route.hops {
            if question.via.is_none() && route.via == Some(hop.node) {
                let note = format!("assumed: the packet reaches {}; for another host, use --via", hop.node);
                answer.note(NoteKind::Other, note);
            }
            if let Some(network) = self.network(hop.node) {
                answer.add_notes(way_notes(hop, network));
                answer.add_notes(dhcp_note(hop, network, self.evaluator(hop.node)));
            }
        }
        if question.assumptions.follows_links {
            answer.add_notes(self.vpn_note(route));
        }
    }

    /// Names the hosts that may forward an allowed packet inside a VPN. No host tells whether its VPN has a server or is a mesh.
    fn vpn_note(&self, route: &Route<'_>) -> Option<String> {
        if route.via.is_some() || route.verdict() == Verdict::Deny {
            return None;
        }

        let mut servers = Vec::new();
        for (node, network) in self.topology.trusted_networks() {
            if network.connects_vpn_peers(route.from, route.to) {
                servers.push(node);
            }
        }
        if servers.is_empty() {
            return None;
        }

        let servers = first_names(servers, NAMED_MAX);
        Some(format!("assumed: the packet does not pass {servers}; for the server of a VPN, use --via"))
    }

    /// Gives each step the content of its rule.
    fn add_rules(&self, half: &mut Half) {
        for step in &mut half.steps {
            let policy = step.origin.as_ref().and_then(|origin| self.objects().get(&origin.key));
            let rule = policy
                .zip(step.rule)
                .and_then(|(policy, rule)| policy.rules_for(half.direction).get(rule - 1));
            step.content = rule.cloned().map(Box::new);
            step.text = rule.map(|rule| RuleText::of(rule).to_string());
            step.command = policy.and_then(as_command::of_policy);
            step.title = policy.and_then(words::title);
        }
    }

    /// Adds the notes about what the verdict does not cover.
    fn note_limits(&self, answer: &mut Answer) {
        if answer.halves.is_empty() {
            let note = Message::default().either(
                "not policed: no endpoint applies to this connection",
                "no protected host is on the way",
            );
            answer.note(NoteKind::Unprotected, note);
        }

        let mut notes = Vec::new();
        for half in answer.halves.iter().filter(|half| !self.topology.is_member(&half.node)) {
            notes.push(format!("{} is no member of the cluster, so it does not enforce this", half.node));
        }
        notes.dedup();
        if answer.verdict == Some(Verdict::Allow) {
            notes.push("not evaluated: other nftables tables, and firewalls between the hosts".to_owned());
        }
        answer.add_notes(notes);
    }
}

/// What each endpoint on the route does with the packet, and with the answer if it is denied.
fn halves(route: &Route<'_>, each_rule: bool) -> Vec<Half> {
    let mut halves = Vec::new();
    for hop in &route.hops {
        let evaluation = &hop.evaluation;
        halves.extend(halves_of(hop, &evaluation.request, false, each_rule));
        if let Some(reply) = evaluation.reply.as_ref().filter(|reply| reply.verdict == Verdict::Deny) {
            halves.extend(halves_of(hop, reply, true, each_rule));
        }
    }
    halves
}

fn halves_of(hop: &Hop<'_>, evaluation: &Evaluation<'_>, reply: bool, each_rule: bool) -> Vec<Half> {
    let path = &evaluation.packet.path;
    let side = |stage: &StageTrace<'_>| stage.stage.info().interface;
    let same = |one: &StageTrace<'_>, next: &StageTrace<'_>| {
        one.endpoint == next.endpoint && side(one) == side(next)
    };
    let mut halves = Vec::new();
    for stages in evaluation.stages.chunk_by(same) {
        let Some(last) = stages.last() else { continue };
        let steps: Vec<Step> = stages.iter().flat_map(|stage| answer::steps(stage, each_rule)).collect();
        if steps.is_empty() || (last.endpoint.is_none() && last.verdict == Verdict::Allow) {
            continue;
        }
        halves.push(Half {
            node: hop.node.to_owned(),
            endpoint: last.endpoint.map(Reference::from),
            interface: path.interface(side(last)).unwrap_or_default().to_owned(),
            direction: last.stage.info().direction(),
            reply,
            verdict: last.verdict,
            steps,
            why: None,
            remedy: None,
            advice: None,
            packet: each_rule.then(|| evaluation.packet.clone()),
        });
    }
    halves
}

/// The kinds that decide about packets. Other objects can be omitted.
pub const KINDS: [Kind; 12] = [
    Kind::ClusterAccess,
    Kind::FelixConfiguration,
    Kind::GlobalNetworkPolicy,
    Kind::GlobalNetworkSet,
    Kind::HostEndpoint,
    Kind::NatPolicy,
    Kind::NetworkPolicy,
    Kind::NetworkSet,
    Kind::Node,
    Kind::Profile,
    Kind::Tier,
    Kind::WorkloadEndpoint,
];
