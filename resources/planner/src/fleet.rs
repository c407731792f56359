//! The [`Fleet`]: all hosts of the cluster with their endpoints and settings, as they will be once a plan is stored. The changes of the
//! open trial are included.
//!
//! Commands use it for their warnings, for example that a new rule has no effect because its host is not protected. Each `allow` reads all
//! hosts, so that must be cheap: it decodes no object that the source can lend, and merges the settings once for all hosts that are alike.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::command::WarningReason;
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::network::HostNetwork;
use appliance_resources::node_configuration::{for_node, is_specific};
use appliance_resources::protection::{self, SSH_PORT, Scope, Ssh};
use appliance_resources::{
    AnyResource, FelixConfiguration, FelixConfigurationSpec, HostEndpoint, Kind, Labels, Message, ProtoPort,
};

use crate::plan::{ObjectPlan, Operation};
use crate::source::{PlanError, Source, as_configuration, as_endpoint};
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

/// What the warnings need to know about an endpoint and its host. An open host has the endpoint that `protect` would write.
pub(crate) struct Host {
    /// The name of the node.
    pub(crate) name: String,
    /// The name of the endpoint.
    pub(crate) endpoint: String,
    labels: Labels,
    pub(crate) scope: Option<Scope>,
    is_of_protect: bool,
    is_observed: bool,
    /// Whether the host is not protected.
    pub(crate) is_open: bool,
    /// Whether `appliance disarm` has opened the host for a time that is not over.
    pub(crate) is_disarmed: bool,
    pub(crate) ssh: Ssh,
    pub(crate) settings: Settings,
}

/// Some settings from the merged FelixConfigurations of a host.
#[derive(Debug, PartialEq)]
pub(crate) struct Settings {
    pub(crate) interface_prefix: String,
    pub(crate) failsafe_inbound: Vec<ProtoPort>,
    lacks_ipv6: bool,
}

/// The FelixConfigurations that are not for a single node. A merge is expensive, and most hosts have the same ones.
struct SharedConfigurations<'a> {
    all: Vec<&'a FelixConfiguration>,
    /// The merges so far, each with the objects of `all` that select its hosts.
    merged: Vec<(Vec<bool>, FelixConfigurationSpec)>,
}

/// The objects of one kind, by name.
type Named<'a> = BTreeMap<&'a str, &'a AnyResource>;

impl<'a> Fleet<'a> {
    pub(crate) fn read(source: &'a dyn Source, plan: &ObjectPlan, now: Time) -> Result<Fleet<'a>, PlanError> {
        let [mut listed_nodes, mut listed_endpoints, mut listed_configurations] = Default::default();
        let nodes = after(source, plan, Kind::Node, &mut listed_nodes)?;
        let endpoints = after(source, plan, Kind::HostEndpoint, &mut listed_endpoints)?;
        let configurations = after(source, plan, Kind::FelixConfiguration, &mut listed_configurations)?;
        let disarmed = disarmed(source, now)?;

        let no_labels = Labels::new();
        let mut shared = SharedConfigurations::among(&configurations);
        let mut host = |endpoint: &HostEndpoint, is_open| {
            let name = &endpoint.spec.node;
            let node_labels = nodes.get(name.as_str()).map_or(&no_labels, |node| &node.meta().labels);
            let own = configurations.get(protection::configuration_key(name).name.as_str());
            let own = own.copied().and_then(as_configuration);

            let mut ssh = own.map(Ssh::of).unwrap_or_default();
            if ssh.ports.is_empty() {
                ssh.ports.insert(SSH_PORT);
            }

            Host {
                name: name.clone(),
                endpoint: endpoint.metadata.name.clone(),
                labels: endpoint.metadata.labels.clone(),
                scope: Scope::of(endpoint),
                is_of_protect: protection::is_own_endpoint(endpoint),
                is_observed: endpoint.is_observed(),
                is_open,
                is_disarmed: disarmed.contains(name),
                ssh,
                settings: Settings::new(own, shared.of_node(name, node_labels)),
            }
        };

        let mut hosts = Vec::with_capacity(nodes.len().max(endpoints.len()));
        for endpoint in endpoints.values().copied().filter_map(as_endpoint) {
            let is_open = false;
            hosts.push(host(endpoint, is_open));
        }
        for node in nodes.values().map(|node| node.meta()) {
            if !endpoints.contains_key(protection::endpoint_key(&node.name).name.as_str()) {
                let is_open = true;
                hosts.push(host(&protection::endpoint(&node.name, node.labels.clone()), is_open));
            }
        }
        Ok(Fleet { source, now, hosts })
    }

    /// All policies after a plan. A cluster can have thousands, so a command for one rule must not read them.
    pub(crate) fn policies(&self, plan: &ObjectPlan) -> Result<Vec<AnyResource>, PlanError> {
        let mut listed = Vec::new();
        Ok(after(self.source, plan, Kind::GlobalNetworkPolicy, &mut listed)?.into_values().cloned().collect())
    }
}

impl Host {
    pub(crate) fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Whether this is the endpoint of `protect`, and not one that a user has written.
    pub(crate) fn is_of_protect(&self) -> bool {
        self.is_of_protect
    }
}

impl Settings {
    /// As in [`for_node`], each setting of the host's own object wins, and an empty text is a missing setting.
    fn new(own: Option<&FelixConfiguration>, shared: &FelixConfigurationSpec) -> Settings {
        let specs = [own.map_or(shared, |own| &own.spec), shared];
        let prefix =
            specs.iter().find_map(|spec| spec.interface_prefix.clone().filter(|text| !text.is_empty()));
        let failsafe_inbound = specs.iter().find_map(|spec| spec.failsafe_inbound_host_ports.clone());

        Settings {
            interface_prefix: prefix.unwrap_or_default(),
            failsafe_inbound: failsafe_inbound.unwrap_or_default(),
            lacks_ipv6: specs.iter().find_map(|spec| spec.ipv6_support) == Some(false),
        }
    }
}

impl<'a> SharedConfigurations<'a> {
    fn among(configurations: &Named<'a>) -> SharedConfigurations<'a> {
        let shared = configurations.iter().filter(|(name, _)| !name.starts_with(NODE_PREFIX));
        let all = shared.filter_map(|(_, object)| as_configuration(object)).collect();

        SharedConfigurations { all, merged: Vec::new() }
    }

    /// The settings of a node without an object of its own.
    fn of_node(&mut self, node: &str, labels: &Labels) -> &FelixConfigurationSpec {
        let selecting = Vec::from_iter(self.all.iter().map(|one| is_specific(one, node, labels)));

        let known = self.merged.iter().position(|(other, _)| *other == selecting);
        let position = known.unwrap_or_else(|| {
            self.merged.push((selecting, for_node(node, labels, self.all.iter().copied()).spec));
            self.merged.len() - 1
        });
        &self.merged[position].1
    }
}

/// The objects of a kind that are in force after a plan. If the source cannot lend the stored ones, they are read into `listed`.
fn after<'a>(
    source: &'a dyn Source,
    plan: &'a ObjectPlan,
    kind: Kind,
    listed: &'a mut Vec<AnyResource>,
) -> Result<Named<'a>, PlanError> {
    let stored = match source.decoded(kind) {
        Some(decoded) => decoded,
        None => {
            *listed = source.list(kind, "")?;
            listed.iter().collect()
        }
    };
    let mut objects = stored.into_iter().map(|object| (object.meta().name.as_str(), object)).collect_map();

    let tried = source.on_trial().iter().map(|(key, object)| (key, object.as_ref()));
    let planned = plan.changes().map(|step| match &step.operation {
        Operation::Put(object) => (&step.key, Some(object)),
        _ => (&step.key, None),
    });
    for (key, object) in tried.chain(planned).filter(|(key, _)| key.kind == kind) {
        match object {
            Some(object) => objects.insert(&key.name, object),
            None => objects.remove(key.name.as_str()),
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

    let observed = names_with(|host| host.is_observed);
    if let Some(first) = observed.first() {
        let hosts = subject(&observed);
        let protect = command(["protect", first]);
        plan.warn(
            WarningReason::NotEnforced,
            Message::from(format!("{hosts} only observed, so all ports stay open until: ")).then(protect),
        );
    }

    warn_of_disarmed(names_with(|host| host.is_disarmed).into_iter(), plan);

    let without_ipv6 = names_with(|host| host.settings.lacks_ipv6);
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

#[cfg(test)]
mod tests {
    use appliance_resources::Unknown;
    use serde_json::{Value, json};

    use super::*;

    fn configuration(name: &str, spec: &Value) -> AnyResource {
        let kind = Kind::FelixConfiguration;
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": {"name": name}, "spec": spec});
        AnyResource::from_value(object, Unknown::Refuse).unwrap()
    }

    #[test]
    fn settings_are_those_of_a_whole_merge() {
        let ssh = json!([{"protocol": "TCP", "port": 2222}]);
        let objects = [
            configuration("default", &json!({"interfacePrefix": "veth"})),
            configuration(
                "rack",
                &json!({"nodeSelector": "has(rack)", "ipv6Support": false, "failsafeInboundHostPorts": ssh}),
            ),
            configuration("node.empty", &json!({"interfacePrefix": "", "failsafeInboundHostPorts": []})),
            configuration("node.own", &json!({"interfacePrefix": "tap", "ipv6Support": true})),
        ];
        let named = objects.iter().map(|object| (object.meta().name.as_str(), object)).collect_map();
        let mut shared = SharedConfigurations::among(&named);

        let in_rack = Labels::from([("rack".to_owned(), "r1".to_owned())]);
        for node in ["empty", "own", "plain"] {
            for labels in [&Labels::new(), &in_rack] {
                let own = named.get(format!("node.{node}").as_str()).copied().and_then(as_configuration);
                let whole = for_node(node, labels, objects.iter().filter_map(as_configuration)).spec;

                let settings = Settings::new(own, shared.of_node(node, labels));
                assert_eq!(settings, Settings::new(None, &whole), "{node} with {labels:?}");
            }
        }
        assert_eq!(shared.merged.len(), 2, "one merge for the rack, and one for the other hosts");
    }
}
