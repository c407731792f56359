//! Records what a command has changed. `--json` prints the record, and `enforcement::tick` uses it to ask whether the hosts enforce the
//! change.
//!
//! Each write path notes its effect here: a `Command` object, a transaction, a single object, a trial and the admin API. So a command needs
//! no code of its own for `--json`.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use appliance_protocol::queries::login_check::Login;
use appliance_resources::command::{CommandStatus, CommandWarning, WarningReason};
use appliance_resources::command_result::ResultAction;
use appliance_resources::{Message, ResourceKey};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::facts::lagging::{Intent, NotInForce};
use crate::output::summary::Effect;

/// A handle to the record of the running command. All clones share one record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome(Arc<Mutex<Record>>);

/// What `--json` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonResult {
    /// The whole [`Record`], for a command that writes.
    Change,
    /// Only the fields that the command has noted, and its error.
    Query,
    /// Only an error, because the command prints its result itself.
    Own,
}

/// What the running command has done so far.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Whether something has changed or is on trial. In a dry run: whether something would change.
    pub(crate) changed: bool,
    /// One line for each thing that differs, such as `+ HostEndpoint(eth0)`.
    pub(crate) difference: Vec<String>,
    pub(crate) warnings: Vec<CommandWarning>,
    /// The revision of the last change, or else the revision that the node has read.
    pub(crate) revision: Option<u64>,
    /// The trial that is still open.
    pub(crate) trial: Option<String>,
    /// With `--impact`: what the command would do, in sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) preview: Vec<String>,
    /// What the command would print without `--json`.
    pub(crate) output: String,
    pub(crate) error: Option<String>,
    /// The sentences about the hosts that lack the change.
    #[serde(default, rename = "notInForce", skip_serializing_if = "Vec::is_empty")]
    pub(crate) not_in_force: Vec<String>,
    /// The further fields of this command.
    #[serde(flatten)]
    pub(crate) fields: Map<String, Value>,
    /// Whether the command waits a moment until the hosts enforce its change. The commands of calicoctl do not.
    #[serde(skip)]
    pub(crate) waits_for_hosts: bool,
    /// The first and the last revision that the command has written, if they are known.
    #[serde(skip)]
    pub(crate) stored: Option<RangeInclusive<u64>>,
    /// Whether the command opens or closes traffic. The sentences about hosts that lack the change depend on it.
    #[serde(skip)]
    pub(crate) intent: Intent,
    /// Why the change is not in force on all hosts. The code that prints the reason takes it out.
    #[serde(skip)]
    pub(crate) missing: Option<NotInForce>,
    /// The hosts that cannot save the change for their next boot. The code that prints them takes them out.
    #[serde(skip)]
    pub(crate) unsaved: Vec<String>,
    /// The logins that a warning about a lock-out has covered.
    #[serde(skip)]
    pub(crate) closed_logins: Vec<Login>,
    /// Whether the operator must learn how to take a stored change back.
    #[serde(skip)]
    pub(crate) needs_way_back: bool,
    /// How to take the change back. `None` for a dry run, a trial and a refused write.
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

    /// Notes the node's response to a command such as `allow`.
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

    /// Takes the reason why the change is not in force, together with the intent of the command. The caller must print that reason.
    pub(crate) fn take_missing(&self) -> Option<(NotInForce, Intent)> {
        let mut record = self.record();
        let missing = record.missing.take()?;

        record.not_in_force = missing.lines(record.intent);
        Some((missing, record.intent))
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
        if record.fields.get("impact").is_none() {
            record.preview.clear();
        }
        record
    }

    /// Forgets a change that its dry run has noted, but that is refused after all.
    pub(crate) fn forget_change(&self) {
        let mut record = self.record();
        record.changed = false;
        record.difference.clear();
    }

    /// Notes the write of one object.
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
    pub(super) fn into_json(mut self, result: JsonResult) -> Value {
        if result == JsonResult::Change {
            return json!(self);
        }

        self.fields.extend(self.error.map(|error| ("error".to_owned(), error.into())));
        self.fields.into()
    }

    /// Keeps the highest revision so far. 0 stands for an unknown revision, and is ignored.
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

    /// Notes a warning once: a repeated text keeps its first reason.
    pub(crate) fn note_warning(&mut self, reason: WarningReason, warning: impl Into<Message>) {
        let warning = CommandWarning::new(reason, warning);
        if self.warnings.iter().all(|known| known.message != warning.message) {
            self.warnings.push(warning);
        }
    }
}
