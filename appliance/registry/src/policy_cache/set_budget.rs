//! Refuses a change after which the network sets and their selectors would need too much memory on a node.
//!
//! That memory is the *cost*, which is counted in networks. Most writes pass with the cheap upper bound of a [`CostBound`]. Only a write
//! that may exceed a limit needs the exact calculation, which runs on another thread. A cluster that is beyond a limit already can make
//! every change that does not raise the cost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use appliance_analysis::evaluator::Changes;
use appliance_dataplane::policy::LOOKUP_COST;
use appliance_dataplane::policy::set_cost::{self, Cost, SetUse, Totals};
use appliance_resources::compact::CollectMap;
use appliance_resources::{AnyResource, ResourceKey, Status};
use appliance_storage::{Fatal, Key, Op, Reader};

use super::set_bound::{CostBound, NETWORKS_MAX, SELECTOR_COST_MAX, SETS, decode, has_cost, object_key};
use crate::bans::Bans;
use crate::error::ApiError;
use crate::parallel::{self, MayContinue};
use crate::stored;

/// Up to this size, a check decodes objects on the thread of the request. That takes about a millisecond.
const SMALL_BYTES: usize = 64 * 1024;

/// What each stored object costs, so that a check decodes only those that have changed. Clones share it.
#[derive(Clone)]
pub(crate) struct SetBudget {
    bound: Arc<Mutex<CostBound>>,
    bans: Bans,
}

/// An object after a change.
enum Changed {
    Encoded(Vec<u8>),
    Decoded(Arc<SetUse>),
    Deleted,
}

impl SetBudget {
    pub(crate) fn new(bans: Bans) -> SetBudget {
        SetBudget { bound: Arc::default(), bans }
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
        self.check(reader, ops.iter().filter_map(changed).collect_map()).await
    }

    /// Checks a change that a client asks about.
    pub(crate) async fn check_preview(&self, reader: &Reader, changes: &Changes) -> Result<(), ApiError> {
        let changed = |(key, object): (&ResourceKey, &Option<AnyResource>)| match object {
            Some(object) => (key.clone(), Changed::Decoded(Arc::new(SetUse::of(object)))),
            None => (key.clone(), Changed::Deleted),
        };
        self.check(reader, changes.iter().filter(|(key, _)| has_cost(key)).map(changed).collect_map()).await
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

    /// Checks with the bound, and if that is not enough, with the exact calculation. The result of that calculation becomes the new bound.
    fn check_blocking(
        &self,
        reader: &Reader,
        changes: Vec<(Key, Arc<SetUse>)>,
        may_continue: MayContinue<'_>,
    ) -> Result<(), ApiError> {
        let mut bound = self.bound.lock().unwrap_or_else(PoisonError::into_inner);
        bound.update(reader, &self.bans)?;
        if bound.surely_fits(&changes) {
            return Ok(());
        }

        let proposal = bound.propose(changes);
        drop(bound);
        check_networks(&proposal.before, &proposal.after).map_err(Status::bad_request)?;
        let cost =
            check_selectors(&proposal.before, &proposal.after, may_continue).map_err(Status::bad_request)?;

        if !may_continue() {
            // The calculation has ended early, so its result is too low to keep.
            return Ok(());
        }
        if let Some(cost) = cost {
            self.bound.lock().unwrap_or_else(PoisonError::into_inner).remember(&proposal, &cost);
        }
        Ok(())
    }

    /// Whether the bound shows at once that the changes fit, which saves the switch to another thread. Also false if another check runs, or
    /// if there is much to decode.
    fn fits_at_once(&self, reader: &Reader, changes: &BTreeMap<ResourceKey, Changed>) -> Result<bool, Fatal> {
        let Ok(mut bound) = self.bound.try_lock() else { return Ok(false) };
        if !bound.has_few_changes(reader, SMALL_BYTES) {
            return Ok(false);
        }
        bound.update(reader, &self.bans)?;

        let costs = costs(changes);
        for ((key, cost), changed) in costs.iter().zip(changes.values()) {
            if let Changed::Encoded(value) = changed {
                bound.remember_checked(key, value, cost);
            }
        }
        Ok(bound.surely_fits(&costs))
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

/// Refuses a change that raises the number of networks in all sets beyond its limit.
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

/// Refuses a change that raises the cost of the selectors beyond its limit. Returns the cost after the change, if it had to be calculated.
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use appliance_resources::{Kind, Unknown};
    use appliance_storage::Author;
    use serde_json::json;

    use super::*;
    use crate::policy_cache::set_bound::tests::{policy, set};
    use crate::testing::{TestRegistry, costly_policy, with_role};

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
                let mut bound = budget.bound.lock().unwrap();
                bound.set(Key::from(key.path()), Arc::into_inner(cost).unwrap());
                calculations.insert(bound.added_at_last_calculation());
            }
        }
        assert!((2..10).contains(&calculations.len()), "{calculations:?}");
    }

    #[tokio::test]
    async fn written_set_is_decoded_once_for_its_cost() {
        let node = TestRegistry::start().await;
        let budget = SetBudget::new(Bans::default());
        budget.bound.lock().unwrap().update(node.registry.reader(), &budget.bans).unwrap();
        let decoded_before = stored::DECODED.get();

        for number in 0..10 {
            let key = ResourceKey::global(Kind::GlobalNetworkSet, format!("s{number}"));
            let set = with_role("GlobalNetworkSet", &key.name, &json!({"nets": ["10.0.0.0/8"]}));
            let ops = vec![Op::Put { key: Key::from(key.path()), value: set.to_string().into_bytes() }];
            budget.check_write(node.registry.reader(), &ops).await.unwrap();
            node.cluster.records.txn(Author::default(), Vec::new(), ops).await.unwrap();
        }

        assert_eq!(stored::DECODED.get() - decoded_before, 10);
        let stored = budget.bound.lock().unwrap().propose(Vec::new()).before;
        assert_eq!(Totals::of(&stored).networks, 9);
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
