//! Parses policies and profiles.
//!
//! A policy that cannot be enforced is kept, so that the endpoints it selects can be denied.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use appliance_resources::kinds::policy_spec::DEFAULT_TIER;
use appliance_resources::packet::stage::PolicyClass;
use appliance_resources::{Kind, Labels, PolicySpec, PolicyType, Profile, ResourceKey, Rule};

use crate::policy::rule_scanner::{ScanError, SetSpec, scan};
use crate::policy::rules::{Order, Rules, SetId, name_hash};

/// What decides to which endpoints a policy applies. All policies with the same scope apply to the same endpoints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub(crate) selector: Arc<str>,
    /// Whether the policy has `doNotTrack`. Such a policy has no effect on the endpoint `*`.
    pub(crate) is_untracked: bool,
}

/// A parsed policy.
#[derive(Debug, PartialEq)]
pub(crate) struct Policy {
    pub(crate) key: Arc<ResourceKey>,
    pub(crate) scope: Scope,
    pub(crate) tier: Arc<str>,
    pub(crate) applies_on_forward: bool,
    order: Order,
    classes: [Option<PolicyClass>; PolicyClass::ALL.len()],
    directions: [Option<PolicyType>; 2],
    /// Empty from [`Policy::pack`] until an endpoint of this node needs the rules.
    prepared: OnceLock<Prepared>,
    /// The rules as JSON, after [`Policy::pack`].
    packed: Box<[u8]>,
}

impl Policy {
    /// `problem` replaces the rules, if the caller knows that they cannot be enforced.
    pub(crate) fn new(
        key: &ResourceKey,
        selector: Arc<str>,
        spec: &PolicySpec,
        problem: Option<Prepared>,
    ) -> Policy {
        // Stored policies always have types; without them a policy applies to both directions.
        let applies =
            |direction| (spec.types.is_empty() || spec.types.contains(&direction)).then_some(direction);

        let policy = Policy {
            key: Arc::new(key.clone()),
            scope: Scope { selector, is_untracked: PolicyClass::Untracked.contains(spec) },
            tier: if spec.tier.is_empty() { DEFAULT_TIER } else { &spec.tier }.into(),
            applies_on_forward: spec.apply_on_forward,
            order: Order::new(spec.order),
            classes: PolicyClass::ALL.map(|class| class.contains(spec).then_some(class)),
            directions: [PolicyType::Ingress, PolicyType::Egress].map(applies),
            prepared: OnceLock::new(),
            packed: Box::default(),
        };

        let prepared =
            problem.unwrap_or_else(|| prepare(policy.without_rules(), &spec.ingress, &spec.egress));
        Policy { prepared: prepared.into(), ..policy }
    }

    /// Replaces the parsed rules by their JSON, which needs about a fifth of the memory. It does nothing if the policy is unusable.
    pub(crate) fn pack(&mut self, spec: &PolicySpec) {
        if self.problem().is_none()
            && let Ok(text) = serde_json::to_vec(&[&spec.ingress, &spec.egress])
        {
            (self.prepared, self.packed) = (OnceLock::new(), text.as_slice().into());
        }
    }

    pub(crate) fn prepared(&self) -> &Prepared {
        self.prepared.get_or_init(|| match serde_json::from_slice::<[Vec<Rule>; 2]>(&self.packed) {
            Ok([ingress, egress]) => prepare(self.without_rules(), &ingress, &egress),
            Err(error) => Prepared::Unsupported { reason: error.to_string() },
        })
    }

    /// Why it cannot be enforced, if so.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.prepared.get()?.problem()
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.key.kind.enforced_kind().is_some()
    }

    pub(crate) fn classes(&self) -> impl Iterator<Item = PolicyClass> {
        self.classes.into_iter().flatten()
    }

    pub(crate) fn directions(&self) -> impl Iterator<Item = PolicyType> {
        self.directions.into_iter().flatten()
    }

    /// Its rules; none if it cannot be enforced.
    pub(crate) fn rules_or_none(&self) -> Arc<Rules> {
        self.prepared().rules().cloned().unwrap_or_else(|| Arc::new(self.without_rules()))
    }

    fn without_rules(&self) -> Rules {
        let mut rules = Rules::empty(Arc::clone(&self.key), &self.tier, self.order);
        rules.selector_hash = name_hash(&self.scope.selector);
        rules
    }
}

/// The rules of a policy or profile, or the reason why they cannot be enforced.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Prepared {
    Ready {
        rules: Arc<Rules>,
        sets: Vec<(SetId, Arc<SetSpec>)>,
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
    pub(crate) fn sets(&self) -> &[(SetId, Arc<SetSpec>)] {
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

/// Parses the rules of a profile.
pub(crate) fn prepare_profile(profile: &Profile) -> Prepared {
    let key = Arc::new(ResourceKey::global(Kind::Profile, &profile.metadata.name));
    prepare(Rules::empty(key, "profile", Order::new(None)), &profile.spec.ingress, &profile.spec.egress)
}

fn prepare(mut rules: Rules, ingress: &[Rule], egress: &[Rule]) -> Prepared {
    let mut sets = BTreeMap::new();
    let mut scanned = |direction: &str, written| {
        scan(written, rules.key.namespace.as_deref(), &mut sets)
            .map_err(|(index, error): (usize, ScanError)| format!("spec.{direction}[{index}]: {error}"))
    };
    (rules.ingress, rules.egress) = match (scanned("ingress", ingress), scanned("egress", egress)) {
        (Ok(ingress), Ok(egress)) => (ingress, egress),
        (Err(reason), _) | (_, Err(reason)) => return Prepared::Unsupported { reason },
    };

    let sets = sets.into_iter().map(|(id, spec)| (id, Arc::new(spec))).collect();
    Prepared::Ready { rules: Arc::new(rules), sets }
}
