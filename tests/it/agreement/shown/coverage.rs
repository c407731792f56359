//! Records the statements that were compared with packets. A judge that finds no rows in a view would otherwise pass.

use std::collections::BTreeSet;

/// The lines of the views that some packet has confirmed, each after the name of its view.
#[derive(Default)]
pub(super) struct Coverage(BTreeSet<(&'static str, String)>);

impl Coverage {
    pub(super) fn add(&mut self, view: &'static str, line: &str) {
        self.0.insert((view, line.to_owned()));
    }

    pub(super) fn has(&self, view: &str, words: &str) -> bool {
        self.0.iter().any(|(name, line)| *name == view && line.contains(words))
    }
}
