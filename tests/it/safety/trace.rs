//! `ctl trace` says what real packets show, and names the rule with its author and reason.

use std::net::IpAddr;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::packets::{self, Listeners};
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, Testbed, object, policy};

/// The exit codes.
const ALLOWED: i32 = 0;
const DENIED: i32 = 1;
const NO_ANSWER: i32 = 2;

/// Asks about a connection from x to h1. Returns the exit code and the wide output.
fn trace(testbed: &Testbed, to: &str, more: &[&str]) -> (i32, String) {
    let from = testbed.x.ipv4.to_string();
    let output = testbed.node.ctl(&[&["trace", "--from", &from, "--to", to, "-o", "wide"], more].concat());
    (output.code, output.out + &output.err)
}

/// The line of a policy in the output, without the alignment and the time.
fn line(text: &str, policy: &str) -> String {
    let line = text.lines().find(|line| line.contains(policy));
    let words: Vec<&str> =
        line.unwrap_or_else(|| panic!("no {policy} in {text}")).split_whitespace().collect();
    words.join(" ")
}

#[test]
fn trace_agrees_with_packets_and_names_the_author() {
    let testbed = Testbed::enforcing(BARE);
    let rules = |more: &str| {
        policy(
            "web",
            &format!(
                "ingress: [{{action: Allow, protocol: TCP, destination: {{ports: [8055]}}}}, {{action: Deny, protocol: TCP, destination: {{ports: [8056]}}}}{more}]"
            ),
        )
    };
    let apply = |reason: &str, manifest: &str| {
        let _ =
            testbed.node.ctl_with(&["apply", "-f", "-", "--wait", "--reason", reason], manifest).success();
    };
    let before = testbed.node.object("hostendpoint", "h1-eth0")["metadata"]["resourceVersion"].clone();
    apply("ticket 88", &rules(""));
    let first = testbed.node.object("globalnetworkpolicy", "web")["metadata"]["resourceVersion"].clone();
    apply("ticket 89", &rules(", {action: Allow, protocol: UDP}"));

    for (port, expected) in [(22, ALLOWED), (8055, ALLOWED), (8056, DENIED), (8057, DENIED)] {
        let (code, text) = trace(&testbed, &format!("h1:{port}/tcp"), &[]);
        assert_eq!((code == ALLOWED, code), (testbed.reaches(port), expected), "{port}: {text}");
    }
    assert_eq!(trace(&testbed, "h1/icmp:8", &[]).0 == ALLOWED, testbed.pings());
    assert_eq!(trace(&testbed, "h1:8057/udp", &[]).0 == ALLOWED, testbed.reaches_udp(8057));

    // The rule is older than the last change of its policy.
    let (_, text) = trace(&testbed, "hep/h1-eth0:8056/tcp", &[]);
    let revision = first.as_str().expect("a version");
    let found = line(&text, "default/web rule 2");
    assert!(found.starts_with(&format!("default/web rule 2 Deny revision {revision}, ")), "{text}");
    assert!(found.ends_with(": ticket 88"), "{text}");
    let (_, text) = trace(&testbed, "h1:8057/udp", &[]);
    assert!(line(&text, "default/web rule 3").ends_with(": ticket 89"), "{text}");

    // The past, and a change that is not made yet.
    let (code, text) = trace(&testbed, "h1:8055/tcp", &["--at", before.as_str().expect("a version")]);
    assert!(code == DENIED && text.contains("no policy and no profile allows the packet"), "{text}");
    let (code, text) = trace(&testbed, "h1:8055/tcp", &["--at", "0s"]);
    assert!(code == ALLOWED, "{text}");
    let file = testbed.node.data_dir().join("../allow.yaml");
    std::fs::write(&file, policy("all", "order: 1, ingress: [{action: Allow}]")).expect("write a manifest");
    let (code, text) = trace(&testbed, "h1:8056/tcp", &["-f", file.to_str().expect("a printable path")]);
    assert_eq!((code, line(&text, "default/all").as_str()), (ALLOWED, "default/all rule 1 Allow not stored"));
    assert!(!testbed.reaches(8056), "a trace changes nothing");
}

#[test]
fn errors_never_look_like_a_denied_connection() {
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}",
        object("HostEndpoint", "name: h1", "node: h1, interfaceName: eth1, expectedIPs: [10.9.9.9]")
    ));
    for (arguments, expected) in [
        (&["trace", "--from", "10.0.0.5"][..], "one server with its port"),
        (&["trace", "--from", "10.0.0.5", "--to", "h1:22", "--bogus"], "unknown flag: --bogus"),
        (&["trace", "--from", "10.0.0.5", "--to", "h1:22"], "write node/h1 or hep/h1"),
        (&["trace", "--from", "10.0.0.5", "--to", "h7:22"], "--to: there is no host \"h7\""),
        (
            &["trace", "--from", "10.0.0.5", "--to", "node/h1:22", "--at", "soon"],
            "is neither a revision nor a time",
        ),
        (
            &["trace", "--from", "10.0.0.5", "--to", "node/h1:22", "--at", "1h"],
            "the history begins after this time",
        ),
        (
            &["trace", "--from", "10.0.0.5", "--to", "node/h1:22", "--socket", "/run/none"],
            "no appliance listens",
        ),
    ] {
        let output = testbed.node.ctl(arguments);
        assert!(output.code == NO_ANSWER && output.err.contains(expected), "{arguments:?}: {output:#?}");
    }
}

#[test]
fn both_hosts_decide_about_a_connection_between_them() {
    let cluster = Cluster::form_with(2, Options { seed: seed(), enforce: true, ..Options::default() });
    let _listeners = Listeners::new(&cluster.hosts[0].namespace, &[8055, 8056]);
    let endpoint = |name: &str| {
        object(
            "HostEndpoint",
            &format!("name: {name}-eth0, labels: {{on: {name}}}"),
            &format!("node: {name}, interfaceName: eth0"),
        )
    };
    let policy = |name: &str, selector: &str, rules: &str| {
        object(
            "GlobalNetworkPolicy",
            &format!("name: {name}"),
            &format!("selector: on == '{selector}', {rules}"),
        )
    };
    let manifest = [
        endpoint("h1"),
        endpoint("h2"),
        policy("server", "h1", "ingress: [{action: Allow, source: {selector: on == 'h2'}}]"),
        policy(
            "client",
            "h2",
            "egress: [{action: Deny, protocol: TCP, destination: {ports: [8056]}}, {action: Allow}]",
        ),
    ];
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-", "--wait"], &manifest.concat()).success();
    let (client, server) = (&cluster.hosts[1], &cluster.hosts[0]);
    // The hosts report their addresses some seconds after the endpoints exist.
    let to = |port: u16| format!("h1:{port}/tcp");
    let trace = |port: u16| cluster.ctl(1, &["trace", "--from", "h2", "--to", &to(port), "-o", "wide"]);
    let reaches = |port: u16| packets::tcp(&client.namespace, IpAddr::V4(server.ipv4), port);
    let _ = cluster.eventually("the client to be allowed", || reaches(8055), |found| *found);
    let allowed = cluster.eventually("the addresses", || trace(8055), |found| found.code == ALLOWED);
    let halves: Vec<&str> = allowed.out.lines().filter(|line| line.starts_with('h')).collect();
    assert_eq!(halves, ["h2 eth0 egress, HostEndpoint h2-eth0", "h1 eth0 ingress, HostEndpoint h1-eth0"]);
    let denied = trace(8056);
    assert!(denied.code == DENIED && !reaches(8056), "{denied:#?}");
    assert!(line(&denied.out, "default/client rule 1").contains(" Deny revision "), "{denied:#?}");
}
