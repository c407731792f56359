//! What a ban writes to the disk, and what a packet from a blocked address costs.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use appliance_bench::datagrams::{self, CLIENT};
use appliance_bench::targets::{print_heading, print_ratio, print_row};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;

const LIST_ENTRIES: u32 = 100_000;
const BANS: u32 = 10;
/// Longer than the delay after which the node saves its ruleset.
const BAN_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) fn run(_arguments: &[String]) {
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
    let clients = servers.each_ref().map(|server| datagrams::client_of(server));
    let times =
        datagrams::nanoseconds(&clients.each_ref().map(|client| datagrams::socket(client, CLIENT, 443)));
    let (ours, before_tracking, with_replies) = (times[0], times[1], times[2]);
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
