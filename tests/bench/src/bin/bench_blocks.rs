//! `make bench`: what a ban writes to the disk, and what a packet from a blocked address costs.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use appliance_bench::targets::{milliseconds, print_heading, print_ratio, print_row};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::prerequisites;

const LIST_ENTRIES: u32 = 100_000;
const BANS: u32 = 10;
/// Longer than the delay after which the node saves its ruleset.
const BAN_INTERVAL: Duration = Duration::from_secs(3);

const ROUNDS: usize = 41;
const PACKETS: u32 = 20_000;
const SERVER: &str = "192.0.2.1";
const CLIENT: &str = "192.0.2.2";

fn main() {
    prerequisites::check();
    let lan = Lan::new();
    print_heading();
    written_bytes(&protected(&lan.host(2)));
    blocked_packet(&lan.host(3));
}

fn protected(host: &Host) -> Node {
    let node = Node::start(host, "h1");
    let _ = node.ctl(&["protect", "--yes", "--ssh-port", "22", "--allow", "443", "--wait"]).success();
    node
}

fn written_bytes(node: &Node) {
    let alone = kilobytes_for_ban(node, "198.51.100");
    let list: String = (0..LIST_ENTRIES)
        .map(|number| format!("{}\n", Ipv4Addr::from_bits(0x3000_0000 + 7 * number)))
        .collect();
    let _ = node.ctl_with(&["block", "-f", "-", "--list", "feed", "--wait"], &list).success();
    let beside_list = kilobytes_for_ban(node, "203.0.113");
    print_row("written for a ban beside a list of 100,000, kB", beside_list, Some((1.5 * alone).round()));
    print_ratio("without a list", alone, beside_list);
}

fn kilobytes_for_ban(node: &Node, network: &str) -> f64 {
    let written = || -> f64 {
        let io = fs::read_to_string(format!("/proc/{}/io", node.pid().expect("a running node")))
            .expect("its counters");
        io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).expect("write_bytes")
    };
    // The writes of the last command must not count.
    thread::sleep(3 * BAN_INTERVAL);
    let before = written();
    for number in 1..=BANS {
        let _ = node
            .ctl(&["block", &format!("{network}.{number}"), "--for", "10m", "--by", "bench", "--wait"])
            .success();
        thread::sleep(BAN_INTERVAL);
    }
    (written() - before) / f64::from(BANS) / 1e3
}

fn blocked_packet(host: &Host) {
    let node = protected(host);
    let _ = node.ctl(&["block", CLIENT, "--wait"]).success();
    let servers = [
        host.namespace.clone(),
        minimal_table("priority raw; ip saddr @blocked drop"),
        minimal_table("priority mangle; ip saddr @blocked ct direction original drop"),
    ];
    let clients = servers.each_ref().map(|server| client_of(server));
    // The variants take turns, and the best round counts, because other processes can only add time.
    let mut best = [f64::MAX; 3];
    for _ in 0..ROUNDS {
        for (client, best) in clients.iter().zip(&mut best) {
            *best = best.min(client.inside(nanoseconds_for_packet));
        }
    }
    let [ours, before_tracking, with_replies] = best;
    print_row("a packet from a blocked address, ns", ours, Some((1.2 * before_tracking).round()));
    print_ratio("one nft rule before connection tracking", before_tracking, ours);
    print_ratio("one nft rule that lets replies pass", with_replies, ours);
}

fn minimal_table(priority_and_rule: &str) -> Arc<Namespace> {
    let server = Namespace::new("minimal");
    let errors = server.shell(&format!(
        "nft 'table inet minimal {{ set blocked {{ type ipv4_addr; flags interval; elements = {{ {CLIENT} }}; }}
         chain blocks {{ type filter hook prerouting {priority_and_rule}; }}
         chain input {{ type filter hook input priority 0; ct state established accept; }}; }}'"
    ));
    assert_eq!(errors, "");
    Arc::new(server)
}

/// A direct link, because a bridge would add its own time to all variants.
fn client_of(server: &Namespace) -> Namespace {
    let client = Namespace::new("client");
    server.ip(&["link", "add", "eth1", "type", "veth", "peer", "name", "eth1", "netns", client.name()]);
    for (namespace, address) in [(server, SERVER), (&client, CLIENT)] {
        namespace.ip(&["address", "add", &format!("{address}/24"), "dev", "eth1"]);
        namespace.ip(&["link", "set", "eth1", "up"]);
    }
    client
}

/// Over a veth pair, the time to send includes the firewall of the receiver.
fn nanoseconds_for_packet() -> f64 {
    let socket = UdpSocket::bind((CLIENT, 0)).expect("a socket");
    socket.connect((SERVER, 443)).expect("a route");
    let time = milliseconds(|| {
        for _ in 0..PACKETS {
            socket.send(&[0; 16]).expect("a dropped packet causes no error");
        }
    });
    time * 1e6 / f64::from(PACKETS)
}
