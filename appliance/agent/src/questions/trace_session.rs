//! Runs one live trace on several hosts, and puts their verdicts together.
//!
//! A live trace follows real packets through the rules in the kernel. The member that has the operator's request starts it on each host,
//! reads the recorded packets every second, and stops it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_dataplane::test_clock;
use appliance_protocol::queries::trace::Host;
use appliance_resources::compact::CollectMap;
use appliance_resources::packet::live_trace::{Flow, Recording, Reply, TraceCommand};
use appliance_resources::rule::verdict::Verdict;
use tokio::time::{Instant, sleep_until};

use crate::live_trace::local::TraceRequest;
use crate::questions::Question;
use crate::questions::ask_nodes::AskNodes;

/// How long a trace without a duration waits for the first packet.
const FIRST_PACKET_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it then waits for a packet at the other hosts.
const OTHER_HOSTS_TIMEOUT: Duration = Duration::from_secs(2);
const READ_INTERVAL: Duration = Duration::from_secs(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Traces for `duration`, or else until the first packet. If the future is dropped, the hosts stop.
pub async fn run(
    cluster: &ClusterHandle,
    nodes: BTreeSet<String>,
    flows: Vec<Flow>,
    duration: Option<Duration>,
) -> Vec<Host> {
    let hosts = nodes.iter().map(|node| Host { node: node.clone(), ..Host::default() }).collect();
    let mut session = Session { cluster, id: getrandom::u64().unwrap_or_default(), hosts };

    let longest = duration.unwrap_or(FIRST_PACKET_TIMEOUT);
    let mut ends = Instant::now() + longest;

    let started = session.send(&nodes, TraceCommand::Start { flows, duration: longest }).await;
    while !started.is_empty() && Instant::now() + test_clock::skipped("live-trace") < ends {
        sleep_until(ends.min(Instant::now() + READ_INTERVAL)).await;
        session.send(&started, TraceCommand::Read).await;

        // Without a duration, the first packet ends the trace: at once if the verdict is clear, or else after a wait for the other hosts.
        let has_packet = |host: &Host| !host.recording.packets.is_empty();
        if duration.is_none() && session.hosts.iter().any(has_packet) {
            if verdict(&session.hosts).is_some() {
                break;
            }
            ends = ends.min(Instant::now() + OTHER_HOSTS_TIMEOUT);
        }
    }

    session.send(&started, TraceCommand::Stop).await;
    let hosts = std::mem::take(&mut session.hosts);

    // The session has no hosts left, so its drop stops none. A host without a reply may still trace, and gets the command again.
    let failed = hosts.iter().filter(|host| host.error.is_some());
    session.stop_in_background(failed.map(|host| host.node.clone()).collect());
    hosts
}

/// `Deny` if a host has dropped all its packets, `Allow` if each host has seen packets and has passed all of them.
pub fn verdict(hosts: &[Host]) -> Option<Verdict> {
    let has_only = |host: &Host, verdict| {
        let Recording { packets, incomplete, .. } = &host.recording;
        let is_complete = host.error.is_none() && !incomplete && !packets.is_empty();
        is_complete && packets.iter().all(|packet| packet.verdict == Some(verdict))
    };
    if hosts.iter().any(|host| has_only(host, Verdict::Deny)) {
        return Some(Verdict::Deny);
    }
    hosts.iter().all(|host| has_only(host, Verdict::Allow)).then_some(Verdict::Allow)
}

struct Session<'a> {
    cluster: &'a ClusterHandle,
    id: u64,
    hosts: Vec<Host>,
}

impl Session<'_> {
    /// Sends a command and stores the replies. Returns the nodes that have run it.
    async fn send(&mut self, nodes: &BTreeSet<String>, command: TraceCommand) -> BTreeSet<String> {
        let mut replies =
            ask(self.cluster, TraceRequest { id: self.id, nodes: nodes.clone(), command }).await;
        for host in self.hosts.iter_mut().filter(|host| nodes.contains(&host.node)) {
            match replies.remove(&host.node) {
                Some(Ok(recording)) => (host.recording, host.error) = (recording, None),
                Some(Err(error)) => host.error = Some(error),
                None => {
                    host.error = Some(
                        "no answer; the node is not connected, or its version has no live trace".to_owned(),
                    )
                }
            }
        }
        self.hosts.iter().filter(|host| host.error.is_none()).map(|host| host.node.clone()).collect()
    }

    fn stop_in_background(&self, nodes: BTreeSet<String>) {
        let (cluster, request) =
            (self.cluster.clone(), TraceRequest { id: self.id, nodes, command: TraceCommand::Stop });
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { ask(&cluster, request).await });
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.stop_in_background(self.hosts.iter().map(|host| host.node.clone()).collect());
    }
}

/// The replies by node.
async fn ask(cluster: &ClusterHandle, request: TraceRequest) -> BTreeMap<String, Reply> {
    if request.nodes.is_empty() {
        return BTreeMap::new();
    }
    let nodes = request.nodes.clone();
    let ask =
        AskNodes { question: Question::LiveTrace(request), nodes: nodes.clone(), time_limit: REPLY_TIMEOUT };
    ask.send(cluster).await.unwrap_or_else(|error| {
        let reply = Err(format!("cannot ask through the Raft group: {error}"));
        nodes.into_iter().map(|node| (node, reply.clone())).collect_map()
    })
}
