//! Buffers the warnings that arrive with the responses of nodes, until the console prints its next output. Each text is printed once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use appliance_resources::Message;

use crate::error::origin::Origins;

/// Upper limit for different warnings of one command.
const WARNINGS_MAX: usize = 64;

/// Warnings that are not printed yet. All clones share one list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Warnings(Arc<Mutex<WarningList>>);

#[derive(Debug, Default)]
struct WarningList {
    /// All texts that were added, printed or not.
    known: BTreeSet<String>,
    unprinted: Vec<Message>,
    /// The texts that the command prints itself.
    ignored: BTreeSet<String>,
    /// The texts that describe the stored state, and not one change. A later write can remove their cause.
    of_state: BTreeSet<String>,
    origins: Origins,
}

impl Warnings {
    /// Adds the texts that are new.
    pub(crate) fn add(&self, warnings: impl Iterator<Item = impl Into<Message>>) {
        let mut list = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for warning in warnings.map(Into::into) {
            let text = warning.to_string();
            if list.known.len() < WARNINGS_MAX && !list.ignored.contains(&text) && list.known.insert(text) {
                list.unprinted.push(warning);
            }
        }
    }

    /// Notes that a later write can remove the cause of these warnings.
    pub(crate) fn mark_as_state(&self, texts: impl Iterator<Item = String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).of_state.extend(texts);
    }

    pub(crate) fn is_of_state(&self, text: &str) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).of_state.contains(text)
    }

    /// Removes and returns the warnings that are not printed yet. They can be added again.
    pub(crate) fn withdraw(&self) -> Vec<Message> {
        let mut list = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let texts = std::mem::take(&mut list.unprinted);
        texts.iter().for_each(|text| {
            list.known.remove(&text.to_string());
        });
        texts
    }

    /// Does not print these warnings, because the command has calculated and printed them itself.
    pub(crate) fn ignore(&self, texts: impl Iterator<Item = String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).ignored.extend(texts);
    }

    /// From now on, a warning about one of these objects ends with its file and line.
    pub(crate) fn set_origins(&self, origins: Origins) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).origins = origins;
    }

    /// Appends the file and the line of the object that a warning is about, as `take` does.
    pub(super) fn located(&self, text: Message) -> Message {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).origins.locate(text)
    }

    /// Forgets which texts were printed.
    pub(super) fn forget(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).known.clear();
    }

    pub(super) fn take(&self) -> Vec<Message> {
        let mut list = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut list.unprinted).into_iter().map(|text| list.origins.locate(text)).collect()
    }
}
