//! Plans `protect`, which closes all ports of a host except those of SSH and the cluster.
//!
//! For each host, it writes a HostEndpoint for all interfaces, and a FelixConfiguration whose failsafe ports keep SSH open. All protected
//! hosts also share two policies. A setting that the command omits keeps its stored value.
//!
//! The node also plans these objects without a `protect` command, in [`crate::unattended`].

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::Family;
use appliance_resources::blocks::{BLOCK, is_by_hand};
use appliance_resources::command::WarningReason;
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::expiry::Time;
use appliance_resources::kinds::felix_configuration::{DEFAULT_NAME, NODE_PREFIX};
use appliance_resources::message::Flag;
use appliance_resources::network::{HostNetwork, NoPackets};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::protection::{
    self, FORWARD, Forwarding, INHERITED, OBSERVE, OUTGOING, Opening, Outgoing, Ssh,
};
use appliance_resources::rule::interface;
use appliance_resources::{
    Action, AnyResource, FelixConfiguration, HostEndpoint, Kind, Labels, Message, PolicyType, ResourceKey,
    parse_net,
};
use ipnet::IpNet;

use crate::batch::{self, Batch};
use crate::facts::Facts;
pub use crate::fleet::SshSearch;
use crate::fleet::{self, Fleet};
use crate::nat::own_ssh;
use crate::nets::{NetSet, entries};
use crate::peers::{Peers, Resolved};
use crate::plan::{ObjectPlan, StatedRule};
use crate::ports::Ports;
use crate::rule::id::{Ends, RuleId};
use crate::rule::network::usable_interfaces;
use crate::rule::profiles::Profiles;
use crate::rule::write::{self, Wanted};
use crate::rule::{protocols, ssh};
use crate::source::{PlanError, Source, as_configuration, as_endpoint};
use crate::text::command;

/// Upper limit for the rules of `--allow`.
const RULES_MAX: usize = 10_000;

/// Each combination of an SSH port, a client and an interface is a failsafe port. More never fit into one object.
const SSH_COMBINATIONS_MAX: usize = 100_000;

/// A request to protect hosts.
#[derive(Debug, Default)]
pub struct Protect {
    /// The hosts that the request names. Empty for all members.
    pub named: BTreeSet<String>,
    pub(crate) labels: Labels,
    pub(crate) allow: Vec<Ports>,
    /// The comments of new rules, by the text of their ports.
    pub(crate) port_comments: BTreeMap<String, String>,
    pub(crate) profiles: Profiles,
    /// The clients of SSH. An empty set means everybody, and `None` keeps the stored value.
    pub(crate) ssh_from: Option<BTreeSet<IpNet>>,
    /// The interfaces of SSH. An empty list means all, and `None` keeps the stored value.
    pub(crate) ssh_on: Option<Vec<String>>,
    pub(crate) ssh_ports: BTreeSet<u16>,
    /// Whether no user has named `ssh_ports`, because they come from a host or from its earlier protection.
    pub(crate) has_found_ports: bool,
    pub(crate) outgoing: Option<Outgoing>,
    pub(crate) forwarding: Option<Forwarding>,
    pub(crate) guests: Option<Vec<String>>,
    pub(crate) observe: bool,
    /// Whether no user watches, as in a join. There is no preview and no trial then, so an endpoint keeps its inherited
    /// openings.
    pub(crate) is_join: bool,
    /// Whether the hosts lose the labels that the request does not have.
    pub(crate) replaces_labels: bool,
    pub(crate) batch: Option<Box<Batch>>,
}

/// The stored objects that a protection builds on.
pub(crate) struct Stored {
    pub(crate) endpoints: Vec<AnyResource>,
    pub(crate) configurations: Vec<FelixConfiguration>,
}

impl Protect {
    /// Whether the facts must have the SSH ports of the hosts.
    pub fn searches_ssh(&self) -> bool {
        self.ssh_ports.is_empty()
    }

    /// Whether the request closes this host without saying what it may forward.
    pub(crate) fn omits_forwarding_of(&self, host: &str) -> bool {
        let is_named = self.named.is_empty() || self.named.contains(host);

        is_named && self.chosen_forwarding().is_none() && !self.observe
    }

    /// Whether the facts should have the networks of the hosts.
    pub fn names_interfaces(&self) -> bool {
        self.ssh_on.iter().chain(&self.guests).any(|names| !names.is_empty())
    }

    pub(crate) fn plan(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        let stored = Stored::read(source)?;
        let mut plan = ObjectPlan::default();
        if facts.hosts.len() * self.allow.len() > RULES_MAX {
            return Err(format!("--allow would write more than {RULES_MAX} rules, one for each host and port; use `allow --to all`").into());
        }

        stored.plan_shared(source, &mut plan)?;
        self.warn_of_blocked_clients(source, &mut plan)?;
        for (host, search) in &facts.hosts {
            self.plan_member(source, &stored, &mut plan, host, search)?;
            self.plan_allowed(source, &mut plan, host, facts.now)?;
        }

        let fleet = Fleet::read(source, &plan, facts.now)?;
        let own =
            fleet.hosts.iter().filter(|host| host.is_of_protect() && facts.hosts.contains_key(&host.name));
        let own: Vec<_> = own.collect();
        if !self.observe {
            fleet::warn_of_gaps(&own, &mut plan);
        }
        own_ssh::refuse_earlier_forwards(&fleet, &own, &plan)?;
        ssh::check_earlier_rules(&fleet, &own, &mut plan)?;
        if let Some(batch) = &self.batch {
            batch.plan(&fleet, &own, &mut plan)?;
        }
        Ok(plan)
    }

    /// Plans the rules of `--allow` for one host.
    pub(crate) fn plan_allowed(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
        host: &str,
        now: Time,
    ) -> Result<(), PlanError> {
        let ends = Ends { own: Resolved::host(host), ..Ends::default() };

        for id in self.allow.iter().map(|ports| open_to_all(host, *ports)) {
            let comment = self.port_comments.get(&id.ports.to_string()).map(String::as_str);
            let wanted = Wanted::plain(comment, &self.profiles);
            write::add_unless_permanent(source, plan, &id, &ends, wanted, now)?;
            protocols::explain(&id, &self.allow, plan);
            plan.stated_rules.push(StatedRule::Added { policy: id.key(), sets_option: false });
        }
        Ok(())
    }

    /// Gives each omitted setting its default instead of its stored value, as a line of a rules file does.
    pub(crate) fn set_defaults(&mut self) {
        // A line can also have these two settings as labels.
        self.outgoing.get_or_insert(Outgoing::of(&self.labels));
        self.labels.remove(OUTGOING);
        self.forwarding = self.chosen_forwarding();
        self.labels.remove(FORWARD);

        self.ssh_from.get_or_insert_default();
        self.ssh_on.get_or_insert_default();
        self.guests.get_or_insert_default();
        self.replaces_labels = true;
    }

    /// Plans the objects of one host, without its rules.
    pub(crate) fn plan_member(
        &self,
        source: &dyn Source,
        stored: &Stored,
        plan: &mut ObjectPlan,
        host: &str,
        search: &SshSearch,
    ) -> Result<(), PlanError> {
        if !source.closes_by_default()? {
            self.check_during_upgrade(plan)?;
        }

        let key = ResourceKey::global(Kind::Node, host);
        let node = source.get(&key)?;
        plan.depend_on(key, node.as_ref());
        let labels = node.map(|node| node.meta().labels.clone()).unwrap_or_default();
        self.plan_host(source, stored, plan, host, labels, search)?;
        self.check_interfaces(source, stored, plan, host, search)
    }

    /// Plans the endpoint and the failsafe ports of one host. `labels` are those of its Node.
    pub(crate) fn plan_host(
        &self,
        source: &dyn Source,
        stored: &Stored,
        plan: &mut ObjectPlan,
        host: &str,
        mut labels: Labels,
        search: &SshSearch,
    ) -> Result<(), PlanError> {
        let old = stored.endpoint(host, plan)?;
        let mut endpoint = old.cloned().unwrap_or_else(|| protection::endpoint(host, labels.clone()));
        self.set_labels(&mut endpoint.metadata.labels);
        if self.batch.is_some() {
            endpoint.metadata.annotations.insert(protection::IMPORTED.to_owned(), "true".to_owned());
        }
        if let Some(guests) = &self.guests {
            endpoint.spec.guest_bridges.clone_from(guests);
        }

        // Only a person closes what an existing host has inherited. A `sync` often runs unattended.
        let is_unattended = self.is_join || self.replaces_labels;
        if old.is_none() || !is_unattended {
            Opening::close_except(&mut endpoint, &BTreeSet::new());
            if !source.closes_by_default()? {
                endpoint.metadata.annotations.remove(INHERITED);
            }
        }
        self.set_forwarding(source, &mut endpoint, old.is_none())?;

        if self.observe && old.is_some_and(|old| !old.is_observed()) {
            plan.warn(
                WarningReason::OpensMore,
                format!("{host} is protected now, and --observe opens all its ports"),
            );
        }

        // The Node gets only the labels that change at the endpoint, and its labels select the settings.
        let is_new = |(key, value): &(String, String)| {
            old.is_none_or(|old| old.metadata.labels.get(key) != Some(value))
        };
        labels.extend(self.labels.clone().into_iter().filter(is_new));

        let own = stored.configuration(host);
        let ssh = self.ssh(host, search, own.map(Ssh::of).unwrap_or_default())?;
        if let (Some(old), Some(_)) = (old, &self.batch) {
            batch::check_options(host, [old, &endpoint], [&own.map(Ssh::of).unwrap_or_default(), &ssh])?;
        }
        let configuration = protection::configuration(host, &labels, &stored.configurations, &ssh);

        let has_new_ports = plan.put(configuration.into(), own.cloned().map(AnyResource::from).as_ref());
        let has_new_endpoint = plan.put(endpoint.into(), old.cloned().map(AnyResource::from).as_ref());
        let action = if self.observe { ResultAction::Observe } else { ResultAction::Protect };
        plan.report(ResultLine::new(action, host, has_new_ports || has_new_endpoint));
        Ok(())
    }

    /// Refuses to close SSH at all interfaces of a host, also with the `--ssh-on` of an earlier command.
    fn check_interfaces(
        &self,
        source: &dyn Source,
        stored: &Stored,
        plan: &mut ObjectPlan,
        host: &str,
        search: &SshSearch,
    ) -> Result<(), PlanError> {
        let Ssh { on: earlier, from, .. } = stored.configuration(host).map(Ssh::of).unwrap_or_default();
        let ssh_on = self.ssh_on.as_ref().unwrap_or(&earlier);
        if ssh_on.is_empty() && !self.names_interfaces() {
            return Ok(());
        }

        let Some(network) = search.network.clone().or(source.network(host)?) else {
            if ssh_on.is_empty() || *ssh_on == earlier {
                return Ok(());
            }
            let why = format!("{host} does not answer, so its interfaces for --ssh-on are not known");
            return Err(PlanError::Unsafe(why.into()));
        };

        let problem = |pattern: &String| match network.why_no_packets(pattern) {
            Some(NoPackets::Absent) => Some(format!("{host} has no interface {pattern}")),
            Some(NoPackets::Renamed(name)) => Some(format!("{pattern} has the name {name} on {host}")),
            Some(NoPackets::PortOf(parent)) => Some(format!("{pattern} is a port of {parent} on {host}")),
            None if pattern == LOOPBACK => Some("no other machine connects through lo".to_owned()),
            None => None,
        };

        // An uplink must not count as a bridge of guests.
        let uplinks = Family::ALL.map(|family| network.routing.uplinks(family)).concat();
        for pattern in self.guests.iter().flatten() {
            if let Some(uplink) = uplinks.iter().find(|name| interface::matches(pattern, name)) {
                let why = format!(
                    "{uplink} has the default route of {host}, so everybody would count as a guest. \
                     Give --guests only bridges that lead to nothing else"
                );
                return Err(PlanError::Unsafe(why.into()));
            }
        }

        // At least one interface of `--ssh-on` must be able to receive connections. The others only get a warning.
        let mut problems = Vec::new();
        for pattern in ssh_on {
            if let Some(problem) = problem(pattern) {
                problems.push(problem);
            } else if !network.links().any(|(name, _)| interface::matches(pattern, name)) {
                problems.push(format!("{pattern} has no address on {host}"));
            }
        }
        let has_no_usable_interface = !problems.is_empty() && problems.len() == ssh_on.len();
        if has_no_usable_interface {
            let why = Message::from(format!("nobody could reach SSH: {}. ", problems.join(", and ")))
                .hint(Flag::SshOn, "Give --ssh-on `any`, or", "Admit SSH at")
                .then(format!(" one of its interfaces: {}", usable_interfaces(&network)));
            return Err(PlanError::Unsafe(why));
        }
        for problem in problems.into_iter().chain(self.guests.iter().flatten().filter_map(problem)) {
            plan.warn(WarningReason::NoMatch, format!("{problem}, so that name has no effect now"));
        }

        // A client needs both `--ssh-from` and `--ssh-on`, so a route should connect the two.
        let clients =
            self.ssh_from.clone().unwrap_or_else(|| from.iter().filter_map(|net| parse_net(net)).collect());
        if !ssh_on.is_empty() && !clients.is_empty() && !has_route(&network, ssh_on, clients) {
            let on = ssh_on.join(",");
            plan.warn(
                WarningReason::ClosesMore,
                format!("nobody may reach SSH of {host}: a client needs both --ssh-from and --ssh-on, but no route to those networks leads through {on}"),
            );
        }
        Ok(())
    }

    /// Warns if networks of `--ssh-from` are blocked by hand, because such a block applies to SSH too.
    pub(crate) fn warn_of_blocked_clients(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
    ) -> Result<(), PlanError> {
        let Some(clients) = self.ssh_from.as_ref().filter(|clients| !clients.is_empty()) else {
            return Ok(());
        };
        let blocks = source.list(Kind::GlobalNetworkSet, BLOCK)?;
        let blocked =
            NetSet::new(blocks.iter().filter(|block| is_by_hand(block.meta())).flat_map(entries).collect());
        for net in clients.iter().filter(|net| net.prefix_len() > 0 && blocked.overlaps(net)) {
            let remedy = command(["never-block", &net.to_string()]);
            plan.warn(
                WarningReason::Kept,
                Message::from(format!(
                    "addresses in {net} are blocked, and cannot reach SSH. To change that: "
                ))
                .then(remedy),
            );
        }
        Ok(())
    }

    /// Members of the last release leave forwarding open unless it is `closed`.
    fn check_during_upgrade(&self, plan: &mut ObjectPlan) -> Result<(), PlanError> {
        let why = "the default of --forward needs version 0.8.0 on all members";

        match self.chosen_forwarding() {
            Some(Forwarding::Guests) if self.batch.is_none() => return Err(why.into()),
            Some(Forwarding::Guests) | None => plan.warn(
                WarningReason::NotEnforced,
                format!("{why}; until then, only --forward closed closes forwarding"),
            ),
            Some(Forwarding::Open | Forwarding::Closed) => {}
        }
        Ok(())
    }

    /// The setting that the request states with its flag, or as a label.
    fn chosen_forwarding(&self) -> Option<Forwarding> {
        self.forwarding.or(Forwarding::chosen(&self.labels))
    }

    fn set_forwarding(
        &self,
        source: &dyn Source,
        endpoint: &mut HostEndpoint,
        is_new: bool,
    ) -> Result<(), PlanError> {
        // The Node keeps the label of an earlier protection, which may close a host again, but must not open it.
        let labels = &mut endpoint.metadata.labels;
        if is_new
            && !self.labels.contains_key(FORWARD)
            && Forwarding::chosen(labels) == Some(Forwarding::Open)
        {
            labels.remove(FORWARD);
        }

        let of_line = self.replaces_labels.then_some(Forwarding::Guests);
        if let Some(forwarding) = self.forwarding.or(of_line)
            && (forwarding != Forwarding::Guests || source.closes_by_default()?)
        {
            forwarding.write(endpoint);
        }
        Ok(())
    }

    fn set_labels(&self, labels: &mut Labels) {
        if self.replaces_labels {
            labels.retain(|key, value| protection::check_label(key, value).is_err());
        }
        labels.extend(self.labels.clone());

        if let Some(outgoing) = self.outgoing {
            outgoing.write(labels);
        }

        if self.observe {
            labels.insert(OBSERVE.to_owned(), "true".to_owned());
        } else {
            labels.remove(OBSERVE);
        }
    }

    /// The new SSH settings of a host.
    ///
    /// The ports are those that the user has named or the host has found, and that of the user's own session. An earlier port stays while
    /// something listens on it, because the host may not recognize its SSH server.
    fn ssh(&self, host: &str, search: &SshSearch, earlier: Ssh) -> Result<Ssh, PlanError> {
        let mut ports = self.ssh_ports.clone();
        if self.searches_ssh() && !search.found.is_empty() {
            ports.extend(search.listening.iter().filter(|port| earlier.ports.contains(port)));
            ports.extend(&search.found);
        }
        if ports.is_empty() {
            let why =
                format!("{host} does not answer, so its SSH port is not known; name it with --ssh-port");
            return Err(PlanError::Unsafe(why.into()));
        }
        ports.extend(search.session);

        // Only a person's `protect` ends an earlier choice of ports.
        let is_unattended = self.is_join || self.replaces_labels;
        let keeps_choice = is_unattended && !earlier.follows && !earlier.ports.is_empty();
        let follows = (self.searches_ssh() || self.has_found_ports) && !keeps_choice;

        let from = match &self.ssh_from {
            Some(nets) => nets.iter().map(IpNet::to_string).collect(),
            None => earlier.from,
        };
        let on = self.ssh_on.clone().unwrap_or(earlier.on);

        let combinations = ports.len() * from.len().max(1) * on.len().max(1);
        if combinations > SSH_COMBINATIONS_MAX {
            return Err(format!(
                "the SSH ports of {host}, --ssh-from and --ssh-on have {combinations} combinations, and the limit is \
                 {SSH_COMBINATIONS_MAX}; use wider networks, or `allow ssh --from` for the other clients"
            ).into());
        }
        Ok(Ssh { ports, from, on, follows })
    }
}

/// Whether a route through one of these interfaces leads to one of the clients.
fn has_route(network: &HostNetwork, patterns: &[String], clients: BTreeSet<IpNet>) -> bool {
    let clients = NetSet::new(Vec::from_iter(clients));
    let routes = network.routing.routes.iter().filter(|route| clients.overlaps(&route.to));
    let mut names = routes.flat_map(|route| &route.interfaces);
    names.any(|name| patterns.iter().any(|pattern| interface::matches(pattern, name)))
}

/// A rule of `--allow`.
pub(crate) fn open_to_all(host: &str, ports: Ports) -> RuleId {
    let (own, other) = (Peers::host(host.to_owned()), Peers::default());
    RuleId {
        is_local: false,
        action: Action::Allow,
        direction: PolicyType::Ingress,
        ports,
        own,
        other,
        address: Peers::default(),
        except: None,
        on: Vec::new(),
        forward: None,
    }
}

impl Stored {
    pub(crate) fn read(source: &dyn Source) -> Result<Stored, PlanError> {
        let configurations = source.list(Kind::FelixConfiguration, "")?;
        Ok(Stored {
            endpoints: source.list(Kind::HostEndpoint, "")?,
            configurations: configurations.iter().filter_map(as_configuration).cloned().collect(),
        })
    }

    /// The endpoint of an earlier protection. Checks the others of the host, because an interface has only one endpoint.
    fn endpoint(&self, host: &str, plan: &mut ObjectPlan) -> Result<Option<&HostEndpoint>, String> {
        let (own_name, mut own) = (protection::endpoint_key(host).name, None);
        let endpoints = self.endpoints.iter().filter_map(as_endpoint);
        for endpoint in
            endpoints.filter(|endpoint| endpoint.spec.node == host || endpoint.metadata.name == own_name)
        {
            let (name, node) = (&endpoint.metadata.name, &endpoint.spec.node);
            if protection::is_in_the_way(endpoint, host) {
                return Err(format!(
                    "HostEndpoint({name}) is in the way: it covers {node} already. Delete it, or go on with its policies"
                ));
            }
            if *name == own_name {
                own = Some(endpoint);
            } else {
                let message = format!(
                    "the interface of HostEndpoint({name}) keeps its own policies, and its published ports stay as they are"
                );
                plan.warn(WarningReason::NotEnforced, message);
            }
        }
        Ok(own)
    }

    /// Plans what all protected hosts share. A policy that a user has changed stays as it is.
    pub(crate) fn plan_shared(&self, source: &dyn Source, plan: &mut ObjectPlan) -> Result<(), PlanError> {
        self.depend_on_shared_settings(source, plan);
        for policy in protection::policies() {
            let stored = source.get(&policy.key())?;
            plan.put(stored.clone().unwrap_or(policy), stored.as_ref());
        }
        Ok(())
    }

    /// Makes the plan depend on the FelixConfigurations that are not for a single host. A host gets no failsafe ports of its own if those
    /// have its SSH port, so they must not change meanwhile.
    pub(crate) fn depend_on_shared_settings(&self, source: &dyn Source, plan: &mut ObjectPlan) {
        let tried = source.on_trial().keys().filter(|key| key.kind == Kind::FelixConfiguration);
        let stored = self.configurations.iter().map(|one| one.metadata.name.as_str());
        let names = stored.chain(tried.map(|key| key.name.as_str())).chain([DEFAULT_NAME]);

        for name in BTreeSet::from_iter(names.filter(|name| !name.starts_with(NODE_PREFIX))) {
            let stored = self.configurations.iter().find(|one| one.metadata.name == name).cloned();
            plan.depend_on(
                ResourceKey::global(Kind::FelixConfiguration, name),
                stored.map(AnyResource::from).as_ref(),
            );
        }
    }

    pub(crate) fn configuration(&self, host: &str) -> Option<&FelixConfiguration> {
        let name = protection::configuration_key(host).name;
        self.configurations.iter().find(|configuration| configuration.metadata.name == name)
    }
}
