//! Parses policies and profiles, and finds the endpoints of this node that each policy selects.
//!
//! A policy is parsed when it changes, not when it is used. A policy that cannot be enforced is kept, so that the
//! endpoints it selects can be denied. If its selector cannot be parsed, it could stand for every endpoint.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::stage::PolicyClass;
use appliance_resources::{
    AnyResource, Labels, PolicySpec, PolicyType, Profile, ResourceKey, Rule, Selector,
    kinds::policy_spec::DEFAULT_TIER,
};

use crate::policy::desired::{Rules, SetId};
use crate::policy::effective_labels::{labels_of, profiles_of};
use crate::policy::label_index::LabelIndex;
use crate::policy::rule_scanner::{ScanError, SetSpec, policy_selector, scan};

/// A parsed policy.
#[derive(Clone, Debug)]
pub(crate) struct Policy {
    pub(crate) key: ResourceKey,
    pub(crate) tier: String,
    pub(crate) order: Option<f64>,
    /// The classes to which it belongs.
    pub(crate) classes: Vec<PolicyClass>,
    pub(crate) applies_on_forward: bool,
    /// Whether it applies to incoming packets.
    pub(crate) ingress: bool,
    /// Whether it applies to outgoing packets.
    pub(crate) egress: bool,
    pub(crate) prepared: Prepared,
}

/// The rules of a policy or profile, or the reason why they cannot be enforced.
#[derive(Clone, Debug)]
pub(crate) enum Prepared {
    Ready {
        rules: Arc<Rules>,
        sets: BTreeMap<SetId, SetSpec>,
    },
    /// It is valid, but this version cannot enforce it.
    Unsupported {
        reason: String,
    },
    /// It is invalid.
    Invalid {
        reason: String,
    },
}

impl Prepared {
    /// Whether a rule has a selector for an object with these labels.
    pub(crate) fn selects_addresses_of(&self, labels: &Labels) -> bool {
        let Prepared::Ready { sets, .. } = self else { return false };
        sets.values().any(|set| set.selector().matches(labels))
    }

    /// Why the rules cannot be enforced, if so.
    pub(crate) fn problem(&self) -> Option<&str> {
        match self {
            Prepared::Ready { .. } => None,
            Prepared::Unsupported { reason } | Prepared::Invalid { reason } => Some(reason),
        }
    }
}

/// All policies, matched against the endpoints of this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivePolicies {
    index: LabelIndex<ResourceKey, ResourceKey>,
    policies: BTreeMap<ResourceKey, Policy>,
}

impl ActivePolicies {
    /// Adds or replaces a policy. `refusal` is the validation error, if there is one.
    pub(crate) fn set_policy(&mut self, key: &ResourceKey, spec: &PolicySpec, refusal: Option<&str>) {
        // Other staged actions have no rules, or are suggestions of other programs.
        if key.kind.enforced_kind().is_some() && !matches!(spec.staged_action.as_str(), "" | "Set") {
            return self.remove_policy(key);
        }
        let selector = policy_selector(spec, key.namespace.as_deref());
        let mut policy = prepare_policy(key, spec, refusal);
        if let (Err(error), None) = (&selector, refusal) {
            policy.prepared = Prepared::Unsupported { reason: error.to_string() };
        }
        // A selector with an error could stand for every endpoint of the policy's namespace.
        let selector =
            selector.or_else(|_| policy_selector(&PolicySpec::default(), key.namespace.as_deref()));
        self.index.set_selector(key.clone(), selector.unwrap_or_else(|_| Selector::all()));
        self.policies.insert(key.clone(), policy);
    }

    /// Removes a policy.
    pub(crate) fn remove_policy(&mut self, key: &ResourceKey) {
        self.index.remove_selector(key);
        self.policies.remove(key);
    }

    /// Adds, replaces or removes an endpoint of this node.
    pub(crate) fn on_endpoint(&mut self, key: &ResourceKey, endpoint: Option<&AnyResource>) {
        match endpoint {
            Some(endpoint) => {
                self.index.set_item(key.clone(), labels_of(endpoint), profiles_of(endpoint));
            }
            None => {
                self.index.remove_item(key);
            }
        }
    }

    /// Sets the labels that endpoints inherit from a profile.
    pub(crate) fn on_profile_labels(&mut self, name: &str, labels: Labels) {
        self.index.set_parent(name, labels);
    }

    /// The policies that select an endpoint, in order of their keys.
    pub(crate) fn selecting(&self, endpoint: &ResourceKey) -> Vec<&Policy> {
        self.index.matched_by(endpoint).filter_map(|key| self.policies.get(key)).collect()
    }

    /// Valid policies that cannot be enforced, with the reason.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (&ResourceKey, &str)> {
        self.policies.values().filter_map(|policy| match &policy.prepared {
            Prepared::Unsupported { reason } => Some((&policy.key, reason.as_str())),
            Prepared::Ready { .. } | Prepared::Invalid { .. } => None,
        })
    }
}

fn prepare_policy(key: &ResourceKey, spec: &PolicySpec, refusal: Option<&str>) -> Policy {
    // Stored policies always have types; without them a policy applies to both directions.
    let applies_to = |direction| spec.types.is_empty() || spec.types.contains(&direction);
    let tier = if spec.tier.is_empty() { DEFAULT_TIER.to_owned() } else { spec.tier.clone() };
    let prepared = match refusal {
        Some(reason) => Prepared::Invalid { reason: reason.to_owned() },
        None => prepare(tier.clone(), key.namespace.as_deref(), &spec.ingress, &spec.egress),
    };
    Policy {
        key: key.clone(),
        tier,
        order: spec.order,
        classes: PolicyClass::ALL.into_iter().filter(|class| class.contains(spec)).collect(),
        applies_on_forward: spec.apply_on_forward,
        ingress: applies_to(PolicyType::Ingress),
        egress: applies_to(PolicyType::Egress),
        prepared,
    }
}

/// Parses the rules of a profile.
pub(crate) fn prepare_profile(profile: &Profile) -> Prepared {
    prepare("profile".to_owned(), None, &profile.spec.ingress, &profile.spec.egress)
}

/// Parses the rules of a policy or profile.
pub(crate) fn prepare(tier: String, namespace: Option<&str>, ingress: &[Rule], egress: &[Rule]) -> Prepared {
    let mut sets = BTreeMap::new();
    let mut scanned = |direction: &str, rules| {
        scan(rules, namespace, &mut sets)
            .map_err(|(index, error): (usize, ScanError)| format!("spec.{direction}[{index}]: {error}"))
    };
    let (ingress, egress) = (scanned("ingress", ingress), scanned("egress", egress));
    match (ingress, egress) {
        (Ok(ingress), Ok(egress)) => {
            Prepared::Ready { rules: Arc::new(Rules { tier, ingress, egress }), sets }
        }
        (Err(reason), _) | (_, Err(reason)) => Prepared::Unsupported { reason },
    }
}
