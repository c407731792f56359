//! Takes over the timed bans in the kernel, for a store that may have lost them in a crash.

use appliance_resources::blocks::ban::Ban;

use crate::nft::actual::{Actual, ActualSet, Difference};
use crate::nft::{Element, Nft, NftError};
use crate::policy::blocks::end_in_name;
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::names::BLOCKED;
use crate::rule_renderer::timers;

/// The drift that a listing has shown, and the timed blocks in the table. This must run before the first change of the kernel.
pub(super) async fn read(enforcer: &mut Enforcer<impl Nft>) -> Result<(Vec<Difference>, Vec<Ban>), NftError> {
    let found = if enforcer.known_table().is_none() { enforcer.audit().await? } else { Vec::new() };

    Ok((found, enforcer.known_table().map(timed_bans).unwrap_or_default()))
}

/// The sets of a trial have a prefix, and local blocks have a timer. Neither come from the stored policy, so they are left out.
fn timed_bans(table: &Actual) -> Vec<Ban> {
    let mut bans = Vec::new();
    for (name, set) in table.sets.iter().filter(|(name, _)| name.starts_with(BLOCKED)) {
        let (Some(end), ActualSet::Known(set)) = (end_in_name(name), set) else { continue };

        if !timers::is_timer(end) {
            bans.extend(set.elements.iter().filter_map(Element::net).map(|net| Ban { net, end: Some(end) }));
        }
    }
    bans
}
