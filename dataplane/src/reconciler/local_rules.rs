//! Passes the local rules to the calculation, and starts their timers in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_resources::host::state::{Gap, GapKind};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::local_rules::{LocalObject, LocalObjects};
use crate::nft::{Nft, NftError, Ruleset, SetKind};
use crate::policy::Update;
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::{timers, trial_rules};

/// The kernel takes a timeout of zero for none.
const TIMEOUT_MIN: Duration = Duration::from_millis(10);

pub(super) struct LocalRules {
    pub(super) wanted: watch::Receiver<LocalObjects>,
    /// What the calculation has.
    known: LocalObjects,
    /// The end with which each set was filled.
    filled: BTreeMap<String, Instant>,
    /// Whether the kernel must be changed even if the rules are the same.
    pub(super) is_changed: bool,
}

impl LocalRules {
    pub(super) fn new(wanted: watch::Receiver<LocalObjects>) -> LocalRules {
        LocalRules { wanted, known: LocalObjects::new(), filled: BTreeMap::new(), is_changed: false }
    }

    /// The changes since the last call.
    pub(super) fn updates(&mut self) -> Vec<Update> {
        let earlier = std::mem::replace(&mut self.known, self.wanted.borrow_and_update().clone());
        self.is_changed |= earlier != self.known;
        let deleted = earlier.into_keys().filter(|key| !self.known.contains_key(key)).map(Update::Deleted);
        let objects = self.known.values().map(|local| timers::with_timer(local.object.clone(), local.timer));
        deleted.chain(objects.map(|object| Update::Set(Box::new(object)))).collect()
    }

    pub(super) fn timers(&self) -> BTreeSet<u16> {
        self.known.values().map(|local| local.timer).collect()
    }

    /// Fills the sets that are new, or whose end has changed. A trial has its own copies of them.
    pub(super) async fn start_timers(
        &mut self,
        ruleset: &Ruleset,
        enforcer: &mut Enforcer<impl Nft>,
    ) -> Result<(), NftError> {
        for local in self.known.values() {
            for prefix in ["", trial_rules::PREFIX] {
                let set = format!("{prefix}{}", timers::set(local.timer));
                let is_running = enforcer.was_filled(&set) && self.filled.get(&set) == Some(&local.ends);
                if ruleset.sets.contains_key(&set) && !is_running {
                    let left = local.ends.saturating_duration_since(Instant::now()).max(TIMEOUT_MIN);
                    enforcer.fill(&set, SetKind::Families, trial_rules::all_packets(), left).await?;
                    self.filled.insert(set, local.ends);
                }
            }
        }
        Ok(())
    }

    pub(super) fn report(&self) -> Vec<Gap> {
        let gap = |local: &LocalObject| {
            Some(Gap::new(GapKind::LocalRule, &local.object.meta().name, local.description.as_ref()?))
        };
        self.known.values().filter_map(gap).collect()
    }
}
