//! The state machine to which committed commands are applied, and its implementation by the store.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use appliance_storage::{Command, Outcome, Revision, Store, inspect};

use crate::{message::SnapshotBody, panics};

/// A job that saves the state as it was when the job was created. The job makes that state durable, and writes it to a file from which a
/// member can repair a damaged state without its peers. It returns the size of the state in bytes.
///
/// It runs on the export thread. On the raft thread a slow disk would make a leader miss its heartbeats.
pub type Export = Box<dyn FnOnce() -> Result<u64, String> + Send>;

/// A replicated state machine. The raft thread owns it.
///
/// `apply` depends only on the state and the command, so that all members have the same state. If a committed command
/// cannot be applied, or the disk fails, the methods panic, and the member stops. To skip a command would make the
/// members differ.
pub trait StateMachine: Send + 'static {
    /// Checks that `apply` can decode a command. Called before the command is proposed.
    fn check(command: &[u8]) -> Result<(), String>;

    /// The last applied entry; 0 in a new state.
    fn applied_index(&self) -> u64;

    /// Applies entries, each given as its index and its command, in order and atomically. Returns one outcome for each. An empty command is
    /// an entry of raft's own. The result need not be durable, because the log is replayed after a crash.
    fn apply(&mut self, batch: &[(u64, &[u8])]) -> Vec<Vec<u8>>;

    /// Whether a replica may apply this command before its log has it on disk. After a power cut, the replica then lacks the command until
    /// it reaches the cluster again.
    fn is_short_lived(&self, _command: &[u8]) -> bool {
        false
    }

    /// Makes all applied entries durable. This waits for the disk, so a running member uses `export` instead.
    fn checkpoint(&mut self);

    /// Takes a snapshot of the current state for the export thread.
    fn export(&self) -> Export;

    /// The last entry that the log need not keep: it is durable in the state, and in exported snapshots.
    fn log_may_be_compacted_to(&self) -> u64;

    /// Deletes some of the data that is no longer needed. Called about once a second.
    fn purge(&mut self);

    /// Takes a snapshot of the current state for a follower whose next entry was removed from the log.
    fn snapshot(&self) -> SnapshotBody;

    /// Replaces the state by a snapshot from the leader, durably. The file was verified.
    fn restore(&mut self, file: &Path);

    /// Verifies a snapshot file, and returns its applied index.
    fn check_snapshot(file: &Path) -> Result<u64, String>;

    /// The revision of the state, and the hash over the history up to it.
    fn history_hash(&self) -> (u64, [u8; 32]);

    /// The hash over the history up to an earlier revision, if it is still stored.
    fn history_hash_at(&self, revision: u64) -> Option<[u8; 32]>;

    /// An open file of the state that was deleted, moved or replaced.
    fn lost_file(&self) -> Option<PathBuf> {
        None
    }
}

impl StateMachine for Store {
    fn check(command: &[u8]) -> Result<(), String> {
        Command::check_new(command)
    }

    fn applied_index(&self) -> u64 {
        Store::applied_index(self)
    }

    fn apply(&mut self, batch: &[(u64, &[u8])]) -> Vec<Vec<u8>> {
        let batch: Vec<(u64, Option<Command>)> =
            batch.iter().map(|(index, command)| (*index, decode(*index, command))).collect();
        let outcomes = or_stop("cannot apply committed commands", Store::apply(self, &batch));
        outcomes.iter().map(Outcome::encode).collect()
    }

    fn is_short_lived(&self, command: &[u8]) -> bool {
        Command::decode(command).is_ok_and(|command| Store::is_short_lived(self, &command))
    }

    fn checkpoint(&mut self) {
        or_stop("cannot make the state durable", Store::checkpoint(self));
    }

    fn export(&self) -> Export {
        let snapshot = or_stop("cannot take a snapshot for the export", Store::snapshot(self));
        // The work of an export depends on the state, and not on its compressed file.
        let bytes = self.reader().total_bytes();
        Box::new(move || snapshot.export().map(|_| bytes).map_err(|error| error.to_string()))
    }

    fn log_may_be_compacted_to(&self) -> u64 {
        Store::log_may_be_compacted_to(self)
    }

    fn purge(&mut self) {
        or_stop("cannot purge the store", Store::purge(self));
    }

    fn snapshot(&self) -> SnapshotBody {
        let snapshot = or_stop("cannot take a snapshot for a follower", Store::snapshot(self));
        Arc::new(move |out| snapshot.write_to(out).map_err(|error| error.to_string()))
    }

    fn restore(&mut self, file: &Path) {
        or_stop("cannot restore the leader's snapshot", Store::restore_from(self, file));
    }

    fn check_snapshot(file: &Path) -> Result<u64, String> {
        inspect(file).map(|info| info.applied).map_err(|error| error.to_string())
    }

    fn history_hash(&self) -> (u64, [u8; 32]) {
        let head = self.reader().history_hash();
        (head.revision.0, head.hash.0)
    }

    fn history_hash_at(&self, revision: u64) -> Option<[u8; 32]> {
        or_stop("cannot read the hash of an old revision", self.reader().history_hash_at(Revision(revision)))
            .map(|head| head.hash.0)
    }

    fn lost_file(&self) -> Option<PathBuf> {
        Store::lost_file(self)
    }
}

fn decode(index: u64, command: &[u8]) -> Option<Command> {
    if command.is_empty() {
        return None;
    }
    // The command was checked before it was proposed, so if it cannot be decoded, another version of this program wrote it. To skip it
    // would make the members differ.
    Some(or_stop(&format!("cannot decode committed entry {index}"), Command::decode(command)))
}

/// Stops the member if the store has failed, because no further request may be answered then.
fn or_stop<T, E: std::fmt::Display>(what: &str, result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panics::stop_member(format!("{what}: {error}")))
}
