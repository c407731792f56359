//! Decides when the table is audited, and collects the changes by other processes until they are undone and reported.
//!
//! If the table is changed again and again, each repair waits longer, so that many changes cost one listing.
//!
//! *Drift* is what other processes have done to the table, such as `nft flush ruleset`. An *audit* lists the table to find it.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use crate::nft::actual::Difference;
use crate::policy::desired::REFRESH_INTERVAL;

/// Differences that the report names.
const DIFFERENCES_MAX: usize = 16;
/// Processes that the report names.
const PROCESSES_MAX: usize = 3;
/// A change within this time after another one counts as repeated.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);
/// Each repeated change adds this to the pause.
const PAUSE_STEP: Duration = Duration::from_millis(50);
/// The longest pause. Changes must be undone within a second.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Who changed the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangedBy {
    /// One or more processes, and what they did.
    Process(String),
    /// The announcement was lost.
    Unknown,
}

/// Changes by other processes that are not undone yet. Displays them for the report.
#[derive(Default)]
pub(super) struct Drift {
    differences: Vec<String>,
    /// The number of further differences.
    unnamed: usize,
    processes: Vec<String>,
    last_change: Option<Instant>,
    repeated: u32,
    /// How often the table is audited without a cause.
    interval: Option<Duration>,
    regular_audit: Option<Instant>,
    /// When the table is audited earlier, because another process may have changed it again.
    recheck: Option<Instant>,
}

impl Drift {
    pub(super) fn new() -> Drift {
        Drift { interval: REFRESH_INTERVAL, ..Drift::default() }
    }

    pub(super) fn set_audit_interval(&mut self, interval: Option<Duration>, now: Instant) {
        if interval != self.interval {
            self.interval = interval;
            self.regular_audit = interval.and_then(|interval| now.checked_add(interval));
        }
    }

    pub(super) fn recheck_at(&mut self, at: Instant) {
        self.recheck = Some(at);
    }

    pub(super) fn next_audit(&self) -> Option<Instant> {
        self.recheck.into_iter().chain(self.regular_audit).min()
    }

    /// An audit begins, for whatever cause.
    pub(super) fn on_audit(&mut self, now: Instant) {
        self.recheck = None;
        self.regular_audit = self.interval.and_then(|interval| now.checked_add(interval));
    }

    /// How long to wait after a change before the table is listed.
    pub(super) fn pause(&mut self, now: Instant) -> Duration {
        let is_repeated = self.last_change.is_some_and(|last| now.duration_since(last) < REPEATED_WITHIN);
        self.repeated = if is_repeated { self.repeated.saturating_add(1) } else { 0 };
        self.last_change = Some(now);
        PAUSE_STEP.saturating_mul(self.repeated).min(PAUSE_MAX)
    }

    /// Adds a process that has changed the table. The next listing shows how.
    pub(super) fn add_process(&mut self, changed_by: ChangedBy) {
        if let ChangedBy::Process(process) = changed_by
            && self.processes.len() < PROCESSES_MAX
        {
            self.processes.push(process);
        }
    }

    /// Adds the differences of a listing. If there are none at all, the known processes changed nothing.
    pub(super) fn add(&mut self, found: Vec<Difference>) {
        for Difference(difference) in found {
            if self.differences.contains(&difference) {
                continue;
            }
            if self.differences.len() < DIFFERENCES_MAX {
                self.differences.push(difference);
            } else {
                self.unnamed += 1;
            }
        }
        if self.differences.is_empty() {
            self.processes.clear();
        }
    }

    /// Adds what one of our changes has met. A process may have struck after our last transaction, so it causes a recheck.
    pub(super) fn add_during_change(
        &mut self,
        found: Vec<Difference>,
        by: Option<ChangedBy>,
        recheck: Instant,
    ) {
        if let Some(changed_by) = by {
            self.recheck_at(recheck);
            self.add_process(changed_by);
        }
        if !found.is_empty() {
            self.add(found);
        }
    }

    /// Whether no drift is known or suspected.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_pending() && self.recheck.is_none()
    }

    /// Whether there are differences, or a process was seen to change the table and no listing has followed yet.
    pub(super) fn is_pending_or_unchecked(&self) -> bool {
        self.is_pending() || !self.processes.is_empty()
    }

    /// Whether there are differences to undo.
    pub(super) fn is_pending(&self) -> bool {
        !self.differences.is_empty()
    }

    /// Removes all differences after they were undone, and returns their description.
    pub(super) fn take_repaired(&mut self) -> Option<String> {
        let description = self.is_pending().then(|| self.to_string());
        (self.differences, self.unnamed, self.processes) = (Vec::new(), 0, Vec::new());
        description
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.differences.join(", "))?;
        if self.unnamed > 0 {
            write!(f, " and {} more", self.unnamed)?;
        }
        if !self.processes.is_empty() {
            write!(f, " (by {})", self.processes.join("; "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(texts: &[&str]) -> Vec<Difference> {
        texts.iter().map(|text| Difference((*text).to_owned())).collect()
    }

    #[test]
    fn differences_of_several_listings_are_one_report() {
        let mut drift = Drift::default();
        drift.add_process(ChangedBy::Process("nft (pid 7): deleted the table".to_owned()));
        drift.add(differences(&["the table was deleted"]));
        drift.add_process(ChangedBy::Unknown);
        drift.add(differences(&["the table was deleted", "chain c was added"]));
        let description = "the table was deleted, chain c was added (by nft (pid 7): deleted the table)";
        assert_eq!(drift.take_repaired().as_deref(), Some(description));
        assert_eq!(drift.take_repaired(), None);
    }

    #[test]
    fn process_that_changed_nothing_is_not_reported() {
        let mut drift = Drift::default();
        drift.add_process(ChangedBy::Process("nft (pid 7): added set s".to_owned()));
        drift.add(Vec::new());
        assert!(!drift.is_pending());
        drift.add(differences(&["set s was changed"]));
        assert_eq!(drift.take_repaired().as_deref(), Some("set s was changed"));
    }

    #[test]
    fn number_of_named_differences_is_limited() {
        let mut drift = Drift::default();
        drift.add((0..100).map(|number| Difference(format!("set {number}"))).collect());
        assert!(drift.to_string().ends_with("set 15 and 84 more"), "{drift}");
    }
}
