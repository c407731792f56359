//! Refuses a change after which the network sets and their selectors would need too much memory on a node.
//!
//! A cluster that is beyond a limit already can make every change that does not raise the cost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use appliance_analysis::evaluator::Changes;
use appliance_dataplane::policy::LOOKUP_COST;
use appliance_dataplane::policy::set_cost::{self, SetUse, Totals};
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
}

/// An object after a change.
enum Changed {
    Encoded(Vec<u8>),
    Decoded(SetUse),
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
        let changed = |(key, object): (&ResourceKey, &Option<AnyResource>)| {
            (key.clone(), object.as_ref().map(SetUse::of).map_or(Changed::Deleted, Changed::Decoded))
        };
        self.check(reader, changes.iter().filter(|(key, _)| has_cost(key)).map(changed).collect()).await
    }

    async fn check(&self, reader: &Reader, changes: BTreeMap<ResourceKey, Changed>) -> Result<(), ApiError> {
        let has_sets = SETS.iter().any(|kind| reader.has_any(&prefix(kind)))
            || changes.keys().any(|key| SETS.contains(&key.kind));
        if !has_sets || changes.values().all(|changed| matches!(changed, Changed::Deleted)) {
            return Ok(());
        }
        let (budget, reader) = (self.clone(), reader.clone());
        parallel::calculate(move |may_continue| {
            let cost = |(key, changed)| {
                let cost = match changed {
                    Changed::Encoded(value) => decode(&key, &value),
                    Changed::Decoded(cost) => cost,
                    Changed::Deleted => SetUse::default(),
                };
                (Key::from(key.path()), Arc::new(cost))
            };
            let changes: Vec<(Key, Arc<SetUse>)> = changes.into_iter().map(cost).collect();
            let mut known = budget.known.lock().unwrap_or_else(PoisonError::into_inner);
            known.update(&reader, &budget.bans)?;
            // Nearly all writes end here, so their cost does not depend on the number of objects.
            let totals =
                changes.iter().fold(known.totals, |totals, (key, new)| totals.replace(known.cost(key), new));
            let is_same =
                changes.iter().all(|(key, new)| **new == *known.cost(key).unwrap_or(&SetUse::default()));
            if is_same || (totals.networks <= NETWORKS_MAX && totals.overhead_at_most() <= SELECTOR_COST_MAX)
            {
                return Ok(());
            }
            let mut objects = known.objects.clone();
            drop(known);
            let before: Vec<_> = objects.values().cloned().collect();
            objects.extend(changes);
            let after: Vec<_> = objects.into_values().collect();
            refusal(&before, &after, may_continue)
                .map_or(Ok(()), |message| Err(Status::bad_request(message).into()))
        })
        .await?
    }
}

impl Known {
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
        if cost == SetUse::default() {
            self.objects.remove(&key);
        } else {
            self.objects.insert(key, Arc::new(cost));
        }
    }
}

fn refusal(before: &[Arc<SetUse>], after: &[Arc<SetUse>], may_continue: MayContinue<'_>) -> Option<String> {
    let totals = Totals::of(after);
    let networks = totals.networks;
    if networks > NETWORKS_MAX && networks > Totals::of(before).networks {
        return Some(format!(
            "the network sets would have {networks} networks together, and the limit is {NETWORKS_MAX}; join neighbouring \
             networks, or delete a set"
        ));
    }
    if totals.overhead_at_most() <= SELECTOR_COST_MAX {
        return None;
    }
    let cost = set_cost::overhead(after, may_continue);
    (cost > SELECTOR_COST_MAX && cost > set_cost::overhead(before, may_continue)).then(|| {
        format!(
            "the selectors that match network sets would cost a node as much as {cost} networks, and the limit is \
             {SELECTOR_COST_MAX}; each rule costs up to {LOOKUP_COST} for each set that it matches, so use fewer rules or \
             narrower selectors, or join sets"
        )
    })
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

fn prefix(kind: &Kind) -> Key {
    Key::from(ResourceKey::prefix(*kind, None))
}

#[cfg(test)]
mod tests {
    use appliance_resources::{GlobalNetworkSet, Unknown};
    use serde_json::json;

    use super::*;
    use crate::testing::{TestRegistry, costly_policy};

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

    #[test]
    fn networks_beyond_the_limit_are_refused_unless_they_get_fewer() {
        let check = |before, added| {
            let [before, after] = [before, added].map(|last| [set(0, NETWORKS_MAX - 1), set(1, last)]);
            refusal(&before, &after, &|| true)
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
        let check = |before, after| refusal(&state(before), &state(after), &|| true);
        assert_eq!([check(0, most), check(most + 2, most + 1)], [None, None]);
        let refused = check(most, most + 1).unwrap();
        assert!(refused.contains("as much as 2006400 networks, and the limit is 2000000"), "{refused}");
    }
}
