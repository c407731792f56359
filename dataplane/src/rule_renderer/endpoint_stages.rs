//! Decides which endpoints need a chain in which stage. A stage is a place on the path of a packet at which policy applies, such as `input`
//! or `pre-dnat`.
//!
//! A *staged* policy has nothing to do with stages: it is Calico's name for a policy that is not enforced, and whose packets are only
//! counted.

use appliance_resources::packet::stage::{AtTheEnd, EndpointKind, Stage};
use appliance_resources::{Kind, ResourceKey};

use crate::policy::desired::{Endpoint, EndpointTier, Structure};

/// The stages in which any endpoint has a chain.
pub(super) fn used(structure: &Structure) -> Vec<Stage> {
    let is_used =
        |stage: &Stage| structure.endpoints.iter().any(|(key, endpoint)| exists(*stage, key, endpoint));
    Stage::ALL.into_iter().filter(is_used).collect()
}

/// The endpoint with this key, if it has a chain in this stage.
pub(super) fn find<'a>(structure: &'a Structure, stage: Stage, key: &ResourceKey) -> Option<&'a Endpoint> {
    structure.endpoints.get(key).filter(|endpoint| exists(stage, key, endpoint))
}

/// Whether an endpoint has a chain in this stage. In a stage that passes undecided packets on, it has one only if a policy applies to it
/// there.
pub(super) fn exists(stage: Stage, key: &ResourceKey, endpoint: &Endpoint) -> bool {
    let kind = match stage.info().endpoint {
        EndpointKind::Host => Kind::HostEndpoint,
        EndpointKind::Workload => Kind::WorkloadEndpoint,
    };
    key.kind == kind
        && (decides(stage, endpoint) || has_policy(endpoint.staged.get(&stage.info().policies), stage))
}

/// Whether the chain of an endpoint can decide about a packet. Otherwise it only counts packets for staged policies.
pub(super) fn decides(stage: Stage, endpoint: &Endpoint) -> bool {
    stage.info().end != AtTheEnd::NextStage || has_policy(endpoint.tiers.get(&stage.info().policies), stage)
}

fn has_policy(tiers: Option<&Vec<EndpointTier>>, stage: Stage) -> bool {
    let direction = stage.info().direction();
    tiers.into_iter().flatten().any(|tier| !tier.policies(direction).is_empty())
}
