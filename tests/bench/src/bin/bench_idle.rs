//! `make bench`: what a node costs a small device while nothing happens: memory, CPU, writes to the disk, and disk space.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use appliance_bench::targets::{print_heading, print_row};
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::process::{cpu, disk, rss};
use appliance_tests::testbed::object;

const POLICIES: usize = 100;

/// Each node saves its ruleset and its first snapshot, and flushes its store, within this time after the last write.
const SETTLE: Duration = Duration::from_secs(60);

/// The figures for a day are calculated from this time.
const IDLE: Duration = Duration::from_secs(600);

fn main() {
    let lan = Lan::new();
    let host = lan.host(2);
    let alone = Node::start(&host, "h1");
    let mut cluster = Cluster::form_with(3, Options { enforce: true, ..Options::default() });
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment("APPLIANCE_REPLICA_ONLY", "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    cluster.nodes[0].apply(&manifest());
    let leader = cluster.wait_leader(&[0, 1, 2]);
    sleep(SETTLE);

    let nodes = [
        ("a new node", &alone, Some(20.0), None),
        ("leader of 3, 100 policies", &cluster.nodes[leader], None, None),
        ("replica, 100 policies", &cluster.nodes[replica], None, Some(10.0)),
    ];
    let used = |node: &Node| node.pid().map(|pid| (cpu(pid), written(pid))).expect("a running node");
    let before = nodes.map(|(_, node, ..)| used(node));
    sleep(IDLE);
    print_heading();
    for ((name, node, memory_target, written_target), (cpu_before, written_before)) in
        nodes.into_iter().zip(before)
    {
        let (cpu, written) = used(node);
        let per_day = (written - written_before) as f64 * 86_400.0 / IDLE.as_secs_f64();
        print_row(
            &format!("{name}: resident memory, MB"),
            node.pid().map_or(0, rss) as f64 / 1e6,
            memory_target,
        );
        print_row(
            &format!("{name}: CPU, % of a core"),
            100.0 * (cpu - cpu_before).div_duration_f64(IDLE),
            None,
        );
        print_row(&format!("{name}: written in a day, MB"), per_day / 1e6, written_target);
        print_row(&format!("{name}: disk space, MB"), disk(&node.data_dir()) as f64 / 1e6, None);
    }

    let node = &mut cluster.nodes[replica];
    node.stop();
    let started = Instant::now();
    node.run();
    print_row("replica: start until a read with the quorum, ms", started.elapsed().as_secs_f64() * 1e3, None);
}

fn manifest() -> String {
    let endpoint = |host| {
        object("HostEndpoint", &format!("name: h{host}"), &format!("node: h{host}, interfaceName: eth0"))
    };
    let policy = |number| {
        let rule = format!("{{action: Allow, protocol: TCP, destination: {{ports: [{}]}}}}", 9_000 + number);
        object(
            "GlobalNetworkPolicy",
            &format!("name: p{number}"),
            &format!("ingress: [{rule}], egress: [{{action: Allow}}]"),
        )
    };
    (0..POLICIES).map(policy).chain((1..=4).map(endpoint)).collect::<Vec<_>>().join("\n---\n")
}

/// The bytes that a process has sent to a disk. In a tmpfs, this stays 0.
fn written(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).expect("the counters of the process");
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).expect("write_bytes")
}
