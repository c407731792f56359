//! Parses policies and profiles, and finds the endpoints of this node that each policy selects.
//!
//! A policy is parsed when it changes, not when it is used. A policy that cannot be enforced is kept, so that the
//! endpoints it selects can be denied. If its selector cannot be parsed, it could stand for every endpoint.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::kinds::policy_spec::DEFAULT_TIER;
use appliance_resources::stage::PolicyClass;
use appliance_resources::{
    AnyResource, Kind, Labels, PolicySpec, PolicyType, Profile, ResourceKey, Rule, Selector,
};

use crate::policy::desired::{Rules, SetId};
use crate::policy::effective_labels::{labels_of, profiles_of};
use crate::policy::label_index::LabelIndex;
use crate::policy::rule_scanner::{ScanError, SetSpec, policy_selector, scan};

/// Identifies a selector for endpoints.
pub(crate) type SelectorText = Arc<str>;

/// A parsed policy. Each change reads all that apply, so the fields for that are not behind pointers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Policy {
    pub(crate) key: Arc<ResourceKey>,
    pub(crate) selector: SelectorText,
    /// Shared with its neighbours in the same tier.
    pub(crate) tier: Arc<str>,
    pub(crate) is_staged: bool,
    pub(crate) order: Option<f64>,
    /// The classes to which it belongs.
    pub(crate) classes: [Option<PolicyClass>; PolicyClass::ALL.len()],
    pub(crate) applies_on_forward: bool,
    /// Whether it applies to incoming packets.
    pub(crate) ingress: bool,
    /// Whether it applies to outgoing packets.
    pub(crate) egress: bool,
    pub(crate) prepared: Prepared,
}

impl Policy {
    pub(crate) fn is_in(&self, class: PolicyClass) -> bool {
        self.classes.contains(&Some(class))
    }

    /// Its rules; none if it cannot be enforced.
    pub(crate) fn rules_or_none(&self) -> Arc<Rules> {
        let none =
            || Arc::new(Rules::new(Arc::clone(&self.key), self.tier.to_string(), Vec::new(), Vec::new()));
        self.prepared.rules().cloned().unwrap_or_else(none)
    }
}

/// The rules of a policy or profile, or the reason why they cannot be enforced.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Prepared {
    Ready {
        rules: Arc<Rules>,
        sets: Vec<(SetId, SetSpec)>,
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
        self.sets().iter().any(|(_, set)| set.selector().matches(labels))
    }

    /// The rules, if they can be enforced.
    pub(crate) fn rules(&self) -> Option<&Arc<Rules>> {
        if let Prepared::Ready { rules, .. } = self { Some(rules) } else { None }
    }

    /// The IP sets of the rules.
    pub(crate) fn sets(&self) -> &[(SetId, SetSpec)] {
        if let Prepared::Ready { sets, .. } = self { sets } else { &[] }
    }

    /// Why the rules cannot be enforced, if so.
    pub(crate) fn problem(&self) -> Option<&str> {
        match self {
            Prepared::Ready { .. } => None,
            Prepared::Unsupported { reason } | Prepared::Invalid { reason } => Some(reason),
        }
    }
}

/// All policies, matched against the endpoints of this node. Those with the same selector are matched together, so the memory does
/// not depend on the product of policies and endpoints.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivePolicies {
    index: LabelIndex<SelectorText, ResourceKey>,
    /// Sorted by [`by_rank`], and never empty.
    by_selector: BTreeMap<SelectorText, Vec<Arc<Policy>>>,
    policies: BTreeMap<Arc<ResourceKey>, Arc<Policy>>,
}

impl ActivePolicies {
    /// Adds or replaces a policy. `refusal` is the validation error, if there is one. Returns whether this node is concerned.
    pub(crate) fn set_policy(&mut self, key: &ResourceKey, spec: &PolicySpec, refusal: Option<&str>) -> bool {
        // Other staged actions have no rules, or are suggestions of other programs.
        if key.kind.enforced_kind().is_some() && !matches!(spec.staged_action.as_str(), "" | "Set") {
            return self.remove_policy(key);
        }
        let parsed = policy_selector(spec, key.namespace.as_deref());
        let error = parsed.as_ref().err().filter(|_| refusal.is_none()).map(ToString::to_string);
        // A selector with an error could stand for every endpoint of the policy's namespace.
        let selector = parsed.or_else(|_| policy_selector(&PolicySpec::default(), key.namespace.as_deref()));
        let selector = selector.unwrap_or_else(|_| Selector::all());
        let mut policy = prepare_policy(key, selector.to_string().into(), spec, refusal);
        if let Some(reason) = error {
            policy.prepared = Prepared::Unsupported { reason };
        }
        if self.policies.get(key).is_some_and(|known| **known == policy) {
            return false;
        }
        let was_concerned = self.remove_policy(key);
        self.index.set_selector(Arc::clone(&policy.selector), selector);
        let is_concerned = self.is_concerned(&policy);
        let sorted = self.by_selector.entry(Arc::clone(&policy.selector)).or_default();
        let place = sorted.partition_point(|other| by_rank(other, &policy).is_lt());
        if let Some(neighbour) = sorted.get(place.saturating_sub(1)) {
            policy.selector = Arc::clone(&neighbour.selector);
            if neighbour.tier == policy.tier {
                policy.tier = Arc::clone(&neighbour.tier);
            }
        }
        let policy = Arc::new(policy);
        sorted.insert(place, Arc::clone(&policy));
        self.policies.insert(Arc::clone(&policy.key), policy);
        was_concerned || is_concerned
    }

    /// Removes a policy. Returns whether this node is concerned.
    pub(crate) fn remove_policy(&mut self, key: &ResourceKey) -> bool {
        let Some(policy) = self.policies.remove(key) else { return false };
        let is_concerned = self.is_concerned(&policy);
        if let Some(sorted) = self.by_selector.get_mut(&policy.selector) {
            sorted.retain(|other| !Arc::ptr_eq(other, &policy));
            if sorted.is_empty() {
                self.by_selector.remove(&policy.selector);
                self.index.remove_selector(&policy.selector);
            }
        }
        is_concerned
    }

    /// Each node reports the policies that it cannot enforce, also those without an endpoint.
    fn is_concerned(&self, policy: &Policy) -> bool {
        policy.prepared.problem().is_some() || !self.index.items_of(&policy.selector).is_empty()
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

    /// The selectors that match an endpoint.
    pub(crate) fn selectors_of(&self, endpoint: &ResourceKey) -> Vec<&SelectorText> {
        self.index.matched_by(endpoint).collect()
    }

    /// The policies with these selectors, sorted by [`by_rank`].
    pub(crate) fn with_selectors(&self, selectors: &[&SelectorText]) -> Vec<&Policy> {
        let lists = selectors.iter().filter_map(|selector| self.by_selector.get(*selector));
        let mut policies: Vec<&Policy> = lists.flatten().map(Arc::as_ref).collect();
        if selectors.len() > 1 {
            // This sort merges the sorted lists.
            policies.sort_by(|left, right| by_rank(left, right));
        }
        policies
    }

    /// Valid policies that cannot be enforced, with the reason.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (&ResourceKey, &str)> {
        self.policies.values().filter_map(|policy| match &policy.prepared {
            Prepared::Unsupported { reason } => Some((&*policy.key, reason.as_str())),
            Prepared::Ready { .. } | Prepared::Invalid { .. } => None,
        })
    }
}

/// The order of evaluation inside a tier, as in Calico: by `order`, then by the text `name/namespace/kind`, so `x-1` comes before `x`.
pub(crate) fn by_rank(left: &Policy, right: &Policy) -> Ordering {
    fn text(policy: &Policy) -> impl Iterator<Item = u8> {
        let ResourceKey { kind, namespace, name } = &*policy.key;
        [name, "/", namespace.as_deref().unwrap_or_default(), "/", kind.name()]
            .into_iter()
            .flat_map(str::bytes)
    }
    by_order(left.order, right.order).then_with(|| text(left).cmp(text(right)))
}

/// What has no `order` is last.
pub(crate) fn by_order(left: Option<f64>, right: Option<f64>) -> Ordering {
    match (left, right) {
        // Adding 0.0 turns -0.0 into 0.0. JSON has no NaN.
        (Some(left), Some(right)) => (left + 0.0).total_cmp(&(right + 0.0)),
        (left, right) => left.is_none().cmp(&right.is_none()),
    }
}

fn prepare_policy(
    key: &ResourceKey,
    selector: SelectorText,
    spec: &PolicySpec,
    refusal: Option<&str>,
) -> Policy {
    let key = Arc::new(key.clone());
    // Stored policies always have types; without them a policy applies to both directions.
    let applies_to = |direction| spec.types.is_empty() || spec.types.contains(&direction);
    let tier = if spec.tier.is_empty() { DEFAULT_TIER.to_owned() } else { spec.tier.clone() };
    let prepared = match refusal {
        Some(reason) => Prepared::Invalid { reason: reason.to_owned() },
        None => prepare(Arc::clone(&key), tier.clone(), &spec.ingress, &spec.egress),
    };
    Policy {
        is_staged: key.kind.enforced_kind().is_some(),
        key,
        selector,
        tier: tier.into(),
        order: spec.order,
        classes: PolicyClass::ALL.map(|class| class.contains(spec).then_some(class)),
        applies_on_forward: spec.apply_on_forward,
        ingress: applies_to(PolicyType::Ingress),
        egress: applies_to(PolicyType::Egress),
        prepared,
    }
}

/// Parses the rules of a profile.
pub(crate) fn prepare_profile(profile: &Profile) -> Prepared {
    let key = Arc::new(ResourceKey::global(Kind::Profile, &profile.metadata.name));
    prepare(key, "profile".to_owned(), &profile.spec.ingress, &profile.spec.egress)
}

/// Parses the rules of a policy or profile.
pub(crate) fn prepare(key: Arc<ResourceKey>, tier: String, ingress: &[Rule], egress: &[Rule]) -> Prepared {
    let mut sets = BTreeMap::new();
    let mut scanned = |direction: &str, rules| {
        scan(rules, key.namespace.as_deref(), &mut sets)
            .map_err(|(index, error): (usize, ScanError)| format!("spec.{direction}[{index}]: {error}"))
    };
    let (ingress, egress) = (scanned("ingress", ingress), scanned("egress", egress));
    match (ingress, egress) {
        (Ok(ingress), Ok(egress)) => Prepared::Ready {
            rules: Arc::new(Rules::new(key, tier, ingress, egress)),
            sets: sets.into_iter().collect(),
        },
        (Err(reason), _) | (_, Err(reason)) => Prepared::Unsupported { reason },
    }
}
