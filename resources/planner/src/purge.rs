//! `member remove --purge`: the objects that belong to one host alone.
//!
//! Rules of other hosts stay even if they name this host, because the end of a `deny` would open those hosts.

use appliance_resources::blocks::only_host;
use appliance_resources::{AnyResource, Kind, protection};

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

/// Plans the deletion of the labels, the protection and the own rules of a host.
pub fn plan(source: &dyn Source, host: &str) -> Result<ObjectPlan, PlanError> {
    let mut plan = ObjectPlan::default();

    for kind in KINDS {
        for object in source.list(kind, "")?.iter().filter(|object| belongs_to(object, host)) {
            plan.delete(object);
        }
    }
    Ok(plan)
}

fn belongs_to(object: &AnyResource, host: &str) -> bool {
    let is_only_host = |peers: Peers| peers == Peers::host(host.to_owned());

    match object {
        AnyResource::Node(node) => node.metadata.name == host,
        AnyResource::HostEndpoint(endpoint) => endpoint.spec.node == host,
        AnyResource::WorkloadEndpoint(endpoint) => endpoint.spec.node == host,
        AnyResource::FelixConfiguration(_) => object.key() == protection::configuration_key(host),
        AnyResource::GlobalNetworkPolicy(_) => {
            RuleId::of_unedited(object).is_some_and(|rule| is_only_host(rule.own))
        }
        AnyResource::NatPolicy(_) => NatRule::of(object).is_some_and(|rule| is_only_host(rule.at)),
        _ => only_host(object.meta()).is_some_and(|only| only == host),
    }
}
