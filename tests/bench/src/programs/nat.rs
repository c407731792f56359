//! The cost of a port forward for a packet, beside a minimal nft table and firewalld. All gateways send the packets to the same kind of
//! target, whose socket never reads them.
//!
//! An argument names another binary in place of the newest release.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use appliance_bench::datagrams::{self, CLIENT, SERVER};
use appliance_bench::targets::{middle, milliseconds, print_heading, print_ratio, print_row, release};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::other_firewalls::OtherFirewalls;
use appliance_tests::{ctl, prerequisites};

use crate::programs::long_lists;

const TARGET: &str = "198.51.100.2";
const TARGET_PORT: u16 = 53;

/// With many forwards, the measured port is the last one.
const FORWARDS: u16 = 1_000;
const LAST_PORT: u16 = 12_000;

const BLOCKED_NETWORKS: u32 = 50_000;

const ROUNDS: u16 = 41;
const CONNECTIONS_PER_ROUND: u16 = 250;

/// A gateway between a client and a target, with a direct link to each.
struct Gateway {
    host: Host,
    client: Namespace,
    socket: UdpSocket,
    _target: Namespace,
}

pub(crate) fn run(arguments: &[String]) {
    let baseline = arguments.first().map_or_else(release, PathBuf::from);
    let lan = Lan::new();
    let gateways = [2, 3, 4, 5, 6, 7].map(|number| Gateway::new(lan.host(number)));
    let [one, many, unprotected, minimal, firewalld_one, firewalld_many] = &gateways;

    let _nodes = [one.start_node(1, true), many.start_node(FORWARDS, true), unprotected.start_node(1, false)];
    minimal.load_minimal_table();
    let _daemons = [(firewalld_one, 1), (firewalld_many, FORWARDS)].map(|(gateway, count)| {
        let forward = |port| {
            format!(
                r#"<forward-port port="{port}" protocol="udp" to-port="{TARGET_PORT}" to-addr="{TARGET}"/>"#
            )
        };
        let firewalls = OtherFirewalls::install(&gateway.host.namespace, "nft");
        (
            firewalls
                .start_firewalld(&format!("<zone>{}</zone>", String::from_iter(ports(count).map(forward)))),
            firewalls,
        )
    });

    print_heading();
    let sockets = gateways.each_ref().map(Gateway::establish);
    let established = datagrams::nanoseconds(&sockets);
    for (title, ours) in [("protected", established[0]), ("not protected", established[2])] {
        print_row(
            &format!("a forwarded packet, established, {title}, ns"),
            ours,
            Some((1.05 * established[3]).round()),
        );
        print_ratio("a minimal nft table", established[3], ours);
        print_ratio("firewalld", established[4], ours);
    }

    let [with_one, with_many, theirs_with_one, theirs_with_many] =
        first_packets([one, many, firewalld_one, firewalld_many]);
    print_row("the first packet, with one forward, ns", with_one, None);
    print_ratio("firewalld", theirs_with_one, with_one);
    print_row("the first packet, with 1,000 forwards, ns", with_many, Some((1.2 * with_one).round()));
    print_ratio("with one forward", with_one, with_many);
    print_ratio("firewalld", theirs_with_many, with_many);

    beside_list(&lan, &baseline);
}

/// The minimal table has no list, so the ratio includes the lookup of the source in the blocked networks. A second minimal table has that
/// lookup, and so shows the least that a firewall with this list can cost.
fn beside_list(lan: &Lan, baseline: &Path) {
    let [ours, theirs, minimal, with_list] = [8, 9, 10, 12].map(|number| Gateway::new(lan.host(number)));
    minimal.load_minimal_table();
    with_list.load_minimal_table();
    with_list.add_list_to_minimal_table();
    let _nodes = [(&ours, &*prerequisites::appliance()), (&theirs, baseline)].map(|(gateway, binary)| {
        let node = gateway.start_node_of(binary, 1, true);
        let block = ["block", "-f", "-", "--list", "feed", "--wait"];
        let _ = node.ctl_of(binary, &block, &long_lists::networks(BLOCKED_NETWORKS)).success();
        node
    });

    // The receiver discards a frame for another hardware address at once, so that one costs only the time of the sender.
    let nobody = Gateway::new(lan.host(11));
    nobody.client.ip(&["neighbour", "add", SERVER, "lladdr", "02:00:00:00:00:01", "dev", "eth1"]);
    let mut sockets = Vec::from([&ours, &theirs, &minimal, &with_list].map(Gateway::establish));
    sockets.push(datagrams::socket(&nobody.client, CLIENT, LAST_PORT));

    let times = datagrams::nanoseconds(&sockets);
    let times = Vec::from_iter(times.iter().map(|time| time - times[4]));
    print_row("forwarded beside 50,000 networks, less the sender, ns", times[0], None);
    print_row("  against a minimal nft table", times[0] / times[2], Some(1.25));
    print_row("  against a minimal nft table, the release", times[1] / times[2], None);
    print_row("  against a minimal nft table with the same list", times[0] / times[3], None);
    print_row("the minimal table with the list against that without", times[3] / times[2], None);
}

impl Gateway {
    fn new(host: Host) -> Gateway {
        let client = datagrams::client_of(&host.namespace);
        let target = Namespace::new("target");
        host.namespace.ip(&[
            "link",
            "add",
            "eth2",
            "type",
            "veth",
            "peer",
            "name",
            "eth2",
            "netns",
            target.name(),
        ]);
        for (namespace, address) in [(&*host.namespace, "198.51.100.1"), (&target, TARGET)] {
            namespace.ip(&["address", "add", &format!("{address}/24"), "dev", "eth2"]);
            namespace.ip(&["link", "set", "eth2", "up"]);
        }
        target.ip(&["route", "add", "default", "via", "198.51.100.1"]);
        assert_eq!(host.namespace.shell("echo 0 >/proc/sys/net/ipv4/ip_forward"), "");

        let socket = target.inside(|| UdpSocket::bind((TARGET, TARGET_PORT))).expect("a port");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a time limit");
        Gateway { host, client, socket, _target: target }
    }

    fn start_node(&self, count: u16, protects: bool) -> Node {
        self.start_node_of(&prerequisites::appliance(), count, protects)
    }

    fn start_node_of(&self, binary: &Path, count: u16, protects: bool) -> Node {
        let mut file = if protects { "protect --all --ssh-port 22\n" } else { "" }.to_owned();
        file.extend(
            ports(count)
                .map(|port| format!("port-forward {port}/udp --to {TARGET}:{TARGET_PORT} --at all\n")),
        );

        let mut node = Node::prepare(&self.host, "h1", &[]);
        node.set_binary(binary);
        node.run();
        let _ = node.ctl_of(binary, &["sync", "-f", "-", "--yes", "--wait"], &file).success();
        node
    }

    fn load_minimal_table(&self) {
        let table = format!(
            "table ip minimal {{
                chain prerouting {{ type nat hook prerouting priority dstnat; udp dport {LAST_PORT} dnat to {TARGET}:{TARGET_PORT}; }}
                chain forward {{ type filter hook forward priority filter; policy drop; ct state established accept; ct status dnat accept; }}
            }}"
        );

        assert_eq!(
            self.host.namespace.shell(&format!("echo 1 >/proc/sys/net/ipv4/ip_forward; nft '{table}'")),
            ""
        );
    }

    fn add_list_to_minimal_table(&self) {
        let networks = long_lists::networks(BLOCKED_NETWORKS).replace('\n', ",");
        let script = format!(
            "table ip minimal {{
                set blocked {{ type ipv4_addr; flags interval; elements = {{ {networks} }}; }}
            }}
            insert rule ip minimal forward ip saddr @blocked drop\n"
        );

        let _ = ctl::run(self.host.namespace.command("nft").args(["-f", "-"]), &script).success();
    }

    /// A socket of the client that has had a response.
    fn establish(&self) -> UdpSocket {
        let socket = datagrams::socket(&self.client, CLIENT, LAST_PORT);
        socket.send(b"request").expect("a sent request");

        let (_, address) = self.socket.recv_from(&mut [0; 16]).expect("the gateway forwards the port");
        self.socket.send_to(b"response", address).expect("a sent response");
        socket
    }

    /// The time for one packet from each of some unused source ports, in nanoseconds.
    fn new_connections(&self, round: u16) -> f64 {
        let first = 1_024 + round * CONNECTIONS_PER_ROUND;
        let bind = |port| UdpSocket::bind((CLIENT, port)).expect("a port");
        let sockets = self.client.inside(|| Vec::from_iter((first..first + CONNECTIONS_PER_ROUND).map(bind)));

        let gateway = SocketAddr::from((SERVER.parse::<Ipv4Addr>().expect("an address"), LAST_PORT));
        let time = milliseconds(|| {
            for socket in &sockets {
                socket.send_to(&[0; 16], gateway).expect("a sent packet");
            }
        });
        time * 1e6 / f64::from(CONNECTIONS_PER_ROUND)
    }
}

/// The gateways take turns, because the speed of a machine varies.
fn first_packets(gateways: [&Gateway; 4]) -> [f64; 4] {
    let rounds =
        Vec::from_iter((0..ROUNDS).map(|round| gateways.map(|gateway| gateway.new_connections(round))));

    std::array::from_fn(|position| middle(rounds.iter().map(|times| times[position]).collect()))
}

/// Every second port, so that no firewall can join them into a range.
fn ports(count: u16) -> impl Iterator<Item = u16> {
    (0..count).rev().map(|number| LAST_PORT - 2 * number)
}
