//! The timers of local rules. Such a rule applies while a set has members, which the kernel removes without a clock or a process.
//!
//! The calculation treats it as any rule with an end. That end is the number of the timer, as a time in 1970. The saved ruleset has
//! no members of timed sets, so a reboot ends these rules.

use appliance_resources::expiry::Time;

use crate::nft::{Expr, Set, SetKind};
use crate::rule_renderer::Table;

/// The name of the set.
pub(crate) fn set(timer: Time) -> String {
    format!("timer_{}", timer.0)
}

pub(super) fn render(table: &mut Table<'_>) {
    for timer in &table.options.timers {
        table.add_set(set(*timer), Set::timed(SetKind::Families));
    }
}

/// The match for a rule with this end, if it stands for a timer.
pub(super) fn is_running(table: &Table<'_>, end: Time) -> Option<Expr> {
    table.options.timers.contains(&end).then(|| Expr::NfProtoSet { set: set(end) })
}
