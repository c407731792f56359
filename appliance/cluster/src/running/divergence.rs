//! An injected fault for tests: a store that applies one write with another value than the other members, as a flipped bit would. It proves
//! that the members notice diverged data. Only debug builds have it.

use std::path::{Path, PathBuf};

use appliance_consensus::{Export, SnapshotBody, StateMachine};
use appliance_storage::Store;

use crate::data_dir::{files, layout};
use crate::faults;

/// The write that contains this text is changed.
const TRIGGER: &[u8] = b"diverge-me";

/// The value in the command, and the value that is applied instead. Their lengths must be equal.
const PROPOSED: &[u8] = b"agreed";
const APPLIED: &[u8] = b"differ";

/// A store with the fault.
pub(super) struct DivergingStore {
    store: Store,
    enabled: bool,
}

impl DivergingStore {
    pub(super) fn new(store: Store, data_dir: &Path) -> DivergingStore {
        DivergingStore { store, enabled: faults::diverges() && !has_replaced_its_data(data_dir) }
    }
}

/// Whether this member has replaced its data. Then the fault stays off, so that the member can recover.
fn has_replaced_its_data(data_dir: &Path) -> bool {
    files::with_prefix(data_dir, layout::SET_ASIDE_PREFIX).is_ok_and(|found| !found.is_empty())
}

/// The command with the other value, if it contains [`TRIGGER`].
fn changed(command: &[u8]) -> Option<Vec<u8>> {
    let place = |text: &[u8]| command.windows(text.len()).position(|window| window == text);
    let _ = place(TRIGGER)?;
    let at = place(PROPOSED)?;
    let mut other = command.to_vec();
    other.get_mut(at..at + APPLIED.len())?.copy_from_slice(APPLIED);
    Some(other)
}

impl StateMachine for DivergingStore {
    fn check(command: &[u8]) -> Result<(), String> {
        <Store as StateMachine>::check(command)
    }

    fn applied_index(&self) -> u64 {
        StateMachine::applied_index(&self.store)
    }

    fn apply(&mut self, batch: &[(u64, &[u8])]) -> Vec<Vec<u8>> {
        let others: Vec<Option<Vec<u8>>> =
            batch.iter().map(|(_, command)| self.enabled.then(|| changed(command)).flatten()).collect();
        let batch: Vec<(u64, &[u8])> = batch
            .iter()
            .zip(&others)
            .map(|((at, command), other)| (*at, other.as_deref().unwrap_or(command)))
            .collect();
        StateMachine::apply(&mut self.store, &batch)
    }

    fn is_short_lived(&self, command: &[u8]) -> bool {
        StateMachine::is_short_lived(&self.store, command)
    }

    fn checkpoint(&mut self) {
        StateMachine::checkpoint(&mut self.store);
    }

    fn export(&self) -> Export {
        StateMachine::export(&self.store)
    }

    fn log_may_be_compacted_to(&self) -> u64 {
        StateMachine::log_may_be_compacted_to(&self.store)
    }

    fn purge(&mut self) {
        StateMachine::purge(&mut self.store);
    }

    fn snapshot(&self) -> SnapshotBody {
        StateMachine::snapshot(&self.store)
    }

    fn restore(&mut self, file: &Path) {
        StateMachine::restore(&mut self.store, file);
    }

    fn check_snapshot(file: &Path) -> Result<u64, String> {
        <Store as StateMachine>::check_snapshot(file)
    }

    fn history_hash(&self) -> (u64, [u8; 32]) {
        StateMachine::history_hash(&self.store)
    }

    fn history_hash_at(&self, revision: u64) -> Option<[u8; 32]> {
        StateMachine::history_hash_at(&self.store, revision)
    }

    fn lost_file(&self) -> Option<PathBuf> {
        self.store.lost_file()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_write_is_changed() {
        assert_eq!(changed(b"diverge-me: agreed"), Some(b"diverge-me: differ".to_vec()));
        assert_eq!(changed(b"another: agreed"), None);
        assert_eq!(changed(b""), None);
    }
}
