//! Lists the tiers and policies that the packets of each endpoint meet, in the order of evaluation. The list is part of a host's exposure
//! in the API, so that a client can draw it.

use appliance_resources::packet::origin::Reference;
use appliance_resources::packet::stage::{AtTheEnd, Stage};
use appliance_resources::{Kind, TierAction};
use serde::{Deserialize, Serialize};

use super::Evaluator;
use super::endpoint::Endpoint;
use super::open_ports::{FROM_HOST, TO_HOST};

/// Upper limit for the endpoints of a host, and for the policies of a tier.
const LISTED_MAX: usize = 20;

/// The tiers of one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointTiers {
    /// The HostEndpoint or WorkloadEndpoint.
    pub endpoint: Reference,
    /// The tiers for incoming packets.
    pub ingress: TierOrder,
    /// The tiers for outgoing packets.
    pub egress: TierOrder,
}

/// The tiers for one direction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TierOrder {
    /// The tiers that a packet meets if no rule matches it.
    pub reached: Vec<ListedTier>,
    /// The last of these tiers, if it denies such a packet. Otherwise the profiles decide.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denying_tier: Option<String>,
    /// The later tiers, to which only a Pass rule leads.
    pub after_pass: Vec<ListedTier>,
    /// Whether the endpoint is only observed: its policy is evaluated, but no packet is denied.
    pub is_observed: bool,
}

/// A tier in one stage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListedTier {
    /// Its name.
    pub name: String,
    /// Its policies that select the endpoint, up to `LISTED_MAX`.
    pub policies: Vec<Reference>,
    /// How many further policies select the endpoint.
    pub more_policies: usize,
}

impl Evaluator {
    /// The tiers of each endpoint of the host, for at most `LISTED_MAX` endpoints.
    pub(crate) fn endpoint_tiers(&self) -> Vec<EndpointTiers> {
        let tiers = |endpoint: &Endpoint| {
            let (ingress, egress): (&[Stage], &[Stage]) = match endpoint.key.kind {
                Kind::HostEndpoint => (&TO_HOST, &FROM_HOST),
                _ => (&[Stage::WorkloadIngress], &[Stage::WorkloadEgress]),
            };
            EndpointTiers {
                endpoint: (&endpoint.key).into(),
                ingress: order(endpoint, ingress),
                egress: order(endpoint, egress),
            }
        };
        self.endpoints.values().take(LISTED_MAX).map(tiers).collect()
    }
}

fn order(endpoint: &Endpoint, stages: &[Stage]) -> TierOrder {
    let mut order = TierOrder { is_observed: endpoint.is_observed, ..TierOrder::default() };
    for stage in stages {
        for tier in endpoint.tiers.get(stage).into_iter().flatten() {
            let listed = ListedTier {
                name: tier.name.to_string(),
                policies: tier.policies.iter().take(LISTED_MAX).map(|policy| (&policy.key).into()).collect(),
                more_policies: tier.policies.len().saturating_sub(LISTED_MAX),
            };
            if order.denying_tier.is_some() {
                order.after_pass.push(listed);
                continue;
            }
            if stage.info().end != AtTheEnd::NextStage && tier.default_action == TierAction::Deny {
                order.denying_tier = Some(listed.name.clone());
            }
            order.reached.push(listed);
        }
    }
    order
}
