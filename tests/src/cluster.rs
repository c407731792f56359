//! Clusters of nodes on a simulated [`Network`]. They are formed like real ones: `appliance run`, `appliance ctl token
//! create`, `appliance run --join`.
//!
//! Nodes are numbered from 0 in the order in which they joined. The addresses of their hosts end with the number plus
//! 2.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::api::Api;
use crate::ctl::CommandOutput;
use crate::eventually::{eventually_true, pause, within};
use crate::netem::{Link, Network};
use crate::netns::Host;
use crate::node::Node;
use crate::node_timing::HEARTBEAT_VARIABLE;

/// The time limit for forming a cluster, for elections and for catching up, on an overloaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The time limit for a request to a paused node, which responds only if the test resumes it.
const PAUSED_TIMEOUT: Duration = Duration::from_secs(3);

/// The port for connections between members.
pub const PEER_PORT: u16 = 2380;

/// The port of the API.
pub const API_PORT: u16 = 6443;

/// Several nodes, and the network between them.
pub struct Cluster {
    /// The nodes by number. They are dropped, and so killed, before the network.
    pub nodes: Vec<Node>,
    /// The hosts by number.
    pub hosts: Vec<Host>,
    /// The network.
    pub network: Network,
    arguments: Vec<String>,
    default_timers: bool,
}

/// The options of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The seed for lost packets.
    pub seed: u64,
    /// Whether the nodes enforce policy.
    pub enforce: bool,
    /// Whether the nodes have the short election timers of production. Only a test about elections wants that.
    pub default_timers: bool,
    /// More arguments for every `appliance run`.
    pub arguments: Vec<String>,
    /// Environment variables of all nodes.
    pub environment: Vec<(String, String)>,
    /// The version of `appliance` that the nodes run, if it is not the one under test.
    pub binary: Option<PathBuf>,
}

impl Cluster {
    /// A cluster of `size` voters that do not enforce policy.
    ///
    /// # Panics
    /// If the cluster does not form.
    #[must_use]
    pub fn form(size: usize, seed: u64) -> Cluster {
        Cluster::form_with(size, Options { seed, ..Options::default() })
    }

    /// The same with the election timers of production, for a test in which leaders fail.
    ///
    /// # Panics
    /// If the cluster does not form.
    #[must_use]
    pub fn form_for_elections(size: usize, seed: u64) -> Cluster {
        Cluster::form_with(size, Options { seed, default_timers: true, ..Options::default() })
    }

    /// A cluster with options.
    ///
    /// # Panics
    /// If the cluster does not form.
    #[must_use]
    pub fn form_with(size: usize, options: Options) -> Cluster {
        let mut cluster = Cluster::prepare(size, options);
        cluster.nodes[0].run();
        for number in 1..size {
            cluster.join(number, 0);
        }
        cluster.wait_healthy();
        cluster
    }

    /// Creates the hosts and the nodes, but does not start them.
    #[must_use]
    pub fn prepare(size: usize, options: Options) -> Cluster {
        let network = Network::new(options.seed);
        let mut arguments = options.arguments;
        if !options.enforce {
            arguments.push("--no-enforce".to_owned());
        }
        let mut cluster = Cluster {
            nodes: Vec::new(),
            hosts: Vec::new(),
            network,
            arguments,
            default_timers: options.default_timers,
        };
        for _ in 0..size {
            let number = cluster.add_host();
            for (name, value) in &options.environment {
                cluster.nodes[number].set_environment(name, value);
            }
            if let Some(binary) = &options.binary {
                cluster.nodes[number].set_binary(binary);
            }
        }
        cluster
    }

    /// Adds a host with a stopped node. Returns its number.
    pub fn add_host(&mut self) -> usize {
        let number = self.nodes.len();
        let host = self.network.host(port(number));
        let address = host.ipv4.to_string();
        let mut arguments = vec!["--advertise-address", &address];
        arguments.extend(self.arguments.iter().map(String::as_str));

        let mut node = Node::prepare(&host, &name(number), &arguments);
        if self.default_timers {
            node.unset_environment(HEARTBEAT_VARIABLE);
        }

        self.nodes.push(node);
        self.hosts.push(host);
        number
    }

    /// Starts a node that joins through another one, and waits until it is a voter.
    ///
    /// # Panics
    /// If the node does not become a voter.
    pub fn join(&mut self, number: usize, through: usize) {
        self.begin_join(number, through);
        self.wait_role(number, "voter");
        self.wait_node_object(number, through);
    }

    /// Waits for the Node object that a host creates shortly after its join. Until then, commands cannot name the host.
    pub(crate) fn wait_node_object(&self, number: usize, observer: usize) {
        let path = format!("/apis/projectcalico.org/v3/nodes/{}", name(number));
        let status =
            || self.nodes[observer].api().ask("GET", &path, None).ok().map(|response| response.status);

        self.eventually(&path, status, |status| *status == Some(200));
    }

    /// Starts a node that joins through another one with a new token.
    ///
    /// # Panics
    /// If no token can be created.
    pub fn begin_join(&mut self, number: usize, through: usize) {
        let token = self.token(through, &[]);
        self.begin_join_with(number, through, &token);
    }

    /// Starts a node that joins through another one with this token.
    pub fn begin_join_with(&mut self, number: usize, through: usize, token: &str) {
        let address = format!("{}:{API_PORT}", self.hosts[through].ipv4);
        self.nodes[number].set_argument("--join", &address);
        self.nodes[number].set_argument("--token", token);
        self.nodes[number].spawn();
    }

    /// Creates a join token.
    ///
    /// # Panics
    /// If no token can be created.
    #[must_use]
    pub fn token(&self, at: usize, arguments: &[&str]) -> String {
        let create = || self.nodes[at].ctl(&[&["token", "create"], arguments].concat());
        let printed = self.eventually("a token", create, |printed| printed.code == 0);
        let words = printed.out.split_whitespace().chain(printed.err.split_whitespace());
        let token =
            words.map(|word| word.trim_matches(['"', '\'', '`'])).find(|word| word.starts_with("at1."));
        token.unwrap_or_else(|| panic!("no token in {printed:#?}")).to_owned()
    }

    /// The API clients of all nodes, by number.
    #[must_use]
    pub fn apis(&self) -> Vec<Api> {
        self.nodes.iter().map(|node| Api::new(node.socket())).collect()
    }

    /// The cluster status of a node; `None` if it does not respond.
    #[must_use]
    pub fn status(&self, number: usize) -> Option<Value> {
        let api = self.status_api(number);
        let answer = api.ask("GET", "/cluster/status", None).ok()?;
        (answer.status == 200).then_some(answer.body)
    }

    fn status_api(&self, number: usize) -> Api {
        let node = &self.nodes[number];
        let is_paused = node.pid().is_some() && node.is_stopped();

        if is_paused { node.api().with_timeout(PAUSED_TIMEOUT) } else { node.api() }
    }

    /// The status of a member, as another node reports it.
    #[must_use]
    pub fn member_seen_by(&self, observer: usize, number: usize) -> Option<Value> {
        let status = self.status(observer)?;
        let members = status["members"].as_array()?;
        members.iter().find(|member| member["name"] == name(number)).cloned()
    }

    /// The leader, if all these nodes report the same one.
    #[must_use]
    pub fn leader_according_to(&self, observers: &[usize]) -> Option<usize> {
        let mut leaders = observers.iter().map(|observer| {
            let status = self.status(*observer)?;
            let leader = status["leader"].as_str().filter(|_| status["quorum"] == true)?;
            let members = status["members"].as_array()?;
            let member = members.iter().find(|member| member["id"] == leader)?;
            (0..self.nodes.len()).find(|number| member["name"] == name(*number))
        });
        let first = leaders.next()??;
        leaders.all(|leader| leader == Some(first)).then_some(first)
    }

    /// Waits until these nodes agree on a leader among themselves.
    ///
    /// # Panics
    /// If they do not agree.
    pub fn wait_leader(&self, among: &[usize]) -> usize {
        let agreed = |leader: &Option<usize>| leader.is_some_and(|leader| among.contains(&leader));
        let leader = self.eventually(
            &format!("{among:?} to agree on a leader"),
            || self.leader_according_to(among),
            agreed,
        );
        leader.unwrap_or_default()
    }

    /// Makes a node the leader.
    ///
    /// # Panics
    /// If it does not become the leader.
    pub fn make_leader(&self, number: usize) {
        let transfer = || {
            let _ = self.ctl(number, &["leader", "transfer", &name(number)]);
            self.leader_according_to(&self.running())
        };
        let what = format!("{} to lead", name(number));
        let _ = self.eventually(&what, transfer, |leader| *leader == Some(number));
    }

    /// Waits until all running nodes agree on a leader and can reach each other.
    ///
    /// # Panics
    /// If this does not happen.
    pub fn wait_healthy(&self) {
        let running = self.running();
        if let [alone] = running[..]
            && self.nodes.len() == 1
        {
            let serves = || self.ctl(alone, &["get", "nodes"]).code;
            let _ = self.eventually("the only node to serve", serves, |code| *code == 0);
            return;
        }
        let _ = self.wait_leader(&running);
        let seen = || -> Vec<Option<Value>> { running.iter().map(|number| self.status(*number)).collect() };
        let _ = self.eventually("all members to be reachable", seen, |seen| {
            seen.iter().all(|status| {
                let members = status.as_ref().and_then(|status| status["members"].as_array());
                members.is_some_and(|members| {
                    let is_running =
                        |member: &&Value| running.iter().any(|number| member["name"] == name(*number));
                    members.iter().filter(is_running).count() == running.len()
                        && members.iter().filter(is_running).all(|member| member["reachable"] == true)
                })
            })
        });
    }

    /// Waits until all running nodes report at least this feature level of the cluster.
    ///
    /// # Panics
    /// If this does not happen.
    pub fn wait_feature_level(&self, level: u32) {
        for number in self.running() {
            let what = format!("{} to have feature level {level}", name(number));
            let reported = || self.status(number).unwrap_or_default()["featureLevel"].clone();
            let _ = self.eventually(&what, reported, |reported| reported.as_u64() >= Some(level.into()));
        }
    }

    /// A metric of a node, without the prefix `appliance_`; `None` if the node does not respond.
    #[must_use]
    pub fn metric(&self, number: usize, name: &str) -> Option<f64> {
        let api = self.status_api(number);
        api.metric(&format!("appliance_{name}")).ok().flatten()
    }

    /// Waits until all running nodes have the same revision, and checks that they have the same history hash.
    ///
    /// # Panics
    /// If they do not.
    pub fn wait_same_history(&self) {
        let running = self.running();
        let histories = || running.iter().map(|number| self.history_of(*number)).collect();
        let same = |histories: &Vec<Option<(Value, Value)>>| {
            let revision =
                |history: &Option<(Value, Value)>| history.as_ref().map(|(revision, _)| revision.clone());
            histories.iter().all(|history| history.is_some() && revision(history) == revision(&histories[0]))
        };
        let histories = self.eventually("all members to have the same revision", histories, same);
        assert!(
            histories.iter().all(|history| *history == histories[0]),
            "different histories at the same revision: {histories:#?}"
        );
    }

    /// The revision and the history hash of a node's own data; `None` if the node does not respond.
    fn history_of(&self, number: usize) -> Option<(Value, Value)> {
        let status: Value =
            serde_json::from_str(&self.ctl(number, &["cluster", "status", "-o", "json"]).out).ok()?;
        if let Some(hash) = status.get("historyHash") {
            return Some((status["revision"].clone(), hash.clone()));
        }
        // The status of a released version has no hash.
        let file = self.nodes[number].data_dir().with_file_name("history.snapshot");
        let file = file.display().to_string();
        let saved = self.ctl(number, &["snapshot", "save", &file, "--stale", "--force"]);
        let status = self.ctl(number, &["snapshot", "status", &file, "-o", "json"]);
        if saved.code != 0 || status.code != 0 {
            return None;
        }
        let status: Value = serde_json::from_str(&status.out).ok()?;
        Some((status["revision"].clone(), status["chain"].clone()))
    }

    /// Waits until another node, or the only one, reports this role for a node.
    ///
    /// # Panics
    /// If this does not happen.
    pub fn wait_role(&mut self, number: usize, role: &str) {
        let observer = self.running().into_iter().find(|other| *other != number).unwrap_or(number);
        let seen = || {
            self.nodes[number].assert_running();
            self.member_seen_by(observer, number)
        };

        let what = format!("{} to be a {role}", name(number));
        within(TIMEOUT, &what, seen, |seen| seen.as_ref().is_some_and(|member| member["role"] == role));
    }

    /// The numbers of the running nodes.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| self.nodes[*number].pid().is_some()).collect()
    }

    /// All numbers but these.
    #[must_use]
    pub fn others(&self, than: &[usize]) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| !than.contains(number)).collect()
    }

    /// Pauses the process of a node.
    pub fn pause_process(&self, number: usize) {
        self.nodes[number].signal(Signal::STOP);
        eventually_true("the process to pause", || self.nodes[number].is_stopped());
    }

    /// Resumes a paused process.
    pub fn resume(&self, number: usize) {
        self.nodes[number].signal(Signal::CONT);
    }

    /// Kills a node and starts it again. Does not wait until it serves.
    pub fn restart(&mut self, number: usize) {
        if self.nodes[number].pid().is_some() {
            self.nodes[number].kill();
        }
        self.nodes[number].spawn();
    }

    /// Blocks all traffic between two groups of nodes.
    pub fn partition(&self, these: &[usize], those: &[usize]) {
        self.network.partition(&ports(these), &ports(those));
    }

    /// Blocks the traffic from some nodes to others, but not in the other direction.
    pub fn cut_one_way(&self, from: &[usize], to: &[usize]) {
        self.network.cut_one_way(&ports(from), &ports(to));
    }

    /// Blocks one TCP port between a host and all others. Other connections still work. [`PEER_PORT`] stops Raft,
    /// [`API_PORT`] stops joins.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn cut_port(&self, number: usize, port: u16) {
        let cut = format!(
            "nft add table inet cut; \
             nft add chain inet cut in '{{ type filter hook input priority -200; }}'; \
             nft add rule inet cut in tcp dport {port} drop; nft add rule inet cut in tcp sport {port} drop"
        );
        assert_eq!(self.hosts[number].namespace.shell(&cut), "");
    }

    /// Ends [`Cluster::cut_port`].
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn restore_port(&self, number: usize) {
        assert_eq!(self.hosts[number].namespace.shell("nft delete table inet cut"), "");
    }

    /// Sets the properties of all links.
    pub fn links(&self, link: Link) {
        self.network.among(&ports(&self.others(&[])), link);
    }

    /// Runs `appliance ctl` on a node.
    pub fn ctl(&self, at: usize, arguments: &[&str]) -> CommandOutput {
        self.nodes[at].ctl(arguments)
    }

    /// Repeats a request until `accept` returns true.
    ///
    /// # Panics
    /// After [`TIMEOUT`]. The message has `what`, the last answer and the status of every node.
    pub fn eventually<T: Debug>(
        &self,
        what: &str,
        mut ask: impl FnMut() -> T,
        accept: impl Fn(&T) -> bool,
    ) -> T {
        let start = Instant::now();
        loop {
            let is_last = start.elapsed() >= TIMEOUT;
            let answer = ask();
            if accept(&answer) {
                return answer;
            }
            if is_last {
                let statuses: Vec<_> = self.running().into_iter().map(|number| self.status(number)).collect();
                panic!(
                    "waited {TIMEOUT:?} for {what}; the last answer was {answer:#?}; the status of all nodes is {statuses:#?}"
                );
            }
            pause(start);
        }
    }
}

/// The name of a node.
#[must_use]
pub fn name(number: usize) -> String {
    format!("h{}", number + 1)
}

/// The last byte of the addresses of a node, which is also its port in the network.
#[must_use]
pub fn port(number: usize) -> u8 {
    u8::try_from(number + 2).expect("a handful of nodes")
}

fn ports(numbers: &[usize]) -> Vec<u8> {
    numbers.iter().map(|number| port(*number)).collect()
}
