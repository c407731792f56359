//! The matches of rules: labels, networks, sets, ports, protocols and ICMP types, and their negations.
//!
//! A failure prints the name of its case. The policy `p` is replaced for each case.

use std::net::SocketAddr;

use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket, sockopt};

/// An endpoint for h2, so that rules can select its addresses by label and its ports by name.
const CLIENT: &str = "---
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: h2-eth0, labels: {role: client}}
spec:
  node: h2
  interfaceName: eth0
  expectedIPs: [172.17.0.3, \"fd17::3\"]
  profiles: [projectcalico-default-allow]
  ports: [{name: svc, protocol: TCP, port: 8057}]
";

#[test]
fn rules_match_addresses_ports_and_protocols() {
    let testbed = Testbed::enforcing(BARE);
    let _listeners = Listeners::new(&testbed.h1.namespace, &[7999, 8000, 8100, 8101]);
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, rules: &str, expected: &str| {
        testbed.node.apply(&policy("p", &format!("ingress: [{rules}]")));
        hosts.check(case, expected);
    };
    check(
        "a range of ports",
        "{action: Allow, protocol: TCP, destination: {ports: [\"8000:8100\"]}}",
        "x → h1:8000 ✔, x → h1:8100 ✔, x → h1:7999 ✘, x → h1:8101 ✘, x → h1/6:8100 ✔, x → h1/6:8101 ✘",
    );
    check(
        "a protocol by number",
        "{action: Allow, protocol: 6, destination: {ports: [8055]}}",
        "x → h1:8055 ✔, x → h1:8055/udp ✘",
    );
    check(
        "an ICMP type",
        "{action: Allow, ipVersion: 4, protocol: ICMP, icmp: {type: 8}}",
        "x → h1 ping ✔, x → h1:8055 ✘, x → h1/6 ping ✘",
    );
    check(
        "a source network and a port",
        "{action: Allow, protocol: TCP, source: {nets: [172.17.0.9/32]}, destination: {ports: [8055]}}",
        "x → h1:8055 ✔, x → h1:8056 ✘, h2 → h1:8055 ✘, x → h1/6:8055 ✘",
    );
    check(
        "a denied network",
        "{action: Deny, source: {nets: [172.17.0.9/32]}}, {action: Allow}",
        "x → h1:8055 ✘, h2 → h1:8055 ✔, x → h1/6:8055 ✔",
    );
    check(
        "UDP",
        "{action: Allow, protocol: UDP, destination: {ports: [8055]}}",
        "x → h1:8055/udp ✔, x → h1:8055 ✘, x → h1/6:8055/udp ✔",
    );
    check(
        "nets and notNets",
        "{action: Allow, source: {nets: [172.17.0.0/24], notNets: [172.17.0.9/32]}}",
        "h2 → h1:8055 ✔, x → h1:8055 ✘, h2 → h1/6:8055 ✘",
    );
    check(
        "notProtocol",
        "{action: Allow, notProtocol: TCP}",
        "x → h1:8055 ✘, x → h1:8055/udp ✔, x → h1 ping ✔, x → h1/6 ping ✔",
    );
    check(
        "ports and notPorts",
        "{action: Allow, protocol: TCP, destination: {ports: [\"8055:8060\"], notPorts: [8057]}}",
        "x → h1:8055 ✔, x → h1:8057 ✘, x → h1:8060 ✔, x → h1:8061 ✘, x → h1/6:8060 ✔, x → h1/6:8057 ✘",
    );
    check("ipVersion 4", "{action: Allow, ipVersion: 4}", "x → h1:8055 ✔, x → h1/6:8055 ✘");
    check("ipVersion 6", "{action: Allow, ipVersion: 6}", "x → h1:8055 ✘, x → h1/6:8055 ✔");
    check(
        "ICMPv6 with a code",
        "{action: Allow, protocol: ICMPv6, icmp: {type: 128, code: 0}}",
        "x → h1 ping ✘, x → h1/6 ping ✔",
    );
    check(
        "notICMP with a code",
        "{action: Allow, protocol: ICMP, notICMP: {type: 8, code: 1}}",
        "x → h1 ping ✔, x → h1:8055 ✘, x → h1/6 ping ✘",
    );
    check(
        "notICMP with a code for IPv6",
        "{action: Deny, protocol: ICMPv6, notICMP: {type: 128, code: 1}}, {action: Allow}",
        "x → h1/6 ping ✘, x → h1 ping ✔, x → h1/6:8055 ✔",
    );
    check(
        "notICMP by type",
        "{action: Allow, protocol: ICMPv6, notICMP: {type: 128}}",
        "x → h1/6 ping ✘, x → h1/6:8055 ✘",
    );
    check(
        "rule annotations",
        "{action: Allow, protocol: TCP, destination: {ports: [8055]}, metadata: {annotations: {why: 'a \"quote\"; drop', note: \"ü\\n%s\"}}}",
        "x → h1:8055 ✔, x → h1:8056 ✘",
    );
    check(
        "both protocol and notProtocol",
        "{action: Allow, protocol: UDP, notProtocol: TCP}",
        "x → h1:8055/udp ✔, x → h1:8055 ✘, x → h1 ping ✘",
    );

    testbed.node.apply(&policy(
        "p",
        "egress: [{action: Deny, protocol: TCP, destination: {nets: [172.17.0.9/32], ports: [8055]}}, {action: Allow}]",
    ));
    hosts.check("egress", "h1 → x:8055 ✘, h1 → x:8056 ✔, h1 → h2:8055 ✔, h1 → x/6:8055 ✔, x → h1:8055 ✘");

    check("a source port", "{action: Allow, protocol: TCP, source: {ports: [1000]}}", "x → h1:8055 ✘");
    let from = |port: u16| testbed.x.namespace.inside(|| connects_from(port, (testbed.h1.ipv4, 8055).into()));
    assert!(from(1000), "a source port: from port 1000");
    assert!(!from(1001), "a source port: from another port");
}

/// Whether a TCP connection from this source port succeeds.
fn connects_from(port: u16, to: SocketAddr) -> bool {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
    bind(&socket, &SocketAddr::from(([0, 0, 0, 0], port))).expect("bind a source port");
    // On Linux this time limit is also valid for connect.
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(packets::ATTEMPT))
        .expect("a time limit");
    connect(&socket, &to).is_ok()
}

#[test]
fn selectors_match_endpoints_and_sets() {
    let testbed = Testbed::enforcing(&format!("{BARE}{CLIENT}"));
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, manifest: &str, expected: &str| {
        testbed.node.apply(manifest);
        hosts.check(case, expected);
    };
    let source = |source: &str| policy("p", &format!("ingress: [{{action: Allow, source: {{{source}}}}}]"));
    let set = |name: &str, role: &str, nets: &str| {
        let metadata = format!("name: {name}, labels: {{role: {role}}}");
        object("GlobalNetworkSet", &metadata, &format!("nets: [{nets}]"))
    };
    check(
        "a selected endpoint",
        &source("selector: \"role == 'client'\""),
        "h2 → h1:8055 ✔, h2 → h1/6:8055 ✔, x → h1:8055 ✘",
    );
    check(
        "a selected set",
        &set("narrow", "client", "172.17.0.9/32"),
        "x → h1:8055 ✔, x → h1/6:8055 ✘, h2 → h1:8055 ✔",
    );
    check(
        "a selected set for IPv6",
        &set("narrow", "client", "172.17.0.9/32, \"fd17::/64\""),
        "x → h1/6:8055 ✔",
    );
    check(
        "the set loses its label",
        &set("narrow", "other", "172.17.0.9/32"),
        "x → h1:8055 ✘, h2 → h1:8055 ✔",
    );
    check(
        "a selected endpoint without addresses",
        &CLIENT.replace("  expectedIPs: [172.17.0.3, \"fd17::3\"]\n", ""),
        "h2 → h1:8055 ✘, h2 → h1/6:8055 ✘",
    );

    let sets = [set("wide", "client", "172.17.0.0/24"), set("narrow", "client", "172.17.0.9/32")].concat();
    check("overlapping sets", &sets, "x → h1:8055 ✔, h2 → h1:8055 ✔");
    testbed.node.delete("globalnetworkset", "wide");
    hosts.check("overlapping sets, after the larger set was deleted", "x → h1:8055 ✔, h2 → h1:8055 ✘");
    check(
        "a set with 0.0.0.0/0",
        &set("narrow", "client", "0.0.0.0/0"),
        "x → h1:8055 ✔, h2 → h1:8055 ✔, x → h1/6:8055 ✘, h2 → h1/6:8055 ✘",
    );
    check(
        "global() and a selector",
        &source("selector: all(), namespaceSelector: global()"),
        "x → h1:8055 ✔, x → h1/6:8055 ✘, h1 → x:8055 ✘",
    );
    testbed.node.delete("globalnetworkset", "narrow");

    check(
        "notSelector",
        &[CLIENT, &source("notSelector: \"role == 'client'\"")].concat(),
        "x → h1:8055 ✔, h2 → h1:8055 ✘, x → h1/6:8055 ✔, h2 → h1/6:8055 ✘",
    );
    check(
        "a negated selector without a match, with nets",
        &source("notSelector: \"role == 'ghost'\", nets: [172.17.0.0/24], notNets: [172.17.0.3/32]"),
        "x → h1:8055 ✔, h2 → h1:8055 ✘, x → h1/6:8055 ✘",
    );
}

#[test]
fn ports_match_by_name() {
    let endpoint = object(
        "HostEndpoint",
        "name: h1-eth0, labels: {ep: h1}",
        "node: h1, interfaceName: eth0, expectedIPs: [172.17.0.2, \"fd17::2\"], \
         ports: [{name: web, protocol: TCP, port: 8055}, {name: web, protocol: TCP, port: 8056}, {name: web, protocol: UDP, port: 8060}]",
    );
    let testbed = Testbed::enforcing(&format!("{endpoint}{CLIENT}"));
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, rules: &str, expected: &str| {
        testbed.node.apply(&policy("p", rules));
        hosts.check(case, expected);
    };
    check(
        "a name, a number, a range, and exceptions",
        "ingress: [{action: Allow, protocol: TCP, destination: {ports: [web, 443, \"8060:8061\"], notPorts: [8056, 8061]}}]",
        "x → h1:8055 ✔, x → h1/6:8055 ✔, x → h1:8056 ✘, x → h1/6:8056 ✘, x → h1:443 ✔, x → h1/6:8060 ✔, x → h1:8061 ✘, x → h1:8060/udp ✘",
    );
    check(
        "all but a name",
        "ingress: [{action: Allow, protocol: TCP, destination: {notPorts: [web]}}]",
        "x → h1:8055 ✘, x → h1/6:8056 ✘, x → h1:8060 ✔, x → h1/6:443 ✔, x → h1:8060/udp ✘",
    );
    check(
        "a name of any protocol",
        "ingress: [{action: Allow, destination: {ports: [web]}}]",
        "x → h1:8055 ✔, x → h1/6:8060/udp ✔, x → h1:8060 ✘, x → h1:8055/udp ✘, x → h1 ping ✘",
    );
    check(
        "a name at the other end",
        "egress: [{action: Allow, protocol: TCP, destination: {selector: \"role == 'client'\", ports: [svc]}}]",
        "h1 → h2:8057 ✔, h1 → h2/6:8057 ✔, h1 → h2:8055 ✘, h1 → x:8057 ✘",
    );
    testbed.node.apply(&endpoint.replace(", \"fd17::2\"", ""));
    check(
        "an endpoint without an IPv6 address",
        "ingress: [{action: Allow, protocol: TCP, destination: {ports: [web]}}]",
        "x → h1:8055 ✔, x → h1/6:8055 ✘",
    );
    check(
        "an unknown name",
        "ingress: [{action: Allow, protocol: TCP, destination: {ports: [unknown]}}]",
        "x → h1:8055 ✘, x → h1/6:8055 ✘",
    );
}
