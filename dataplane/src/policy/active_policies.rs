//! All policies, and the endpoints of this node that each of them selects.
//!
//! The *scope* of a policy decides to which endpoints it applies: it is the selector, and whether the policy is untracked.
//!
//! Policies with the same scope are matched together, and endpoints with the same scopes share their lists of policies. For example,
//! 1,000 policies for `role == 'web'` cost one match for each endpoint, and all web endpoints have one list. A changed policy edits
//! only the lists that contain it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::{AnyResource, Labels, PolicySpec, ResourceKey, Selector};

use crate::policy::effective_labels::{labels_of, profiles_of};
use crate::policy::label_index::LabelIndex;
use crate::policy::parsed::{Policy, Prepared, Scope};
use crate::policy::policy_list::Edit;
use crate::policy::rule_scanner::policy_selector;
use crate::policy::rules::name_hash;
use crate::policy::selected::{Selected, Used};

/// The scopes that have an effect on an endpoint.
pub(crate) type Scopes = BTreeSet<Scope>;

/// The policies of each scope. No list is empty.
type ByScope = BTreeMap<Scope, Vec<Arc<Policy>>>;

/// All policies of the cluster. A change of a policy updates `selected` and `used` at once, but only [`ActivePolicies::select`]
/// updates which scopes an endpoint has.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivePolicies {
    /// Matches the selectors of the policies against the endpoints of this node.
    index: LabelIndex<Arc<str>, ResourceKey>,
    policies: BTreeMap<Arc<ResourceKey>, Arc<Policy>>,
    /// The policies that are derived from a NatPolicy.
    derived: BTreeSet<ResourceKey>,
    by_scope: ByScope,
    /// Valid policies that cannot be enforced, with the reason.
    unsupported: BTreeMap<Arc<ResourceKey>, String>,
    /// The scopes of each endpoint of this node.
    scopes: BTreeMap<ResourceKey, Arc<Scopes>>,
    /// The policies for each combination of scopes that an endpoint has.
    selected: BTreeMap<Arc<Scopes>, Selected>,
    /// The scopes of the endpoints that have an interface, and their policies. Only these reach the kernel.
    used_scopes: Scopes,
    used: Used,
}

impl ActivePolicies {
    /// Adds or replaces a policy. `refusal` is the validation error, if there is one. Returns whether this node is concerned.
    pub(crate) fn set_policy(&mut self, key: &ResourceKey, spec: &PolicySpec, refusal: Option<&str>) -> bool {
        // Other staged actions have no rules, or are suggestions of other programs.
        let is_staged = key.kind.enforced_kind().is_some();
        if is_staged && !matches!(spec.staged_action.as_str(), "" | "Set") {
            return self.remove_policy(key);
        }

        let (selector, mut policy) = parse(key, spec, refusal);
        if self.policies.get(key).is_some_and(|known| **known == policy) {
            return false;
        }

        let was_concerned = self.remove_policy(key);
        self.index.set_selector(Arc::clone(&policy.scope.selector), selector);
        if let Prepared::Unsupported { reason } = policy.prepared() {
            self.unsupported.insert(Arc::clone(&policy.key), reason.clone());
        }

        let is_concerned = self.is_concerned(&policy);
        // Most policies of a large cluster are for other hosts, so they are kept in a compact form.
        if !is_concerned {
            policy.pack(spec);
        }
        self.add(policy);
        was_concerned || is_concerned
    }

    /// Notes whether the policy with this key is derived from a NatPolicy.
    pub(crate) fn set_derived(&mut self, key: &ResourceKey, is_derived: bool) {
        if is_derived {
            self.derived.insert(key.clone());
        } else {
            self.derived.remove(key);
        }
    }

    /// The policy with this key, unless it is derived.
    pub(crate) fn stored(&self, key: &ResourceKey) -> Option<&Policy> {
        if self.derived.contains(key) { None } else { self.policies.get(key).map(Arc::as_ref) }
    }

    fn add(&mut self, mut policy: Policy) {
        let others = self.by_scope.entry(policy.scope.clone()).or_default();
        // Equal texts share their memory.
        if let Some(other) = others.last() {
            policy.scope = other.scope.clone();
            if other.tier == policy.tier {
                policy.tier = Arc::clone(&other.tier);
            }
        }

        let policy = Arc::new(policy);
        others.push(Arc::clone(&policy));
        self.edit_lists(Edit::Add, &policy);
        self.policies.insert(Arc::clone(&policy.key), policy);
    }

    /// Removes a policy. Returns whether this node is concerned.
    pub(crate) fn remove_policy(&mut self, key: &ResourceKey) -> bool {
        let Some(policy) = self.policies.remove(key) else { return false };
        let (is_concerned, scope) = (self.is_concerned(&policy), &policy.scope);
        self.unsupported.remove(key);
        self.edit_lists(Edit::Remove, &policy);
        if let Some(others) = self.by_scope.get_mut(scope) {
            others.retain(|other| !Arc::ptr_eq(other, &policy));
            if others.is_empty() {
                self.by_scope.remove(scope);
            }
        }

        if self.scopes_with(&scope.selector).next().is_none() {
            self.index.remove_selector(&scope.selector);
        }
        is_concerned
    }

    fn edit_lists(&mut self, edit: Edit, policy: &Arc<Policy>) {
        for (_, selected) in self.selected.iter_mut().filter(|(scopes, _)| scopes.contains(&policy.scope)) {
            selected.edit(edit, policy);
        }
        if self.used_scopes.contains(&policy.scope) {
            self.used.edit(edit, policy);
        }
    }

    /// Whether a change of this policy can change the rules or the report of this node. Each node reports the policies that it cannot
    /// enforce, even if they select none of its endpoints.
    fn is_concerned(&self, policy: &Policy) -> bool {
        policy.problem().is_some()
            || self.used_scopes.contains(&policy.scope)
            || !self.index.items_of(&policy.scope.selector).is_empty()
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

    /// Updates the scopes of all endpoints of this node. Those `in_use` have an interface.
    pub(crate) fn select(
        &mut self,
        endpoints: &BTreeMap<ResourceKey, Arc<AnyResource>>,
        in_use: &BTreeSet<&ResourceKey>,
    ) {
        // The fields of `self` keep the old state until the end, because new lists are derived from the old ones.
        let mut new_scopes = BTreeMap::new();
        let mut new_selected = BTreeMap::new();
        let mut used_lists = BTreeSet::new();
        let mut previous: Option<Arc<Scopes>> = None;

        for (key, endpoint) in endpoints {
            let scopes: Scopes = self.matching(key).filter(|scope| has_effect(scope, endpoint)).collect();
            let scopes = match new_selected.get_key_value(&scopes) {
                Some((known, _)) => Arc::clone(known),
                None => {
                    let of_previous_endpoint =
                        previous.as_deref().and_then(|scopes| Some((scopes, new_selected.get(scopes)?)));
                    let policies = self.derive(&scopes, [self.of_endpoint(key), of_previous_endpoint]);
                    let scopes = Arc::new(scopes);
                    new_selected.insert(Arc::clone(&scopes), policies);
                    scopes
                }
            };
            if in_use.contains(key) {
                used_lists.insert(Arc::clone(&scopes));
            }
            new_scopes.insert(key.clone(), Arc::clone(&scopes));
            previous = Some(scopes);
        }

        let new_used_scopes: Scopes = used_lists.iter().flat_map(|scopes| scopes.iter()).cloned().collect();
        for (edit, policy) in edits(&self.by_scope, &self.used_scopes, &new_used_scopes) {
            self.used.edit(edit, policy);
        }
        self.used.lists_by_selector = count_selectors(&used_lists);

        self.scopes = new_scopes;
        self.selected = new_selected;
        self.used_scopes = new_used_scopes;
    }

    /// The policies of these scopes. For a new combination of scopes, it edits a copy of the most similar one among `others`, so that
    /// both lists share most of their memory.
    fn derive(&self, scopes: &Scopes, others: [Option<(&Scopes, &Selected)>; 2]) -> Selected {
        if let Some(same) = self.selected.get(scopes) {
            return same.clone();
        }

        let (no_scopes, no_policies) = (Scopes::new(), Selected::default());
        let none = (&no_scopes, &no_policies);
        let distance = |(other, _): &(&Scopes, _)| edits(&self.by_scope, other, scopes).count();
        let (other, nearest) =
            others.into_iter().flatten().chain([none]).min_by_key(distance).unwrap_or(none);

        let mut selected = nearest.clone();
        edits(&self.by_scope, other, scopes).for_each(|(edit, policy)| selected.edit(edit, policy));
        selected
    }

    /// The scopes and the policies of an endpoint, as of the last [`ActivePolicies::select`].
    pub(crate) fn of_endpoint(&self, endpoint: &ResourceKey) -> Option<(&Scopes, &Selected)> {
        let scopes = self.scopes.get(endpoint)?;
        Some((scopes, self.selected.get(scopes)?))
    }

    /// The same for all endpoints that have an interface.
    pub(crate) fn used(&self) -> &Used {
        &self.used
    }

    pub(crate) fn of_scope<'a>(&'a self, scope: &Scope) -> impl Iterator<Item = &'a Policy> + use<'a> {
        self.by_scope.get(scope).into_iter().flatten().map(Arc::as_ref)
    }

    /// The policies that select an endpoint, but have no effect on it.
    pub(crate) fn without_effect(
        &self,
        key: &ResourceKey,
        endpoint: &AnyResource,
    ) -> impl Iterator<Item = &Policy> {
        self.matching(key)
            .filter(|scope| !has_effect(scope, endpoint))
            .flat_map(|scope| self.of_scope(&scope))
    }

    /// Valid policies that cannot be enforced, with the reason.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (&ResourceKey, &str)> {
        self.unsupported.iter().map(|(key, reason)| (&**key, reason.as_str()))
    }

    fn matching(&self, endpoint: &ResourceKey) -> impl Iterator<Item = Scope> {
        self.index.matched_by(endpoint).flat_map(|selector| self.scopes_with(selector))
    }

    fn scopes_with(&self, selector: &Arc<str>) -> impl Iterator<Item = Scope> {
        let scopes = [false, true].map(|is_untracked| Scope { selector: Arc::clone(selector), is_untracked });
        scopes.into_iter().filter(|scope| self.by_scope.contains_key(scope))
    }
}

fn parse(key: &ResourceKey, spec: &PolicySpec, refusal: Option<&str>) -> (Selector, Policy) {
    let parsed = policy_selector(spec, key.namespace.as_deref());
    let problem = match (refusal, &parsed) {
        (Some(reason), _) => Some(Prepared::Invalid { reason: reason.to_owned() }),
        (None, Err(error)) => Some(Prepared::Unsupported { reason: error.to_string() }),
        (None, Ok(_)) => None,
    };

    // A selector with an error could stand for every endpoint of the policy's namespace.
    let selector = parsed.or_else(|_| policy_selector(&PolicySpec::default(), key.namespace.as_deref()));
    let selector = selector.unwrap_or_else(|_| Selector::all());
    let policy = Policy::new(key, selector.to_string().into(), spec, problem);
    (selector, policy)
}

/// Counts for each selector, by its hash, how many of these combinations of scopes contain it.
fn count_selectors(lists: &BTreeSet<Arc<Scopes>>) -> BTreeMap<u32, usize> {
    let mut counts = BTreeMap::new();
    for scopes in lists {
        for selector in BTreeSet::from_iter(scopes.iter().map(|scope| name_hash(&scope.selector))) {
            *counts.entry(selector).or_default() += 1;
        }
    }
    counts
}

/// As in Calico, untracked policy needs an endpoint with an interface of its own.
fn has_effect(scope: &Scope, endpoint: &AnyResource) -> bool {
    let is_any = matches!(endpoint, AnyResource::HostEndpoint(endpoint) if endpoint.spec.interface_name == ANY_INTERFACE);
    !(is_any && scope.is_untracked)
}

/// The additions and removals that turn the policies of the scopes `before` into those of `after`.
fn edits<'a>(
    all: &'a ByScope,
    before: &'a Scopes,
    after: &'a Scopes,
) -> impl Iterator<Item = (Edit, &'a Arc<Policy>)> {
    let differences = [(Edit::Remove, before.difference(after)), (Edit::Add, after.difference(before))];
    differences.into_iter().flat_map(move |(edit, scopes)| {
        scopes.filter_map(|scope| all.get(scope)).flatten().map(move |policy| (edit, policy))
    })
}
