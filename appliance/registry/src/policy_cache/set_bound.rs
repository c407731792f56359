//! Keeps a cheap upper bound for the memory that network sets and their selectors need on a node, so that few writes need the exact
//! calculation. [`super::set_budget`] refuses the writes that exceed the limits.
//!
//! The *cost* is counted in networks. Calculating it exactly means matching every selector with every set. An object's *share* is the most
//! that this object can add to the cost, and follows from sums alone. The bound is the result of the last exact calculation plus the shares
//! of all changes since. For example, if that result was 1,500,000 and later writes have shares of 1,000 each, the next 500 writes stay
//! within the limit without a calculation.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_dataplane::policy::set_cost::{Cost, SetUse, Totals};
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader};

use crate::bans::Bans;
use crate::changed_keys::Position;
use crate::{bans, stored};

/// Upper limit for the networks in all GlobalNetworkSets and NetworkSets together.
pub(super) const NETWORKS_MAX: usize = 1_000_000;

/// Upper limit for what selectors cost in addition to one copy of each network set, counted in networks.
pub(super) const SELECTOR_COST_MAX: usize = 2_000_000;

pub(super) const SETS: [Kind; 2] = [Kind::GlobalNetworkSet, Kind::NetworkSet];

const WITH_RULES: [Kind; 5] = [
    Kind::GlobalNetworkPolicy,
    Kind::NetworkPolicy,
    Kind::StagedGlobalNetworkPolicy,
    Kind::StagedNetworkPolicy,
    Kind::Profile,
];

/// Upper limits for the writes whose costs are remembered until they are stored, and for the size of each.
const CHECKED_MAX: usize = 256;
const CHECKED_BYTES_MAX: usize = 4 * 1024;

/// What each stored object contributes to the cost, and the result of the last exact calculation.
#[derive(Default)]
pub(super) struct CostBound {
    /// All changes up to this position are included.
    position: Position,
    /// The stored objects that contribute to the cost.
    objects: BTreeMap<Key, Arc<SetUse>>,
    totals: Totals,
    /// The sum of the shares of all changes so far. Only its differences matter, so it may wrap.
    added: usize,
    last_calculation: Calculation,
    /// The values that were checked and may be stored soon, with their costs. They need not be decoded again.
    checked: BTreeMap<Key, (Vec<u8>, Arc<SetUse>)>,
}

/// The result of an exact calculation, which is the starting point of the bound.
#[derive(Clone, Copy, Default)]
struct Calculation {
    /// An upper bound for `Cost::if_copied` at the time of the calculation. The limit applies to `Cost::overhead`, which is never greater.
    if_copied: usize,
    /// [`CostBound::added`] at that time.
    added: usize,
}

/// The input of an exact calculation, which runs without the lock of the [`CostBound`].
pub(super) struct Proposal {
    /// The costs of the stored objects.
    pub(super) before: Vec<Arc<SetUse>>,
    /// The costs of the objects after the change.
    pub(super) after: Vec<Arc<SetUse>>,
    /// [`CostBound::added`] at the start.
    added: usize,
    /// The most by which the change can lower the cost.
    saving: usize,
}

impl CostBound {
    /// Whether [`CostBound::update`] has at most this many bytes to decode.
    pub(super) fn has_few_changes(&self, reader: &Reader, bytes_max: usize) -> bool {
        !self.position.is_before_restore(reader) && reader.has_few_changes(self.position.revision, bytes_max)
    }

    /// Collects the input for an exact calculation of these changes.
    pub(super) fn propose(&self, changes: Vec<(Key, Arc<SetUse>)>) -> Proposal {
        let saving = self.saving_of(&changes);
        let mut after = self.objects.clone();
        after.extend(changes);
        Proposal {
            before: self.objects.values().cloned().collect(),
            after: after.into_values().collect(),
            added: self.added,
            saving,
        }
    }

    /// Keeps the cost of a proposal as the bound for the next writes.
    pub(super) fn remember(&mut self, proposal: &Proposal, cost: &Cost) {
        // The change may never be stored, so the bound must also hold without it.
        let if_copied = cost.if_copied.saturating_add(proposal.saving);
        self.last_calculation = Calculation { if_copied, added: proposal.added };
    }

    /// A value that differs for each calculation.
    #[cfg(test)]
    pub(super) fn added_at_last_calculation(&self) -> usize {
        self.last_calculation.added
    }

    /// Whether the bound alone shows that these changes stay within the limits, or that they leave the cost as it is. That is true for
    /// nearly all writes, so their time does not depend on the number of objects.
    pub(super) fn surely_fits(&self, changes: &[(Key, Arc<SetUse>)]) -> bool {
        let totals =
            changes.iter().fold(self.totals, |totals, (key, new)| totals.replace(self.cost(key), new));
        let is_cost_unchanged =
            changes.iter().all(|(key, new)| **new == *self.cost(key).unwrap_or(&SetUse::default()));

        // The bound is the last exact result, plus the shares of the changes stored since then, plus the shares of these changes.
        let stored_shares = self.added.wrapping_sub(self.last_calculation.added);
        let new_shares = changes
            .iter()
            .map(|(key, new)| self.share_of_change(totals, key, new))
            .fold(0, usize::saturating_add);
        let bound = self.last_calculation.if_copied.saturating_add(stored_shares).saturating_add(new_shares);

        is_cost_unchanged
            || (totals.networks <= NETWORKS_MAX && totals.overhead_at_most().min(bound) <= SELECTOR_COST_MAX)
    }

    /// The most by which a change can lower the cost: it removes the objects that it replaces, and new labels of a profile can end matches.
    fn saving_of(&self, changes: &[(Key, Arc<SetUse>)]) -> usize {
        let with_both = changes.iter().fold(self.totals, |totals, (_, new)| totals.replace(None, new));
        let replaced = changes.iter().filter_map(|(key, _)| self.cost(key));
        let profiles = changes.iter().map(|(_, new)| new.as_ref()).filter(|new| new.is_profile());
        shares(with_both, replaced.chain(profiles))
    }

    /// What a change can add to the cost. A profile that loses a label can make a set match more selectors, too.
    fn share_of_change(&self, after: Totals, key: &Key, new: &SetUse) -> usize {
        let old_profile = self.cost(key).filter(|old| old.is_profile());
        shares(after, old_profile.into_iter().chain([new]))
    }

    fn cost(&self, key: &Key) -> Option<&SetUse> {
        self.objects.get(key).map(Arc::as_ref)
    }

    /// Reads the objects that have changed since the last call.
    pub(super) fn update(&mut self, reader: &Reader, bans: &Bans) -> Result<(), Fatal> {
        let kinds = [&SETS[..], &WITH_RULES].concat();
        let (position, keys) = bans.changed_others(reader, &kinds, self.position, &self.objects)?;
        for key in keys {
            // Bans have a limit of their own.
            let record =
                reader.get(&key)?.filter(|record| bans::records::decode(&key, &record.value).is_none());
            let cost = record.map(|record| self.cost_of_stored(&key, &record.value));
            self.set(key, cost.unwrap_or_default());
        }
        self.position = position;
        Ok(())
    }

    /// Remembers the cost of a value that a write is about to store.
    pub(super) fn remember_checked(&mut self, key: &Key, value: &[u8], cost: &Arc<SetUse>) {
        // Dry runs and refused writes leave their values here.
        if self.checked.len() >= CHECKED_MAX {
            self.checked.clear();
        }
        if value.len() <= CHECKED_BYTES_MAX {
            self.checked.insert(key.clone(), (value.to_vec(), Arc::clone(cost)));
        }
    }

    /// The cost of a stored value. It is decoded only if [`CostBound::remember_checked`] has not seen it.
    fn cost_of_stored(&mut self, key: &Key, value: &[u8]) -> SetUse {
        let checked = self.checked.remove(key).filter(|(checked, _)| checked == value);
        let known = checked.and_then(|(_, cost)| Arc::into_inner(cost));

        known.or_else(|| Some(decode(&object_key(key)?, value))).unwrap_or_default()
    }

    /// Records the new cost of a stored object, and raises the bound by its share.
    pub(super) fn set(&mut self, key: Key, cost: SetUse) {
        self.totals = self.totals.replace(self.cost(&key), &cost);
        self.added = self.added.wrapping_add(self.share_of_change(self.totals, &key, &cost));
        if cost == SetUse::default() {
            self.objects.remove(&key);
        } else {
            self.objects.insert(key, Arc::new(cost));
        }
    }
}

/// The sum of the shares of these objects.
fn shares<'a>(totals: Totals, objects: impl Iterator<Item = &'a SetUse>) -> usize {
    objects.map(|object| totals.share_at_most(object)).fold(0, usize::saturating_add)
}

/// What a stored value contributes to the cost. An unreadable object contributes nothing, because it has no effect on the hosts.
pub(super) fn decode(key: &ResourceKey, value: &[u8]) -> SetUse {
    stored::decode(key, value).map(|object| SetUse::of(&object)).unwrap_or_default()
}

pub(super) fn object_key(key: &Key) -> Option<ResourceKey> {
    ResourceKey::parse(key.as_str()?).filter(has_cost)
}

pub(super) fn has_cost(key: &ResourceKey) -> bool {
    SETS.contains(&key.kind) || WITH_RULES.contains(&key.kind)
}

#[cfg(test)]
pub(super) mod tests {
    use appliance_dataplane::policy::set_cost;
    use appliance_resources::{AnyResource, GlobalNetworkSet, Unknown};
    use serde_json::json;

    use super::*;
    use crate::testing::{TestRegistry, costly_policy, with_role};

    pub(crate) fn set(name: usize, networks: usize) -> Arc<SetUse> {
        let mut set = GlobalNetworkSet::default();
        set.metadata.labels.insert("role".to_owned(), format!("s{name}"));
        set.spec.nets = vec![String::new(); networks];
        Arc::new(SetUse::of(&set.into()))
    }

    pub(crate) fn policy(selector: &str) -> SetUse {
        let rule = json!({"action": "Deny", "source": {"selector": selector}});
        let policy = with_role("GlobalNetworkPolicy", "p", &json!({"ingress": [rule]}));
        SetUse::of(&AnyResource::from_value(policy, Unknown::Refuse).unwrap())
    }

    #[tokio::test]
    async fn followed_totals_are_those_of_a_new_list() {
        let node = TestRegistry::start().await;
        let (reader, mut followed) = (node.registry.reader(), CostBound::default());
        for (name, networks, all) in [("a", 3, 3), ("b", 2, 5), ("a", 1, 3)] {
            let nets: Vec<String> = (0..networks).map(|number| format!("10.0.0.{number}/32")).collect();
            node.put("GlobalNetworkSet", name, json!({"nets": nets})).await;
            node.put(
                "GlobalNetworkPolicy",
                name,
                costly_policy("GlobalNetworkPolicy", networks)["spec"].clone(),
            )
            .await;
            let mut listed = CostBound::default();
            followed
                .update(reader, &Bans::default())
                .and_then(|()| listed.update(reader, &Bans::default()))
                .unwrap();
            assert_eq!((followed.totals, followed.totals.networks), (listed.totals, all));
        }
        followed.set(Key::from(ResourceKey::global(Kind::GlobalNetworkSet, "b").path()), SetUse::default());
        assert_eq!(followed.totals.networks, 1);
    }

    #[tokio::test]
    async fn update_does_not_look_at_unchanged_objects() {
        let node = TestRegistry::start().await;
        let (reader, mut known) = (node.registry.reader(), CostBound::default());
        node.put("GlobalNetworkSet", "a", json!({})).await;
        known.update(reader, &Bans::default()).unwrap();
        // A list would find it again.
        known.objects.clear();
        node.put("GlobalNetworkSet", "b", json!({})).await;
        known.update(reader, &Bans::default()).unwrap();
        let changed = Key::from(ResourceKey::global(Kind::GlobalNetworkSet, "b").path());
        assert_eq!(Vec::from_iter(known.objects.keys()), [&changed]);
    }

    #[test]
    fn bound_between_calculations_is_never_too_low() {
        let mut known = CostBound::default();
        for number in 0..60 {
            let cost = match number % 3 {
                0 => Arc::into_inner(set(number % 4, 50 * number)).unwrap(),
                1 => policy(&format!("role != 's{}'", number % 7)),
                _ => SetUse::default(),
            };
            known.set(Key::from(format!("/{}", number % 11)), cost);
            let cost = set_cost::cost(&Vec::from_iter(known.objects.values().cloned()), &|| true);
            assert!(cost.overhead <= cost.if_copied && cost.if_copied <= known.added, "{number}: {cost:?}");
        }
    }

    #[test]
    fn profile_that_is_never_stored_does_not_lower_the_bound() {
        let in_namespace = json!({"apiVersion": "projectcalico.org/v3", "kind": "NetworkSet",
            "metadata": {"name": "s", "namespace": "x"}, "spec": {"nets": ["10.0.0.0/8"]}});
        let without_label =
            json!({"ingress": [{"action": "Deny", "source": {"namespaceSelector": "!has(env)"}}]});
        let profile = with_role("Profile", "kns.x", &json!({"labelsToApply": {"pcns.env": "test"}}));
        let [set, policy, profile] =
            [in_namespace, with_role("GlobalNetworkPolicy", "p", &without_label), profile]
                .map(|object| SetUse::of(&AnyResource::from_value(object, Unknown::Refuse).unwrap()));
        let mut known = CostBound::default();
        known.set("/set".into(), set);
        known.set("/policy".into(), policy);
        let profile = Arc::new(profile);
        let stored = Vec::from_iter(known.objects.values().cloned());
        let tried = [&stored[..], &[Arc::clone(&profile)]].concat();
        let [stored, tried] = [stored, tried].map(|objects| set_cost::cost(&objects, &|| true).if_copied);
        assert_eq!((stored, tried), (2, 0));
        assert!(known.saving_of(&[("/profile".into(), profile)]) >= stored);
    }
}
