//! Which endpoints have a chain in which stage.

use appliance_resources::stage::{AtTheEnd, EndpointKind, Stage};
use appliance_resources::{Kind, ResourceKey};

use crate::policy::desired::{Endpoint, EndpointTier};
use crate::rule_renderer::Table;

/// Whether an endpoint has a chain in this stage. A stage that decides only by rules needs a policy.
pub(crate) fn exists(table: &Table<'_>, stage: Stage, key: &ResourceKey) -> bool {
    let kind = match stage.info().endpoint {
        EndpointKind::Host => Kind::HostEndpoint,
        EndpointKind::Workload => Kind::WorkloadEndpoint,
    };
    let has_staged = |endpoint: &Endpoint| has_policy(endpoint.staged.get(&stage.info().policies), stage);
    let endpoint = || table.structure.endpoints.get(key);
    key.kind == kind && (decides(table, stage, key) || endpoint().is_some_and(has_staged))
}

/// Whether the chain of an endpoint can decide about a packet. Otherwise it only counts packets for staged policies.
pub(crate) fn decides(table: &Table<'_>, stage: Stage, key: &ResourceKey) -> bool {
    let endpoint = || table.structure.endpoints.get(key);
    let has_policy = |endpoint: &Endpoint| has_policy(endpoint.tiers.get(&stage.info().policies), stage);
    stage.info().end != AtTheEnd::NextStage || endpoint().is_some_and(has_policy)
}

fn has_policy(tiers: Option<&Vec<EndpointTier>>, stage: Stage) -> bool {
    let direction = stage.info().direction();
    tiers.into_iter().flatten().any(|tier| !tier.policies(direction).is_empty())
}
