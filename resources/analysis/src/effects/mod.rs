//! Finds where the effect of a change differs from what its author has named.
//!
//! ```text
//!   Change ─► statement: what is named ─┐
//!                                       ├─► search, judge: Findings ─► connections ─► wording: warnings
//!   policy before and after ────────────┘
//! ```
//!
//! The evaluator divides the packets of each host into cells with one verdict, so no case depends on a pattern for it.
//! `conflicts` says which conflicts between policies in YAML are worth a warning. [`narrowed_ssh`] is the search for the guard of `sync`,
//! which concerns the SSH clients of all hosts, and must refuse a change even if it cannot finish.
//!
//! Blocks are left out. They change only what they name, and a long one would make each command slow.

mod conflicts;
mod connections;
mod judge;
pub mod narrowed_ssh;
mod search;
mod statement;
#[cfg(test)]
mod tests;
mod wording;

use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::rule::overlap::Comparer;

pub use self::conflicts::{loses_all_packets, loses_by_name};
use self::search::{States, find};
pub use self::statement::Change;
use self::statement::Statement;
use self::wording::Wording;
use crate::evaluator::Budget;
use crate::stand_ins::StandIns;
use crate::tracer::Tracer;

/// Compares the policy before and after a change. If `may_continue` returns false, the last warning says so.
pub fn warnings(stored: &Tracer, change: Change, may_continue: &dyn Fn() -> bool) -> Vec<CommandWarning> {
    let (statement, changes) = Statement::new(stored, change);

    let with_named_sets =
        (!changes.of_named_sets.is_empty()).then(|| stored.with_changes(changes.of_named_sets));
    let before = with_named_sets.as_ref().unwrap_or(stored);
    let after = before.with_changes(changes.others);
    let with_removed = (!changes.removed_rules.is_empty()).then(|| after.with_changes(changes.removed_rules));
    let states = States { before, after: &after, with_stated: with_removed.as_ref().unwrap_or(&after) };

    let mut budget = Budget::new(may_continue);
    let names = StandIns::of(states.before, states.with_stated);
    let findings = match &names {
        Some(names) => {
            let [before, after, with_stated] = &states.map(|state| names.replace_in(state));
            find(&States { before, after, with_stated }, &statement, Some(names), &mut budget)
        }
        None => find(&states, &statement, None, &mut budget),
    };

    let wording = Wording {
        before: states.before,
        after: states.after,
        statement: &statement,
        names: names.as_ref(),
        comparer: Comparer::default(),
    };
    let mut warnings = wording.warnings(&findings);
    if !budget.incomplete.is_empty() || !may_continue() {
        warnings.push(not_checked());
    }
    warnings
}

/// The warning for a change that is too large for the comparison.
pub fn not_checked() -> CommandWarning {
    let message = "the effect of this change was not checked, because the comparison took too long. Before you make a change, \
                   `--impact` checks it for up to 30 seconds";
    CommandWarning::new(WarningReason::NotChecked, message)
}
