//! The *plan* of a change: the rows of the hosts' access tables (who can reach which port) that differ before and after it, and the real
//! clients that lose access.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::access::{AccessChange, ChangedRow, LostClient, Unknown};
use appliance_analysis::policy_tests::CaseReport;
use appliance_resources::Message;
use serde::{Deserialize, Serialize};

/// The status of an Impact with `?plan=only`.
#[derive(Debug, Serialize, Deserialize)]
pub struct PlanStatus {
    /// The plan.
    pub plan: Plan,
    /// The cases of PolicyTests that the change breaks.
    pub tests: Vec<CaseReport>,
}

/// What a change does, and to whom.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Plan {
    /// The rows that differ.
    pub change: AccessChange,
    /// The clients that lose access according to their host, but fit no row, by their port.
    pub other_losers: BTreeMap<String, Vec<LostClient>>,
    /// What is not known about single hosts, with their names.
    pub unknown: BTreeMap<Unknown, BTreeSet<String>>,
    /// With `?advice=true`: commands that keep something open, by their first host. The node has tested them.
    pub advice: BTreeMap<String, Vec<Message>>,
}

impl Plan {
    /// Whether it is certain that the change opens and closes nothing.
    pub fn is_empty(&self) -> bool {
        self.change.groups.is_empty() && self.other_losers.is_empty()
    }

    /// Whether the change takes away access that somebody uses, or that a rule has granted.
    pub fn takes_access(&self) -> bool {
        let mut rows = self.change.groups.iter().flat_map(|group| &group.rows);

        rows.any(ChangedRow::takes_access) || !self.other_losers.is_empty()
    }

    /// Whether no row and no client can be missing. Missing names of programs, and a kernel that lacks the policy, do not count.
    pub fn is_complete(&self) -> bool {
        let mut unknown =
            self.change.groups.iter().flat_map(|group| &group.unknown).chain(self.unknown.keys());

        unknown.all(|unknown| matches!(unknown, Unknown::Programs | Unknown::OtherRules))
    }

    /// Whether the calculation has found all rows.
    pub fn has_all_rows(&self) -> bool {
        self.change.groups.iter().all(|group| !group.unknown.contains(&Unknown::LimitReached))
    }
}
