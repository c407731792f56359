//! Reads the record of the open trial, and measures how long this member has known it. A trial is a change that reverts unless it is
//! confirmed in time, and at most one is open.
//!
//! The record exists only while a trial is open. So a write without a trial finds nothing in the index of the store, and reads nothing from
//! disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use appliance_cluster::records::record_store::Versioned;
use appliance_cluster::records::{self, OPEN_TRIAL, Other};
use appliance_dataplane::test_clock;
use appliance_resources::kinds::trial::RETURN_DELAY;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Revision};
use serde::{Deserialize, Serialize};

/// The open trial.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OpenTrial {
    /// The name of the `Trial` object.
    pub name: String,
    pub started_by: String,
    pub(crate) duration_ms: u64,
    /// The keys of the objects that the trial changes, and their revisions when it began. 0: the object did not exist.
    pub objects: BTreeMap<String, u64>,
    /// The hosts that did not answer before the trial. Their silence does not block a confirmation.
    pub absent: BTreeSet<String>,
    /// Whether the user who has started the trial lacks the right to write Nodes. The confirmation then changes no Node either.
    pub(crate) leaves_nodes: bool,
    /// The hosts that the command of the trial protects. `None` if the client has sent objects instead of a command.
    pub(crate) protects: Option<BTreeSet<String>>,
    #[serde(flatten)]
    pub other: Other,
}

impl OpenTrial {
    /// Whether the trial changes the object with this key.
    pub fn changes(&self, key: &Key) -> bool {
        key.as_str().is_some_and(|key| self.objects.contains_key(key))
    }

    /// How long each host enforces the trial at most, from the moment when it learns of it.
    pub fn time_limit(&self) -> Duration {
        Duration::from_millis(self.duration_ms) + RETURN_DELAY
    }

    /// The key of the `Trial` object.
    pub fn object(&self) -> Key {
        Key::from(ResourceKey::global(Kind::Trial, &self.name).path())
    }
}

/// Reads the record of the open trial. One that this version cannot read is ignored, because it must not block writes.
pub fn read(reader: &Reader) -> Result<Option<Versioned<OpenTrial>>, Fatal> {
    let Some(record) = reader.get(&Key::from(OPEN_TRIAL))? else { return Ok(None) };
    match records::decode(&record.value) {
        Ok(value) => Ok(Some(Versioned { value, key: record.key, revision: record.mod_revision })),
        Err(error) => {
            tracing::warn!("the record {} {error}", record.key);
            Ok(None)
        }
    }
}

/// Measures the age of the open trial on the monotonic clock of this member, so that wrong clocks have no effect. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct TrialClock(Arc<Mutex<Option<(Revision, Instant)>>>);

impl TrialClock {
    /// The time since this member first asked for the age of this trial.
    pub fn age(&self, trial: &Versioned<OpenTrial>) -> Duration {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = match *known {
            Some((revision, since)) if revision == trial.revision => since.elapsed(),
            _ => {
                *known = Some((trial.revision, Instant::now()));
                Duration::ZERO
            }
        };

        elapsed + test_clock::skipped(&trial.value.name)
    }

    /// Makes the known trial older, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn advance(&self, time: Duration) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, since) = known.as_mut().expect("a known trial");
        *since = since.checked_sub(time).expect("the host has run for longer");
    }

    /// The rest of the time limit. It begins again when this member restarts, so it never ends too early.
    pub fn time_left(&self, trial: &Versioned<OpenTrial>) -> Duration {
        trial.value.time_limit().saturating_sub(self.age(trial))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_begins_again_with_each_trial() {
        let trial = |revision| Versioned {
            value: OpenTrial { duration_ms: 1_000, ..OpenTrial::default() },
            key: Key::from(OPEN_TRIAL),
            revision: Revision(revision),
        };
        let clock = TrialClock::default();
        assert_eq!(clock.age(&trial(7)), Duration::ZERO);
        std::thread::sleep(Duration::from_millis(2));
        assert!(clock.age(&trial(7)) >= Duration::from_millis(2));
        assert!(clock.time_left(&trial(7)) < Duration::from_secs(6));
        assert_eq!(clock.clone().time_left(&trial(8)), Duration::from_secs(6));
    }
}
