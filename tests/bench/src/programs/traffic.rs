//! What the records of traffic cost, for allowed connections and in a flood of denied packets.

use std::net::{Ipv4Addr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use appliance_bench::connections::{Server, burst};
use appliance_bench::targets::{print_heading, print_ratio, print_row};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::process::{cpu, rss};
use serde_json::Value;

/// Each host gets a burst of connections in each interval.
const BURST_INTERVAL: Duration = Duration::from_millis(100);
const BURSTS: u32 = 250;

/// The flood has this many packets in each millisecond, from so many addresses.
const FLOOD_BURST: u32 = 100;
const FLOOD_SOURCES: u32 = 500;
const FLOOD_SECONDS: u32 = 20;

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    let (client, hosts) = (lan.host(9), [lan.host(2), lan.host(3)]);
    let nodes =
        [Node::start(&hosts[0], "on"), Node::start_with(&hosts[1], "off", &["--traffic-memory", "0"])];
    for node in &nodes {
        let _ = node.ctl(&["protect", "--yes", "--ssh-port", "22", "--allow", "443/tcp", "--wait"]).success();
    }
    print_heading();
    connections(&client, &hosts, &nodes[0]);
    flood(&client, &hosts[0], &nodes[0]);
}

/// Calls `work` in a fixed interval, and returns the share of a core that the node has used, in percent.
pub(super) fn paced(node: &Node, rounds: u32, interval: Duration, mut work: impl FnMut(u32)) -> f64 {
    let pid = node.pid().expect("a running node");
    let (start, used) = (Instant::now(), cpu(pid));
    for round in 0..rounds {
        thread::sleep((interval * round).saturating_sub(start.elapsed()));
        work(round);
    }
    100.0 * cpu(pid).saturating_sub(used).div_duration_f64(start.elapsed())
}

fn connections(client: &Host, hosts: &[Host; 2], recording: &Node) {
    let mut servers = hosts.each_ref().map(|host| Server::new(host, 443));
    let load = client
        .namespace
        .inside(|| paced(recording, BURSTS, BURST_INTERVAL, |round| burst(&mut servers, round)));
    let [on, off] = servers.map(|server| server.median().whole);
    print_row("a new allowed connection with recording, µs", on, Some((off * 10.5).round() / 10.0));
    print_ratio("without recording, µs", off, on);
    print_row("node at 1,000 new connections a second, % of a core", load, None);
}

fn flood(client: &Host, host: &Host, node: &Node) {
    let _ = client.namespace.shell("ip route add local 32.0.0.0/8 dev lo");
    let bind = |number| UdpSocket::bind((Ipv4Addr::from_bits(0x2000_0001 + number), 0)).expect("a socket");
    let sockets: Vec<UdpSocket> = client.namespace.inside(|| (0..FLOOD_SOURCES).map(bind).collect());
    let denied = || {
        let answer: Value =
            serde_json::from_str(&node.ctl(&["drops", "-o", "json"]).success()).expect("JSON");
        answer["denied"].as_f64().expect("a number")
    };
    let (before, mut sent) = (denied(), 0);
    let mut send = || {
        let start = Instant::now();
        let load = paced(node, FLOOD_SECONDS * 1_000, Duration::from_millis(1), |_| {
            for _ in 0..FLOOD_BURST {
                let port = 1_000 + (sent / FLOOD_SOURCES % 60_000) as u16;
                sockets[(sent % FLOOD_SOURCES) as usize]
                    .send_to(b"x", (host.ipv4, port))
                    .expect("a sent packet");
                sent += 1;
            }
        });
        let rate = f64::from(FLOOD_SECONDS * 1_000 * FLOOD_BURST) / start.elapsed().as_secs_f64();
        (load, rate, rss(node.pid().expect("a running node")) as f64 / 1e6)
    };
    let [(.., first), _, (load, rate, last)] = [send(), send(), send()];
    print_row("flood: denied packets a second", rate, None);
    print_row("flood: node, % of a core", load, Some(10.0));
    print_row(
        "flood: packets that the total lacks or adds",
        (f64::from(sent) - (denied() - before)).abs(),
        Some(0.0),
    );
    print_row("flood: memory after 20 s, MB", first, None);
    print_row("flood: growth in the next 40 s, MB", last - first, Some(1.0));
}
