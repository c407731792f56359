//! A cluster of hundreds of hosts, each with its own network namespace and its own `appliance run`.
//!
//! A few hosts form the Raft group. All others are replicas: each follows one member of the group.

use std::collections::BTreeMap;
use std::ops::Sub;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::api::Api;
use appliance_tests::eventually::eventually;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::process;
use appliance_tests::replicas::GROUP;
use serde_json::Value;

/// Nodes that join at the same time. A member refuses further ones, and they try again later.
pub const JOINS_MAX: usize = 16;

/// The time limit for one node to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);

/// The time between two requests for the status of any joining node.
const PAUSE: Duration = Duration::from_millis(16);

/// The hosts and their nodes.
pub struct Fleet {
    /// The nodes by number. They are dropped, and so killed, before the network.
    pub nodes: Vec<Node>,
    /// Their hosts.
    pub hosts: Vec<Host>,
    /// The network.
    pub lan: Lan,
}

/// Which nodes are in the Raft group, as one node reports it.
#[derive(Clone, Debug, Default)]
pub struct Roles {
    /// The number of the leader.
    pub leader: Option<usize>,
    /// The numbers of the voters and learners.
    pub group: Vec<usize>,
    /// The numbers of all other nodes.
    pub replicas: Vec<usize>,
    /// The numbers of the nodes by member id.
    pub numbers: BTreeMap<String, usize>,
}

/// What a node has used since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// CPU time.
    pub cpu: Duration,
    /// Bytes received from the network.
    pub received: u64,
    /// Bytes sent to the network.
    pub sent: u64,
}

impl Fleet {
    /// Creates the hosts, but does not start the nodes. `arguments` are more arguments for every `appliance run`.
    ///
    /// # Panics
    /// If a namespace cannot be created.
    #[must_use]
    pub fn prepare(size: u16, arguments: &[&str]) -> Fleet {
        let lan = Lan::new();
        let hosts: Vec<Host> = (0..size).map(|number| lan.host(number + 2)).collect();
        let node = |(number, host): (usize, &Host)| {
            let address = host.ipv4.to_string();
            let arguments = [&["--advertise-address", &address], arguments].concat();
            Node::prepare(host, &name(number), &arguments)
        };
        let nodes = hosts.iter().enumerate().map(node).collect();
        Fleet { nodes, hosts, lan }
    }

    /// Starts all nodes. The first one makes a new cluster, and all others join it, `at_once` at a time. With `restricted`, those after the Raft group do so as
    /// restricted hosts.
    ///
    /// # Errors
    /// If a node does not join. The message has the end of its log.
    ///
    /// # Panics
    /// If the first node does not start.
    pub fn start(&mut self, restricted: bool, at_once: usize) -> Result<(), String> {
        let Some((first, others)) = self.nodes.split_first_mut() else { return Ok(()) };
        first.run();
        let create = |more: &[&str]| {
            let create = || first.ctl(&[&["token", "create"], more].concat());
            let printed = eventually("a token", create, |printed| printed.code == 0).out;
            let token = printed.split_whitespace().find(|word| word.starts_with("at1."));
            token.map(str::to_owned).ok_or_else(|| format!("no token in {printed}"))
        };
        let (for_group, for_replicas) =
            (create(&[])?, create(if restricted { &["--restricted"] } else { &[] })?);
        let address = format!("{}:6443", self.hosts[0].ipv4);
        let waiting = Mutex::new(others.iter_mut().enumerate());
        let next = || waiting.lock().ok()?.next();
        let join_some = || -> Result<(), String> {
            while let Some((index, node)) = next() {
                node.set_argument("--join", &address);
                node.set_argument("--token", if index + 1 < GROUP { &for_group } else { &for_replicas });
                node.spawn();
                wait_joined(node, PAUSE * at_once as u32)
                    .map_err(|error| format!("{} {error}", name(index + 1)))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..at_once).map(|_| scope.spawn(join_some)).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(|_| "a join failed".to_owned())?)
        })
    }

    /// The roles of all nodes, as this node reports them.
    ///
    /// # Errors
    /// If the node does not respond.
    pub fn roles(&self, at: usize) -> Result<Roles, String> {
        let status =
            status(&self.nodes[at]).ok_or_else(|| format!("{} does not report its status", name(at)))?;
        let mut roles = Roles::default();
        for member in status["members"].as_array().into_iter().flatten() {
            let Some(number) = member["name"].as_str().and_then(number) else { continue };
            let in_group = member["role"] == "voter" || member["role"] == "learner";
            if in_group { &mut roles.group } else { &mut roles.replicas }.push(number);
            if member["leader"] == true {
                roles.leader = Some(number);
            }
            roles.numbers.insert(member["id"].as_str().unwrap_or_default().to_owned(), number);
        }
        Ok(roles)
    }

    /// The id of the member that a replica follows now, from its log.
    #[must_use]
    pub fn source(&self, replica: usize) -> Option<String> {
        self.nodes[replica].followed_member()
    }

    /// What a node has used.
    #[must_use]
    pub fn usage(&self, number: usize) -> Usage {
        let Some(pid) = self.nodes[number].pid() else { return Usage::default() };
        let (received, sent) = process::traffic(pid);
        Usage { cpu: process::cpu(pid), received, sent }
    }

    /// The revision of the store and the term of Raft, as the first node reports them.
    ///
    /// # Panics
    /// If the node does not respond.
    #[must_use]
    pub fn revision_and_term(&self) -> (f64, f64) {
        let api = Api::new(self.nodes[0].socket());
        let metric =
            |name| eventually(name, || api.metric(name).ok().flatten(), Option::is_some).unwrap_or_default();

        (metric("appliance_store_revision"), metric("appliance_raft_term"))
    }

    /// Gives all threads of a node the highest priority. New threads inherit it.
    ///
    /// # Panics
    /// If the node does not run, or keeps its priority.
    pub fn prefer(&self, number: usize) {
        let pid = self.nodes[number].pid().expect("a running node");
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the threads of a node");
        let mut renice = std::process::Command::new("renice");
        renice.args(["--priority", "-20", "--pid"]).args(threads.flatten().map(|thread| thread.file_name()));
        // renice also fails if a thread has just ended, so its line for the main thread decides.
        let output = renice.env("LC_ALL", "C").output().expect("run renice");
        let printed = String::from_utf8_lossy(&output.stdout);
        let main_thread = printed.lines().find(|line| line.starts_with(&format!("{pid} ")));
        let is_changed = main_thread.is_some_and(|line| line.ends_with("new priority -20"));
        assert!(is_changed, "renice: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// The resident memory of a node in bytes.
    #[must_use]
    pub fn memory(&self, number: usize) -> u64 {
        self.nodes[number].pid().map_or(0, process::rss)
    }
}

impl Sub for Usage {
    type Output = Usage;

    fn sub(self, before: Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(before.cpu),
            received: self.received.saturating_sub(before.received),
            sent: self.sent.saturating_sub(before.sent),
        }
    }
}

/// Waits until the node itself reports a quorum and its role.
fn wait_joined(node: &Node, pause: Duration) -> Result<(), String> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    while !has_joined(node) {
        if Instant::now() >= deadline {
            let log = node.log();
            let end: Vec<&str> = log.lines().rev().take(20).collect();
            let end: Vec<&str> = end.into_iter().rev().collect();
            return Err(format!("did not join in {JOIN_TIMEOUT:?}:\n{}", end.join("\n")));
        }
        thread::sleep(pause);
    }
    Ok(())
}

fn has_joined(node: &Node) -> bool {
    let Some(status) = status(node) else { return false };
    let mut members = status["members"].as_array().into_iter().flatten();
    let own = members.find(|member| member["id"] == status["node"]);
    let has_role =
        own.is_some_and(|own| ["voter", "learner", "replica"].iter().any(|role| own["role"] == *role));
    status["quorum"] == true && has_role
}

fn status(node: &Node) -> Option<Value> {
    let answer = Api::new(node.socket()).ask("GET", "/cluster/status", None).ok()?;
    (answer.status == 200).then_some(answer.body)
}

fn name(number: usize) -> String {
    format!("h{}", number + 1)
}

/// The number of the node with this name.
fn number(name: &str) -> Option<usize> {
    name.strip_prefix('h')?.parse::<usize>().ok()?.checked_sub(1)
}
