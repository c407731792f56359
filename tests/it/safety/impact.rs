//! `diff --impact` and `--sever`, with real connections.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;

use appliance_tests::cluster::name;
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::delivery::datagram_arrives;
use appliance_tests::enforcement::{NO_FAILSAFES, endpoints, enforcing_cluster};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::kubectl::kubectl_at;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::packets::{self, ATTEMPT};
use appliance_tests::prerequisites;
use appliance_tests::replicas::REPLICA_ONLY;
use appliance_tests::router::Routed;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, object, policy};
use serde_json::{Value, json};

const IMPACT: [&str; 4] = ["diff", "-f", "-", "--impact"];
const IMPACT_AS_JSON: [&str; 5] = ["diff", "-f", "-", "--impact", "--json"];
const SEVER: [&str; 4] = ["apply", "-f", "-", "--sever"];

/// Both ends of a TCP connection.
struct Connection {
    client: TcpStream,
    server: TcpStream,
    listener: TcpListener,
}

impl Connection {
    fn open(client: &Host, server: &Host, address: impl Into<IpAddr>, port: u16) -> Connection {
        let listener = server.namespace.inside(|| TcpListener::bind(("::", port))).expect("listen");
        let client = packets::open(&client.namespace, address.into(), port).expect("connect");
        let (server, _) = listener.accept().expect("accept");
        server.set_read_timeout(Some(ATTEMPT)).expect("a time limit");
        Connection { client, server, listener }
    }

    /// The server sends first, because its packet would restore a deleted conntrack entry.
    fn carries_data(&self) -> [bool; 2] {
        [(&self.server, &self.client), (&self.client, &self.server)]
            .map(|(mut from, mut to)| from.write_all(b"?").is_ok() && to.read_exact(&mut [0]).is_ok())
    }

    /// Runs `appliance ctl` as if this were the connection of its SSH session.
    fn ctl(&self, node: &Node, arguments: &[&str], input: &str) -> CommandOutput {
        let (client, server) =
            (self.client.local_addr().expect("an address"), self.client.peer_addr().expect("an address"));
        let session = format!("{} {} {} {}", client.ip(), client.port(), server.ip(), server.port());
        let mut command = Command::new(prerequisites::appliance());
        run(
            command
                .arg("ctl")
                .arg("--socket")
                .arg(node.socket())
                .args(arguments)
                .env("SSH_CONNECTION", session),
            input,
        )
    }
}

#[track_caller]
fn assert_prints(output: &CommandOutput, code: i32, lines: &[&str]) {
    assert!(
        output.code == code && output.out.contains(&(lines.join("\n") + "\n")),
        "{}\n{}{}",
        output.code,
        output.out,
        output.err
    );
}

/// Fails unless the output has each of these lines. The widths of the columns do not count.
#[track_caller]
fn assert_plan(output: &CommandOutput, code: i32, rows: &[&str]) {
    let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
    let has_row = |row: &&str| output.out.lines().any(|line| words(line) == *row);
    assert!(output.code == code && rows.iter().all(has_row), "{}\n{}{}", output.code, output.out, output.err);
}

/// The part of the JSON of `--impact` that is about open connections.
#[track_caller]
fn connections_in(printed: &str) -> Value {
    let result: Value = serde_json::from_str(printed).unwrap_or_else(|error| panic!("{error}: {printed}"));
    result["impact"]["connections"].clone()
}

/// The open connections that cannot reconnect according to the JSON of `--impact`, as sorted lines.
#[track_caller]
pub(super) fn denied_connections(printed: &str) -> Vec<String> {
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let connections = connections_in(printed);

    let mut lines = Vec::new();
    for node in connections["nodes"].as_array().expect("the nodes") {
        for example in node["examples"].as_array().expect("the examples") {
            let (host, from, to) = (text(&node["node"]), text(&example["from"]), text(&example["to"]));
            let mark = if example["yours"] == true { " (YOU)" } else { "" };
            lines.push(format!("{host}: {} from {from} to {to}{mark}", example["count"]));
        }
    }
    lines.sort();
    lines
}

#[test]
fn denied_connections_are_listed_and_continue_until_they_are_severed() {
    let testbed = Testbed::enforcing(ALLOWING);
    let (node, h1, x) = (&testbed.node, &testbed.h1, &testbed.x);
    let [denied, session, allowed] = [7001, 7003, 7004].map(|port| Connection::open(x, h1, h1.ipv4, port));
    let denied6 = Connection::open(x, h1, h1.ipv6, 7002);
    let outgoing = Connection::open(h1, x, x.ipv4, 7001);
    let [client, server] =
        [x, h1].map(|host| host.namespace.inside(|| UdpSocket::bind((host.ipv4, 7001))).expect("bind"));
    let arrives = |from: &UdpSocket, to: &UdpSocket| {
        datagram_arrives(&x.namespace, from, to.local_addr().expect("an address"), to)
    };
    assert!(arrives(&client, &server) && arrives(&server, &client));
    let rule =
        |protocol| format!("{{action: Deny, protocol: {protocol}, destination: {{ports: ['7001:7003']}}}}");
    let change = policy("deny", &format!("ingress: [{}, {}, {{action: Allow}}]", rule("TCP"), rule("UDP")));

    let rows = [
        "- 7001/udp anyone nobody 172.17.0.9 (connected)",
        "- 7001-7003/tcp anyone nobody 172.17.0.9 (YOU), fd17::9 (connected)",
        "- 7002-7003/udp anyone nobody",
    ];
    assert_plan(&session.ctl(node, &IMPACT, &change), 1, &rows);
    let expected = [
        "h1: 1 from 172.17.0.9 to 172.17.0.2:7001/tcp",
        "h1: 1 from 172.17.0.9 to 172.17.0.2:7001/udp",
        "h1: 1 from 172.17.0.9 to 172.17.0.2:7003/tcp (YOU)",
        "h1: 1 from fd17::9 to [fd17::2]:7002/tcp",
    ];
    assert_eq!(denied_connections(&session.ctl(node, &IMPACT_AS_JSON, &change).out), expected);
    node.apply(&change);
    assert_prints(&node.ctl(&["sever", "--dry-run"]), 0, &["Open connections that the rules deny: 4"]);
    assert!(denied.carries_data() == [true; 2] && arrives(&client, &server), "open connections continue");

    assert_prints(&session.ctl(node, &SEVER, &change), 0, &["Ended connections: 3"]);
    assert!(!arrives(&server, &client) && !arrives(&client, &server));
    assert_eq!([&denied, &denied6].map(Connection::carries_data), [[false; 2]; 2]);
    assert_eq!([&session, &allowed, &outgoing].map(Connection::carries_data), [[true; 2]; 3]);
    assert_prints(&session.ctl(node, &["sever"], ""), 0, &["Ended connections: 0"]);
    node.delete("gnp", "deny");
    assert!(
        packets::open(&x.namespace, h1.ipv4.into(), 7001).is_ok() && denied.listener.accept().is_ok(),
        "the service still runs"
    );
}

#[test]
fn forwarded_and_translated_connections_are_severed() {
    let routed = Routed::new();
    let (node, r1, p0, p1) = (&routed.node, &routed.r1, &routed.p0, &routed.p1);
    node.apply(&ALLOWING.replace("172.17.0.2", "172.17.0.1"));
    let nat = "add table ip nat; add chain ip nat pre { type nat hook prerouting priority -100; }; add rule ip nat pre tcp dport 7002 dnat to 198.51.100.2";
    assert_eq!(r1.namespace.shell(&format!("nft '{nat}'")), "");
    let unrelated = r1.namespace.inside(|| TcpListener::bind(("0.0.0.0", 7001))).expect("listen");
    let denied = [
        Connection::open(p0, p1, p1.ipv4, 7001),
        Connection::open(p0, p1, r1.ipv4, 7002),
        Connection::open(p0, p1, p1.ipv6, 7003),
    ];
    let allowed = Connection::open(p0, p1, p1.ipv4, 7004);
    let rule = |net| {
        format!("{{action: Deny, protocol: TCP, destination: {{nets: ['{net}'], ports: ['7001:7003']}}}}")
    };
    let rules = format!("{}, {}, {{action: Allow}}", rule("198.51.100.0/24"), rule("fd98::/64"));
    let change = policy("deny", &format!("applyOnForward: true, ingress: [{rules}]"));

    let rows = [
        "~ forwarded: 7001/tcp to 198.51.100.0/24 anyone anyone on eth1 172.17.0.2 (connected)",
        "~ forwarded: 7001-7003/tcp to fd98::/64 anyone anyone on eth1 fd17::2 (connected)",
        "~ forwarded: 7003/tcp to 198.51.100.0/24 anyone anyone on eth1",
    ];
    assert_plan(&node.ctl_with(&IMPACT, &change), 1, &rows);
    assert_prints(&node.ctl_with(&SEVER, &change), 0, &["Ended connections: 3"]);
    assert_eq!(denied.each_ref().map(Connection::carries_data), [[false; 2]; 3]);
    assert_eq!(allowed.carries_data(), [true; 2]);
    unrelated.set_nonblocking(true).expect("do not wait");
    assert_eq!(
        unrelated.accept().map(drop).map_err(|error| error.kind()),
        Err(ErrorKind::WouldBlock),
        "the service of the router on the same port still listens"
    );
}

#[test]
fn connections_that_are_older_than_the_node_keep_their_direction() {
    let lan = Lan::new();
    let (h1, x) = (lan.host(2), lan.host(9));
    let [ssh, active, idle] = [22, 7001, 65_000].map(|port| Connection::open(&x, &h1, h1.ipv4, port));
    // The port of this server is higher than that of its client.
    let outgoing = Connection::open(&h1, &x, x.ipv4, 65_000);
    let node = Node::start(&h1, "h1");
    node.apply(ALLOWING);
    // Conntrack takes each server for the client, because it sends first.
    assert_eq!([&ssh, &active, &outgoing].map(Connection::carries_data), [[true; 2]; 3]);
    let expected =
        ["h1: 1 from 172.17.0.9 to 172.17.0.2:65000/tcp", "h1: 1 from 172.17.0.9 to 172.17.0.2:7001/tcp"];
    let change = BARE.to_owned()
        + &policy("out", "egress: [{action: Allow, protocol: TCP, destination: {ports: [65000]}}]");
    assert_eq!(denied_connections(&node.ctl_with(&IMPACT_AS_JSON, &change).out), expected);
    assert_prints(&node.ctl_with(&SEVER, &change), 0, &["Ended connections: 2"]);
    assert_eq!([&ssh, &outgoing].map(Connection::carries_data), [[true; 2]; 2]);
    assert_eq!([&active, &idle].map(Connection::carries_data), [[false; 2]; 2]);
}

#[test]
fn connection_is_not_severed_if_its_interface_is_uncertain() {
    let routed = Routed::new();
    // The first rules switch connection tracking on.
    routed.node.wait_enforced();
    // The answers leave at eth0, but eth1 has the address and no policy.
    let connection = Connection::open(&routed.p0, &routed.r1, [198, 51, 100, 1], 7001);
    let named = "  h1 has a connection to port 7001 whose verdict depends on the interface where it arrives";
    assert_prints(&routed.node.ctl_with(&SEVER, BARE), 1, &[named]);
    assert_eq!(connection.carries_data(), [true; 2]);
}

#[test]
fn impact_has_new_tiers_moved_endpoints_and_broken_tests() {
    let case = "{from: {nets: [172.17.0.9/32]}, to: {selector: all()}, ports: [443], expect: Deny}";
    let test = object("PolicyTest", "name: closed", &format!("cases: [{case}]"))
        .replace("projectcalico.org/v3", "appliance/v1");
    let testbed = Testbed::enforcing(&[BARE, &test].concat());
    let rule = "{action: Allow, protocol: TCP, source: {notNets: [10.0.0.0/8]}, destination: {ports: [443]}}";
    let change = policy("new.web", &format!("tier: new, ingress: [{rule}]"))
        + &object("Tier", "name: new", "order: 1");
    let rows = [
        "+ 443/tcp nobody any IPv4 address except 10.0.0.0/8",
        "Test cases that the change breaks:",
        "closed case 1: 172.17.0.9 -> 172.17.0.2:443/tcp: expected Deny, got Allow",
    ];
    let opened = testbed.node.ctl_with(&IMPACT, &change);
    assert_plan(&opened, 1, &rows);
    assert!(!opened.out.contains("LOSES ACCESS"), "{}", opened.out);
    let moved = testbed.node.ctl_with(&IMPACT, &BARE.replace("Name: eth0", "Name: eht0"));
    assert_plan(&moved, 1, &["~ all other ports anyone on eht0 anyone on eth0"]);
    assert!(!moved.out.contains("forwarded"), "{}", moved.out);
}

#[test]
fn every_node_answers_or_is_named() {
    let mut cluster = enforcing_cluster();
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment(REPLICA_ONLY, "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    let open = object("GlobalNetworkPolicy", "name: all", "selector: all(), ingress: [{action: Allow}]");
    cluster.nodes[0].apply(&[NO_FAILSAFES, &open, &endpoints(4)].concat());
    cluster.nodes.iter().for_each(Node::wait_enforced);
    let (outsider, closed) = (cluster.network.host(99), open.replace("Allow", "Deny"));
    let connections: Vec<_> =
        cluster.hosts.iter().map(|host| Connection::open(&outsider, host, host.ipv4, 7001)).collect();
    let strict = [&IMPACT[..], &["--strict"]].concat();
    let strict_json = [&IMPACT_AS_JSON[..], &["--strict"]].concat();
    let complete = cluster.eventually(
        "all nodes to answer",
        || cluster.nodes[replica].ctl_with(&strict_json, &closed),
        |output| output.code == 1,
    );
    let at_host = |number: usize| {
        format!("{}: 1 from 172.17.0.99 to {}:7001/tcp", name(number), cluster.hosts[number].ipv4)
    };
    assert_eq!(denied_connections(&complete.out), [0, 1, 2, 3].map(at_host));

    let kubeconfig = cluster.nodes[0].data_dir().with_file_name("viewer").display().to_string();
    let _ =
        cluster.ctl(0, &["kubeconfig", "--role", "viewer", "--user", "vera", "-o", &kubeconfig]).success();
    let viewer_with = |form: &str, arguments: &[&str]| {
        let mut command =
            cluster.hosts[0].namespace.command(&prerequisites::appliance().display().to_string());
        command.env("APPLIANCE_OUTPUT", form).env_remove("COLUMNS");
        run(command.args(["ctl", "--kubeconfig", &kubeconfig]).args(arguments), &closed)
    };
    let viewer = |arguments: &[&str]| viewer_with("plain", arguments);
    for form in ["pretty", "plain"] {
        let plan = viewer_with(form, &IMPACT).out;
        assert!(plan.contains("1 client") && !plan.contains("172.17.0.99"), "{plan}");
    }
    let counts = viewer(&IMPACT_AS_JSON);
    assert_eq!(counts.code, 1, "{counts:?}");
    assert_eq!(connections_in(&counts.out)["nodes"][0], json!({"node": name(0), "count": 1, "examples": []}));
    assert!(!counts.out.contains("172.17.0.99"), "{counts:?}");
    assert!(viewer(&["sever"]).failure().contains("this needs the role operator"));

    cluster.pause_process(replica);
    eventually_true("all threads to stop", || cluster.nodes[replica].is_stopped());
    let silent = json!([{"node": name(replica), "reason": "did not answer within 3s"}]);
    assert_eq!(connections_in(&cluster.nodes[0].ctl_with(&IMPACT_AS_JSON, &closed).out)["unknown"], silent);
    // The name follows the reason, unless the host has a table of its own.
    let namings =
        [format!("are not known ({})", name(replica)), format!("\n{} after this change:", name(replica))];
    for (arguments, code) in [(&IMPACT[..], 1), (&strict[..], 2)] {
        let plan = cluster.nodes[0].ctl_with(arguments, &closed);
        assert!(plan.code == code && plan.out.contains("Unknown: the host has not answered"), "{plan:?}");
        assert!(namings.iter().any(|naming| plan.out.contains(naming.as_str())), "{plan:?}");
    }
    let plan = viewer_with("pretty", &strict);
    assert!(plan.code == 2 && plan.out.contains("Unknown: the host has not answered"), "{plan:?}");
    cluster.resume(replica);

    cluster.nodes[0].apply(&closed);
    cluster.nodes.iter().for_each(Node::wait_enforced);
    let sever = ["create", "-f", "-", "-o", "jsonpath={.status.connections.nodes[*].count}"];
    let ended = kubectl_at(&cluster, 1, &sever, "apiVersion: appliance/v1\nkind: Sever").success();
    assert_eq!(ended, "1 1 1 1", "the connections of the cluster stay");
    assert!(connections.iter().all(|connection| connection.carries_data() == [false; 2]));
}

#[test]
fn node_that_cannot_read_conntrack_is_named() {
    let testbed = Testbed::enforcing(ALLOWING);
    let impact = || testbed.node.ctl_with(&[&IMPACT[..], &["--strict"]].concat(), BARE);
    let complete = impact();
    assert_plan(&complete, 1, &["- all other ports anyone nobody"]);
    assert!(!complete.out.contains("Unknown:") && !complete.out.contains("LOSES ACCESS"), "{complete:?}");
    // A test cannot remove a module from the kernel, so strace gives the node the answer of a kernel without it.
    let mut strace = Command::new("strace")
        .args(["--follow-forks", "--quiet=all", "--output=/dev/null", "--trace=socket"])
        .args(["--inject=socket:error=EPROTONOSUPPORT", "--attach"])
        .arg(testbed.node.pid().expect("a running node").to_string())
        .spawn()
        .expect("start strace");
    let doubt = "Unknown: the traffic of the host is not known completely, so more clients may lose access";
    assert_plan(&eventually("the error", impact, |output| output.out.contains(doubt)), 2, &[doubt]);
    let reason = "cannot read its connections: Protocol not supported (os error 93)";
    let connections = connections_in(&testbed.node.ctl_with(&IMPACT_AS_JSON, BARE).out);
    assert_eq!(connections["unknown"], json!([{"node": "h1", "reason": reason}]));
    strace.kill().and_then(|()| strace.wait()).expect("stop strace");
}

#[test]
fn nothing_is_severed_during_a_trial() {
    let testbed = Testbed::enforcing(BARE);
    let _ = testbed.node.ctl_with(&["apply", "-f", "-", "--confirm", "5m", "--detach"], ALLOWING).success();
    let connection = Connection::open(&testbed.x, &testbed.h1, testbed.h1.ipv4, 7001);
    let refused = testbed.node.ctl(&["sever"]);
    assert!(refused.code == 1 && refused.out.contains("  h1 enforces trial t-"), "{refused:?}");
    assert_eq!(connection.carries_data(), [true; 2]);
}
