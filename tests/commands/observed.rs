//! What the hosts of the real cluster enforce, and its comparison with the model.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;

use appliance_analysis::evaluator::{Evaluator, Host};
use appliance_resources::expiry::Time;
use appliance_resources::host::sites::SET_PREFIX;
use appliance_resources::node_configuration::for_node;
use appliance_resources::packet::{Packet, Path, TCP};
use appliance_resources::protection::{COMMAND, endpoint_key};
use appliance_resources::rule::domain::AddressNames;
use appliance_resources::rule::verdict::Verdict::Allow;
use appliance_resources::{AnyResource, FelixConfigurationSpec, Kind, ResourceKey};

use crate::cluster::{Cluster, Objects};
use crate::model::{FORWARD, Fact, HOURS, Labels, Model, OUTGOING, ROLE, Subject, labels};
use crate::step::{HOSTS, Machine, OFFICE, PUBLIC, STRANGER, Way, address, domain};
use crate::verdicts::{Probe, Verdict};

/// Compares verdicts, options and labels. So it finds each change that no command has named.
pub(crate) fn compare(cluster: &Cluster, model: &Model) -> Result<(), String> {
    let stored = cluster.stored();
    for host in HOSTS {
        let node = stored.get(&ResourceKey::global(Kind::Node, host));
        equal_labels(&format!("the Node {host}"), node, model.nodes.get(host))?;
    }
    compare_policy(cluster, model)
}

/// The same without the labels of the Nodes.
pub(crate) fn compare_policy(cluster: &Cluster, model: &Model) -> Result<(), String> {
    let (stored, facts, now) = (cluster.stored(), model.in_force(), Time::from(cluster.now));
    let objects = cluster.in_force(stored.clone());
    equal("whether a trial is open", cluster.trial().is_some(), model.trial.is_some())?;
    for host in HOSTS {
        equal_labels(
            &format!("the protection of {host}"),
            objects.get(&endpoint_key(host)),
            labels(&facts, host),
        )?;
    }
    let rules =
        |facts| model.rules(facts).into_iter().map(|(rule, option)| (rule.to_string(), option)).collect();
    equal("the rules with their options", options(&objects, now), rules(&facts))?;
    // Two commands at the same time can differ in their orders only by what remains when a timed rule has ended.
    let permanent = facts.iter().filter_map(|fact| match fact {
        (Subject::Rule(rule), Fact::Hours(hours)) => Some((rule.to_string(), *hours.get(&(HOURS - 1))?)),
        _ => None,
    });
    equal("the permanent rules", options(&objects, Time(u64::MAX)), permanent.collect())?;
    equal("the stored rules", options(&stored, now), rules(&model.stored))?;
    // A site on trial keeps its first addresses, which the model does not remember.
    let has_site_on_trial =
        objects.iter().any(|(key, set)| key.name.starts_with(SET_PREFIX) && stored.get(key) != Some(set));
    for probes in model.probes().chunk_by(|one, next| one.host == next.host) {
        let mut objects = objects.clone();
        if probes[0].host == HOSTS[0] {
            objects.extend(cluster.local());
        }
        for (probe, found) in probes.iter().zip(verdicts(&objects, now, probes)) {
            if has_site_on_trial && ![OFFICE, STRANGER].contains(&probe.other) {
                continue;
            }
            equal(probe, found, model.decide(&facts, *probe).0)?;
        }
    }
    Ok(())
}

/// The settings that each host enforces. The model does not know them.
pub(crate) fn settings(cluster: &Cluster) -> BTreeMap<Machine, FelixConfigurationSpec> {
    let objects = cluster.in_force(cluster.stored());
    let of_host = |host| {
        let node = objects.get(&ResourceKey::global(Kind::Node, host))?;
        let configurations = objects.values().filter_map(|object| match object {
            AnyResource::FelixConfiguration(configuration) => Some(configuration),
            _ => None,
        });
        Some((host, for_node(host, &node.meta().labels, configurations).spec))
    };
    HOSTS.into_iter().filter_map(of_host).collect()
}

fn options(objects: &Objects, now: Time) -> BTreeMap<String, u32> {
    let of_policy = |policy: &AnyResource| {
        let mut options = policy.rules().map(|rule| rule.options());
        let first = options.find(|options| options.expires.is_none_or(|end| now < end))?;
        let option = first.limit.map_or(u32::from(first.rejects), |limit| limit.connections);
        Some((policy.meta().annotations.get(COMMAND)?.clone(), option))
    };
    objects.values().filter_map(of_policy).collect()
}

/// The verdicts for some probes of one host.
fn verdicts(objects: &Objects, now: Time, probes: &[Probe]) -> Vec<Verdict> {
    let name = probes[0].host;
    let interfaces = [(PUBLIC.to_owned(), vec![address(name)])].into();
    let evaluator =
        Evaluator::at(now, Host { name: name.to_owned(), interfaces, ..Host::default() }, objects.values());
    let passes = |evaluator: &Evaluator| -> Vec<bool> {
        probes.iter().map(|probe| evaluator.verdict(&packet(probe)) == Allow).collect()
    };
    let (first, many) = (passes(&evaluator), passes(&evaluator.over_limits()));
    let verdict = |passed| match passed {
        (false, _) => Verdict::Closed,
        (true, false) => Verdict::Limited,
        (true, true) => Verdict::Open,
    };
    first.into_iter().zip(many).map(verdict).collect()
}

fn packet(probe: &Probe) -> Packet {
    let (path, client, server) = match probe.way {
        Way::In => (Path::In { from: probe.on.to_owned() }, probe.other, probe.host),
        Way::Out => (Path::Out { to: probe.on.to_owned() }, probe.host, probe.other),
        Way::Forwarded => {
            (Path::Through { from: probe.on.to_owned(), to: "lan".to_owned() }, probe.other, "192.168.0.2")
        }
    };
    let [source, destination] =
        [client, server].map(|machine| Vec::from_iter(domain(machine).map(str::to_owned)));
    let (client, server) =
        (SocketAddr::new(address(client), 40_000), SocketAddr::new(address(server), probe.port));
    Packet { names: AddressNames { source, destination }, ..Packet::new(path, TCP, client, server) }
}

fn equal_labels(what: &str, object: Option<&AnyResource>, expected: Option<&Labels>) -> Result<(), String> {
    let found = object
        .map(|object| [ROLE, OUTGOING, FORWARD].map(|key| object.meta().labels.get(key).map(String::as_str)));
    equal(what, found, expected.map(|labels| [ROLE, OUTGOING, FORWARD].map(|key| labels.get(key).copied())))
}

fn equal<T: PartialEq + Debug>(what: impl Debug, found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what:?}: found {found:?}, expected {expected:?}")) }
}
