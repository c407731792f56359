//! What 10,000 policies cost a packet, a change and the node. All select one endpoint, and the one that matches is the last.
//!
//! Arguments select sections: port shapes mix harder cluster lists elsewhere. Without arguments, all run.

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use appliance_bench::connections::{Server, Times, burst};
use appliance_bench::targets::{median, middle, milliseconds, print_heading, print_ratio, print_row};
use appliance_tests::ctl;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::process::rss;
use appliance_tests::testbed::object;
use serde_json::json;

const POLICIES: u32 = 10_000;
const ENDPOINTS: u32 = 100_000;
const LOCAL_ENDPOINTS: u32 = 200;
const TEAMS: u32 = 1_000;
const PORT: u16 = 443;
const BURSTS: u32 = 31;

/// The smallest firewall with connection tracking in both directions.
const TRACKING: &str = "table inet plain { chain input { type filter hook input priority 0; ct state established accept; }; \
                        chain output { type filter hook output priority 0; ct state established accept; }; }";

/// The name of a shape, and the rule of its policy with a number. The numbers are in no order.
type Shape = (&'static str, fn(u32) -> String);

const SHAPES: [Shape; 5] = [
    ("a port for each", |number| allow(&format!("{}", 2_000 + number), "{}")),
    ("one port, many sources", |number| allow(&PORT.to_string(), &source(number))),
    ("selectors", |number| {
        allow(&format!("{}", 14_000 + number), &format!("{{selector: team == 't{}'}}", number % 50))
    }),
    ("port ranges", |number| allow(&format!("'{}:{}'", 25_000 + 4 * number, 25_003 + 4 * number), "{}")),
    ("denials without a port", |number| format!("{{action: Deny, source: {}}}", source(POLICIES + number))),
];

/// Shapes that single ports and `nets` cannot tell apart, or that end the tier.
const HARDER: [Shape; 3] = [
    ("one port, 1,000 selectors", |number| {
        allow(&PORT.to_string(), &format!("{{selector: team == 't{}'}}", number % TEAMS))
    }),
    ("ranges of 1,000 ports", |number| {
        allow(&format!("'{}:{}'", 2_000 + 5 * number, 2_999 + 5 * number), "{}")
    }),
    ("Pass rules", |number| SHAPES[0].1(number).replace("Allow", "Pass")),
];

fn allow(port: &str, source: &str) -> String {
    format!("{{action: Allow, protocol: TCP, source: {source}, destination: {{ports: [{port}]}}}}")
}

fn source(number: u32) -> String {
    format!("{{nets: [{}/24]}}", Ipv4Addr::from_bits(0x2000_0000 + (number << 9)))
}

fn policy(name: &str, order: u32, rules: &str) -> String {
    object("GlobalNetworkPolicy", &format!("name: {name}"), &format!("order: {order}, ingress: [{rules}]"))
}

/// A policy of the first shape for some endpoints.
fn selecting(selector: &str, number: u32) -> String {
    policy(&format!("p{number}"), number, &SHAPES[0].1(number))
        .replace("order:", &format!("selector: {selector}, order:"))
}

/// The first ones are on the host.
fn endpoint(number: u32) -> String {
    let (host, address) = (1 + number / LOCAL_ENDPOINTS, Ipv4Addr::from_bits(0x0a00_0000 + number));
    let spec =
        format!("node: h{host}, interfaceName: v{}, expectedIPs: [{address}]", number % LOCAL_ENDPOINTS);
    let labels = format!(
        "team: t{}{}",
        number % 50,
        if host == 1 { format!(", number: '{number}'") } else { String::new() }
    );
    object("HostEndpoint", &format!("name: e{number}, labels: {{{labels}}}"), &spec)
}

/// The hosts, and a node without policies.
struct Bench {
    client: Host,
    open: Host,
    empty: Host,
    full: Host,
    without: Node,
}

pub(crate) fn run(arguments: &[String]) {
    let runs = |section: &str| arguments.is_empty() || arguments.iter().any(|word| word == section);
    let lan = Lan::new();
    let [client, open, empty, full] = [9, 2, 3, 4].map(|number| lan.host(number));
    let bench = Bench { without: start(&empty, &[]), client, open, empty, full };
    print_heading();
    if runs("port") {
        bench.shape(SHAPES[0].0, &[SHAPES[0].1], 1.5);
    }
    if runs("shapes") {
        SHAPES[1..].iter().for_each(|(name, rule)| bench.shape(name, &[*rule], 1.5));
    }
    if runs("mix") {
        bench.shape("a mix of all", &SHAPES.map(|shape| shape.1), 2.0);
    }
    if runs("harder") {
        bench.harder();
    }
    if runs("cluster") {
        bench.large_cluster();
    }
    if runs("lists") {
        bench.different_lists();
    }
    if runs("elsewhere") {
        bench.policies_of_other_hosts();
    }
}

impl Bench {
    fn shape(&self, name: &str, rules: &[fn(u32) -> String], target: f64) {
        let mut node = start(&self.full, rules);
        let ours = self.connections(name, target);
        if name == SHAPES[0].0 {
            plain_list(&self.client, &self.open, ours);
            throughput(&self.client, &self.full, &self.open);
        }
        if name == SHAPES[0].0 || rules.len() > 1 {
            self.changes(&node, "one change until a packet passes, ms");
            print_row("memory of the node, MB", memory(&node) / 1e6, Some(120.0));
            let each = (memory(&node) - memory(&self.without)) / f64::from(POLICIES);
            print_row("memory for each policy, kB", each / 1e3, Some(10.0));
            load(&mut node, &self.full);
        }
        self.remove(node);
    }

    fn connections(&self, name: &str, target: f64) -> f64 {
        let [ours, none] = new_connections(&self.client, [&self.full, &self.empty]);
        print_row(&format!("connect(), {name}: µs"), ours.connect, None);
        print_ratio("without policies, µs", none.connect, ours.connect);
        print_row("with accept() and close(), µs", ours.whole, Some((none.whole * target).round()));
        print_ratio("without policies, µs", none.whole, ours.whole);
        ours.whole
    }

    fn remove(&self, node: Node) {
        drop(node);
        let _ = self.full.namespace.shell("nft flush ruleset");
    }

    fn harder(&self) {
        for (name, rule) in HARDER {
            let node = start(&self.full, &[rule]);
            if name == HARDER[0].0 {
                let team = |number| {
                    object(
                        "GlobalNetworkSet",
                        &format!("name: t{number}, labels: {{team: t{number}}}"),
                        source(number).trim_matches(['{', '}']),
                    )
                };
                apply_all(&node, (0..TEAMS).map(team));
                node.wait_enforced();
            }
            self.connections(name, 1.5);
            self.changes(&node, "one change, ms");
            self.remove(node);
        }
        let node = start(&self.full, &[SHAPES[0].1]);
        node.apply(&last(PORT + 1).replace("GlobalNetworkPolicy", "StagedGlobalNetworkPolicy"));
        self.connections("a port for each, one staged policy", 1.5);
        self.remove(node);
    }

    fn changes(&self, node: &Node, name: &str) {
        self.changes_against(node, name, (&self.without, &self.empty), "without policies, ms");
    }

    /// The nodes take turns, because the speed of a machine varies.
    fn changes_against(&self, node: &Node, name: &str, (other, host): (&Node, &Host), other_name: &str) {
        for (writer, method) in [(Writer::Api, "from the API write"), (Writer::Ctl, "from the start of ctl")]
        {
            let mut others = Vec::new();
            let ours = median(|round| {
                others.push(change(&self.client, other, host, round, writer));
                change(&self.client, node, &self.full, round, writer)
            });
            let theirs = middle(others);
            print_row(
                &format!("{name}, {method}"),
                ours,
                (writer == Writer::Ctl).then(|| (theirs * 2.0).round()),
            );
            print_ratio(other_name, theirs, ours);
        }
        [node, other].iter().for_each(|node| node.apply(&last(PORT)));
    }

    /// All policies select all endpoints.
    fn large_cluster(&self) {
        let (node, other) = (start(&self.full, &[SHAPES[0].1]), start(&self.open, &[]));
        for node in [&node, &other] {
            apply_all(node, (1..ENDPOINTS).map(endpoint));
            node.apply(&last(PORT + 1));
        }
        self.changes_with_endpoints(&node, "one change, 100,000 endpoints and 200 here, ms", &other);
        self.remove(node);
    }

    /// The 200 endpoints of the host have different policies. The changed one selects all of them.
    fn different_lists(&self) {
        let of_team = |number| selecting(&format!("team == 't{}'", number % 50), number);
        let of_one = |number, order| selecting(&format!("number == '{number}'"), order);
        let at_the_end = |number| of_one(number, POLICIES + number);
        let in_between = |number| of_one(number, POLICIES - 50 * number).replace("name: p", "name: own");
        let _ = self.open.namespace.shell("nft flush ruleset");
        let other = start(&self.open, &[]);
        apply_all(&other, (1..LOCAL_ENDPOINTS).map(endpoint));
        for (name, shapes, policies) in [
            ("50 groups of endpoints", &[][..], Vec::from_iter((0..POLICIES).map(of_team))),
            (
                "a last policy for each endpoint",
                &[SHAPES[0].1],
                (1..LOCAL_ENDPOINTS).map(at_the_end).collect(),
            ),
            ("such policies in between", &[SHAPES[0].1], (1..LOCAL_ENDPOINTS).map(in_between).collect()),
        ] {
            let node = start(&self.full, shapes);
            apply_all(&node, (1..LOCAL_ENDPOINTS).map(endpoint).chain(policies));
            node.apply(&last(PORT + 1));
            self.changes_with_endpoints(&node, &format!("one change, {name}, ms"), &other);
            self.remove(node);
        }
    }

    /// `other` has the same endpoints as `node`, but no policies.
    fn changes_with_endpoints(&self, node: &Node, name: &str, other: &Node) {
        self.changes_against(node, name, (other, &self.open), "with these endpoints, without policies, ms");
        self.changes_against(
            node,
            name,
            (&self.without, &self.empty),
            "with one endpoint, without policies, ms",
        );
        print_row("memory of the node, MB", memory(node) / 1e6, None);
    }

    fn policies_of_other_hosts(&self) {
        let node = start(&self.full, &[]);
        let elsewhere = |number| selecting("has(other)", number);
        // The first ones fill the caches of the store, which have a limit.
        let [before, after] = [0..4 * POLICIES, 4 * POLICIES..6 * POLICIES].map(|numbers| {
            apply_all(&node, numbers.map(elsewhere));
            // The node reads the policy to name the rule of a new connection.
            new_connections(&self.client, [&self.full]);
            // A voter indexes the history once a minute.
            std::thread::sleep(Duration::from_secs(70));
            memory(&node)
        });
        print_row(
            "memory for each further policy of other hosts, kB",
            (after - before) / f64::from(2 * POLICIES) / 1e3,
            Some(1.0),
        );
    }
}

/// A node whose policies have these shapes in turn.
fn start(host: &Host, shapes: &[fn(u32) -> String]) -> Node {
    let node = Node::start(host, "h1");
    let rules = (0..POLICIES).zip(shapes.iter().cycle());
    apply_all(
        &node,
        rules.map(|(order, rule)| policy(&format!("p{order}"), order, &rule(order * 7_919 % POLICIES))),
    );
    node.apply(&(last(PORT) + &object("HostEndpoint", "name: h1-eth0", "node: h1, interfaceName: eth0")));
    node
}

fn apply_all(node: &Node, objects: impl Iterator<Item = String>) {
    for part in objects.collect::<Vec<_>>().chunks(1_000) {
        let _ = node.ctl_with(&["apply", "--atomic", "-f", "-"], &part.concat()).success();
    }
}

fn memory(node: &Node) -> f64 {
    rss(node.pid().expect("a running node")) as f64
}

fn last(port: u16) -> String {
    policy("last", POLICIES, &allow(&port.to_string(), "{nets: [172.17.0.9/32]}"))
}

fn new_connections<const N: usize>(client: &Host, hosts: [&Host; N]) -> [Times; N] {
    let mut servers = hosts.map(|host| Server::new(host, PORT));
    client.namespace.inside(|| (0..BURSTS).for_each(|round| burst(&mut servers, round)));
    servers.map(Server::median)
}

/// The rules of the first shape, as one would write them by hand.
fn plain_list(client: &Host, host: &Host, ours: f64) {
    let mut script =
        "table inet plain {\nchain input {\ntype filter hook input priority 0\nct state established accept\n"
            .to_owned();
    for port in (2_000..2_000 + POLICIES).chain([PORT.into()]) {
        let _ = writeln!(script, "tcp dport {port} counter accept");
    }
    let _ = ctl::run(host.namespace.command("nft").args(["-f", "-"]), &(script + "}\n}\n")).success();
    print_ratio("the same rules as a plain nft list, µs", new_connections(client, [host])[0].whole, ours);
    let _ = host.namespace.shell("nft flush ruleset");
}

/// The difference to a host that only tracks connections is what the policy costs.
fn throughput(client: &Host, filtered: &Host, open: &Host) {
    throughput_against(client, filtered, open, "without a firewall, MB/s");
    let _ = open.namespace.shell(&format!("nft '{TRACKING}'"));
    throughput_against(client, filtered, open, "with only `ct state established accept`, MB/s");
    let _ = open.namespace.shell("nft flush ruleset");
}

/// One TCP stream with a thread at each end, as with iperf.
fn throughput_against(client: &Host, filtered: &Host, open: &Host, other: &str) {
    const BYTES: usize = 128 * 1_024;
    const WRITES: usize = 400;
    let mut ends = [filtered, open]
        .map(|host| (client.namespace.inside(|| Server::new(host, PORT).connect()), Vec::new()));
    let (sent, mut received) = (vec![1; BYTES], vec![0; BYTES]);
    for turn in 0..200 {
        let ((sender, receiver), times) = &mut ends[turn % 2];
        times.push(milliseconds(|| {
            std::thread::scope(|scope| {
                scope.spawn(|| (0..WRITES).for_each(|_| sender.write_all(&sent).expect("sent data")));
                (0..WRITES).for_each(|_| receiver.read_exact(&mut received).expect("data"));
            });
        }));
    }
    let [ours, none] = ends.map(|(_, mut times)| {
        (BYTES * WRITES) as f64 / 1e3 / *times.select_nth_unstable_by(50, f64::total_cmp).1
    });
    print_row("an established connection, MB/s (at least 0.97 times)", ours, None);
    print_ratio(other, none, ours);
}

/// Who writes a change. The start of `ctl` takes the same time with and without policies, so it makes their ratio smaller.
#[derive(Clone, Copy, PartialEq)]
enum Writer {
    Api,
    Ctl,
}

/// The time until a packet passes that only the new policy allows.
fn change(client: &Host, node: &Node, host: &Host, round: usize, writer: Writer) -> f64 {
    let port = 1_000 + 100 * writer as u16 + round as u16;
    let server = host.namespace.inside(|| UdpSocket::bind((host.ipv4, port))).expect("a port");
    let sender = client.namespace.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    // The time limit of a socket has steps of up to 10 ms.
    server.set_nonblocking(true).expect("a socket");
    // Some rounds meet the saving of the ruleset.
    std::thread::sleep(Duration::from_millis(300));
    milliseconds(|| {
        match writer {
            Writer::Api => patch_last(node, port),
            Writer::Ctl => {
                drop(node.ctl_with(&["apply", "-f", "-"], &last(port).replace("TCP", "UDP")).success())
            }
        }
        while sender.send_to(b"x", (host.ipv4, port)).and_then(|_| server.recv(&mut [0])).is_err() {
            std::thread::sleep(Duration::from_micros(250));
        }
    })
}

fn patch_last(node: &Node, port: u16) {
    let rule = json!({"action": "Allow", "protocol": "UDP", "source": {"nets": ["172.17.0.9/32"]}, "destination": {"ports": [port]}});
    let path = "/apis/projectcalico.org/v3/globalnetworkpolicies/last";
    let response =
        node.api().ask("PATCH", path, Some(&json!({"spec": {"ingress": [rule]}}))).expect("a response");
    assert_eq!(response.status, 200, "{}", response.body);
}

/// A start with an empty kernel and without a saved ruleset.
fn load(node: &mut Node, host: &Host) {
    node.stop();
    let saved = node.data_dir().join("dataplane");
    let _ = host.namespace.shell("nft flush ruleset");
    let script =
        milliseconds(|| drop(host.namespace.shell(&format!("nft -f {}/ruleset.nft", saved.display()))));
    let _ = host.namespace.shell(&format!("nft flush ruleset; rm -r {}", saved.display()));
    let ours = milliseconds(|| {
        node.run();
        node.wait_enforced();
    });
    print_row("start of the node until it enforces, ms", ours, Some((script * 3.0).round()));
    print_ratio("nft -f of the result, ms", script, ours);
}
