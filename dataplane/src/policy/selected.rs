//! Collections of policies that are updated one policy at a time, so that a change need not read the other policies. `Selected` has
//! those of one endpoint, and `Used` those of all endpoints with an interface.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::ResourceKey;

use crate::policy::parsed::{Policy, Prepared};
use crate::policy::policy_list::{Edit, PolicyList};
use crate::policy::policy_sorter::TierLists;
use crate::policy::rule_scanner::SetSpec;
use crate::policy::rules::SetId;

/// The policies that select an endpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selected {
    pub(crate) enforced: TierLists,
    /// Those that should be enforced, but have a problem.
    pub(crate) unusable: BTreeMap<Arc<ResourceKey>, Arc<Policy>>,
    /// The staged ones without a problem.
    pub(crate) staged: BTreeMap<Arc<ResourceKey>, Arc<Policy>>,
}

impl Selected {
    pub(crate) fn edit(&mut self, edit: Edit, policy: &Arc<Policy>) {
        let by_key = match (policy.is_staged(), policy.prepared().problem()) {
            (false, None) => return self.enforced.edit(edit, policy),
            (false, Some(_)) => &mut self.unusable,
            (true, None) => &mut self.staged,
            (true, Some(_)) => return,
        };
        match edit {
            Edit::Add => by_key.insert(Arc::clone(&policy.key), Arc::clone(policy)),
            Edit::Remove => by_key.remove(&policy.key),
        };
    }
}

/// The policies in the kernel, and their IP sets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Used {
    pub(crate) policies: Arc<PolicyList>,
    pub(crate) sets: UsedSets,
    /// For each selector, by its hash: how many different lists contain its policies.
    pub(crate) lists_by_selector: BTreeMap<u32, usize>,
}

impl Used {
    pub(crate) fn edit(&mut self, edit: Edit, policy: &Policy) {
        if let Some(rules) = policy.prepared().rules() {
            Arc::make_mut(&mut self.policies).edit(edit, rules);
            self.sets.edit(edit, policy.prepared());
        }
    }
}

/// The IP sets of some policies and profiles.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsedSets(pub(crate) BTreeMap<SetId, UsedSet>);

#[derive(Clone, Debug)]
pub(crate) struct UsedSet {
    pub(crate) spec: Arc<SetSpec>,
    /// The number of policies and profiles that need it. The set is removed with the last one.
    pub(crate) owners: usize,
    /// The number of rules that look up an address in it.
    pub(crate) lookups: usize,
}

impl UsedSets {
    pub(crate) fn edit(&mut self, edit: Edit, prepared: &Prepared) {
        for (id, spec) in prepared.sets() {
            let new = || UsedSet { spec: Arc::clone(spec), owners: 0, lookups: 0 };
            let set = self.0.entry(id.clone()).or_insert_with(new);
            edit.count(&mut set.owners);
            if set.owners == 0 {
                self.0.remove(id);
            }
        }
        self.count_lookups(edit, prepared.rules().into_iter().flat_map(|rules| rules.address_sets()));
    }

    pub(crate) fn count_lookups<'a>(&mut self, edit: Edit, sets: impl Iterator<Item = &'a SetId>) {
        for id in sets {
            self.0.get_mut(id).into_iter().for_each(|set| edit.count(&mut set.lookups));
        }
    }
}
