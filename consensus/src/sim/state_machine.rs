//! The state machine of the simulation. Each command is a unique number.
//!
//! All members report what they apply to one [`History`], which finds differences between them.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use super::{
    disk::Disk,
    test_state::{TestState, number},
};
use crate::{
    message::SnapshotBody,
    panics::lock,
    state_machine::{Export, StateMachine},
};

/// What the members have applied, and the differences between them.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<Entries>>);

#[derive(Default)]
struct Entries {
    /// By index: the command, and the hash of the state after it.
    applied: BTreeMap<u64, (Option<u64>, u64)>,
    /// By the number of each command: the index of its entry.
    written: BTreeMap<u64, u64>,
    violations: Vec<String>,
    restores: u64,
}

impl History {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        lock(&self.0)
    }

    fn add(&self, member: u64, index: u64, command: Option<u64>, history_hash: u64) {
        let mut entries = self.entries();
        let first = *entries.applied.entry(index).or_insert((command, history_hash));
        if first != (command, history_hash) {
            entries.violations.push(format!(
                "member {member} applied {command:?} at entry {index} (state {history_hash:x}), another {:?} (state {:x})",
                first.0, first.1
            ));
        }

        if let Some(number) = command {
            let before = *entries.written.entry(number).or_insert(index);
            if before != index {
                entries
                    .violations
                    .push(format!("command {number} was applied at entries {before} and {index}"));
            }
        }
    }

    /// The index of the entry at which the command with this number was applied.
    pub(crate) fn index_of(&self, number: u64) -> Option<u64> {
        self.entries().written.get(&number).copied()
    }

    /// The hash of the state after an entry.
    pub(crate) fn history_hash(&self, index: u64) -> Option<u64> {
        self.entries().applied.get(&index).map(|(_, history_hash)| *history_hash)
    }

    /// The number of restored snapshots.
    pub(crate) fn restores(&self) -> u64 {
        self.entries().restores
    }

    /// The first inconsistency found: members applied different things at one index, or a command was applied twice.
    pub(crate) fn violation(&self) -> Option<String> {
        self.entries().violations.first().cloned()
    }
}

/// The state machine of one member.
pub(crate) struct TestStateMachine {
    member: u64,
    state: TestState,
    /// The history hash of each revision since this process started.
    history_hashes: BTreeMap<u64, u64>,
    disk: Disk,
    history: History,
    /// Injected bug: commands from this revision on are applied differently.
    wrong_from: Option<u64>,
}

impl TestStateMachine {
    /// Opens the state on the disk.
    pub(crate) fn open(
        member: u64,
        disk: Disk,
        history: History,
        wrong_from: Option<u64>,
    ) -> TestStateMachine {
        let state = disk.state_files().durable;
        let history_hashes = BTreeMap::from([(state.revision, state.history_hash)]);
        TestStateMachine { member, state, history_hashes, disk, history, wrong_from }
    }

    pub(crate) fn state(&self) -> &TestState {
        &self.state
    }
}

impl StateMachine for TestStateMachine {
    fn check(command: &[u8]) -> Result<(), String> {
        number(command).map(|_| ()).ok_or_else(|| "not a number".to_owned())
    }

    fn applied_index(&self) -> u64 {
        self.state.applied
    }

    fn apply(&mut self, batch: &[(u64, &[u8])]) -> Vec<Vec<u8>> {
        let mut state = self.state.clone();
        for (index, command) in batch {
            assert!(
                state.applied == 0 || *index == state.applied + 1,
                "entry {index} after {}",
                state.applied
            );
            state.apply(*index, command);
            if self.wrong_from.is_some_and(|from| state.revision >= from) {
                state.history_hash ^= 1;
            }
            self.history_hashes.insert(state.revision, state.history_hash);
            if !self.disk.is_off() {
                self.history.add(self.member, *index, number(command), state.history_hash);
            }
        }

        self.disk.change_state_files(|files| files.later.push(state.clone()));
        self.state = state;
        self.disk.step();
        batch.iter().map(|(index, _)| index.to_be_bytes().to_vec()).collect()
    }

    /// Three of four commands count as short-lived, like timed bans, so that replicas defer the write of several in a row.
    fn is_short_lived(&self, command: &[u8]) -> bool {
        number(command).is_some_and(|number| number % 4 != 0)
    }

    fn checkpoint(&mut self) {
        self.disk.change_state_files(|files| {
            files.durable = self.state.clone();
            files.later.clear();
        });
    }

    fn export(&self) -> Export {
        let (disk, state) = (self.disk.clone(), self.state.clone());
        Box::new(move || {
            let bytes = state.write().len() as u64;
            // An export may end after a later restore. The newest file counts.
            disk.change_state_files(|files| {
                if files.durable.applied <= state.applied {
                    files.later.retain(|later| later.applied > state.applied);
                    files.durable = state.clone();
                }
                if files.exported.applied <= state.applied {
                    files.exported = state;
                }
            });
            Ok(bytes)
        })
    }

    fn log_may_be_compacted_to(&self) -> u64 {
        let files = self.disk.state_files();
        files.durable.applied.min(files.exported.applied)
    }

    fn purge(&mut self) {}

    fn snapshot(&self) -> SnapshotBody {
        let bytes = self.state.write();
        Arc::new(move |out| out.write_all(&bytes).map_err(|error| error.to_string()))
    }

    fn restore(&mut self, file: &Path) {
        self.history.entries().restores += 1;
        self.state = read(file).expect("a snapshot that was checked");
        self.history_hashes = BTreeMap::from([(self.state.revision, self.state.history_hash)]);
        let state = self.state.clone();
        self.disk.change_state_files(|files| {
            (files.exported, files.durable) = (state.clone(), state);
            files.later.clear();
        });
        self.disk.step();
    }

    fn check_snapshot(file: &Path) -> Result<u64, String> {
        read(file).map(|state| state.applied)
    }

    fn history_hash(&self) -> (u64, [u8; 32]) {
        (self.state.revision, hash_bytes(self.state.history_hash))
    }

    fn history_hash_at(&self, revision: u64) -> Option<[u8; 32]> {
        self.history_hashes.get(&revision).copied().map(hash_bytes)
    }
}

fn read(file: &Path) -> Result<TestState, String> {
    let bytes = fs::read(file).map_err(|error| error.to_string())?;
    TestState::read(&bytes).ok_or_else(|| "not a snapshot".to_owned())
}

fn hash_bytes(history_hash: u64) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&history_hash.to_be_bytes());
    bytes
}
