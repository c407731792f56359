//! Plans the protection of a host where no user runs `protect`: in a join, after a restore, and when its SSH server has moved.

use std::collections::BTreeSet;

use appliance_resources::expiry::Time;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::protection::{
    self, FORWARD, Forwarding, HostSettings, OUTGOING, Opening, PROTECTED, SSH_PORT, Ssh,
};
use appliance_resources::{
    FelixConfiguration, HostEndpoint, KeptProtection, Kind, Node, ProtoPort, ProtocolName, ResourceKey,
};

use crate::plan::ObjectPlan;
use crate::protect::{Protect, SshSearch, Stored};
use crate::rule::ssh_move;
use crate::source::{PlanError, Source, as_configuration, as_endpoint};

/// Plans the objects of a host that joins with this protection in its token. `node` is used if the cluster has none for the host.
///
/// A host that joins again keeps its other labels and its restrictions, as with a second `protect`.
pub fn join(
    source: &dyn Source,
    node: Node,
    mut protect: Protect,
    ssh_ports: &BTreeSet<u16>,
    now: Time,
) -> Result<ObjectPlan, PlanError> {
    let host = node.metadata.name.clone();

    // Nobody watches the join, so the ports that the host has found stay open beside those of the token.
    protect.has_found_ports = protect.searches_ssh();
    protect.ssh_ports.extend(ssh_ports);

    let mut plan = plan_unattended(source, node, &mut protect)?;
    protect.plan_allowed(source, &mut plan, &host, now)?;
    Ok(plan)
}

/// Writes the protection of a host back into a cluster that has lost it, for example after a restore. `kept` is what the host still
/// enforces.
///
/// If the cluster still has the host's endpoint, its labels stay. Then only those settings are restored without which the host would be
/// more open, or its SSH server unreachable.
pub fn protect_again(
    source: &dyn Source,
    node: Node,
    kept: &KeptProtection,
) -> Result<ObjectPlan, PlanError> {
    let host = &node.metadata.name;
    let stored = Stored::read(source)?;
    let closes_host = |endpoint: &&HostEndpoint| {
        let covers = endpoint.metadata.name == kept.endpoint || endpoint.spec.interface_name == ANY_INTERFACE;
        endpoint.spec.node == *host && covers && !endpoint.is_observed()
    };
    let endpoint = stored.endpoints.iter().filter_map(as_endpoint).find(closes_host);
    if endpoint.is_some_and(|endpoint| !protection::is_own_endpoint(endpoint)) {
        return Ok(ObjectPlan::default());
    }

    let mut labels = kept.labels.clone();
    labels.retain(|key, value| match endpoint {
        _ if key == FORWARD => false,
        Some(_) => key == OUTGOING && value == "closed",
        None => protection::check_label(key, value).is_ok(),
    });

    // The record of an older release has the labels of the endpoint, but none for its open forwarding.
    let is_old_record = kept.labels.contains_key(PROTECTED);
    let forwarding = Forwarding::chosen(&kept.labels).or(is_old_record.then_some(Forwarding::Open));
    let is_missing = |kept: &Forwarding| endpoint.is_none_or(|stored| *kept > Forwarding::of(stored));

    let ssh = stored.configuration(host).map(Ssh::of).unwrap_or_default();
    let kept_clients = kept.ssh_from.iter().filter_map(|text| text.parse().ok());
    let mut protect = Protect {
        labels,
        forwarding: forwarding.filter(is_missing),
        ssh_ports: ssh.ports.iter().chain(&kept.ssh_ports).copied().collect(),
        has_found_ports: ssh.follows,
        ssh_from: ssh.from.is_empty().then(|| kept_clients.collect()),
        ssh_on: ssh.on.is_empty().then(|| kept.ssh_on.clone()),
        guests: endpoint.is_none().then(|| kept.guests.clone()),
        ..Protect::default()
    };
    plan_unattended(source, node, &mut protect)
}

/// Plans the migration of an endpoint that an older release has written. It closes all openings except those in `kept`.
///
/// That release has not recorded whether a user has named the SSH ports. They follow the server if they are those that the host has found.
pub fn migrate(
    source: &dyn Source,
    host: &str,
    kept: &BTreeSet<Opening>,
    found_ssh_ports: &BTreeSet<u16>,
) -> Result<ObjectPlan, PlanError> {
    let mut plan = ObjectPlan::default();
    let stored = source.get(&protection::endpoint_key(host))?;

    if let Some(endpoint) = stored.as_ref().and_then(as_endpoint).filter(|own| !protection::is_migrated(own))
    {
        let mut migrated = endpoint.clone();
        Opening::close_except(&mut migrated, kept);
        plan.put(migrated.into(), stored.as_ref());

        let configuration = source.get(&protection::configuration_key(host))?;
        if let Some(own) = configuration.as_ref().and_then(as_configuration)
            && !found_ssh_ports.is_empty()
            && Ssh::of(own).ports == *found_ssh_ports
        {
            let mut following = own.clone();
            Ssh::start_following(&mut following);
            plan.put(following.into(), configuration.as_ref());
        }
    }
    Ok(plan)
}

/// Plans a protection for which the host is not asked, and which has neither a preview nor a trial.
fn plan_unattended(source: &dyn Source, node: Node, protect: &mut Protect) -> Result<ObjectPlan, PlanError> {
    let stored = Stored::read(source)?;
    let host = node.metadata.name.clone();
    let old = source.get(&ResourceKey::global(Kind::Node, &host))?;
    let mut node = old.clone().unwrap_or_else(|| node.into());
    node.meta_mut().labels.extend(protect.labels.clone());

    protect.is_join = true;
    // A host without an SSH server reports no ports.
    if protect.ssh_ports.is_empty() {
        protect.ssh_ports = stored.configuration(&host).map(Ssh::of).unwrap_or_default().ports;
        protect.ssh_ports.insert(SSH_PORT);
    }

    let mut plan = ObjectPlan::default();
    protect.plan_host(
        source,
        &stored,
        &mut plan,
        &host,
        node.meta().labels.clone(),
        &SshSearch::default(),
    )?;
    plan.put(node, old.as_ref());
    stored.plan_shared(source, &mut plan)?;
    Ok(plan)
}

/// Plans more SSH ports for a protected host that joins again. They are open to the same clients as the others.
pub fn add_ssh_ports(
    source: &dyn Source,
    host: &str,
    ports: &BTreeSet<u16>,
) -> Result<ObjectPlan, PlanError> {
    let (stored, mut plan) = (Stored::read(source)?, ObjectPlan::default());
    let node = source.get(&ResourceKey::global(Kind::Node, host))?;
    let (Some(own), Some(node)) = (stored.configuration(host), node) else { return Ok(plan) };

    let mut ssh = Ssh::of(own);
    ssh.ports.extend(ports);

    let configuration = protection::configuration(host, &node.meta().labels, &stored.configurations, &ssh);
    plan.put(configuration.into(), Some(&own.clone().into()));
    stored.depend_on_shared_settings(source, &mut plan);
    Ok(plan)
}

/// Plans the move of a host's SSH to the ports at which its server listens now.
pub fn follow_ssh(source: &dyn Source, host: &str, ports: &BTreeSet<u16>) -> Result<ObjectPlan, PlanError> {
    let (stored, mut plan) = (Stored::read(source)?, ObjectPlan::default());
    let has_moved = |own: &&FelixConfiguration| {
        let ssh = Ssh::of(own);
        !ssh.ports.is_empty() && !ports.is_empty() && ssh.ports != *ports
    };
    let Some(own) = stored.configuration(host).filter(has_moved) else { return Ok(plan) };

    let endpoint = source.get(&protection::endpoint_key(host))?;
    let failsafes = inbound_failsafes(source, &stored, host)?;

    plan.put(protection::with_ssh_at(own.clone(), failsafes, ports).into(), Some(&own.clone().into()));
    if let Some(endpoint) = &endpoint {
        ssh_move::move_rules(source, &mut plan, host, &endpoint.meta().labels, &Ssh::of(own).ports, ports)?;
    }
    stored.depend_on_shared_settings(source, &mut plan);
    Ok(plan)
}

/// The options with which one rule admits the present clients of a host's SSH to new `ports`. `None` if the host admits no other machine,
/// or if an administrator has written failsafe ports that one rule cannot express.
pub fn ssh_at(source: &dyn Source, host: &str, ports: BTreeSet<u16>) -> Result<Option<Ssh>, PlanError> {
    let stored = Stored::read(source)?;
    let present_port = stored.configuration(host).and_then(|own| Ssh::of(own).ports.pop_first());

    let failsafes = inbound_failsafes(source, &stored, host)?.into_iter();
    let of_ssh =
        failsafes.filter(|open| open.protocol == ProtocolName::Tcp && Some(open.port) == present_port);
    let pairs = BTreeSet::from_iter(of_ssh.map(|open| (open.net, open.interface)));
    let (nets, interfaces): (BTreeSet<_>, BTreeSet<_>) = pairs.iter().cloned().unzip();
    let is_one_rule = !pairs.is_empty() && pairs.len() == nets.len() * interfaces.len();

    // An entry without a value admits all.
    let values =
        |all: BTreeSet<Option<String>>| all.into_iter().collect::<Option<Vec<_>>>().unwrap_or_default();
    let ssh = Ssh { ports, from: values(nets), on: values(interfaces), follows: false };
    Ok((is_one_rule && !ssh.is_left_to_rules()).then_some(ssh))
}

/// The failsafe ports that a protected host has now, with those that it has inherited.
fn inbound_failsafes(source: &dyn Source, stored: &Stored, host: &str) -> Result<Vec<ProtoPort>, PlanError> {
    let node = source.get(&ResourceKey::global(Kind::Node, host))?;
    let labels = node.map(|node| node.meta().labels.clone()).unwrap_or_default();
    let endpoint = source.get(&protection::endpoint_key(host))?;
    let scope = endpoint.as_ref().and_then(protection::own_scope).unwrap_or_default();

    let settings = HostSettings::new(host, &labels, &stored.configurations, Some(&scope));
    Ok(settings.configuration.spec.failsafe_inbound_host_ports.unwrap_or_default())
}
