//! What a command has changed, for `--json` and for its tick.
//!
//! Each way to write notes its effect here: a Command, a transaction, a single object, a trial and the admin API. So a command needs
//! no code of its own for the flag.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use appliance_protocol::queries::impact::ImpactStatus;
use appliance_protocol::queries::login_check::Login;
use appliance_resources::command::{CommandStatus, CommandWarning, WarningReason};
use appliance_resources::command_result::ResultAction;
use appliance_resources::{Message, ResourceKey};
use serde::{Deserialize, Serialize};

use crate::facts::lagging::{Intent, NotInForce};
use crate::output::summary::Effect;

/// All clones share one record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome(Arc<Mutex<Record>>);

/// The object that `--json` prints.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Whether something has changed or is on trial, or with a dry run would.
    pub(crate) changed: bool,
    pub(crate) difference: Vec<String>,
    pub(crate) warnings: Vec<CommandWarning>,
    /// That of the last change, or else the one that the node has read.
    pub(crate) revision: Option<u64>,
    /// The trial that is still open.
    pub(crate) trial: Option<String>,
    /// With `--impact`: the status of the Impact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) impact: Option<ImpactStatus>,
    /// With `--impact`: what the command would do, for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) preview: Vec<String>,
    /// What the command prints without the flag.
    pub(crate) output: String,
    pub(crate) error: Option<String>,
    /// Only for the page: the sentences about the hosts that lack the change.
    #[serde(default, rename = "notInForce", skip_serializing_if = "Vec::is_empty")]
    pub(crate) not_in_force: Vec<String>,
    /// Whether a person waits for the result, at a terminal or on the page.
    #[serde(skip)]
    pub(crate) is_for_person: bool,
    /// The first and the last revision that the command has written, if they are known.
    #[serde(skip)]
    pub(crate) stored: Option<RangeInclusive<u64>>,
    #[serde(skip)]
    pub(crate) intent: Intent,
    /// Why the change is not in force, until that is printed.
    #[serde(skip)]
    pub(crate) missing: Option<NotInForce>,
    /// The hosts that cannot save the change for their next boot, until that is printed.
    #[serde(skip)]
    pub(crate) unsaved: Vec<String>,
    /// The logins that a warning about a lock-out has covered.
    #[serde(skip)]
    pub(crate) closed_logins: Vec<Login>,
    /// Whether the operator must learn how to take a stored change back.
    #[serde(skip)]
    pub(crate) needs_way_back: bool,
    /// `None` for a dry run, a trial and a refused write.
    #[serde(skip)]
    pub(crate) way_back: Option<WayBack>,
}

/// What takes a stored change back.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WayBack {
    Undo,
    /// The history cannot undo a command with `--local`.
    OppositeCommand,
}

impl Outcome {
    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn of_command(&self, status: &CommandStatus) {
        let mut record = self.record();
        record.changed |= status.changed == Some(true);
        record.difference.extend(status.difference.iter().cloned());
        record.note_revision(status.revision);

        // The node corrects stored blocks in further revisions, of which it names only the last.
        let has_one_revision = status.results.iter().all(|result| result.action != ResultAction::TakeOut);
        if status.changed == Some(true) && has_one_revision {
            record.note_stored(status.revision);
        }
    }

    /// Why the change is not in force, and what it would do. The caller prints that.
    pub(crate) fn take_missing(&self) -> Option<(NotInForce, Intent)> {
        let mut record = self.record();
        Some((record.missing.take()?, record.intent))
    }

    /// The way back, if the command has stored a change that cuts off the operator.
    pub(crate) fn needed_way_back(&self) -> Option<WayBack> {
        let record = self.record();
        if record.needs_way_back && record.changed { record.way_back } else { None }
    }

    pub(crate) fn note_preview(&self, text: &str) {
        self.record().preview.extend(text.lines().map(str::to_owned));
    }

    /// Ends the record, for printing.
    pub(crate) fn take(&self) -> Record {
        let mut record = std::mem::take(&mut *self.record());
        if record.impact.is_none() {
            record.preview.clear();
        }
        record
    }

    /// For a change that was noted by its dry run, and is refused after all.
    pub(crate) fn forget_change(&self) {
        let mut record = self.record();
        record.changed = false;
        record.difference.clear();
    }

    pub(crate) fn of_object(&self, key: &ResourceKey, effect: Effect, revision: u64) {
        let mut record = self.record();
        record.note_revision(revision);
        let sign = match effect {
            Effect::Created => '+',
            Effect::Configured => '~',
            Effect::Deleted => '-',
            _ => return,
        };
        record.changed = true;
        record.note_stored(revision);
        record.difference.push(format!("{sign} {key}"));
    }
}

impl Record {
    /// 0 stands for an unknown revision.
    pub(crate) fn note_revision(&mut self, revision: u64) {
        if revision != 0 {
            self.revision = self.revision.max(Some(revision));
        }
    }

    /// Extends the revisions that the command has written. 0 stands for an unknown one.
    pub(crate) fn note_stored(&mut self, revision: u64) {
        if revision != 0 {
            let first = self.stored.as_ref().map_or(revision, |earlier| *earlier.start());
            self.stored = Some(first..=revision);
        }
    }

    /// A text keeps the reason with which it came first. Only the web page also gets its parts, which have the words for people.
    pub(crate) fn note_warning(&mut self, reason: WarningReason, warning: impl Into<Message>) {
        let mut warning = CommandWarning::new(reason, warning);
        if !self.is_for_person {
            warning.parts = Message::default();
        }

        if self.warnings.iter().all(|known| known.message != warning.message) {
            self.warnings.push(warning);
        }
    }
}
