//! The recorded requests and events, and the checks of [`crate::history`] for them.

use std::collections::BTreeMap;

use crate::history::operation::{Operation, Outcome, Version};
use crate::history::revisions::{self, Log};
use crate::history::search::{self, Verdict};
use crate::history::watches::{self, Received, Watched};

/// Maximum number of findings of each check in a message.
pub(super) const FINDINGS_MAX: usize = 10;

/// All recorded requests and events.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// The requests of all clients, in no particular order.
    pub operations: Vec<Operation>,
    /// The events of all watchers.
    pub watches: Vec<Watched>,
    /// The objects before the first request.
    pub initial: BTreeMap<String, Version>,
    /// Responses that a node must never send.
    pub unexpected: Vec<String>,
}

/// The findings of all checks.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Findings of the check by revision.
    pub by_revision: Vec<revisions::Violation>,
    /// The finding of the linearizability search.
    pub by_search: Option<String>,
    /// Findings of the check of watches.
    pub by_watches: Vec<watches::WatchError>,
}

impl Recorded {
    /// Runs all checks.
    #[must_use]
    pub fn check(&self) -> Findings {
        let log = self.log();
        let by_search = match search::search(&self.operations, &self.initial) {
            Verdict::Linearizable => None,
            Verdict::Violation(impossible) => Some(impossible.to_string()),
            Verdict::Undecided { name } => Some(format!("too many possibilities for {name}: not decided")),
        };
        Findings {
            by_revision: revisions::check(&self.operations, &log),
            by_search,
            by_watches: watches::check(&log, &self.watches),
        }
    }

    /// The history of the objects, as the watchers have received it.
    #[must_use]
    pub fn log(&self) -> Log {
        watches::history(self.initial.clone(), &self.watches)
    }

    /// The number of requests with a known and with an unknown outcome.
    #[must_use]
    pub fn answered(&self) -> (usize, usize) {
        let unknown =
            self.operations.iter().filter(|operation| operation.outcome == Outcome::Unknown).count();
        (self.operations.len() - unknown, unknown)
    }

    /// Checks that there are no findings.
    ///
    /// # Panics
    /// If a check fails. The message has the findings, and the history is written to a file.
    pub fn assert_valid(&self) {
        let findings = self.check();
        let (answered, unknown) = self.answered();
        let written = self
            .operations
            .iter()
            .filter(|operation| matches!(operation.outcome, Outcome::Written { .. }))
            .count();
        let resumed = |watched: &Watched| {
            watched.received.iter().filter(|received| matches!(received, Received::Resumed(_))).count()
        };
        let resumed: usize = self.watches.iter().map(resumed).sum();
        eprintln!(
            "{answered} operations answered, {written} of them writes done, {unknown} unknown; {} changes, \
             watches resumed {resumed} times",
            self.log().changes.len()
        );
        if !findings.is_clean() || !self.unexpected.is_empty() {
            let file = self.save();
            panic!("the history in {file} is wrong:\n{findings}{}", self.unexpected.join("\n"));
        }
    }

    /// Writes the history to a file, and returns its path.
    fn save(&self) -> String {
        let path = std::env::temp_dir().join(format!("appliance-history-{}.txt", crate::process::run_id()));
        let mut operations = self.operations.clone();
        operations.sort_unstable_by_key(|operation| operation.invoked);
        let operations = operations.iter().map(ToString::to_string);
        let watches = self.watches.iter().map(|watched| format!("{watched:?}"));
        let lines: Vec<String> = operations.chain(watches).collect();
        match std::fs::write(&path, lines.join("\n")) {
            Ok(()) => path.display().to_string(),
            Err(error) => format!("(not saved: {error})"),
        }
    }
}

impl Findings {
    /// Whether there are no findings.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.by_revision.is_empty() && self.by_search.is_none() && self.by_watches.is_empty()
    }
}

impl std::fmt::Display for Findings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for violation in self.by_revision.iter().take(FINDINGS_MAX) {
            writeln!(f, "by revision: {violation}")?;
        }
        if let Some(impossible) = &self.by_search {
            writeln!(f, "by search: {impossible}")?;
        }
        self.by_watches.iter().take(FINDINGS_MAX).try_for_each(|error| writeln!(f, "watch: {error}"))
    }
}
