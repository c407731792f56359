//! What a node costs a small device while nothing happens: memory, CPU, writes to the disk, and disk space.

use std::thread::sleep;
use std::time::{Duration, Instant};

use appliance_bench::targets::{print_heading, print_row};
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::process::{cpu, disk, own_data, peak_rss, rss, written};
use appliance_tests::testbed::object;

const POLICIES: usize = 100;

/// Each node saves its ruleset and its first snapshot, and flushes its store, within this time after the last write.
const SETTLE: Duration = Duration::from_secs(60);

/// The figures for a day are calculated from this time.
const IDLE: Duration = Duration::from_secs(600);

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    let host = lan.host(2);
    let alone = Node::start(&host, "h1");
    use_node(&alone, &lan.host(9), &host);
    let mut cluster = Cluster::form_with(3, Options { enforce: true, ..Options::default() });
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment("APPLIANCE_REPLICA_ONLY", "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    cluster.nodes[0].apply(&manifest());
    let leader = cluster.wait_leader(&[0, 1, 2]);
    sleep(SETTLE);

    let nodes = [
        ("one host after ordinary use", &alone, None),
        ("leader of 3, 100 policies", &cluster.nodes[leader], None),
        ("replica, 100 policies", &cluster.nodes[replica], Some(10.0)),
    ];
    let used = |node: &Node| node.pid().map(|pid| (cpu(pid), written(pid))).expect("a running node");
    let before = nodes.map(|(_, node, ..)| used(node));
    sleep(IDLE);
    print_heading();
    for ((name, node, written_target), (cpu_before, written_before)) in nodes.into_iter().zip(before) {
        let (cpu, written) = used(node);
        let per_day = (written - written_before) as f64 * 86_400.0 / IDLE.as_secs_f64();
        let pid = node.pid().expect("a running node");
        // A kernel can reclaim unused code without a lack of memory, so the present value alone would be too low.
        print_row(&format!("{name}: highest resident memory, MB"), peak_rss(pid) as f64 / 1e6, None);
        print_row(&format!("{name}: resident memory, MB"), rss(pid) as f64 / 1e6, None);
        print_row(&format!("{name}: of that its own data, MB"), own_data(pid) as f64 / 1e6, None);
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

/// Most of the code of a node becomes resident only when a command needs it.
fn use_node(node: &Node, client: &Host, host: &Host) {
    let ctl = |line: &str| drop(node.ctl(&line.split(' ').collect::<Vec<_>>()).success());
    ctl("protect --yes --ssh-port 22 --allow https --wait");
    for port in 8_000..8_020 {
        ctl(&format!("allow {port}/tcp --from 192.0.2.0/24 --wait"));
        ctl(&format!("block 203.0.113.{} --for 1h --by bench", port % 256));
    }
    assert!(!packets::udp(&client.namespace, host.ipv4.into(), 9), "the port is closed");
    for line in ["status", "drops", "flows", "trace --from 192.0.2.1 --to h1:443", "history", "report"] {
        ctl(line);
    }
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
