//! Refuses a change after which the network sets and their selectors would need too much memory on a node.
//!
//! A cluster that is beyond a limit already can make every change that does not raise the cost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use appliance_analysis::evaluator::Changes;
use appliance_dataplane::policy::LOOKUP_COST;
use appliance_dataplane::policy::set_cost::{self, Cost, SetUse, Totals};
use appliance_resources::{AnyResource, Kind, ResourceKey, Status};
use appliance_storage::{Fatal, Key, Op, Reader, Revision};

use crate::bans::Bans;
use crate::error::ApiError;
use crate::parallel::{self, MayContinue};
use crate::{bans, stored};

/// Upper limit for the networks in all GlobalNetworkSets and NetworkSets together.
const NETWORKS_MAX: usize = 1_000_000;

/// Upper limit for what selectors cost in addition to one copy of each network set, counted in networks.
const SELECTOR_COST_MAX: usize = 2_000_000;

/// Decoding so many bytes takes about a millisecond.
const SMALL_BYTES: usize = 64 * 1024;

const SETS: [Kind; 2] = [Kind::GlobalNetworkSet, Kind::NetworkSet];

const WITH_RULES: [Kind; 5] = [
    Kind::GlobalNetworkPolicy,
    Kind::NetworkPolicy,
    Kind::StagedGlobalNetworkPolicy,
    Kind::StagedNetworkPolicy,
    Kind::Profile,
];

/// What each stored object costs, so that a check decodes only those that have changed. Clones share it.
#[derive(Clone)]
pub(crate) struct SetBudget {
    known: Arc<Mutex<Known>>,
    bans: Bans,
}

#[derive(Default)]
struct Known {
    /// All changes up to this revision are included.
    revision: Revision,
    /// Those that cost anything.
    objects: BTreeMap<Key, Arc<SetUse>>,
    totals: Totals,
    /// The sum of the shares of all changes so far. Only its differences matter, so it may wrap.
    added: usize,
    last_calculation: Calculation,
}

/// With this, the next writes need no calculation, until their shares together could reach the limit.
#[derive(Clone, Copy, Default)]
struct Calculation {
    /// An upper bound for [`Cost::if_copied`] at that time.
    if_copied: usize,
    /// [`Known::added`] at that time.
    added: usize,
}

/// An object after a change.
enum Changed {
    Encoded(Vec<u8>),
    Decoded(Arc<SetUse>),
    Deleted,
}

impl SetBudget {
    pub(crate) fn new(bans: Bans) -> SetBudget {
        SetBudget { known: Arc::default(), bans }
    }

    /// Checks the operations of a write.
    pub(crate) async fn check_write(&self, reader: &Reader, ops: &[Op]) -> Result<(), ApiError> {
        let changed = |op: &Op| {
            let key = object_key(op.key())?;
            match op {
                Op::Put { value, .. } => Some((key, Changed::Encoded(value.clone()))),
                Op::Delete { .. } => Some((key, Changed::Deleted)),
                Op::Get { .. } => None,
            }
        };
        self.check(reader, ops.iter().filter_map(changed).collect()).await
    }

    /// Checks a change that a client asks about.
    pub(crate) async fn check_preview(&self, reader: &Reader, changes: &Changes) -> Result<(), ApiError> {
        let changed = |(key, object): (&ResourceKey, &Option<AnyResource>)| match object {
            Some(object) => (key.clone(), Changed::Decoded(Arc::new(SetUse::of(object)))),
            None => (key.clone(), Changed::Deleted),
        };
        self.check(reader, changes.iter().filter(|(key, _)| has_cost(key)).map(changed).collect()).await
    }

    async fn check(&self, reader: &Reader, changes: BTreeMap<ResourceKey, Changed>) -> Result<(), ApiError> {
        let has_sets = SETS.iter().any(|kind| reader.has_any(&stored::prefix(*kind)))
            || changes.keys().any(|key| SETS.contains(&key.kind));
        if !has_sets || changes.values().all(|changed| matches!(changed, Changed::Deleted)) {
            return Ok(());
        }
        let is_small = changes.values().map(Changed::bytes).sum::<usize>() <= SMALL_BYTES;
        if is_small && self.fits_at_once(reader, &changes)? {
            return Ok(());
        }
        let (budget, reader) = (self.clone(), reader.clone());
        parallel::calculate(move |may_continue| budget.check_blocking(&reader, costs(&changes), may_continue))
            .await?
    }

    fn check_blocking(
        &self,
        reader: &Reader,
        changes: Vec<(Key, Arc<SetUse>)>,
        may_continue: MayContinue<'_>,
    ) -> Result<(), ApiError> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.update(reader, &self.bans)?;
        if known.surely_fits(&changes) {
            return Ok(());
        }
        let (mut objects, added, hidden) = (known.objects.clone(), known.added, known.hidden_by(&changes));
        drop(known);
        let before: Vec<_> = objects.values().cloned().collect();
        objects.extend(changes);
        let after: Vec<_> = objects.into_values().collect();
        check_networks(&before, &after).map_err(Status::bad_request)?;
        let cost = check_selectors(&before, &after, may_continue).map_err(Status::bad_request)?;
        if !may_continue() {
            // The calculation has ended early, so its result is too low to keep.
            return Ok(());
        }
        if let Some(cost) = cost {
            // The change may never be stored, so the bound must also hold without it.
            let calculation = Calculation { if_copied: cost.if_copied.saturating_add(hidden), added };
            self.known.lock().unwrap_or_else(PoisonError::into_inner).last_calculation = calculation;
        }
        Ok(())
    }

    /// Checks on this thread, if no other check runs and there is little to decode. The switch to another thread would cost more.
    fn fits_at_once(&self, reader: &Reader, changes: &BTreeMap<ResourceKey, Changed>) -> Result<bool, Fatal> {
        let Ok(mut known) = self.known.try_lock() else { return Ok(false) };
        if !reader.has_few_changes(known.revision, SMALL_BYTES) {
            return Ok(false);
        }
        known.update(reader, &self.bans)?;
        Ok(known.surely_fits(&costs(changes)))
    }
}

impl Changed {
    fn bytes(&self) -> usize {
        if let Changed::Encoded(value) = self { value.len() } else { 0 }
    }
}

fn costs(changes: &BTreeMap<ResourceKey, Changed>) -> Vec<(Key, Arc<SetUse>)> {
    let cost = |(key, changed): (&ResourceKey, &Changed)| {
        let cost = match changed {
            Changed::Encoded(value) => Arc::new(decode(key, value)),
            Changed::Decoded(cost) => Arc::clone(cost),
            Changed::Deleted => Arc::default(),
        };
        (Key::from(key.path()), cost)
    };
    changes.iter().map(cost).collect()
}

impl Known {
    /// Decides from the totals and the last calculation. That is enough for nearly all writes, so their cost does not depend on the number of objects.
    fn surely_fits(&self, changes: &[(Key, Arc<SetUse>)]) -> bool {
        let totals =
            changes.iter().fold(self.totals, |totals, (key, new)| totals.replace(self.cost(key), new));
        let is_same = changes.iter().all(|(key, new)| **new == *self.cost(key).unwrap_or(&SetUse::default()));
        let Calculation { if_copied, added } = self.last_calculation;
        let new = changes
            .iter()
            .map(|(key, new)| self.share_of_change(totals, key, new))
            .fold(0, usize::saturating_add);
        let if_copied = if_copied.saturating_add(self.added.wrapping_sub(added)).saturating_add(new);
        is_same
            || (totals.networks <= NETWORKS_MAX
                && totals.overhead_at_most().min(if_copied) <= SELECTOR_COST_MAX)
    }

    /// What a change can take from the cost: with the objects that it replaces, and with labels of profiles that end matches.
    fn hidden_by(&self, changes: &[(Key, Arc<SetUse>)]) -> usize {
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
    fn update(&mut self, reader: &Reader, bans: &Bans) -> Result<(), Fatal> {
        let kinds = [&SETS[..], &WITH_RULES].concat();
        let (revision, keys) = bans.changed_others(reader, &kinds, self.revision, &self.objects)?;
        for key in keys {
            // Bans have a limit of their own.
            let record =
                reader.get(&key)?.filter(|record| bans::records::decode(&key, &record.value).is_none());
            let cost = record.zip(object_key(&key)).map(|(record, key)| decode(&key, &record.value));
            self.set(key, cost.unwrap_or_default());
        }
        self.revision = revision;
        Ok(())
    }

    fn set(&mut self, key: Key, cost: SetUse) {
        self.totals = self.totals.replace(self.cost(&key), &cost);
        self.added = self.added.wrapping_add(self.share_of_change(self.totals, &key, &cost));
        if cost == SetUse::default() {
            self.objects.remove(&key);
        } else {
            self.objects.insert(key, Arc::new(cost));
        }
    }
}

fn shares<'a>(totals: Totals, objects: impl Iterator<Item = &'a SetUse>) -> usize {
    objects.map(|object| totals.share_at_most(object)).fold(0, usize::saturating_add)
}

fn check_networks(before: &[Arc<SetUse>], after: &[Arc<SetUse>]) -> Result<(), String> {
    let networks = Totals::of(after).networks;
    if networks > NETWORKS_MAX && networks > Totals::of(before).networks {
        return Err(format!(
            "the network sets would have {networks} networks together, and the limit is {NETWORKS_MAX}; join neighbouring \
             networks, or delete a set"
        ));
    }
    Ok(())
}

/// Returns the cost after the change, if it had to be calculated.
fn check_selectors(
    before: &[Arc<SetUse>],
    after: &[Arc<SetUse>],
    may_continue: MayContinue<'_>,
) -> Result<Option<Cost>, String> {
    if Totals::of(after).overhead_at_most() <= SELECTOR_COST_MAX {
        return Ok(None);
    }
    let cost = set_cost::cost(after, may_continue);
    let overhead = cost.overhead;
    if overhead > SELECTOR_COST_MAX && overhead > set_cost::cost(before, may_continue).overhead {
        return Err(format!(
            "the selectors that match network sets would cost a node as much as {overhead} networks, and the limit is \
             {SELECTOR_COST_MAX}; each rule costs up to {LOOKUP_COST} for each set that it matches, so use fewer rules or \
             narrower selectors, or join sets"
        ));
    }
    Ok(Some(cost))
}

/// An object that cannot be read has no effect on the hosts either.
fn decode(key: &ResourceKey, value: &[u8]) -> SetUse {
    stored::decode(key, value).map(|object| SetUse::of(&object)).unwrap_or_default()
}

fn object_key(key: &Key) -> Option<ResourceKey> {
    ResourceKey::parse(key.as_str()?).filter(has_cost)
}

fn has_cost(key: &ResourceKey) -> bool {
    SETS.contains(&key.kind) || WITH_RULES.contains(&key.kind)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use appliance_resources::{GlobalNetworkSet, Unknown};
    use serde_json::json;

    use super::*;
    use crate::testing::{TestRegistry, costly_policy, with_role};

    fn set(name: usize, networks: usize) -> Arc<SetUse> {
        let mut set = GlobalNetworkSet::default();
        set.metadata.labels.insert("role".to_owned(), format!("s{name}"));
        set.spec.nets = vec![String::new(); networks];
        Arc::new(SetUse::of(&set.into()))
    }

    #[tokio::test]
    async fn followed_totals_are_those_of_a_new_list() {
        let node = TestRegistry::start().await;
        let (reader, mut followed) = (node.registry.reader(), Known::default());
        for (name, networks, all) in [("a", 3, 3), ("b", 2, 5), ("a", 1, 3)] {
            let nets: Vec<String> = (0..networks).map(|number| format!("10.0.0.{number}/32")).collect();
            node.put("GlobalNetworkSet", name, json!({"nets": nets})).await;
            node.put(
                "GlobalNetworkPolicy",
                name,
                costly_policy("GlobalNetworkPolicy", networks)["spec"].clone(),
            )
            .await;
            let mut listed = Known::default();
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
        let (reader, mut known) = (node.registry.reader(), Known::default());
        node.put("GlobalNetworkSet", "a", json!({})).await;
        known.update(reader, &Bans::default()).unwrap();
        // A list would find it again.
        known.objects.clear();
        node.put("GlobalNetworkSet", "b", json!({})).await;
        known.update(reader, &Bans::default()).unwrap();
        let changed = Key::from(ResourceKey::global(Kind::GlobalNetworkSet, "b").path());
        assert_eq!(Vec::from_iter(known.objects.keys()), [&changed]);
    }

    fn policy(selector: &str) -> SetUse {
        let rule = json!({"action": "Deny", "source": {"selector": selector}});
        let policy = with_role("GlobalNetworkPolicy", "p", &json!({"ingress": [rule]}));
        SetUse::of(&AnyResource::from_value(policy, Unknown::Refuse).unwrap())
    }

    /// From about 1,400 pairs on, the totals alone do not show that the policy is within the limit.
    #[tokio::test]
    async fn few_of_many_writes_need_the_calculation() {
        let node = TestRegistry::start().await;
        let (reader, budget) = (node.registry.reader(), SetBudget::new(Bans::default()));
        node.put("GlobalNetworkSet", "first", json!({})).await;
        let mut calculations = BTreeSet::new();
        for number in 0..2_000 {
            let objects = [
                (Kind::GlobalNetworkSet, Arc::into_inner(set(number, 1)).unwrap()),
                (Kind::GlobalNetworkPolicy, policy(&format!("role == 's{number}'"))),
            ];
            for (kind, cost) in objects {
                let (key, cost) = (ResourceKey::global(kind, format!("o{number}")), Arc::new(cost));
                budget
                    .check(reader, [(key.clone(), Changed::Decoded(Arc::clone(&cost)))].into())
                    .await
                    .unwrap();
                let mut known = budget.known.lock().unwrap();
                known.set(Key::from(key.path()), Arc::into_inner(cost).unwrap());
                calculations.insert(known.last_calculation.added);
            }
        }
        assert!((2..10).contains(&calculations.len()), "{calculations:?}");
    }

    #[test]
    fn bound_between_calculations_is_never_too_low() {
        let mut known = Known::default();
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
        let mut known = Known::default();
        known.set("/set".into(), set);
        known.set("/policy".into(), policy);
        let profile = Arc::new(profile);
        let stored = Vec::from_iter(known.objects.values().cloned());
        let tried = [&stored[..], &[Arc::clone(&profile)]].concat();
        let [stored, tried] = [stored, tried].map(|objects| set_cost::cost(&objects, &|| true).if_copied);
        assert_eq!((stored, tried), (2, 0));
        assert!(known.hidden_by(&[("/profile".into(), profile)]) >= stored);
    }

    #[test]
    fn networks_beyond_the_limit_are_refused_unless_they_get_fewer() {
        let check = |before, added| {
            let [before, after] = [before, added].map(|last| [set(0, NETWORKS_MAX - 1), set(1, last)]);
            check_networks(&before, &after).err()
        };
        assert_eq!([check(0, 1), check(3, 2), check(2, 2)], [None, None, None]);
        let refused = check(1, 2).unwrap();
        assert!(refused.contains("have 1000001 networks together, and the limit is 1000000"), "{refused}");
    }

    #[test]
    fn selectors_beyond_the_limit_are_refused_unless_they_get_cheaper() {
        let state = |rules| {
            let policy =
                AnyResource::from_value(costly_policy("GlobalNetworkPolicy", rules), Unknown::Refuse)
                    .unwrap();
            Vec::from_iter((0..200).map(|name| set(name, 100)).chain([Arc::new(SetUse::of(&policy))]))
        };
        // Each of the 200 sets costs one lookup and one match for all rules but one.
        let most = SELECTOR_COST_MAX / (200 * (LOOKUP_COST + 1)) + 1;
        let check = |before, after| check_selectors(&state(before), &state(after), &|| true).err();
        assert_eq!([check(0, most), check(most + 2, most + 1)], [None, None]);
        let refused = check(most, most + 1).unwrap();
        assert!(refused.contains("as much as 2006400 networks, and the limit is 2000000"), "{refused}");
    }
}
