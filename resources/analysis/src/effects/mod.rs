//! Warns where the effect of a change differs from what its author has named. For example, a new `allow` loses to an older `deny`, or a new
//! label also opens a port that the command does not mention.
//!
//! ```text
//!   Change ─► statement: what is named ─┐
//!                                       ├─► search, judge: Findings ─► connections ─► wording: warnings
//!   policy before and after ────────────┘
//! ```
//!
//! The search of [`crate::access`] divides the packets into *cells* that the rules treat alike, and the *judge* looks at one packet of each.
//! A *finding* is a cell that changes although the change does not name it, or that it names and does not change. So no kind of mistake needs
//! a pattern of its own. A rule is *stated* if the command adds or removes it, or if it is in a written manifest.
//!
//! `leftover` and `defaults` are about what stays open beside a new rule. `conflicts` says which conflicts between policies in YAML are worth
//! a warning. `ssh_forwards` judges the port forwards that lead to SSH.
//!
//! Blocks are left out. They change only what they name, and a long one would make each command slow.

mod conflicts;
mod connections;
mod defaults;
mod finding;
mod judge;
mod leftover;
mod search;
mod ssh_forwards;
mod statement;
#[cfg(test)]
mod tests;
mod wording;

use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::rule::overlap::Comparer;

pub use self::conflicts::{loses_all_packets, loses_by_name};
use self::search::find;
pub use self::ssh_forwards::{FoundPorts, narrowed_behind_forwards};
pub use self::statement::Change;
use self::statement::Statement;
use self::wording::Wording;
use crate::tracer::PreparedPolicy;

/// Compares the policy before and after a change. If `may_continue` returns false, the last warning says so.
pub fn warnings(
    stored: &PreparedPolicy,
    change: Change,
    may_continue: &dyn Fn() -> bool,
) -> Vec<CommandWarning> {
    let (statement, changes) = Statement::new(stored, change);

    // The search gets the policy before the change, after it, and if it removes rules, after it with these rules put back.
    let with_named_sets =
        (!changes.of_named_sets.is_empty()).then(|| stored.with_changes(changes.of_named_sets));
    let before = with_named_sets.as_ref().unwrap_or(stored);
    let after = before.with_changes(changes.others);
    let with_removed = (!changes.removed_rules.is_empty()).then(|| after.with_changes(changes.removed_rules));
    let states = Vec::from_iter([before, &after].into_iter().chain(&with_removed));

    let judged = find(&states, &statement, may_continue);
    let wording = Wording { before, after: &after, statement: &statement, comparer: Comparer::default() };
    let bypassing = ssh_forwards::bypassing(before, &after, &|nat| statement.states_nat(nat), may_continue);
    let mut warnings = wording.of_bypassed_ssh(&bypassing);
    warnings.extend(wording.warnings(&judged.findings));
    if judged.is_incomplete || !may_continue() {
        warnings.push(not_checked());
    }
    warnings
}

/// The warning for a change that is too large for the comparison.
pub fn not_checked() -> CommandWarning {
    let message = "the effect of this change was not checked, because the comparison took too long. Before you make a change, \
                   `--impact` takes more time to check it";
    CommandWarning { is_in_plan: true, ..CommandWarning::new(WarningReason::NotChecked, message) }
}
