//! Finds where the effect of a change differs from what its author has named.
//!
//! ```text
//!   Change ─► statement: what is named ─┐
//!                                       ├─► judge: a Finding for each packet ─► connections ─► wording: warnings
//!   policy before and after ────────────┘
//! ```
//!
//! The evaluator divides the packets of each host into cells with one verdict, so no case depends on a pattern for it.
//! [`narrowed_ssh`] is a search of its own for `sync`, which must refuse a change even if it cannot finish.
//!
//! Blocks are left out. They change only what they name, and a long one would make each command slow.

mod connections;
mod judge;
pub mod narrowed_ssh;
mod statement;
#[cfg(test)]
mod tests;
mod wording;

use std::collections::BTreeMap;

use appliance_resources::command::{CommandWarning, WarningReason};

use self::connections::{Connections, Way};
use self::judge::{Finding, Judge};
pub use self::statement::Change;
use self::statement::Statement;
use self::wording::Wording;
use crate::evaluator::{self, Budget, Inquiry};
use crate::stand_ins::StandIns;
use crate::tracer::{Comparison, Tracer};

/// The policy of the cluster in the states that a change is judged by.
struct States<'a> {
    before: &'a Tracer,
    after: &'a Tracer,
    /// The state after the change, together with the rules that the command has removed or has not found.
    with_stated: &'a Tracer,
}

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
            let [before, after, with_stated] =
                &[states.before, states.after, states.with_stated].map(|state| names.replace_in(state));
            find(&States { before, after, with_stated }, &statement, &mut budget)
        }
        None => find(&states, &statement, &mut budget),
    };

    let wording =
        Wording { before: states.before, after: states.after, statement: &statement, names: names.as_ref() };
    let mut warnings = wording.warnings(&findings);
    if !budget.incomplete.is_empty() || !may_continue() {
        warnings.push(not_checked());
    }
    warnings
}

/// The warning for a change that is too large for the comparison.
pub fn not_checked() -> CommandWarning {
    let message = "the effect of this change on other rules and hosts was not checked, because that would take too long; \
                   `--impact` takes more time for it";
    CommandWarning { reason: WarningReason::NotChecked, message: message.to_owned() }
}

fn find(
    states: &States<'_>,
    statement: &Statement,
    budget: &mut Budget<'_>,
) -> BTreeMap<(Finding, Way), Connections> {
    let mut findings: BTreeMap<(Finding, Way), Connections> = BTreeMap::new();
    let may_continue = budget.may_continue;

    for host in Comparison::new(states.before, states.after).hosts().take_while(|_| may_continue()) {
        let evaluator = |state: &Tracer| state.evaluator_of(host).without_blocks();
        let after = evaluator(states.after);
        if !after.filters() {
            // Only a change of its own endpoint opens a whole host, and that change names the host.
            continue;
        }

        // The first protection of a host names all that it closes there, so only the stated rules remain to be judged.
        let earlier = evaluator(states.before);
        let before = if earlier.filters() { &earlier } else { &after };
        let with_removed =
            (!std::ptr::eq(states.with_stated, states.after)).then(|| evaluator(states.with_stated));
        let with_stated = with_removed.as_ref().unwrap_or(&after);

        let judge = Judge::new(host, statement, states.after, [before, &after, with_stated]);
        let inquiry = Inquiry {
            before,
            after: &after,
            watched: &|policy| statement.rules.contains_key(policy),
            with_watched: with_stated,
            judge: &|packet| judge.findings(packet),
        };
        let own_addresses = [states.before.addresses_of(host), states.after.addresses_of(host)].concat();
        for found in evaluator::search(&inquiry, budget) {
            let Some(packets) = connections::with_other_machines(&found, &own_addresses) else { continue };
            findings.entry((found.verdict.clone(), Way::of(&found))).or_default().add(host, &found, &packets);
        }
    }
    findings
}
