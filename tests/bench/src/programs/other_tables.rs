//! What it costs to look for the drops of other tables, compared with a node that has this switched off.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use appliance_bench::connections::Server;
use appliance_bench::datagrams::{self, CLIENT, OTHER_CLIENT, SERVER};
use appliance_bench::targets::{print_heading, print_row};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::process::rss;

use crate::programs::traffic::paced;

/// It has no counter, which is the more expensive case for the node.
const OTHER_TABLE: &str =
    "table inet other { chain in { type filter hook input priority 0; udp dport 1000-9999 drop; }; }";
/// The table of fail2ban's action for nftables, with a ban of [`OTHER_CLIENT`].
const BAN_TABLE: &str = "table inet f2b-table { set banned { type ipv4_addr; elements = { 192.0.2.3 }; }; \
    chain f2b-chain { type filter hook input priority -1; ip saddr @banned drop; }; }";
const DROPPED_PORTS: u32 = 9_000;
const FIRST_DROPPED_PORT: u16 = 1_000;
const OPEN_PORT: u16 = 443;

const CONNECTION_ROUNDS: usize = 101;
/// The node looks at bans once in this time, so a mean over it includes that cost.
const PERIOD: Duration = Duration::from_secs(60);
/// The pause between the dropped packets during a comparison.
const DROP_INTERVAL: Duration = Duration::from_millis(50);

/// The flood has this many packets in each millisecond, from so many addresses.
const FLOOD_BURST: u32 = 50;
const FLOOD_SOURCES: u32 = 499;
const FLOOD_SECONDS: u32 = 10;

/// A protected host with a direct link to its client.
struct Bed {
    node: Node,
    client: Namespace,
    host: Host,
}

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    let beds = [Bed::new(lan.host(2), &[]), Bed::new(lan.host(3), &["--no-watch-other-tables"])];

    print_heading();
    print_row("no other table: additional chains", beds[0].chains() - beds[1].chains(), Some(0.0));
    let change = |commands: &str| {
        for bed in &beds {
            assert_eq!(bed.host.namespace.shell(&format!("nft '{commands}' 2>&1")), "");
        }
    };

    change(OTHER_TABLE);
    compare(&beds, "no drops", false);

    change(&format!("delete table inet other; {BAN_TABLE}"));
    compare(&beds, "constant bans", true);
    beds[0].assert_listed("inet f2b-table");

    change(&format!("delete table inet f2b-table; {OTHER_TABLE}"));
    compare(&beds, "constant drops of an allowed port", true);
    beds[0].assert_listed("inet other");

    flood(&beds[0]);
}

impl Bed {
    fn new(host: Host, flags: &[&str]) -> Bed {
        // The multicast of new IPv6 interfaces looks like a loss, and would start the counting.
        assert_eq!(host.namespace.shell("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6"), "");
        let client = datagrams::client_of(&host.namespace);
        assert_eq!(client.shell("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6"), "");
        host.namespace.ip(&["link", "set", "eth0", "down"]);

        let node = Node::start_with(&host, "h1", flags);
        let rules = "protect --all --ssh-port 22\nallow 443/tcp --to h1\nallow 443-9999/udp --to h1\n";
        let _ = node.ctl_with(&["sync", "-f", "-", "--yes", "--wait"], rules).success();
        Bed { node, client, host }
    }

    fn chains(&self) -> f64 {
        self.host.namespace.shell("nft list chains").matches("chain ").count() as f64
    }

    fn assert_listed(&self, text: &str) {
        assert!(
            self.node.ctl(&["drops", "--scans", "-o", "json"]).success().contains(text),
            "drops lacks {text}"
        );
    }

    /// A socket of the client that has had a response from this one.
    fn establish(&self, server: &UdpSocket) -> UdpSocket {
        let socket = datagrams::socket(&self.client, CLIENT, OPEN_PORT);
        socket.send(b"request").expect("a sent request");

        server.set_read_timeout(Some(Duration::from_secs(5))).expect("a time limit");
        let (_, address) = server.recv_from(&mut [0; 16]).expect("an open port");
        server.send_to(b"response", address).expect("a sent response");
        socket
    }
}

/// Prints the means over one [`PERIOD`]. With `has_drops`, the other client keeps sending packets that the other table drops.
fn compare(beds: &[Bed; 2], state: &str, has_drops: bool) {
    let sockets = beds.each_ref().map(|bed| datagrams::socket(&bed.client, OTHER_CLIENT, FIRST_DROPPED_PORT));
    let end = Instant::now() + PERIOD;

    let mut connections = Vec::new();
    let mut packets = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            while has_drops && Instant::now() < end {
                sockets.iter().for_each(|socket| _ = socket.send(b"x").expect("a sent packet"));
                thread::sleep(DROP_INTERVAL);
            }
        });
        while Instant::now() < end {
            connections.push(excess_of_connection(beds));
            packets.push(excess_of_packet(beds));
        }
    });

    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    print_row(&format!("{state}: a new connection, % more"), mean(&connections), Some(5.0));
    print_row(&format!("{state}: a packet of an open connection, % more"), mean(&packets), Some(3.0));
}

/// The hosts take turns, because the speed of a machine varies.
fn excess_of_connection(beds: &[Bed; 2]) -> f64 {
    let mut servers = beds.each_ref().map(|bed| Server::at(&bed.host, server_address()));
    for round in 0..CONNECTION_ROUNDS {
        for number in [round % 2, 1 - round % 2] {
            beds[number].client.inside(|| servers[number].burst());
        }
    }

    let [on, off] = servers.map(|server| server.median().whole);
    excess(on, off)
}

fn excess_of_packet(beds: &[Bed; 2]) -> f64 {
    let bind = |bed: &Bed| bed.host.namespace.inside(|| UdpSocket::bind(server_address())).expect("a port");
    let receivers = beds.each_ref().map(bind);

    let times = datagrams::nanoseconds(&[0, 1].map(|number| beds[number].establish(&receivers[number])));
    excess(times[0], times[1])
}

fn server_address() -> SocketAddr {
    SocketAddr::new(SERVER.parse().expect("an address"), OPEN_PORT)
}

fn excess(on: f64, off: f64) -> f64 {
    100.0 * (on / off - 1.0)
}

fn flood(bed: &Bed) {
    bed.client.ip(&["route", "add", "local", "32.0.0.0/8", "dev", "lo"]);
    bed.host.namespace.ip(&["route", "add", "32.0.0.0/8", "via", CLIENT]);
    let bind = |number| UdpSocket::bind((Ipv4Addr::from_bits(0x2000_0001 + number), 0)).expect("a socket");
    let sockets: Vec<UdpSocket> = bed.client.inside(|| (0..FLOOD_SOURCES).map(bind).collect());

    let mut sent = 0;
    let mut send = || {
        let load = paced(&bed.node, FLOOD_SECONDS * 1_000, Duration::from_millis(1), |_| {
            for _ in 0..FLOOD_BURST {
                let port = FIRST_DROPPED_PORT + (sent % DROPPED_PORTS) as u16;
                sockets[(sent % FLOOD_SOURCES) as usize]
                    .send_to(b"x", (SERVER, port))
                    .expect("a sent packet");
                sent += 1;
            }
        });
        (load, rss(bed.node.pid().expect("a running node")) as f64 / 1e6)
    };
    let [(_, first), _, (load, last)] = [send(), send(), send()];

    bed.assert_listed("\"32.0.");
    print_row("flood: node, % of a core", load, Some(5.0));
    print_row("flood: memory after 10 s, MB", first, None);
    print_row("flood: growth in the next 20 s, MB", last - first, Some(1.0));
}
