//! The writer process: some clients write to one member as fast as it answers.
//!
//! Each client numbers its writes, and writes this number (`turn`) to two keys in one transaction, sometimes to a
//! third one. Some values are so large that the store splits them. Log files are small and checkpoints are frequent,
//! so that all of this happens in a short time.

use std::{
    fs::{File, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command as Process, ExitStatus, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use appliance_consensus::{Config, Origin, ProposeError, Raft, StopReason, start};
use appliance_storage::{Author, Command, Key, Op, Outcome, Reader, Revision, Store, StoreOptions};
use rustix::process::Pid;

use crate::acks::{self, Ack};

pub(crate) const CLIENTS: u64 = 8;

/// The history is compacted after this many writes of the first client.
const COMPACT_EVERY: u64 = 25;

/// One of this many writes of the second client is too large for one transaction of sled.
const LARGE_WRITE_EVERY: u64 = 11;

/// The number of revisions that a compaction keeps.
const REVISIONS_KEPT: u64 = 400;

/// The exit code of the writer if the member has stopped, as it must after a failure of its disk.
pub(crate) const MEMBER_STOPPED: i32 = 17;

/// Starts the writer for the member in `data`. It records the answers in `acks`.
pub(crate) fn spawn(data: &Path, acks: &Path) -> Writer {
    let child = Process::new(std::env::current_exe().expect("this binary"))
        .args(["--exact", "writer::writer_process", "--nocapture", "--test-threads=1"])
        .env("WRITER_DATA", data)
        .env("WRITER_ACKS", acks)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::create(acks.with_extension("stderr")).expect("the file for its errors"))
        .spawn()
        .expect("start the writer");
    Writer(child)
}

/// The error output of the last writer.
pub(crate) fn errors(acks: &Path) -> String {
    std::fs::read_to_string(acks.with_extension("stderr")).unwrap_or_default()
}

/// A running writer, which is killed when this is dropped.
pub(crate) struct Writer(Child);

impl Writer {
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Fails the test if the writer has ended.
    pub(crate) fn assert_running(&mut self, acks: &Path) {
        if let Some(status) = self.ended() {
            panic!("the writer ended by itself, {status}: {}", errors(acks));
        }
    }

    /// Waits until the file has at least this number of answers.
    pub(crate) fn wait_for_acks(&mut self, acks: &Path, wanted: usize) {
        while acks::count(acks) < wanted {
            self.assert_running(acks);
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// The exit status, if the writer has ended.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("the writer's state")
    }

    /// Waits until the writer ends by itself, for at most a minute.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        for _ in 0..6_000 {
            if let Some(status) = self.ended() {
                return status;
            }
            thread::sleep(Duration::from_millis(10));
        }
        panic!("the writer still runs after the disk has failed");
    }

    /// Kills the writer with SIGKILL, and returns its exit status.
    pub(crate) fn kill(mut self) -> ExitStatus {
        self.0.kill().expect("kill the writer");
        self.0.wait().expect("the writer's end")
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Both fail if the writer has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The main function of the writer process. Without its variables it does nothing.
#[test]
fn writer_process() {
    let (Some(data), Some(acks)) = (std::env::var_os("WRITER_DATA"), std::env::var_os("WRITER_ACKS")) else {
        return;
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    std::process::exit(runtime.block_on(write(PathBuf::from(data), PathBuf::from(acks))));
}

async fn write(data: PathBuf, acks: PathBuf) -> i32 {
    let (raft, reader) = match open(&data) {
        Ok(member) => member,
        Err(error) => {
            eprintln!("{error}");
            return MEMBER_STOPPED;
        }
    };
    let acks = Arc::new(OpenOptions::new().create(true).append(true).open(acks).expect("the file of acks"));
    for client in 0..CLIENTS {
        tokio::spawn(run_client(raft.clone(), reader.clone(), acks.clone(), client));
    }
    match raft.stopped().await {
        StopReason::Requested => {}
        reason => eprintln!("{reason}"),
    }
    MEMBER_STOPPED
}

/// Opens the member in `data` with small log files and frequent checkpoints.
pub(crate) fn open(data: &Path) -> Result<(Raft, Reader), String> {
    let options = StoreOptions { ballast_bytes: 1_024 * 1_024, ..StoreOptions::default() };
    let store = Store::open(&data.join("store"), options).map_err(|error| error.to_string())?;
    let reader = store.reader();
    let config = Config {
        wal_file_bytes: 256 * 1_024,
        checkpoint_entries: 300,
        retained_entries: 20,
        ..Config::new(1, data)
    };
    let raft = start(config, store, Origin::NewCluster, Box::new(drop)).map_err(|error| error.to_string())?;
    Ok((raft, reader))
}

async fn run_client(raft: Raft, reader: Reader, acks: Arc<File>, client: u64) {
    // This waits until the log is replayed. Before that, the last write may not be visible.
    if raft.read_index().await.is_err() {
        return;
    }
    let record = |turn, revision| {
        let line = Ack { client, turn, revision }.line();
        (&*acks).write_all(line.as_bytes()).expect("write the ack");
    };
    let mut turn = 0;
    if let Some(found) = reader.get(&keys(client)[0]).expect("read our key") {
        // This write may not have been answered before the last kill. It was read now, so it must not be lost either.
        turn = turn_of(&found.value);
        record(turn, found.mod_revision.0);
    }
    loop {
        turn += 1;
        match raft.propose(transaction(client, turn).encode()).await {
            Ok(outcome) => {
                let Outcome::Succeeded { revision, .. } = Outcome::decode(&outcome).expect("an outcome")
                else {
                    panic!("a transaction without compares succeeds");
                };
                record(turn, revision.0);
                if client == 0 && turn.is_multiple_of(COMPACT_EVERY) {
                    let before = Revision(revision.0.saturating_sub(REVISIONS_KEPT));
                    // The test does not depend on the outcome.
                    let _ = raft.propose(Command::Compact { before }.encode()).await;
                }
            }
            Err(ProposeError::Busy) => turn -= 1,
            Err(_) => return,
        }
    }
}

pub(crate) fn keys(client: u64) -> [Key; 3] {
    ["a", "b", "sometimes"].map(|name| Key::from(format!("/client/{client}/{name}").as_str()))
}

/// The turn in a value.
pub(crate) fn turn_of(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).expect("a value of this test");
    text.split(' ').next().and_then(|turn| turn.parse().ok()).expect("a turn")
}

/// Whether a turn writes the third key. The others delete it.
pub(crate) fn writes_third(turn: u64) -> bool {
    !turn.is_multiple_of(3)
}

fn transaction(client: u64, turn: u64) -> Command {
    let [a, b, sometimes] = keys(client);
    let padding = match turn {
        _ if client == 1 && turn.is_multiple_of(LARGE_WRITE_EVERY) => 270_000,
        _ if turn.is_multiple_of(29) => 20_000,
        _ => 200,
    };
    let value = format!("{turn} {}", "x".repeat(padding)).into_bytes();
    let third = if writes_third(turn) {
        Op::Put { key: sometimes, value: format!("{turn} third").into_bytes() }
    } else {
        Op::Delete { key: sometimes }
    };
    let then = vec![Op::Put { key: a, value: value.clone() }, Op::Put { key: b, value }, third];
    let author = Author { name: format!("client {client}"), time: turn, ..Author::default() };
    Command::Txn { author, compare: Vec::new(), then, otherwise: Vec::new() }
}
