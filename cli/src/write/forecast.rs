//! Predicts with dry runs which objects of a command the node will write, and which it will refuse.
//!
//! A command such as `apply -f` continues after a refused object. That object can be the one that keeps SSH open, so the check for a
//! lock-out must not count on it.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::Client;
use crate::error::ClientError;
use crate::error::refusal::Refusal;
use crate::write::change::Change;
use crate::write::transaction;

#[derive(Default)]
pub(crate) struct Forecast {
    /// The changes that will not be written, by their positions.
    pub(crate) refused: BTreeMap<usize, Refusal>,
}

impl Forecast {
    /// Adds the refusals of the node. One refusal can cause another, and a response lists only the first ones, so the dry run is
    /// repeated with the remaining changes until it passes.
    pub(crate) async fn ask(mut self, client: &Client, changes: &[Change]) -> Result<Forecast, ClientError> {
        loop {
            let positions = self.positions(changes);
            if positions.is_empty() {
                return Ok(self);
            }

            let refused = transaction::refusals(client, &self.written(changes)).await?;
            if refused.is_empty() {
                return Ok(self);
            }
            self.refused.extend(refused.into_iter().map(|(index, refusal)| (positions[index], refusal)));
        }
    }

    /// The changes that are stored at the end of the command.
    pub(crate) fn written(&self, changes: &[Change]) -> Vec<Change> {
        self.positions(changes).into_iter().map(|position| changes[position].clone()).collect()
    }

    /// The positions of the changes that are expected to be stored. Of several updates of one object, only the last one counts. A repeated
    /// creation or deletion is left for the node to refuse.
    fn positions(&self, changes: &[Change]) -> Vec<usize> {
        let mut updated = BTreeSet::new();
        let mut positions = Vec::new();
        for (position, change) in changes.iter().enumerate().rev() {
            if !self.refused.contains_key(&position)
                && (!change.is_update() || updated.insert(&change.target))
            {
                positions.push(position);
            }
        }

        positions.reverse();
        positions
    }
}
