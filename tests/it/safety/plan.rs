//! The plan of a change, with real clients.

use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};

use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::router::Routed;
use appliance_tests::testbed::Testbed;

use super::impact::denied_connections;

const PORT: u16 = 7001;
const PROTECT: &str = "protect --ssh-port 22 --label role=db";

fn listen(server: &Host) -> TcpListener {
    server.namespace.inside(|| TcpListener::bind(("::", PORT))).expect("listen")
}

/// Both ends of a connection.
fn connect(client: &Host, address: impl Into<IpAddr>, listener: &TcpListener) -> [TcpStream; 2] {
    let stream = packets::open(&client.namespace, address.into(), PORT).expect("connect");
    [stream, listener.accept().expect("accept").0]
}

fn piped(node: &Node, line: &str) -> String {
    node.ctl(&Vec::from_iter(line.split(' '))).success()
}

/// Fails unless a line has this beginning and this end. The widths of the columns do not count.
#[track_caller]
fn assert_line(text: &str, start: &str, end: &str) {
    let mut lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    assert!(lines.any(|line| line.starts_with(start) && line.ends_with(end)), "{start} … {end}\n{text}");
}

#[test]
fn narrowed_port_has_its_lost_client_and_only_advice_that_works() {
    let testbed = Testbed::new();
    let Testbed { node, h1, x, .. } = &testbed;
    let listener = listen(h1);
    let _connection = connect(x, h1.ipv4, &listener);
    let preview = format!("{PROTECT} --dry-run");

    piped(node, "allow 7001/tcp --from 172.17.0.3");
    assert_line(&piped(node, &preview), "~ 7001/tcp", "anyone 172.17.0.3 172.17.0.9 (connected)");

    // No `allow` helps against a `deny`.
    piped(node, "deny 7001/tcp --from 172.17.0.9");
    let shown = node.view(&preview).success();
    assert_line(&shown, "~ 7001/tcp", "anyone 172.17.0.3 172.17.0.9 (connected)");
    assert!(!shown.contains("To keep"), "{shown}");

    piped(node, "deny 7001/tcp --from 172.17.0.9 --remove");
    let advice = "allow 7001/tcp --from 172.17.0.9 --to h1";
    assert_line(&node.view(&preview).success(), "To keep", advice);

    piped(node, advice);
    piped(node, &format!("{PROTECT} --yes --wait"));
    connect(x, h1.ipv4, &listener);
}

#[test]
fn label_and_its_undoing_show_the_plan_in_place_of_warnings() {
    let testbed = Testbed::new();
    let Testbed { node, h1, x, .. } = &testbed;

    // Without a listener, only the client tells that the port is in use.
    let _connection = connect(x, h1.ipv6, &listen(h1));
    let scanner = x.namespace.inside(|| UdpSocket::bind((x.ipv4, 0))).expect("bind");
    scanner.send_to(b"?", (h1.ipv4, PORT)).expect("send");

    let shown = node.view(&format!("{PROTECT} --yes")).success();
    assert!(!shown.contains("7001/udp"), "a stray datagram is no client: {shown}");
    assert_line(&shown, "- 7001/tcp", "anyone nobody fd17::9 (connected)");

    piped(node, "allow 7001/tcp --to role=db --wait");
    assert_line(&piped(node, "label h1 role=app --impact"), "- 7001/tcp", "nobody fd17::9 (connected)");

    let labelled = node.view("label h1 role=app");
    assert_line(&labelled.out, "- 7001/tcp", "anyone nobody fd17::9 (connected)");
    assert!(!labelled.err.contains("also closes"), "{labelled:?}");
    assert_line(&node.view("undo --now").success(), "+ 7001/tcp", "nobody anyone");
}

#[test]
fn clients_lose_access_if_only_their_translation_changes() {
    let routed = Routed::new();
    let Routed { node, r1, p0, p1, .. } = &routed;
    let assert_loses = |command: &str, client: &Host| {
        let line = format!("{command} --impact");
        let connections = denied_connections(&piped(node, &format!("{line} --json"))).join("\n");
        assert_line(&connections, &format!("h1: 1 from {}", client.ipv4), "7001/tcp");
        assert_line(&node.view(&line).success(), "~ ", &format!("{} (connected)", client.ipv4));
    };

    let masquerade = "masquerade --on eth1 --out-on eth0";
    piped(node, &format!("{masquerade} --wait"));
    assert_line(&piped(node, &format!("{masquerade} --remove --impact")), "~ forwarded: all ports", "");
    let _outward = connect(p1, p0.ipv4, &listen(p0));
    assert_loses(&format!("{masquerade} --remove"), p1);

    let forward = format!("port-forward 7001/tcp --on eth0 --to {}", p1.ipv4);
    let _local = connect(p0, r1.ipv4, &listen(r1));
    assert_loses(&forward, p0);
}

#[test]
fn preview_does_not_claim_what_an_open_trial_closes() {
    let testbed = Testbed::new();
    let Testbed { node, h1, .. } = &testbed;
    let _listener = listen(h1);

    piped(node, &format!("{PROTECT} --allow 7001/tcp --yes --wait"));
    piped(node, "deny 7001/tcp --from 172.17.0.9 --confirm 1h --detach --at-console");

    let preview = piped(node, &format!("{PROTECT} --label rack=1 --dry-run"));
    assert!(preview.contains("opens and closes nothing") && !preview.contains("7001/tcp"), "{preview}");
}

#[test]
fn sync_is_refused_if_it_narrows_ssh_only_together_with_the_open_trial() {
    let testbed = Testbed::new();
    let node = &testbed.node;
    let policy = "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {name: office}\n\
                  spec: {ingress: [{action: Allow, source: {nets: [198.51.100.0/24]}}]}\n";
    let _ = node.ctl_with(&["apply", "-f", "-"], policy).success();
    piped(node, &format!("{PROTECT} --ssh-from 192.0.2.0/24 --yes --now"));
    let file = piped(node, "export");
    let sync = || node.ctl_with(&["sync", "-f", "-", "--yes"], &file);

    // The policy admits this client too, so the file can drop its rule.
    piped(node, "allow 22/tcp --from 198.51.100.7");
    let _ = sync().success();

    piped(node, "allow 22/tcp --from 198.51.100.7");
    piped(node, "delete gnp office --confirm 1h --detach --at-console");
    let error = sync().failure();
    assert!(error.contains("this narrows SSH"), "{error}");
}

#[test]
fn status_tells_the_clients_of_a_forward_from_those_of_the_host() {
    let routed = Routed::new();
    let Routed { node, p1, .. } = &routed;

    piped(node, &format!("{PROTECT} --yes --forward open"));
    piped(node, &format!("port-forward 7001-7003/tcp --from 198.51.100.9 --to {} --wait", p1.ipv4));
    assert!(!node.view("status").success().contains("(not forwarded"));

    for (port, client) in [(7001, "198.51.100.8"), (7003, "198.51.100.7")] {
        piped(node, &format!("allow {port}/tcp --from {client} --wait"));
        let shown = node.view("status").success();
        assert!(shown.contains(&format!("(not forwarded: {client})")), "{shown}");
    }
}

/// An untracked policy applies only to an endpoint for a single interface.
const UNTRACKED_SYSLOG: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: public, labels: {role: db}}
spec: {node: h1, interfaceName: eth0}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: syslog}
spec:
  selector: role == 'db'
  doNotTrack: true
  applyOnForward: true
  ingress: [{action: Allow, protocol: UDP, destination: {ports: [514]}}]
  egress: [{action: Deny, protocol: UDP, source: {ports: [514]}}]
";

#[test]
fn port_that_receives_datagrams_is_open_even_without_replies() {
    let Testbed { node, h1, x, .. } = &Testbed::new();
    piped(node, &format!("{PROTECT} --yes"));
    piped(node, "allow 514/udp --to role=db");
    let _ = node.ctl_with(&["apply", "-f", "-"], UNTRACKED_SYSLOG).success();

    for line in ["allow 514/udp --to role=db --remove", "deny 514/udp --to role=db --wait"] {
        let output = node.view(line);
        assert!(output.code == 0 && output.err.contains("syslog"), "{line}: {output:?}");
    }

    let server = h1.namespace.inside(|| UdpSocket::bind((h1.ipv4, 514))).expect("a port");
    let client = x.namespace.inside(|| UdpSocket::bind((x.ipv4, 0))).expect("a port");
    server.set_nonblocking(true).expect("an option");
    client.send_to(b"message", (h1.ipv4, 514)).expect("sent");
    eventually_true("the datagram", || server.recv(&mut [0; 16]).is_ok());

    let shown = node.view("status").success();
    assert!(shown.lines().any(|row| row.contains("514/udp") && row.contains("(no replies)")), "{shown}");
    assert_eq!(shown.matches("policy syslog: deny").count(), 1, "both endpoints have this rule: {shown}");

    let moved = node.ctl_on_host(&["label", "hostendpoint", "public", "role=web", "--overwrite"]);
    assert!(moved.code == 0 && moved.err.contains("514/udp"), "{moved:?}");
}
