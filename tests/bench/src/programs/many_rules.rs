//! The cost of a packet to a closed port against the number of rules, beside ufw and firewalld. It draws `target/many-rules.svg`.
//!
//! A fifth of the rules allow one port each, and the others block one address each. The packet matches none of them.

use std::fs;
use std::net::Ipv4Addr;

use appliance_bench::datagrams::{self, CLIENT};
use appliance_bench::plot::{self, Chart, OURS};
use appliance_bench::targets::{print_heading, print_ratio, print_row};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::other_firewalls::OtherFirewalls;
use appliance_tests::{ctl, tree};

const FIREWALLS: [&str; 3] = [OURS, "ufw", "firewalld"];
const RULE_COUNTS: [u32; 5] = [5, 500, 1_000, 1_750, 2_500];
const CLOSED_PORT: u16 = 444;

pub(crate) fn run(_: &[String]) {
    let lan = Lan::new();
    let mut next_hosts = (2..).map(|number| lan.host(number));
    let hosts = RULE_COUNTS.map(|_| FIREWALLS.map(|_| next_hosts.next().expect("a free address")));
    let clients =
        Vec::from_iter(hosts.as_flattened().iter().map(|host| datagrams::client_of(&host.namespace)));

    let mut running = Vec::new();
    for ([ours, ufw, firewalld], count) in hosts.iter().zip(RULE_COUNTS) {
        let firewalls = OtherFirewalls::install(&firewalld.namespace, "nft");
        let daemon = firewalls.start_firewalld(&zone(count));

        running.push((start_node(ours, count), start_ufw(ufw, count), daemon, firewalls));
        [ours, ufw, firewalld].into_iter().for_each(|host| check_kernel(host, count));
    }

    let sockets = Vec::from_iter(clients.iter().map(|client| datagrams::socket(client, CLIENT, CLOSED_PORT)));
    let times = datagrams::nanoseconds(&sockets);

    print_heading();
    for (times, count) in times.chunks(FIREWALLS.len()).zip(RULE_COUNTS) {
        print_row(&format!("a packet to a closed port, with {count} rules, ns"), times[0], None);
        print_ratio(FIREWALLS[1], times[1], times[0]);
        print_ratio(FIREWALLS[2], times[2], times[0]);
    }
    draw(&times);
}

/// Every second port and address, so that no firewall can join them into ranges.
fn ports(count: u32) -> impl Iterator<Item = u32> {
    (0..count / 5).map(|number| 2_000 + 2 * number)
}

fn addresses(count: u32) -> impl Iterator<Item = Ipv4Addr> {
    (0..count - count / 5).map(|number| Ipv4Addr::from_bits(0xc612_0001 + 2 * number))
}

fn start_node(host: &Host, count: u32) -> Node {
    let mut file = "protect --all --ssh-port 22\n".to_owned();
    file.extend(addresses(count).map(|address| format!("block {address}\n")));
    file.extend(ports(count).map(|port| format!("allow {port}/udp --to all\n")));

    let node = Node::start(host, "h1");
    let _ = node.ctl_with(&["sync", "-f", "-", "--yes", "--wait"], &file).success();
    node
}

/// A command for each rule would take minutes, so the rules that ufw would write go directly into its chain.
fn start_ufw(host: &Host, count: u32) -> OtherFirewalls {
    let mut rules = "*filter\n".to_owned();
    rules.extend(addresses(count).map(|address| format!("-A ufw-user-input -s {address} -j DROP\n")));
    rules.extend(ports(count).map(|port| format!("-A ufw-user-input -p udp --dport {port} -j ACCEPT\n")));
    rules += "COMMIT\n";

    let ufw = OtherFirewalls::install(&host.namespace, "nft");
    let script =
        "cat >/run/rules; ufw allow 22/tcp; ufw --force enable; iptables-restore --noflush /run/rules";
    let _ = ctl::run(&mut ufw.command(script), &rules).success();
    ufw
}

/// The zone that `--add-rich-rule` and `--add-port` write.
fn zone(count: u32) -> String {
    let block = |address| format!(r#"<rule family="ipv4"><source address="{address}"/><drop/></rule>"#);
    let allow = |port| format!(r#"<port port="{port}" protocol="udp"/>"#);

    let rules = String::from_iter(addresses(count).map(block).chain(ports(count).map(allow)));
    format!(r#"<zone><service name="ssh"/>{rules}</zone>"#)
}

/// A firewall without its rules would look fast.
fn check_kernel(host: &Host, count: u32) {
    let listing = host.namespace.shell("nft list ruleset 2>/dev/null");
    let address = addresses(count).last().expect("a blocked address");
    let port = ports(count).last().expect("an allowed port");

    assert!(listing.contains(&address.to_string()), "{} does not block {address}", host.ipv4);
    assert!(listing.contains(&format!("dport {port}")), "{} does not allow {port}", host.ipv4);
}

/// `times` has one value for each firewall, and that for each number of rules.
fn draw(times: &[f64]) {
    let line = |position: usize| {
        let microseconds = times.iter().skip(position).step_by(FIREWALLS.len()).map(|time| time / 1e3);
        (FIREWALLS[position], Vec::from_iter(microseconds))
    };
    let chart = Chart {
        title: "a packet to a closed port, in µs (less is better)",
        x_title: "rules on the host",
        x: RULE_COUNTS.map(f64::from).to_vec(),
        lines: (0..FIREWALLS.len()).map(line).collect(),
    };

    fs::write(tree::root().join("target/many-rules.svg"), plot::chart_svg(&chart)).expect("write the plot");
}
