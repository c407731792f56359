//! The part of the preparation that all hosts share: the order of the policies, their selectors and their rules.

use std::{
    cmp::Ordering,
    sync::{Arc, OnceLock},
};

use super::{
    members::Members,
    objects::{AllLabels, Changes, Objects},
    policies::Rules,
    selectors::policy_selector,
};
use crate::{AnyResource, Kind, ResourceKey, Selector, TierAction, stage::Stage};

/// The policies that are enforced.
const POLICY_KINDS: [Kind; 2] = [Kind::GlobalNetworkPolicy, Kind::NetworkPolicy];

/// The objects of a cluster at one revision.
#[derive(Default)]
pub(crate) struct ClusterPolicy {
    pub(crate) objects: Objects,
    pub(super) members: Arc<Members>,
    /// All policies in the order of their evaluation.
    pub(super) policies: Vec<Arc<TieredPolicy>>,
}

/// A policy with its tier.
pub(super) struct TieredPolicy {
    /// The stages where it applies.
    pub(super) stages: Vec<Stage>,
    pub(super) apply_on_forward: bool,
    pub(super) tier: Arc<str>,
    pub(super) default_action: TierAction,
    key: ResourceKey,
    /// `None` if the tier does not exist.
    tier_order: Option<f64>,
    order: Option<f64>,
    /// Name, namespace and kind decide between equal orders, as in Calico.
    id: String,
    /// `None` if the selector has an error.
    selector: Option<Selector>,
    /// Prepared for the first endpoint that needs them.
    rules: OnceLock<Result<Arc<Rules>, ResourceKey>>,
}

impl ClusterPolicy {
    /// The state after a change. If only policies change, all other policies stay prepared.
    pub(crate) fn with_changes(&self, changes: Changes) -> ClusterPolicy {
        let changed: Vec<ResourceKey> = changes.keys().cloned().collect();
        let mut objects = self.objects.clone();
        objects.change(changes);
        let prepare = |key| TieredPolicy::new(key, &objects).map(Arc::new);
        let (members, mut policies): (_, Vec<_>) = if changed.iter().any(affects_other_policies) {
            let all = POLICY_KINDS.into_iter().flat_map(|kind| objects.of_kind(kind));
            (Arc::new(Members::new(&objects)), all.filter_map(|(key, _)| prepare(key)).collect())
        } else {
            self.members.remove_unused();
            let kept = self.policies.iter().filter(|policy| changed.binary_search(&policy.key).is_err());
            (Arc::clone(&self.members), kept.cloned().chain(changed.iter().filter_map(prepare)).collect())
        };
        policies.sort_by(|left, right| left.compare(right));
        ClusterPolicy { objects, members, policies }
    }

    /// Prepares the rules of all policies now, and not for the first endpoint that needs them.
    pub(crate) fn prepare_rules(&self) {
        for policy in &self.policies {
            self.rules(policy);
        }
    }

    /// The rules of a policy. The error is the key of an object that cannot be used.
    pub(super) fn rules<'p>(&self, policy: &'p TieredPolicy) -> &'p Result<Arc<Rules>, ResourceKey> {
        policy.rules.get_or_init(|| {
            let key = &policy.key;
            self.objects.check([key.clone(), ResourceKey::global(Kind::Tier, &*policy.tier)])?;
            let spec = self.objects.get(key).and_then(AnyResource::policy).ok_or_else(|| key.clone())?;
            let rules = Rules::new(key, &spec.ingress, &spec.egress, &self.members)?;
            Ok(Arc::new(Rules { order: spec.order, ..rules }))
        })
    }
}

/// Whether the prepared form of a policy can depend on this object.
fn affects_other_policies(key: &ResourceKey) -> bool {
    let is_unrelated = matches!(key.kind, Kind::FelixConfiguration | Kind::Node | Kind::PolicyTest);
    !is_unrelated && !POLICY_KINDS.contains(&key.kind)
}

impl TieredPolicy {
    /// `None` if the object does not exist, or is no policy.
    fn new(key: &ResourceKey, objects: &Objects) -> Option<TieredPolicy> {
        let spec = objects.get(key)?.policy()?;
        let (tier_order, default_action) = objects.tier(&spec.tier).unzip();
        let applies = |stage: &Stage| {
            let info = stage.info();
            (spec.types.is_empty() || spec.types.contains(&info.direction())) && info.policies.contains(spec)
        };
        Some(TieredPolicy {
            stages: Stage::ALL.into_iter().filter(applies).collect(),
            apply_on_forward: spec.apply_on_forward,
            tier: spec.tier.as_str().into(),
            default_action: default_action.unwrap_or(TierAction::Deny),
            key: key.clone(),
            tier_order,
            order: spec.order,
            id: format!("{}/{}/{}", key.name, key.namespace.as_deref().unwrap_or_default(), key.kind),
            selector: policy_selector(spec, key.namespace.as_deref()).ok(),
            rules: OnceLock::new(),
        })
    }

    /// Whether the policy applies to an endpoint. A selector with an error could stand for every endpoint.
    pub(super) fn selects(&self, labels: &AllLabels<'_>) -> bool {
        self.selector
            .as_ref()
            .is_none_or(|selector| selector.matches_with(&|label| labels.get(label).copied()))
    }

    /// Policies whose tier does not exist are the last.
    fn compare(&self, other: &TieredPolicy) -> Ordering {
        // The sum makes 0 of -0, which is a different number for `total_cmp`.
        let number = |order: Option<f64>| order.unwrap_or(f64::INFINITY) + 0.0;
        (number(self.tier_order).total_cmp(&number(other.tier_order)))
            .then_with(|| self.tier.cmp(&other.tier))
            .then_with(|| number(self.order).total_cmp(&number(other.order)))
            .then_with(|| self.id.cmp(&other.id))
    }
}
