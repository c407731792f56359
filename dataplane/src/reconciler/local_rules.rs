//! Starts the kernel's timers for the rules that only this host enforces, and describes these rules for the report.

use appliance_resources::host::state::{Gap, GapKind};

use crate::local_rules::{LocalObject, LocalObjects};
use crate::nft::{Nft, NftError, Ruleset};
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::{timers, trial_rules};

/// The kernel must have `ruleset`. A trial has its own copies of the timers.
pub(super) async fn start_timers(
    rules: &LocalObjects,
    ruleset: &Ruleset,
    enforcer: &mut Enforcer<impl Nft>,
) -> Result<(), NftError> {
    for local in rules.values() {
        for prefix in ["", trial_rules::PREFIX] {
            let set = format!("{prefix}{}", timers::set(local.timer));
            if ruleset.sets.contains_key(&set) {
                enforcer.fill_until(&set, local.ends).await?;
            }
        }
    }
    Ok(())
}

pub(super) fn report(rules: &LocalObjects) -> Vec<Gap> {
    let gap = |local: &LocalObject| {
        Some(Gap::new(GapKind::LocalRule, &local.object.meta().name, local.description.as_ref()?))
    };
    rules.values().filter_map(gap).collect()
}
