//! A replica at the API port beside one at the peer port, and a device behind a bad link.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use appliance_bench::targets::{middle, print_heading, print_row};
use appliance_tests::cluster::{API_PORT, Cluster, PEER_PORT, port};
use appliance_tests::eventually::within;
use appliance_tests::netem::Link;
use appliance_tests::process::traffic;
use appliance_tests::replicas::write;

const SETTLE: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(120);
const CHANGES: usize = 500;
const MISSED: usize = 10_000;
const WRITERS: usize = 10;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn run(_arguments: &[String]) {
    print_heading();
    compare_ports();
    bad_link();
}

fn compare_ports() {
    let mut cluster = Cluster::form(1, 1);
    let replicas = [API_PORT, PEER_PORT].map(|port| add_replica(&mut cluster, port, Link::default()));
    sleep(SETTLE);
    let bytes = |number: usize| {
        let (received, sent) = traffic(cluster.nodes[number].pid().expect("a running node"));
        (received + sent) as f64
    };
    let before = replicas.map(bytes);
    sleep(IDLE);
    let after = replicas.map(bytes);
    print_row(
        "idle traffic, API port against peer port",
        (after[0] - before[0]) / (after[1] - before[1]),
        Some(1.2),
    );

    // A replica responds when the change has come back to it.
    let mut times = [Vec::new(), Vec::new()];
    for change in 0..CHANGES {
        for (replica, times) in replicas.iter().zip(&mut times) {
            let start = Instant::now();
            write(&cluster, *replica, &format!("set-{replica}-{change}"));
            times.push(start.elapsed().as_secs_f64());
        }
    }
    let [api, peer] = times.map(middle);
    print_row("time for a change, API port against peer port", api / peer, Some(1.2));
}

fn bad_link() {
    let mut cluster = Cluster::form(1, 1);
    let link = Link { delay: Duration::from_millis(300), loss: 5, ..Link::default() };
    let start = Instant::now();
    let device = add_replica(&mut cluster, API_PORT, link);
    print_row("300 ms and 5 % loss each way: join, s", start.elapsed().as_secs_f64(), None);
    cluster.nodes[device].stop();
    scope(|threads| {
        for writer in 0..WRITERS {
            let cluster = &cluster;
            threads.spawn(move || {
                (0..MISSED / WRITERS).for_each(|number| write(cluster, 0, &format!("set-{writer}-{number}")))
            });
        }
    });
    let (start, wanted) = (Instant::now(), cluster.metric(0, "store_revision").expect("a revision"));
    cluster.nodes[device].spawn();
    let revision = || cluster.metric(device, "store_revision");
    within(CATCH_UP_TIMEOUT, "the device to catch up", revision, |revision| *revision >= Some(wanted));
    print_row("the same link: 10,000 missed revisions, s", start.elapsed().as_secs_f64(), None);
}

/// Joins a replica that follows the first host at this port.
fn add_replica(cluster: &mut Cluster, followed_port: u16, link: Link) -> usize {
    let (number, token, server) = (cluster.add_host(), cluster.token(0, &[]), cluster.hosts[0].ipv4);
    cluster.network.set_both(port(0), port(number), link);
    if followed_port == API_PORT {
        // The server drops the packets, so the attempts of the replica count as its traffic.
        let rule = format!("ip saddr {} tcp dport {PEER_PORT} drop", cluster.hosts[number].ipv4);
        let script = format!(
            "nft 'add table router; add chain router input {{ type filter hook input priority 0; {rule}; }}'"
        );
        assert_eq!(cluster.hosts[0].namespace.shell(&script), "");
    }
    // As behind NAT, no member reaches the host, so it stays a replica.
    let nat = "nft 'add table nat; add chain nat input { type filter hook input priority 0; tcp flags == syn drop; }'";
    assert_eq!(cluster.hosts[number].namespace.shell(nat), "");
    let node = &mut cluster.nodes[number];
    node.run();
    let _ = node.ctl_on_host(&["join", &server.to_string(), "--token", &token]).success();
    assert!(node.logged("following member").contains(&format!("{server}:{followed_port}")));
    number
}
