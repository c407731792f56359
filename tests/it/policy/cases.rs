//! Calico's behaviour on one interface. A failure prints the name of its case. If a test has several
//! cases, it replaces the policy `p` for each of them.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, TcpStream};
use std::process::Command;

use appliance_tests::eventually::{TIMEOUT, eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::Listeners;
use appliance_tests::process::run_id;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, object, policy};

#[test]
fn policies_apply_to_selected_endpoints_and_profiles_to_the_rest() {
    let testbed = Testbed::enforcing(
        "apiVersion: projectcalico.org/v3\nkind: GlobalNetworkPolicy\nmetadata: {name: d}\n\
         spec: {selector: all(), ingress: [{action: Deny}], egress: [{action: Deny}]}\n",
    );
    let hosts = TestHosts::of(&testbed);
    hosts.check("a host without an endpoint", "x → h1:8055 ✔, h1 → x:8055 ✔");
    testbed.node.delete("gnp", "d");

    testbed.node.apply(ALLOWING);
    hosts.check(
        "the default profile",
        "x → h1:8055 ✔, h1 → x:8055 ✔, x → h1/6:8055 ✔, x → h1 ping ✔, h1 → x/6 ping ✔",
    );
    testbed.node.apply(&policy("p", "egress: [{action: Deny}]"));
    hosts.check("a policy with only egress rules", "h1 → x:8055 ✘, x → h1:8055 ✔");
    testbed
        .node
        .apply(&policy("p", "ingress: [{action: Allow, protocol: TCP, destination: {ports: [8055]}}]"));
    hosts.check("a policy with only ingress rules", "x → h1:8055 ✔, x → h1:8056 ✘, h1 → x:8055 ✔");
    testbed.node.apply(&policy("p", ""));
    hosts.check("a policy without rules", "x → h1:8055 ✘, h1 → x:8055 ✔");
    testbed.node.apply(&policy("p", "ingress: [{action: Pass}]"));
    hosts.check("Pass, with a profile", "x → h1:8055 ✔");

    testbed.node.apply(BARE);
    hosts.check("Pass, without a profile", "x → h1:8055 ✘");
    testbed.node.apply(&BARE.replace("labels: {ep: h1}", "labels: {}").replace("172.17.0.2", "172.17.0.99"));
    hosts.check("an endpoint that no policy selects", "x → h1:8055 ✘, x → h1:22 ✔");
    testbed.node.apply(&object(
        "HostEndpoint",
        "name: h1-eth0",
        "node: h1, interfaceName: eth0, profiles: [nope]",
    ));
    hosts.check("a missing profile", "x → h1:8055 ✘, x → h1:22 ✔");
    assert!(testbed.node.logged("nope").contains("WARN"), "a missing profile");
}

#[test]
fn failsafe_ports_and_neighbour_discovery() {
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}",
        policy("p", "order: 1, ingress: [{action: Deny}], egress: [{action: Deny}]")
    ));
    let _udp = Listeners::new(&testbed.x.namespace, &[2379]);
    let hosts = TestHosts::of(&testbed);
    hosts.check(
        "failsafe ports under a policy that denies all",
        "x → h1:22 ✔, x → h1:8055 ✘, h1 → x:53/udp ✔, h1 → x/6:53/udp ✔, h1 → x:2379 ✔, h1 → x:22 ✘",
    );
    for host in [&testbed.h1, &testbed.x] {
        host.namespace.ip(&["-6", "neigh", "flush", "dev", "eth0"]);
    }
    hosts.check("neighbour discovery, in", "x → h1/6:22 ✔, x → h1/6 ping ✘");
    for host in [&testbed.h1, &testbed.x] {
        host.namespace.ip(&["-6", "neigh", "flush", "dev", "eth0"]);
    }
    hosts.check("neighbour discovery, out", "h1 → x/6:53/udp ✔");

    let felix = |spec: &str| object("FelixConfiguration", "name: default", spec);
    testbed.node.apply(&felix("failsafeOutboundHostPorts: []"));
    hosts.check("no outbound failsafe ports", "h1 → x:53/udp ✘, h1 → x:2379 ✘, x → h1:22 ✔");
    testbed.node.apply(&felix("failsafeInboundHostPorts: [{protocol: UDP, port: 22}]"));
    hosts.check("a failsafe port for UDP only", "x → h1:22 ✘, x → h1:22/udp ✔, h1 → x:53/udp ✔");
    testbed.node.apply(&felix(
        "failsafeOutboundHostPorts: [{protocol: TCP, port: 8055, net: \"fd17::9/128\"}], \
         failsafeInboundHostPorts: [{protocol: TCP, port: 8055, net: \"fd17::3/128\"}]",
    ));
    hosts.check(
        "failsafe of one IPv6 net",
        "h1 → x/6:8055 ✔, h1 → h2/6:8055 ✘, h1 → x:8055 ✘, h2 → h1/6:8055 ✔, x → h1/6:8055 ✘, h2 → h1:8055 ✘",
    );
}

#[test]
fn endpoints_on_two_hosts() {
    let testbed = Testbed::enforcing(BARE);
    let _listeners = Listeners::new(&testbed.h2.namespace, &[2379]);
    let h2 = Node::start(&testbed.h2, "h2");
    let hosts = TestHosts::of(&testbed);
    h2.apply(&object(
        "HostEndpoint",
        "name: h2-eth0, labels: {ep: h2}",
        "node: h2, interfaceName: eth0, expectedIPs: [172.17.0.2]",
    ));
    hosts.check("expectedIPs of another host", "x → h2:8055 ✘, x → h2:22 ✔");
    hosts.check(
        "failsafe ports between two closed hosts",
        "h1 → h2:2379 ✔, h1 → h2:22 ✘, x → h2:22 ✔, x → h1:22 ✔",
    );
}

#[test]
fn policies_with_equal_order_are_sorted_by_name() {
    let rules = |action: &str| format!("ingress: [{{action: {action}}}]");
    let ordered = |name: &str, order: &str, action: &str| {
        policy(name, &format!("order: {order}, ingress: [{{action: {action}}}]"))
    };
    let testbed = Testbed::enforcing(
        &[BARE, &policy("a-allow", &rules("Allow")), &policy("b-deny", &rules("Deny"))].concat(),
    );
    let hosts = TestHosts::of(&testbed);
    hosts.check("no order", "x → h1:8055 ✔");
    testbed
        .node
        .apply(&[policy("a-allow", &rules("Deny")), ordered("b-deny", "1000000000", "Allow")].concat());
    hosts.check("any order comes before no order", "x → h1:8055 ✔");
    testbed.node.apply(&[ordered("b-deny", "0", "Allow"), ordered("a-allow", "-1.5", "Deny")].concat());
    hosts.check("an order below zero", "x → h1:8055 ✘");
    testbed.node.apply(&[ordered("b-deny", "-1.6", "Allow"), ordered("a-allow", "-1.5", "Deny")].concat());
    hosts.check("an order further below", "x → h1:8055 ✔");
    testbed.node.delete("gnp", "a-allow");
    testbed.node.delete("gnp", "b-deny");

    testbed.node.apply(&[policy("x-1", &rules("Allow")), policy("x", &rules("Deny"))].concat());
    hosts.check("x-1 comes before x", "x → h1:8055 ✔");
    testbed.node.apply(&[policy("x-1", &rules("Deny")), policy("x", &rules("Allow"))].concat());
    hosts.check("x-1 comes before x, and denies", "x → h1:8055 ✘");
    testbed.node.delete("gnp", "x-1");
    testbed.node.apply(&[policy("x.1", &rules("Deny")), policy("x", &rules("Allow"))].concat());
    hosts.check("x.1 comes before x", "x → h1:8055 ✘");
}

#[test]
fn deny_action_reject_closes_connections_at_once() {
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}{}",
        object("FelixConfiguration", "name: default", "nftablesFilterDenyAction: Reject"),
        policy("p", "ingress: [{action: Deny, protocol: TCP, destination: {ports: [8055]}}, {action: Pass}]"),
    ));
    let error = |from: &Host, to: IpAddr, port: u16| {
        // For IPv6, Linux fails only after the second reject, one second later.
        let connect = || TcpStream::connect_timeout(&(to, port).into(), TIMEOUT);
        from.namespace.inside(connect).expect_err("denied").kind()
    };
    for to in [IpAddr::V4(testbed.h1.ipv4), IpAddr::V6(testbed.h1.ipv6)] {
        assert_eq!(error(&testbed.x, to, 8055), ErrorKind::ConnectionRefused, "{to}, by a rule");
    }
    assert_eq!(error(&testbed.x, testbed.h1.ipv4.into(), 8056), ErrorKind::ConnectionRefused, "by no rule");
    assert_ne!(
        error(&testbed.h1, testbed.x.ipv4.into(), 8055),
        ErrorKind::TimedOut,
        "a local process gets an error at once"
    );
    TestHosts::of(&testbed).check("Reject and failsafes", "x → h1:22 ✔, h1 → x:53/udp ✔, x → h1:8055/udp ✘");
}

#[test]
fn log_action_does_not_allow_and_has_a_rate_limit() {
    fs::write("/proc/sys/net/netfilter/nf_log_all_netns", "1").expect("let namespaces log");
    // The kernel log contains lines of other tests, so the port identifies the lines of this one.
    let port = 20_000 + u16::try_from(run_id() % 20_000).expect("a port");
    let lines = |prefix: &str| {
        let output = Command::new("dmesg").output().expect("read the kernel's log");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let ours = |line: &&str| line.contains(prefix) && line.contains(&format!("DPT={port} "));
        text.lines().filter(ours).count()
    };
    let log = format!("{{action: Log, protocol: TCP, destination: {{ports: [{port}]}}}}");
    let testbed = Testbed::enforcing(&format!("{BARE}{}", policy("p", &format!("ingress: [{log}]"))));
    let _listeners = Listeners::new(&testbed.h1.namespace, &[port]);
    let before = lines("calico-packet: ");
    assert!(!testbed.reaches(port), "Log does not allow");
    eventually_true("the line in the kernel's log", || lines("calico-packet: ") > before);

    let limited = format!("limit{}", run_id());
    testbed.node.apply(&format!(
        "{}{}",
        object(
            "FelixConfiguration",
            "name: default",
            &format!("logPrefix: {limited}, logActionRateLimit: 1/hour, logActionRateLimitBurst: 2")
        ),
        policy("p", &format!("ingress: [{log}, {{action: Allow}}]")),
    ));
    for _ in 0..8 {
        assert!(testbed.reaches(port), "packets above the limit are not logged, but allowed");
    }
    assert_eq!(eventually("the lines within the limit", || lines(&limited), |lines| *lines >= 2), 2);
}

#[test]
fn api_rejects_invalid_policies_and_sets_defaults() {
    let testbed = Testbed::new();
    let fails = |arguments: &[&str], manifest: &str, case: &str, text: &str| {
        let output = testbed.node.ctl_with(arguments, manifest).failure();
        assert!(output.contains(text), "{case}: {text:?} is missing in {output:?}");
    };
    let refused = |manifest: &str, case: &str, text: &str| {
        fails(&["create", "-f", "-"], manifest, case, text);
    };
    refused(&policy("p", "preDNAT: true, ingress: [{action: Allow}]"), "preDNAT alone", "applyOnForward");
    refused(
        &object("HostEndpoint", "name: e", "interfaceName: eth0"),
        "an incomplete endpoint",
        "node must be specified",
    );
    refused(&object("HostEndpoint", "name: e", "node: h1"), "an incomplete endpoint", "expectedIPs");
    refused(&policy("p", "tier: nope"), "a missing tier", "resource does not exist: Tier(nope)");
    let rule = "{action: Allow, protocol: TCP, destination: {ports: [8055]}}";
    refused(&policy("p", &format!("ingress: [{}]", vec![rule; 1025].join(", "))), "a long policy", "ingress");
    testbed.node.apply(&policy("p", "ingress: [{action: Allow}]"));
    let stored = testbed.node.object("gnp", "p");
    assert_eq!(stored["spec"]["types"], serde_json::json!(["Ingress"]), "the defaults: {stored:#}");
    assert_eq!(stored["spec"]["tier"], "default", "the defaults");
    assert_eq!(stored["metadata"]["labels"]["projectcalico.org/tier"], "default", "the defaults");

    let default = object("Profile", "name: projectcalico-default-allow", "ingress: [{action: Allow}]");
    refused(&default, "the default profile", "already exists");
    fails(&["replace", "-f", "-"], &default, "the default profile", "not supported");
    fails(&["delete", "profile", "projectcalico-default-allow"], "", "the default profile", "not supported");

    testbed.node.apply(&[object("Tier", "name: used", "order: 1"), policy("q", "tier: used")].concat());
    fails(&["delete", "tier", "used"], "", "a tier that must stay", "not supported");
    fails(&["delete", "tier", "default"], "", "a tier that must stay", "not supported");
    refused(&policy("p", "ingress: [{action: Allow}]"), "a conflict", "already exists");
    let old = &stored["metadata"]["resourceVersion"];
    testbed.node.apply(&policy("p", "ingress: [{action: Deny}]"));
    let old = object("GlobalNetworkPolicy", &format!("name: p, resourceVersion: {old}"), "ingress: []");
    fails(&["replace", "-f", "-"], &old, "a conflict", "update conflict");
}
