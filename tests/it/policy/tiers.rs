//! The order of tiers, policies and profiles, and the effect of actions. A failure prints the name of its case.

use std::fs;
use std::net::IpAddr;
use std::process::Command;

use appliance_tests::eventually::eventually_true;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::process::run_id;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, object, policy};

const DENY_8055: &str = "{action: Deny, protocol: TCP, destination: {ports: [8055]}}";

#[test]
fn tiers_and_their_policies_are_evaluated_in_order() {
    let testbed = Testbed::enforcing(BARE);
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, manifest: &[String], expected: &str| {
        testbed.node.apply(&manifest.concat());
        hosts.check(case, expected);
    };
    let first = |order: u32| policy("a", &format!("order: {order}, ingress: [{DENY_8055}]"));
    let allow = policy("b", "order: 20, ingress: [{action: Allow}]");
    check("the lower order comes first", &[first(10), allow], "x → h1:8055 ✘, x → h1:8056 ✔");
    check("the lower order comes first, exchanged", &[first(30)], "x → h1:8055 ✔");
    testbed.node.delete("gnp", "a");

    let tier =
        |action: &str| object("Tier", "name: security", &format!("order: 10, defaultAction: {action}"));
    let security = |rules: &str| policy("s", &format!("tier: security, ingress: [{rules}]"));
    let https = "{action: Allow, protocol: TCP, destination: {ports: [443]}}";
    let denied = "x → h1:443 ✔, x → h1:8055 ✘";
    check("the tier denies by default", &[tier("Deny"), security(https)], denied);
    check(
        "a rule passes to the next tier",
        &[security(&format!("{https}, {{action: Pass}}"))],
        "x → h1:443 ✔, x → h1:8055 ✔",
    );
    check("the tier denies by default again", &[security(https)], denied);
    check("the tier passes by default", &[tier("Pass")], "x → h1:443 ✔, x → h1:8055 ✔");
    check(
        "Deny before Pass",
        &[tier("Deny"), security(&format!("{DENY_8055}, {{action: Pass}}"))],
        "x → h1:8055 ✘, x → h1:8056 ✔",
    );
    testbed.node.delete("gnp", "s");
    let staged = "selector: all(), tier: security, ingress: [{action: Deny}], egress: [{action: Deny}]";
    check(
        "a tier with only a staged policy",
        &[object("StagedGlobalNetworkPolicy", "name: s", staged)],
        "x → h1:8055 ✔, x → h1:443 ✔",
    );
    let pass = "{action: Pass, protocol: TCP, destination: {ports: [8055]}}";
    check(
        "Pass skips the rest of the tier",
        &[
            policy("a", &format!("tier: security, order: 1, ingress: [{pass}]")),
            policy("c", "tier: security, order: 2, ingress: [{action: Deny}]"),
        ],
        "x → h1:8055 ✔, x → h1:8056 ✘",
    );
}

#[test]
fn profiles_are_evaluated_after_policies() {
    let endpoint = |profiles: &str| {
        let spec = format!("node: h1, interfaceName: eth0, profiles: [{profiles}]");
        object("HostEndpoint", "name: h1-eth0", &spec)
    };
    let testbed = Testbed::enforcing(
        &[
            object("Profile", "name: out", "egress: [{action: Allow}]"),
            object("Profile", "name: no-8055", &format!("ingress: [{DENY_8055}]")),
            object("Profile", "name: labels", "labelsToApply: {ep: h1}"),
        ]
        .concat(),
    );
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, manifest: &str, expected: &str| {
        testbed.node.apply(manifest);
        hosts.check(case, expected);
    };
    check("a profile with only egress rules", &endpoint("out"), "h1 → x:8055 ✔, x → h1:8055 ✘");
    check(
        "profiles apply in their order",
        &endpoint("no-8055, projectcalico-default-allow"),
        "x → h1:8055 ✘, x → h1:8056 ✔, h1 → x:8055 ✔",
    );
    check(
        "a missing profile before another one",
        &endpoint("nope, projectcalico-default-allow"),
        "x → h1:8056 ✘, h1 → x:8055 ✘, x → h1:22 ✔",
    );
    check(
        "the profile exists now, and passes",
        &object("Profile", "name: nope", "ingress: [{action: Pass}]"),
        "x → h1:8056 ✔",
    );

    let allow = policy("p", "ingress: [{action: Allow, protocol: TCP, destination: {ports: [8055]}}]");
    check(
        "a policy selects the labels of a profile",
        &[endpoint("labels"), allow].concat(),
        "x → h1:8055 ✔, x → h1:8056 ✘",
    );
    check("the profile with the labels is removed", &endpoint("out"), "x → h1:8055 ✘");
    check(
        "rules of other directions are ignored",
        &[ALLOWING, &policy("p", "types: [Egress], ingress: [{action: Deny}], egress: [{action: Allow}]")]
            .concat(),
        "x → h1:8055 ✔, h1 → x:8055 ✔",
    );
    let mut open = packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 8055).expect("connect");
    check(
        "new connections are denied",
        &policy("p", "ingress: [{action: Deny}]"),
        "x → h1:8055 ✘, h1 → x:8055 ✔",
    );
    assert!(packets::carries_data(&mut open), "the open connection continues");
}

#[test]
fn failsafe_ports_can_be_changed_and_disabled() {
    let testbed = Testbed::enforcing(BARE);
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, ports: &str, expected: &str| {
        let spec = format!("failsafeInboundHostPorts: [{ports}]");
        testbed.node.apply(&object("FelixConfiguration", "name: default", &spec));
        hosts.check(case, expected);
    };
    check(
        "another failsafe port",
        "{protocol: TCP, port: 8055}",
        "x → h1:8055 ✔, x → h1:22 ✘, x → h1:8055/udp ✘",
    );
    check("one network", "{protocol: TCP, port: 8055, net: 172.17.0.3/32}", "x → h1:8055 ✘, h2 → h1:8055 ✔");
    check("no failsafe ports", "", "x → h1:22 ✘, h2 → h1:8055 ✘");
    let api = packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 6443);
    assert!(api.is_ok(), "the port of the API stays open");
}

#[test]
fn log_action_logs_and_continues() {
    // By default the kernel does not log packets of other namespaces.
    fs::write("/proc/sys/net/netfilter/nf_log_all_netns", "1").expect("let namespaces log");
    let prefix = format!("fw{}-%t-%k-%n", run_id());
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}{}",
        object("FelixConfiguration", "name: default", &format!("logPrefix: \"{prefix}\"")),
        policy(
            "web",
            "ingress: [{action: Log, protocol: TCP, destination: {ports: [8055]}}, {action: Allow, protocol: TCP, destination: {ports: [8055]}}]"
        ),
    ));
    TestHosts::of(&testbed).check("Log, then Allow", "x → h1:8055 ✔, x → h1:8056 ✘");
    let line = format!("fw{}-default-gnp-web: ", run_id());
    eventually_true("the line in the kernel's log", || {
        let output = Command::new("dmesg").output().expect("read the kernel's log");
        String::from_utf8_lossy(&output.stdout).contains(&line)
    });
}
