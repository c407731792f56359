//! Clients and watchers that record all requests and responses, while a test injects failures. [`Recorded`] checks the
//! result.
//!
//! A watcher continues through all failures. When its stream ends or is silent, it resumes on the next node after the
//! last revision that it has received.

mod client;
mod load;
mod objects;
mod recorded;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::api::Api;
use crate::history::operation::{Call, Operation, Outcome, Version};
use crate::history::watches::{Received, Watched};
use crate::sets::{SETS, revision};

use client::Client;
use objects::{objects, parse_event};
use recorded::FINDINGS_MAX;

pub use load::Load;
pub use recorded::{Findings, Recorded};

/// The last object that is written. The watchers end when they receive it.
const LAST: &str = "zz-last";

/// The time limit of a client. A node answers earlier if it cannot commit a write.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(8);

/// The time limit of a watcher. Clients write all the time, so a silent stream is a failure.
const WATCH_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The time limit for the last write, and for all watchers to receive it.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between attempts while a node does not respond.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// What the clients and watchers do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of objects.
    pub objects: u64,
    /// The nodes that each client uses.
    pub clients: Vec<Vec<usize>>,
    /// The nodes that each watcher uses, in turn.
    pub watchers: Vec<Vec<usize>>,
    /// Whether clients repeat writes without response, with the same request id.
    pub retries: bool,
}

impl Plan {
    /// Two clients for each node, two clients that use all nodes, and one watcher that starts at each node.
    #[must_use]
    pub fn of(seed: u64, nodes: usize) -> Plan {
        let all: Vec<usize> = (0..nodes).collect();
        let mut clients: Vec<Vec<usize>> = all.iter().flat_map(|node| [vec![*node], vec![*node]]).collect();
        clients.extend([all.clone(), all.clone()]);
        let from = |node: &usize| all.iter().map(|step| (node + step) % nodes).collect();
        Plan { seed, objects: 24, clients, watchers: all.iter().map(from).collect(), retries: false }
    }
}

/// Runs clients and watchers while `f` injects failures. The nodes must acknowledge writes before and after `f`. Then there
/// is a last write that every watcher must receive, and a list from every node.
///
/// # Panics
/// If `f` panics, or the nodes do not serve again.
pub fn record(nodes: &[Api], plan: &Plan, f: impl FnOnce(&Load)) -> Recorded {
    let run = Run::new(nodes, plan);
    let (from, initial) = run.initial_state();
    thread::scope(|scope| {
        let watchers: Vec<_> = (plan.watchers.iter().enumerate())
            .map(|(number, nodes)| {
                let run = &run;
                scope.spawn(move || run.watch(number, nodes, from))
            })
            .collect();
        let clients: Vec<_> = (0..plan.clients.len())
            .map(|number| {
                let run = &run;
                scope.spawn(move || Client::new(run, number).run())
            })
            .collect();
        let stop_on_panic = StopOnPanic(&run);
        run.load.wait_for_writes();
        f(&run.load);
        run.load.wait_for_writes();

        run.stop.store(true, Ordering::SeqCst);
        for client in clients {
            client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        run.finish();
        std::mem::forget(stop_on_panic);
        *run.deadline.lock().expect("the lock") = Some(Instant::now() + END_TIMEOUT);
        let watches = watchers
            .into_iter()
            .map(|watcher| watcher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        let watches = watches.collect();
        Recorded {
            operations: std::mem::take(&mut *run.operations.lock().expect("the lock")),
            watches,
            initial,
            unexpected: std::mem::take(&mut *run.unexpected.lock().expect("the lock")),
        }
    })
}

/// Stops clients and watchers if the test fails. Otherwise it would wait for them.
struct StopOnPanic<'a>(&'a Run<'a>);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::SeqCst);
        *self.0.deadline.lock().expect("the lock") = Some(Instant::now());
    }
}

/// The state that all clients and watchers share.
struct Run<'a> {
    nodes: Vec<Api>,
    plan: &'a Plan,
    load: Load,
    /// A logical clock: each call of `now` returns the next number.
    clock: AtomicU64,
    /// The last content that was written.
    content: AtomicU64,
    stop: AtomicBool,
    /// The revision of the last write; 0 before it was acknowledged.
    last_revision: AtomicU64,
    /// The time at which watchers give up waiting for the last write.
    deadline: Mutex<Option<Instant>>,
    operations: Mutex<Vec<Operation>>,
    unexpected: Mutex<Vec<String>>,
}

impl<'a> Run<'a> {
    fn new(nodes: &[Api], plan: &'a Plan) -> Run<'a> {
        Run {
            nodes: nodes.iter().map(|node| node.clone().with_timeout(CLIENT_TIMEOUT)).collect(),
            plan,
            load: Load::default(),
            clock: AtomicU64::new(1),
            content: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            last_revision: AtomicU64::new(0),
            deadline: Mutex::default(),
            operations: Mutex::default(),
            unexpected: Mutex::default(),
        }
    }

    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    /// The revision and the objects before the first request.
    fn initial_state(&self) -> (u64, BTreeMap<String, Version>) {
        let deadline = Instant::now() + END_TIMEOUT;
        loop {
            for node in &self.nodes {
                if let Ok(answer) = node.ask("GET", SETS, None)
                    && answer.status == 200
                {
                    let objects = objects(&answer.body);
                    let newest = objects.values().map(|version| version.content).max();
                    self.content.fetch_max(newest.unwrap_or(0), Ordering::SeqCst);
                    return (revision(&answer.body), objects);
                }
            }
            assert!(Instant::now() < deadline, "no node serves a list");
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Performs the last write, and then lists the objects on every node.
    fn finish(&self) {
        let deadline = Instant::now() + END_TIMEOUT;
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        let mut client = Client::new(self, 0);
        (client.nodes, client.number) = (&all, self.plan.clients.len());
        loop {
            let name = LAST.to_owned();
            let content = self.content.fetch_add(1, Ordering::SeqCst) + 1;
            let created = client.perform(Call::Create { name: name.clone(), content });
            let written = |outcome: &Outcome| {
                let Outcome::Written { revision, .. } = outcome else { return false };
                self.last_revision.store(*revision, Ordering::SeqCst);
                true
            };
            if written(&created)
                || (created == Outcome::Exists
                    && written(&client.perform(Call::Put {
                        name,
                        content: self.content.fetch_add(1, Ordering::SeqCst) + 1,
                    })))
            {
                break;
            }
            assert!(Instant::now() < deadline, "the nodes accept no write after the failures: {created}");
            thread::sleep(RETRY_PAUSE);
        }
        for node in &all {
            let one = [*node];
            let mut client = Client::new(self, 0);
            (client.nodes, client.number) = (&one, self.plan.clients.len() + 1 + node);
            while !matches!(client.perform(Call::List { local: false }), Outcome::Listed { .. }) {
                assert!(Instant::now() < deadline, "node {node} serves no list after the failures");
                thread::sleep(RETRY_PAUSE);
            }
        }
    }

    fn add_unexpected(&self, what: String) {
        let mut unexpected = self.unexpected.lock().expect("the lock");
        if unexpected.len() < FINDINGS_MAX {
            unexpected.push(what);
        }
    }

    /// Whether no write has a later revision. The last write can have several attempts, of which one has no known outcome.
    fn is_last_revision(&self, revision: u64) -> bool {
        while self.last_revision.load(Ordering::SeqCst) == 0 && !self.deadline_has_passed() {
            thread::sleep(RETRY_PAUSE);
        }
        revision >= self.last_revision.load(Ordering::SeqCst)
    }

    fn deadline_has_passed(&self) -> bool {
        self.deadline.lock().expect("the lock").is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Watches all objects until the last write.
    fn watch(&self, number: usize, nodes: &[usize], from: u64) -> Watched {
        let mut watched = Watched { watcher: format!("watcher {number}"), from, received: Vec::new() };
        for turn in 0.. {
            let node = nodes[turn % nodes.len()];
            if turn > 0 {
                watched.received.push(Received::Resumed(node));
            }
            let at = watched.reached();
            let path = format!("{SETS}?watch=1&resourceVersion={at}&allowWatchBookmarks=true");
            // Some streams have a short time limit, so that they end normally, with a bookmark.
            let path = if turn % 3 == 1 { format!("{path}&timeoutSeconds=2") } else { path };
            if let Ok(mut stream) = self.nodes[node].clone().with_timeout(WATCH_TIMEOUT).watch(&path) {
                while let Some(line) = stream.next_event() {
                    match parse_event(&line) {
                        Ok(Some(received)) => {
                            let last = matches!(&received, Received::Event(event) if event.name == LAST);
                            watched.received.push(received);
                            if last && self.is_last_revision(watched.reached()) {
                                return watched;
                            }
                        }
                        Ok(None) => {}
                        // 410: this node has compacted the history, but another one may still have it.
                        Err(410) => break,
                        Err(code) => self.add_unexpected(format!("watch of node {node}: error {code}")),
                    }
                }
            }
            if self.deadline_has_passed() {
                self.add_unexpected(format!(
                    "watcher {number} did not receive the last write; its last revision is {at}"
                ));
                break;
            }
            thread::sleep(RETRY_PAUSE);
        }
        watched
    }
}
