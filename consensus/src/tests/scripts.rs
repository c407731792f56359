//! Runs the scripts in `testscripts/` and compares their output.
//!
//! A script has commands (`>`), comments (`#`), and the output of each command below it: the members whose state has
//! changed and the callers that were answered. `UPDATE_EXPECT=1` writes the current output into the scripts.
//!
//! The members have real logs on disk, but no thread, clock or network.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{Display, Write as _},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use expect_test::expect_file;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, MessageType};
use tempfile::TempDir;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::{
    config::Config,
    message::{GroupStatus, Incoming, LeaderRequest, MemberChange, Outgoing, Payload},
    raft_core::RaftCore,
    state_machine::StateMachine as _,
    tests::{describe, map::Map},
};

/// Limit for the rounds of messages after one command.
const ROUNDS_MAX: usize = 100;

/// One test for each script.
macro_rules! scripts {
    ($($name:ident)*) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];

        $(#[test]
        fn $name() {
            run(stringify!($name));
        })*
    };
}

scripts! {
    demote diverged diverged_leader diverged_pair forward forward_leader_change forward_refused join joint leader_loss
    leader_loss_committed lone_replay lost_entries membership reads refusals remove remove_leader removed_returns replace
    replace_new_leader replica replica_change replica_enters single slow_follower snapshot snapshot_election
    snapshot_retried snapshot_twice transfer
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts")
}

#[test]
fn every_script_has_a_test() {
    let files = fs::read_dir(folder()).unwrap().map(|file| file.unwrap().path());
    let files: BTreeSet<String> =
        files.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned()).collect();
    assert_eq!(files, SCRIPTS.iter().map(|name| (*name).to_owned()).collect());
}

fn run(name: &str) {
    let path = folder().join(name).with_extension("txt");
    let script = fs::read_to_string(&path).unwrap();
    expect_file![path].assert_eq(&TestCluster::new().run(&script));
}

/// Returns the text of an answer when it has arrived.
type PendingAnswer = Box<dyn FnMut() -> Option<String>>;

/// The connection of a replica to its source.
struct Session {
    source: u64,
    /// The last entry that the source has sent.
    sent: u64,
    group: GroupStatus,
}

struct TestCluster {
    folder: TempDir,
    members: BTreeMap<u64, Option<RaftCore<Map>>>,
    wire: Arc<Mutex<Vec<(u64, Outgoing)>>>,
    files: u64,
    isolated: BTreeSet<u64>,
    /// Pairs of members without a connection, the lower id first.
    cut: BTreeSet<(u64, u64)>,
    starts: u64,
    /// The callers without an answer, by the order in which answers are printed, and by name.
    callers: BTreeMap<(u8, String), PendingAnswer>,
    fail_snapshots: bool,
    /// What the source of each replica has sent.
    sessions: BTreeMap<u64, Session>,
    /// The settings of members that are started next.
    settings: Config,
    shown: BTreeMap<u64, String>,
}

impl TestCluster {
    fn new() -> TestCluster {
        TestCluster {
            folder: TempDir::new().unwrap(),
            members: BTreeMap::new(),
            wire: Arc::default(),
            files: 0,
            isolated: BTreeSet::new(),
            cut: BTreeSet::new(),
            starts: 0,
            callers: BTreeMap::new(),
            fail_snapshots: false,
            sessions: BTreeMap::new(),
            // No automatic changes, unless a script enables them.
            settings: Config {
                retained_entries: 0,
                lag_entries: 0,
                voters_max: 0,
                replace_after_ticks: None,
                ..Config::new(1, "")
            },
            shown: BTreeMap::new(),
        }
    }

    fn run(&mut self, script: &str) -> String {
        let mut printed = String::new();
        for line in script.lines() {
            match line.strip_prefix("> ") {
                Some(command) => {
                    writeln!(printed, "{line}").unwrap();
                    let words: Vec<&str> = command.split_whitespace().collect();
                    printed += &self.execute(&words);
                    self.process_ready();
                    printed += &self.print_changes();
                }
                None if line.starts_with('#') || line.is_empty() => writeln!(printed, "{line}").unwrap(),
                None => {}
            }
        }
        printed
    }

    /// Executes a command, and returns what it prints itself.
    fn execute(&mut self, words: &[&str]) -> String {
        match words {
            ["members", ids @ ..] => {
                let ids: Vec<u64> = ids.iter().map(|id| number(id)).collect();
                return ids.iter().map(|id| self.start(*id, &ids)).collect();
            }
            ["joiner", id] => return self.start(number(id), &[]),
            ["restart", id] => return self.start(number(id), &[number(id)]),
            // Every message arrives within its tick.
            ["run", times] => {
                let tick = |_| {
                    self.members.values_mut().flatten().for_each(|core| core.tick().unwrap());
                    self.deliver(false)
                };
                return (0..number(times)).map(tick).collect();
            }
            ["deliver", which @ ..] => return self.execute_deliver(which),
            ["stop", id] => return self.stop(number(id)),
            ["peers", id] => return describe::peers(&self.members[&number(id)].as_ref().unwrap().status()),
            ["autopilot", voters, timeout] => {
                self.settings.voters_max = number(voters) as usize;
                self.settings.replace_after_ticks = Some(number(timeout) as u32);
            }
            ["keep", entries, "for", "slow", "members"] => self.settings.lag_entries = number(entries),
            ["crash", id] => drop(self.members.insert(number(id), None)),
            ["lose", "state", id] => fs::remove_file(self.dir(number(id)).join("map")).unwrap(),
            ["lose", "log", id] => fs::remove_dir_all(self.dir(number(id)).join("wal")).unwrap(),
            ["tick", "all", times] => (0..number(times)).for_each(|_| {
                self.members.values_mut().flatten().for_each(|core| core.tick().unwrap());
                self.process_ready();
            }),
            ["isolate", id] => drop(self.isolated.insert(number(id))),
            ["cut", one, other] => {
                let (one, other) = (number(one), number(other));
                self.cut.insert((one.min(other), one.max(other)));
            }
            ["follow", id, source] => {
                let (id, source) = (number(id), number(source));
                self.core(id).set_source(Some(source));
                let sent = self.core(id).node.commit();
                self.sessions.insert(id, Session { source, sent, group: GroupStatus::default() });
            }
            ["unfollow", id] => {
                self.core(number(id)).set_source(None);
                self.sessions.remove(&number(id));
            }
            ["heal"] => {
                self.cut.clear();
                self.isolated.clear();
            }
            ["fail", "snapshot", id, to] => self.core(number(id)).snapshot_sent(number(to), false),
            ["drop", "messages"] => self.wire.lock().unwrap().clear(),
            [command, id, arguments @ ..] => self.execute_on(command, number(id), arguments),
            other => panic!("no such command: {other:?}"),
        }
        String::new()
    }

    /// Executes a command on one member.
    fn execute_on(&mut self, command: &str, id: u64, arguments: &[&str]) {
        match (command, arguments) {
            ("campaign", []) => self.core(id).node.campaign(),
            ("tick", [times]) => (0..number(times)).for_each(|_| self.core(id).tick().unwrap()),
            ("propose", [name, command]) => {
                let done = |outcome| format!("done, was {:?}", String::from_utf8(outcome).unwrap());
                let waiter = self.add_caller(0, name, done);
                self.core(id).propose(command.as_bytes().to_vec(), waiter);
            }
            ("read", [name]) => {
                let waiter = self.add_caller(1, name, |index| format!("reads at {index}"));
                self.core(id).read(waiter);
            }
            ("change", [name, kind, ids @ ..]) => {
                let change = member_change(kind, &ids.iter().map(|id| number(id)).collect::<Vec<u64>>());
                let waiter = self.add_caller(2, name, |_| "changed".to_owned());
                self.core(id).request(LeaderRequest::Change(change), waiter);
            }
            ("transfer", [name, to @ ..]) => {
                let done = |leader: Option<u64>| format!("{} leads", leader.unwrap());
                let waiter = self.add_caller(3, name, done);
                self.core(id).request(LeaderRequest::Transfer(to.first().map(|to| number(to))), waiter);
            }
            ("conf", changes) => {
                self.core(id).node.propose_conf_change(Vec::new(), &conf_change(changes)).unwrap();
            }
            ("corrupt", []) => self.core(id).machine.corrupt(),
            ("checkpoint", []) => {
                let size = (self.core(id).machine.export())();
                self.core(id).finish_checkpoint(size).unwrap();
            }
            other => panic!("no such command: {other:?}"),
        }
    }

    /// Delivers the messages that `which` describes.
    fn execute_deliver(&mut self, which: &[&str]) -> String {
        match which {
            [] => self.deliver(false),
            ["showing"] => self.deliver(true),
            ["to", id] => self.deliver_some(|sent| sent.to == number(id)),
            ["below", index] => self.deliver_some(|sent| match &sent.payload {
                Payload::Message(message) => {
                    message.entries.last().is_none_or(|entry| entry.index < number(index))
                }
                _ => true,
            }),
            ["losing", "commands"] => {
                self.deliver_some(|sent| !matches!(sent.payload, Payload::Propose { .. }))
            }
            ["losing", "snapshots"] => {
                self.deliver_some(|sent| !matches!(sent.payload, Payload::Snapshot { .. }))
            }
            ["failing", "snapshots"] => {
                self.fail_snapshots = true;
                let printed = self.deliver(false);
                self.fail_snapshots = false;
                printed
            }
            ["withholding", id] => {
                self.deliver_some(|sent| sent.to != number(id) || kind(sent) != Some(MessageType::MsgAppend))
            }
            ["twice"] => {
                let sent = self.wire.lock().unwrap().clone();
                self.wire.lock().unwrap().extend(sent);
                self.deliver(false)
            }
            ["votes"] => self.deliver_some(|sent| {
                use MessageType::*;
                let votes =
                    [MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse];
                kind(sent).is_some_and(|kind| votes.contains(&kind))
            }),
            other => panic!("no such messages: {other:?}"),
        }
    }

    /// Adds a caller, and returns the sender for its answer. `order` is the order in which answers are printed.
    fn add_caller<T: 'static, E: Display + 'static>(
        &mut self,
        order: u8,
        name: &str,
        done: fn(T) -> String,
    ) -> oneshot::Sender<Result<T, E>> {
        let (waiter, mut answer) = oneshot::channel::<Result<T, E>>();
        let pending = move || match answer.try_recv() {
            Ok(Ok(value)) => Some(done(value)),
            Ok(Err(error)) => Some(error.to_string()),
            Err(TryRecvError::Closed) => Some("never answered".to_owned()),
            Err(TryRecvError::Empty) => None,
        };
        self.callers.insert((order, name.to_owned()), Box::new(pending));
        waiter
    }

    fn start(&mut self, id: u64, initial_voters: &[u64]) -> String {
        let dir = self.dir(id);
        let config = Config { node_id: id, data_dir: dir.clone(), ..self.settings.clone() };
        fs::create_dir_all(&dir).unwrap();
        let wire = self.wire.clone();
        let send = Box::new(move |sent: Vec<Outgoing>| {
            wire.lock().unwrap().extend(sent.into_iter().map(|sent| (id, sent)));
        });
        self.starts += 1;
        self.shown.remove(&id);
        match RaftCore::start(&config, Map::open(&dir), initial_voters, self.starts, send) {
            Ok(mut core) => {
                core.recover().unwrap();
                self.members.insert(id, Some(core));
                String::new()
            }
            Err(error) => {
                format!("{id} refuses: {}\n", error.to_string().replace(&dir.display().to_string(), "DIR"))
            }
        }
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.folder.path().join(id.to_string())
    }

    /// A running member.
    fn core(&mut self, id: u64) -> &mut RaftCore<Map> {
        self.members.get_mut(&id).unwrap().as_mut().expect("a running member")
    }

    fn process_ready(&mut self) {
        self.members.values_mut().flatten().for_each(|core| core.process_ready().unwrap());
    }

    fn deliver(&mut self, showing: bool) -> String {
        let mut printed = String::new();
        for _ in 0..ROUNDS_MAX {
            self.process_ready();
            self.update_replicas();
            let messages = std::mem::take(&mut *self.wire.lock().unwrap());
            if messages.is_empty() {
                return printed;
            }
            for (from, sent) in messages {
                let is_periodic = kind(&sent) == Some(MessageType::MsgHeartbeat)
                    || matches!(sent.payload, Payload::Status(_));
                if showing && !is_periodic {
                    writeln!(printed, "  {from}>{} {}", sent.to, describe::payload(&sent.payload)).unwrap();
                }
                self.step(from, sent);
            }
        }
        panic!("the messages do not end");
    }

    /// Sends the next entries to each replica.
    fn update_replicas(&mut self) {
        for (id, session) in &mut self.sessions {
            let Some(Some(source)) = self.members.get_mut(&session.source) else { continue };
            let update = source.update_after(session.sent).unwrap();
            let mut payloads = Vec::new();
            if update.group != session.group {
                session.group = update.group.clone();
                payloads.push(Payload::Group(update.group));
            }
            session.sent = update.last;
            payloads.extend(update.log);
            let sent = payloads.into_iter().map(|payload| (session.source, Outgoing { to: *id, payload }));
            self.wire.lock().unwrap().extend(sent);
        }
    }

    /// Delivers the messages that `wanted` selects until there are no more, and loses all others.
    fn deliver_some(&mut self, wanted: impl Fn(&Outgoing) -> bool) -> String {
        loop {
            self.process_ready();
            let mut messages = std::mem::take(&mut *self.wire.lock().unwrap());
            messages.retain(|(_, sent)| wanted(sent));
            if messages.is_empty() {
                return String::new();
            }
            messages.into_iter().for_each(|(from, sent)| self.step(from, sent));
        }
    }

    fn step(&mut self, from: u64, sent: Outgoing) {
        let link = (from.min(sent.to), from.max(sent.to));
        if self.isolated.contains(&from) || self.isolated.contains(&sent.to) || self.cut.contains(&link) {
            return;
        }
        let snapshot = matches!(sent.payload, Payload::Snapshot { .. });
        if snapshot && self.fail_snapshots {
            if let Some(Some(core)) = self.members.get_mut(&from) {
                core.snapshot_sent(sent.to, false);
            }
            return;
        }
        self.files += 1;
        let file = self.folder.path().join(format!("snapshot-{}", self.files));
        let payload = sent.payload.into_incoming::<Map>(file);
        if let Some(Some(core)) = self.members.get_mut(&sent.to) {
            core.step(Incoming { from, payload });
            core.process_ready().unwrap();
        }
        if snapshot && let Some(Some(core)) = self.members.get_mut(&from) {
            core.snapshot_sent(sent.to, true);
        }
    }

    /// Stops a member as the driver does.
    fn stop(&mut self, id: u64) -> String {
        self.core(id).transfer_before_stop();
        self.deliver(false);
        let still_leads = self.core(id).transfer_before_stop();
        self.core(id).stop();
        self.members.insert(id, None);
        if still_leads { format!("{id} stops as the leader\n") } else { String::new() }
    }

    /// Prints the members that have changed since the last call, and the answers to callers.
    fn print_changes(&mut self) -> String {
        let mut printed = String::new();
        for (id, core) in &self.members {
            let line = core.as_ref().map_or_else(|| "down".to_owned(), describe::member);
            if self.shown.get(id) != Some(&line) {
                writeln!(printed, "{id} {line}").unwrap();
                self.shown.insert(*id, line);
            }
        }
        self.callers.retain(|(_, name), answer| match answer() {
            Some(text) => {
                writeln!(printed, "{name}: {text}").unwrap();
                false
            }
            None => true,
        });
        printed
    }
}

fn member_change(kind: &str, ids: &[u64]) -> MemberChange {
    match (kind, ids) {
        ("add", [id]) => MemberChange::AddLearner(*id),
        ("promote", [id]) => MemberChange::Promote(*id),
        ("demote", [id]) => MemberChange::Demote(*id),
        ("remove", [id]) => MemberChange::Remove(*id),
        ("replace", [lost, by]) => MemberChange::Replace { lost: *lost, by: *by },
        ("reseed", [old, new]) => MemberChange::Reseed { old: *old, new: *new },
        other => panic!("no such change: {other:?}"),
    }
}

fn conf_change(words: &[&str]) -> ConfChangeV2 {
    let (transition, words) = match words {
        ["explicit", words @ ..] => (ConfChangeTransition::Explicit, words),
        words => (ConfChangeTransition::Auto, words),
    };
    let change = |word: &&str| {
        let (kind, id) = word.split_at(1);
        let change_type = match kind {
            "v" => ConfChangeType::AddNode,
            "l" => ConfChangeType::AddLearnerNode,
            "r" => ConfChangeType::RemoveNode,
            _ => panic!("no such change: {word}"),
        };
        ConfChangeSingle { node_id: number(id), change_type, ..ConfChangeSingle::default() }
    };
    ConfChangeV2 { transition, changes: words.iter().map(change).collect(), ..ConfChangeV2::default() }
}

fn number(word: &str) -> u64 {
    word.parse().unwrap()
}

fn kind(sent: &Outgoing) -> Option<MessageType> {
    match &sent.payload {
        Payload::Message(message) => Some(message.get_msg_type()),
        _ => None,
    }
}
