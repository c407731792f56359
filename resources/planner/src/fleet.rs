//! The [`Fleet`]: all hosts of the cluster with their endpoints and settings, as they will be once a plan is stored. The changes of the
//! open trial are included.
//!
//! Commands use it for their warnings, for example that a new rule has no effect because its host is not protected.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::command::WarningReason;
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::network::HostNetwork;
use appliance_resources::node_configuration::for_node;
use appliance_resources::protection::{self, SSH_PORT, Ssh};
use appliance_resources::{
    AnyResource, FelixConfigurationSpec, HostEndpoint, Kind, Labels, Message, ResourceKey,
};

use crate::plan::{ObjectPlan, Operation};
use crate::source::{PlanError, Source, as_configuration, as_endpoint, in_force};
use crate::text::{NAMED_MAX, command, first_names};

/// What is known about the SSH server of a host.
#[derive(Clone, Debug, Default)]
pub struct SshSearch {
    /// The ports of the SSH server. Empty if the host was not asked, or does not answer.
    pub found: Vec<u16>,
    /// All TCP ports on which the host listens.
    pub listening: Vec<u16>,
    /// The protocols and ports on which it listens only at loopback addresses.
    pub loopback_ports: BTreeSet<(u8, u16)>,
    /// The port of the user's session, if that is on this host.
    pub session: Option<u16>,
    /// The network of the host, if it has answered.
    pub network: Option<HostNetwork>,
}

pub(crate) struct Fleet<'a> {
    pub(crate) source: &'a dyn Source,
    pub(crate) now: Time,
    /// One entry for each HostEndpoint, and one for each Node that is not protected.
    pub(crate) hosts: Vec<Host>,
}

/// An endpoint with the settings of its host.
pub(crate) struct Host {
    /// The name of the node.
    pub(crate) name: String,
    /// If the host is open, the endpoint that `protect` would write.
    pub(crate) endpoint: HostEndpoint,
    /// Whether the host is not protected.
    pub(crate) is_open: bool,
    /// Whether `appliance disarm` has opened the host for a time that is not over.
    pub(crate) is_disarmed: bool,
    pub(crate) ssh: Ssh,
    /// The merged FelixConfigurations of the host.
    pub(crate) settings: FelixConfigurationSpec,
}

impl<'a> Fleet<'a> {
    pub(crate) fn read(source: &'a dyn Source, plan: &ObjectPlan, now: Time) -> Result<Fleet<'a>, PlanError> {
        let nodes = after(source, plan, Kind::Node)?;
        let endpoints = after(source, plan, Kind::HostEndpoint)?;
        let configurations = after(source, plan, Kind::FelixConfiguration)?;
        let disarmed = disarmed(source, now)?;

        let shared = configurations.values().filter_map(as_configuration);
        let shared: Vec<_> = shared.filter(|one| !one.metadata.name.starts_with(NODE_PREFIX)).collect();
        let host = |endpoint: HostEndpoint, is_open| {
            let name = endpoint.spec.node.clone();
            let node = nodes.get(&ResourceKey::global(Kind::Node, &name));
            let labels = node.map(|node| node.meta().labels.clone()).unwrap_or_default();
            let own = configurations.get(&protection::configuration_key(&name)).and_then(as_configuration);
            let mut ssh = own.map(Ssh::of).unwrap_or_default();
            if ssh.ports.is_empty() {
                ssh.ports.insert(SSH_PORT);
            }
            let settings = for_node(&name, &labels, shared.iter().copied().chain(own)).spec;
            Host { is_disarmed: disarmed.contains(&name), name, endpoint, is_open, ssh, settings }
        };

        let with_endpoint = |endpoint: &HostEndpoint| {
            let is_open = false;
            host(endpoint.clone(), is_open)
        };
        let stored = endpoints.values().filter_map(as_endpoint);
        let mut hosts = Vec::from_iter(stored.map(with_endpoint));
        for node in nodes.values().map(AnyResource::meta) {
            if !endpoints.contains_key(&protection::endpoint_key(&node.name)) {
                let is_open = true;
                hosts.push(host(protection::endpoint(&node.name, node.labels.clone()), is_open));
            }
        }
        Ok(Fleet { source, now, hosts })
    }

    /// All policies after a plan. A cluster can have thousands, so a command for one rule must not read them.
    pub(crate) fn policies(&self, plan: &ObjectPlan) -> Result<Vec<AnyResource>, PlanError> {
        Ok(after(self.source, plan, Kind::GlobalNetworkPolicy)?.into_values().collect())
    }
}

impl Host {
    pub(crate) fn labels(&self) -> &Labels {
        &self.endpoint.metadata.labels
    }

    /// Whether this is the endpoint of `protect`, and not one that a user has written.
    pub(crate) fn is_of_protect(&self) -> bool {
        protection::is_own_endpoint(&self.endpoint)
    }
}

/// The objects of a kind that are in force after a plan.
fn after(
    source: &dyn Source,
    plan: &ObjectPlan,
    kind: Kind,
) -> Result<BTreeMap<ResourceKey, AnyResource>, PlanError> {
    let mut objects =
        in_force(source, kind, "")?.into_iter().map(|object| (object.key(), object)).collect_map();
    for step in plan.changes().filter(|step| step.key.kind == kind) {
        match &step.operation {
            Operation::Put(object) => objects.insert(step.key.clone(), object.clone()),
            _ => objects.remove(&step.key),
        };
    }
    Ok(objects)
}

/// The hosts that have recorded a `disarm` whose time is not over.
pub(crate) fn disarmed(source: &dyn Source, now: Time) -> Result<BTreeSet<String>, PlanError> {
    let mut hosts = BTreeSet::new();
    for object in source.list(Kind::Disarm, "")? {
        if let AnyResource::Disarm(disarm) = object
            && disarm.spec.until.is_some_and(|end| end.parse().is_ok_and(|end| now < end))
        {
            hosts.insert(disarm.metadata.name);
        }
    }
    Ok(hosts)
}

/// Warns of the hosts that have an endpoint, but accept packets that their policy denies.
pub(crate) fn warn_of_gaps(hosts: &[&Host], plan: &mut ObjectPlan) {
    let names_with = |has_gap: fn(&Host) -> bool| -> BTreeSet<&String> {
        hosts.iter().filter(|host| !host.is_open && has_gap(host)).map(|host| &host.name).collect()
    };

    let observed = names_with(|host| host.endpoint.is_observed());
    if let Some(first) = observed.first() {
        let hosts = subject(&observed);
        let protect = command(["protect", first]);
        plan.warn(
            WarningReason::NotEnforced,
            Message::from(format!("{hosts} only observed, so all ports stay open until: ")).then(protect),
        );
    }

    warn_of_disarmed(names_with(|host| host.is_disarmed).into_iter(), plan);

    let without_ipv6 = names_with(|host| host.settings.ipv6_support == Some(false));
    if !without_ipv6.is_empty() {
        plan.warn(
            WarningReason::NotEnforced,
            format!("{} open for IPv6, because ipv6Support is false", subject(&without_ipv6)),
        );
    }
}

pub(crate) fn warn_of_disarmed<'a>(hosts: impl Iterator<Item = &'a String>, plan: &mut ObjectPlan) {
    let hosts: BTreeSet<&String> = hosts.collect();
    if !hosts.is_empty() {
        let message = format!(
            "{} disarmed, so all ports stay open until its time is over; to end that, run there: ",
            subject(&hosts)
        );
        plan.warn(WarningReason::NotEnforced, Message::from(message).shell("appliance arm"));
    }
}

/// `web1 is`, or `web1, web2 are`.
pub(crate) fn subject(hosts: &BTreeSet<&String>) -> String {
    format!("{} {}", first_names(hosts, NAMED_MAX), if hosts.len() == 1 { "is" } else { "are" })
}
