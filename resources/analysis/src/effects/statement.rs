//! Works out what the author of a change has named, its [`Statement`]. Any other change of a verdict is a side effect.
//!
//! A change *names* the policies and the hosts that it writes, so their verdicts may change without a warning. It also *states* some rules:
//! `allow 80/tcp` claims that this rule then decides about its connections, and gets a warning if it does not.

use std::collections::{BTreeMap, BTreeSet};

use appliance_planner::as_command::is_shared;
use appliance_planner::plan::{ObjectPlan, Operation, StatedRule, manifest};
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::nat::Nat;
use appliance_resources::nat::admission::{Keys, nat_name};
use appliance_resources::{AnyResource, HostEndpoint, Kind, ResourceKey};

use crate::evaluator::Changes;
use crate::tracer::{KINDS, PreparedPolicy};

/// Upper limit for the written policies that are searched for conflicts. That search goes through all their rules at each host, and is left
/// out for a larger change.
const WRITTEN_POLICIES_MAX: usize = 200;

/// A change of objects, with what its author says about it.
pub struct Change {
    objects: Changes,
    rules: Vec<StatedRule>,
    origin: Origin,
    with_known_sockets: Option<String>,
}

/// How the author has written a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Command,
    Manifests,
    /// The labels of a token have protected a host.
    Join,
}

/// What a command says about one of its rules.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The rule decides about its connections.
    Added { sets_option: bool },
    /// Its connections no longer get its verdict.
    Removed,
}

/// What a change names.
pub(super) struct Statement {
    pub(super) origin: Origin,
    /// The policies of the rules of `allow` and `deny`.
    pub(super) rules: BTreeMap<ResourceKey, Claim>,
    /// The policies in YAML that are new or have changed.
    pub(super) written: BTreeSet<ResourceKey>,
    /// All objects that change.
    pub(super) changed: BTreeSet<ResourceKey>,
    /// The policies and profiles that change, except those that all protected hosts share.
    policies: BTreeSet<ResourceKey>,
    /// The hosts whose endpoints or settings change.
    hosts: BTreeSet<String>,
    /// Whether settings change that can apply to any host.
    has_common_settings: bool,
    /// The host whose sockets the planner has compared with the forwards.
    with_known_sockets: Option<String>,
}

/// The objects of a change, by their part in the comparison.
#[derive(Default)]
pub(super) struct SplitChanges {
    /// The network sets whose manifest changes only their addresses. The author means that for all rules that use the set, so both states of
    /// the comparison get this change.
    pub(super) of_named_sets: Changes,
    pub(super) others: Changes,
    /// The policies that the removed rules would have.
    pub(super) removed_rules: Changes,
}

impl Change {
    /// The change of a command.
    pub fn of_plan(plan: &ObjectPlan) -> Change {
        let mut objects = Changes::new();
        for step in plan.changes().filter(|step| KINDS.contains(&step.key.kind)) {
            // A block can be large, and the comparison leaves it out.
            let object = match &step.operation {
                Operation::Put(object) if object.block().is_none() => Some(object.clone()),
                _ => None,
            };
            objects.insert(step.key.clone(), object);
        }

        Change {
            objects,
            rules: plan.stated_rules.clone(),
            origin: Origin::Command,
            with_known_sockets: plan.with_known_sockets.clone(),
        }
    }

    /// The change of a write in YAML.
    pub fn of_manifests(objects: Changes) -> Change {
        Change { objects, rules: Vec::new(), origin: Origin::Manifests, with_known_sockets: None }
    }

    /// The change that a join has made.
    pub fn of_join(objects: Changes) -> Change {
        Change { objects, rules: Vec::new(), origin: Origin::Join, with_known_sockets: None }
    }

    /// Whether there is nothing to compare.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.rules.is_empty()
    }

    /// The objects that change.
    pub fn into_objects(self) -> Changes {
        self.objects
    }
}

impl Statement {
    /// Reads what a change names, and divides its objects for the comparison.
    pub(super) fn new(stored: &PreparedPolicy, change: Change) -> (Statement, SplitChanges) {
        let mut statement = Statement {
            origin: change.origin,
            rules: BTreeMap::new(),
            written: BTreeSet::new(),
            changed: BTreeSet::new(),
            policies: BTreeSet::new(),
            hosts: BTreeSet::new(),
            has_common_settings: false,
            with_known_sockets: change.with_known_sockets,
        };
        let mut changes = SplitChanges::default();

        for (key, mut object) in stored.objects().with_admissions(change.objects) {
            let earlier = stored.objects().get(&key);
            if earlier.is_none()
                && let Some(AnyResource::HostEndpoint(new)) = &mut object
            {
                assume_addresses(new, stored);
            }

            if change.origin == Origin::Manifests && sets_only_addresses(earlier, object.as_ref()) {
                changes.of_named_sets.insert(key, object);
            } else if !is_unchanged(earlier, object.as_ref()) {
                for version in earlier.into_iter().chain(&object) {
                    statement.record_named(version);
                }
                statement.changed.insert(key.clone());
                changes.others.insert(key, object);
            }
        }

        if change.origin == Origin::Manifests {
            statement.written = written_policies(&changes.others);
        }

        for rule in change.rules {
            match rule {
                StatedRule::Added { policy, sets_option } => {
                    // The planner knows only the usual key of a derived policy.
                    let derived =
                        Keys::of(&policy).map(|keys| stored.objects().admission_key(&changes.others, &keys));
                    statement.rules.insert(derived.unwrap_or(policy), Claim::Added { sets_option });
                }
                StatedRule::Removed(policy) => {
                    statement.rules.insert(policy.key(), Claim::Removed);
                    changes.removed_rules.insert(policy.key(), Some(*policy));
                }
            }
        }
        (statement, changes)
    }

    /// Whether the author expects the rules of this policy to have an effect, or to lose it.
    pub(super) fn states(&self, policy: &ResourceKey) -> bool {
        self.rules.contains_key(policy) || self.written.contains(policy)
    }

    /// Whether a command adds or repeats this NAT.
    pub(super) fn states_nat(&self, nat: &Nat) -> bool {
        self.rules
            .iter()
            .any(|(policy, claim)| *claim != Claim::Removed && nat_name(&policy.name) == Some(&nat.name))
    }

    pub(super) fn states_any(&self) -> bool {
        !self.rules.is_empty() || !self.written.is_empty()
    }

    pub(super) fn changes_nat(&self) -> bool {
        let mut from_nat = self.changed.range(ResourceKey::global(Kind::NatPolicy, "")..);

        from_nat.next().is_some_and(|key| key.kind == Kind::NatPolicy)
    }

    pub(super) fn knows_sockets_of(&self, host: &str) -> bool {
        self.with_known_sockets.as_deref() == Some(host)
    }

    pub(super) fn names_policy(&self, key: &ResourceKey) -> bool {
        self.policies.contains(key) || self.rules.contains_key(key)
    }

    /// Whether the change names what this host accepts or denies without a rule.
    pub(super) fn names_settings_of(&self, host: &str) -> bool {
        self.has_common_settings || self.hosts.contains(host)
    }

    /// Records the host, the settings or the policy that an object stands for.
    fn record_named(&mut self, object: &AnyResource) {
        let name = &object.meta().name;
        let host = match object {
            AnyResource::HostEndpoint(endpoint) => Some(endpoint.spec.node.as_str()),
            AnyResource::WorkloadEndpoint(endpoint) => Some(endpoint.spec.node.as_str()),
            AnyResource::FelixConfiguration(_) => name.strip_prefix(NODE_PREFIX),
            _ => None,
        };

        if let Some(host) = host {
            self.hosts.insert(host.to_owned());
        } else if matches!(object.kind(), Kind::FelixConfiguration | Kind::ClusterAccess) {
            self.has_common_settings = true;
        } else if !is_shared(object) {
            self.policies.insert(object.key());
        }
    }
}

fn written_policies(changes: &Changes) -> BTreeSet<ResourceKey> {
    let policies = changes.values().flatten().filter(|object| object.policy().is_some());
    let keys: BTreeSet<ResourceKey> = policies.map(AnyResource::key).collect();

    if keys.len() <= WRITTEN_POLICIES_MAX { keys } else { BTreeSet::new() }
}

/// Gives a new endpoint the addresses that its host has as a member, because a host reports its addresses only once it has an endpoint.
fn assume_addresses(endpoint: &mut HostEndpoint, stored: &PreparedPolicy) {
    if endpoint.is_protected() && endpoint.spec.expected_ips.is_empty() {
        endpoint.spec.expected_ips =
            stored.addresses_of(&endpoint.spec.node).iter().map(ToString::to_string).collect();
    }
}

/// Whether a network set keeps the labels by which rules find it. A new set can match a rule that was meant for hosts.
fn sets_only_addresses(earlier: Option<&AnyResource>, later: Option<&AnyResource>) -> bool {
    let Some(later) = later else { return false };
    let is_set = matches!(later.kind(), Kind::GlobalNetworkSet | Kind::NetworkSet);

    is_set && earlier.is_some_and(|earlier| earlier.meta().labels == later.meta().labels)
}

/// Whether a written object equals the stored one. `apply` of a folder sends such objects too, and they must not hide the effect of the others.
fn is_unchanged(earlier: Option<&AnyResource>, later: Option<&AnyResource>) -> bool {
    match (earlier, later) {
        (Some(earlier), Some(later)) if earlier.policy().is_some() => earlier.policy() == later.policy(),
        // A network set can be too long for a copy. If it is unchanged, it hides nothing.
        (Some(AnyResource::GlobalNetworkSet(_)), Some(_)) => false,
        (Some(_), None) | (None, Some(_)) => false,
        (earlier, later) => earlier.cloned().map(manifest) == later.cloned().map(manifest),
    }
}
