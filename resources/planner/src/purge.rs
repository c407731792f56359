//! `member remove --purge`: the objects that belong to one host alone.
//!
//! Rules of other hosts stay even if they name this host, because the end of a `deny` would open those hosts.

use std::collections::BTreeSet;

use appliance_resources::blocks::only_host;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::{AnyResource, Kind};

use crate::nat::rule::NatRule;
use crate::peers::Peers;
use crate::plan::ObjectPlan;
use crate::rule::id::RuleId;
use crate::source::{PlanError, Source};

/// The kinds that can belong to a host.
const KINDS: [Kind; 8] = [
    Kind::HostEndpoint,
    Kind::WorkloadEndpoint,
    Kind::FelixConfiguration,
    Kind::GlobalNetworkPolicy,
    Kind::NatPolicy,
    Kind::GlobalNetworkSet,
    Kind::ListSource,
    Kind::Node,
];

/// Plans the deletion of the labels, the protection and the own rules of these hosts.
pub fn plan(source: &dyn Source, hosts: &BTreeSet<String>) -> Result<ObjectPlan, PlanError> {
    let mut plan = ObjectPlan::default();
    for_each_object(source, hosts, &mut |_, object| plan.delete(object))?;

    Ok(plan)
}

/// Calls `visit` for each object that [`plan`] deletes, with the name of its host.
pub fn for_each_object(
    source: &dyn Source,
    hosts: &BTreeSet<String>,
    visit: &mut dyn FnMut(String, &AnyResource),
) -> Result<(), PlanError> {
    for kind in KINDS {
        for object in source.list(kind, "")? {
            if let Some(host) = owner(&object).filter(|host| hosts.contains(host)) {
                visit(host, &object);
            }
        }
    }
    Ok(())
}

/// The host to which an object belongs alone.
fn owner(object: &AnyResource) -> Option<String> {
    let only_host_of = |peers: Peers| {
        let name = peers.names.first()?.clone();
        (peers == Peers::host(name.clone())).then_some(name)
    };

    match object {
        AnyResource::Node(node) => Some(node.metadata.name.clone()),
        AnyResource::HostEndpoint(endpoint) => Some(endpoint.spec.node.clone()),
        AnyResource::WorkloadEndpoint(endpoint) => Some(endpoint.spec.node.clone()),
        AnyResource::FelixConfiguration(_) => object.meta().name.strip_prefix(NODE_PREFIX).map(str::to_owned),
        AnyResource::GlobalNetworkPolicy(_) => only_host_of(RuleId::of_unedited(object)?.own),
        AnyResource::NatPolicy(_) => only_host_of(NatRule::of(object)?.at),
        _ => only_host(object.meta()).cloned(),
    }
}
