//! Logs a repeated warning only once. Otherwise a peer that is down would fill the log: each attempt to connect fails,
//! every two seconds.

use std::{collections::BTreeMap, sync::Mutex};

use crate::panics::lock;

/// Upper limit for the stored subjects. When it is reached, all are forgotten, and their messages may be logged once more.
const SUBJECTS_MAX: usize = 2_048;

/// The last message about each subject. A subject is any key that the caller chooses, such as `snapshot from` and the id of a member.
#[derive(Debug, Default)]
pub(crate) struct LogDedup(Mutex<BTreeMap<String, String>>);

impl LogDedup {
    /// Logs a warning, unless it is the same as the last one about this subject.
    pub(crate) fn warn(&self, subject: &str, warning: &str) {
        if self.is_new(subject, warning) {
            tracing::warn!(target: "appliance_consensus::transport", "{warning}");
        }
    }

    /// Stores the message, and returns whether it differs from the last one about this subject.
    pub(crate) fn is_new(&self, subject: &str, message: &str) -> bool {
        let mut last = lock(&self.0);
        if last.get(subject).is_some_and(|last| last == message) {
            return false;
        }
        if last.len() >= SUBJECTS_MAX {
            last.clear();
        }
        last.insert(subject.to_owned(), message.to_owned());
        true
    }

    /// Removes the subject. The same message is new when it occurs again.
    pub(crate) fn clear(&self, subject: &str) {
        lock(&self.0).remove(subject);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_new_after_another_one_or_after_clear() {
        let dedup = LogDedup::default();
        assert!(dedup.is_new("a", "timeout"));
        assert!(!dedup.is_new("a", "timeout"));
        assert!(dedup.is_new("b", "timeout"));
        assert!(dedup.is_new("a", "rejected"));
        assert!(dedup.is_new("a", "timeout"));
        dedup.clear("a");
        assert!(dedup.is_new("a", "timeout"));
    }

    #[test]
    fn number_of_subjects_is_limited() {
        let dedup = LogDedup::default();
        for client in 0..SUBJECTS_MAX * 3 {
            assert!(dedup.is_new(&client.to_string(), "garbage"));
            assert!(lock(&dedup.0).len() <= SUBJECTS_MAX);
        }
    }
}
