//! Shared by the tests: a store in a temporary directory, short functions for commands, and polling without a clock.

use std::{
    fs,
    future::Future,
    path::{Path, PathBuf},
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use appliance_storage::{
    Author, Command, Compare, Event, HistoryBounds, Key, Op, Outcome, Reader, Record, Reply, RequestId,
    Snapshot, SnapshotError, Store, StoreOptions,
};

/// A store that numbers the log entries itself.
pub(crate) struct Fixture {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) store: Option<Store>,
    pub(crate) options: StoreOptions,
    pub(crate) index: u64,
}

impl Fixture {
    pub(crate) fn new() -> Fixture {
        Fixture::with(options())
    }

    pub(crate) fn with(options: StoreOptions) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let store = Some(Store::open(dir.path(), options.clone()).unwrap());
        Fixture { dir, store, options, index: 0 }
    }

    pub(crate) fn store(&mut self) -> &mut Store {
        self.store.as_mut().unwrap()
    }

    pub(crate) fn reader(&self) -> Reader {
        self.store.as_ref().unwrap().reader()
    }

    /// A snapshot of the current state.
    pub(crate) fn snapshot_bytes(&self) -> Vec<u8> {
        to_bytes(&self.reader().snapshot().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The path of the current sled database.
    pub(crate) fn database(&self) -> PathBuf {
        let name = std::fs::read_to_string(self.path().join("CURRENT")).unwrap();
        self.path().join(name.trim_end())
    }

    pub(crate) fn apply(&mut self, command: Command) -> Outcome {
        self.apply_all(vec![command]).remove(0)
    }

    pub(crate) fn apply_all(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        let batch: Vec<(u64, Option<Command>)> =
            (self.index + 1..).zip(commands.into_iter().map(Some)).collect();
        self.index += batch.len() as u64;
        self.store().apply(&batch).unwrap()
    }

    pub(crate) fn close(&mut self) {
        self.store = None;
    }

    /// Closes and reopens the store. The next log entry follows the last applied one.
    pub(crate) fn reopen(&mut self) {
        self.close();
        self.store = Some(Store::open(self.dir.path(), self.options.clone()).unwrap());
        self.index = self.store().applied_index();
    }
}

/// Copies a directory with its content.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Options without ballast, and with small limits, so that small tests reach them.
pub(crate) fn options() -> StoreOptions {
    StoreOptions {
        ballast_bytes: 0,
        value_cache_bytes: 2_000,
        is_cached: |key| !key.as_bytes().ends_with(b"3"),
        watch_cache_events: 8,
        watch_lag_revisions: 20,
        history: HistoryBounds { age: Duration::ZERO, revisions: 10, revisions_max: 1_000 },
        ..StoreOptions::default()
    }
}

/// The whole snapshot in memory.
pub(crate) fn to_bytes(snapshot: &Snapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot.write_to(&mut bytes).unwrap();
    bytes
}

/// Restores a snapshot from a temporary file, like one that a peer has sent.
pub(crate) fn restore(store: &mut Store, snapshot: &[u8]) -> Result<(), SnapshotError> {
    let received = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(received.path(), snapshot).unwrap();
    store.restore_from(received.path())
}

pub(crate) fn txn(compare: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op>) -> Command {
    Command::Txn { author: author(None), compare, then, otherwise }
}

pub(crate) fn author(request: Option<u128>) -> Author {
    Author {
        name: "alice".into(),
        source: "unix:0".into(),
        reason: "test".into(),
        time: 1_000,
        request: request.map(|id| RequestId(id.to_be_bytes())),
    }
}

pub(crate) fn put(key: &str, value: impl Into<Vec<u8>>) -> Op {
    Op::Put { key: Key::from(key), value: value.into() }
}

pub(crate) fn delete(key: &str) -> Op {
    Op::Delete { key: Key::from(key) }
}

pub(crate) fn put_command(key: &str, value: impl Into<Vec<u8>>) -> Command {
    txn(vec![], vec![put(key, value)], vec![])
}

pub(crate) fn delete_command(key: &str) -> Command {
    txn(vec![], vec![delete(key)], vec![])
}

/// The output of a future, or `None` if it has to wait.
pub(crate) fn now_or_never<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    // A future may yield to other tasks without waiting, but never 1,000 times here.
    (0..1_000).find_map(|_| match future.as_mut().poll(&mut context) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    })
}

pub(crate) fn show_record(record: &Record) -> String {
    let Record { key, value, create_revision, mod_revision, version } = record;
    let value = value.escape_ascii();
    format!("{key}={value} create {create_revision} mod {mod_revision} version {version}")
}

pub(crate) fn show_outcome(outcome: &Outcome) -> String {
    let (word, revision, replies) = match outcome {
        Outcome::Refused { reason } => return format!("refused: {reason}"),
        Outcome::AlreadyAnswered => return "already answered".to_owned(),
        Outcome::Succeeded { revision, replies } => ("succeeded", revision, replies),
        Outcome::Failed { revision, replies } => ("failed", revision, replies),
    };
    let replies: String = replies.iter().map(|reply| format!("\n  {}", show_reply(reply))).collect();
    format!("{word} at {revision}{replies}")
}

fn show_reply(reply: &Reply) -> String {
    let show = |record: &Option<Record>| record.as_ref().map_or("nothing".to_owned(), show_record);
    match reply {
        Reply::Put { record, changed: true } => format!("put {}", show_record(record)),
        Reply::Put { record, changed: false } => format!("unchanged {}", show_record(record)),
        Reply::Delete { before } => format!("deleted {}", show(before)),
        Reply::Get { record } => format!("got {}", show(record)),
    }
}

pub(crate) fn show_event(event: &Event) -> String {
    let Event { revision, key, before, after } = event;
    let show = |record: &Option<Record>| {
        record.as_ref().map_or("nothing".to_owned(), |record| {
            format!("{}@{}", record.value.escape_ascii(), record.mod_revision)
        })
    };
    format!("{revision} {key}: {} -> {}", show(before), show(after))
}
