//! Forwarded traffic on a router with two endpoints, and destinations that another table translates (DNAT).

use std::net::IpAddr;

use appliance_tests::closed_port::assert_closed_during;
use appliance_tests::packets;
use appliance_tests::router::{Routed, endpoint};
use appliance_tests::testbed::{object, policy};

#[test]
fn forwarded_traffic_needs_apply_on_forward() {
    let testbed = Routed::new();
    let hosts = testbed.hosts();
    let check = |case: &str, manifest: &str, expected: &str| {
        testbed.node.apply(manifest);
        hosts.check(case, expected);
    };
    check(
        "endpoints without policy",
        &[endpoint("eth0", "h1", ""), endpoint("eth1", "r1", "")].concat(),
        "p0 → p1:8055 ✔, p1 → p0:8055 ✔, p0 → r1:8055 ✘, p1 → r1:8055 ✘, p0 → p1/6:8055 ✔, p0 → r1/6:8055 ✘",
    );
    check(
        "a policy without applyOnForward",
        &object("GlobalNetworkPolicy", "name: p", "ingress: [{action: Deny}], egress: [{action: Deny}]"),
        "p0 → p1:8055 ✔, p0 → p1 ping ✔, r1 → p1:8055 ✘, p0 → r1:22 ✔, p0 → p1/6 ping ✔",
    );
    let tcp = "protocol: TCP, destination: {ports: [8055]}";
    check(
        "applyOnForward allows one port",
        &policy("p", &format!("applyOnForward: true, ingress: [{{action: Allow, {tcp}}}]")),
        "p0 → p1:8055 ✔, p0 → p1:8056 ✘, p0 → r1:8055 ✔, p0 → r1:8056 ✘, p1 → r1:8055 ✘, p1 → p0:8056 ✔, \
         p0 → p1 ping ✘, p0 → p1/6:8055 ✔, p0 → p1/6:8056 ✘, p1 → p0/6:8056 ✔",
    );
    hosts.check("failsafe ports are ports of the host itself", "p0 → p1:22 ✘, p0 → r1:22 ✔, p0 → p1/6:22 ✘");
    let mut open = packets::open(&testbed.p0.namespace, testbed.p1.ipv4.into(), 8055).expect("connect");
    check(
        "applyOnForward denies all",
        &policy("p", "applyOnForward: true, ingress: [{action: Deny}]"),
        "p0 → p1:8055 ✘, p1 → p0:8055 ✔, p0 → p1/6:8055 ✘",
    );
    assert!(packets::carries_data(&mut open), "a forwarded connection that is open continues");

    let deny = format!("applyOnForward: true, egress: [{{action: Deny, {tcp}}}, {{action: Allow}}]");
    check(
        "egress policy of the output interface",
        &policy("p", &deny).replace("ep == 'h1'", "ep == 'r1'"),
        "p0 → p1:8055 ✘, p0 → p1:8056 ✔, r1 → p1:8055 ✘, r1 → p1:8056 ✔, r1 → p0:8056 ✘, p1 → p0:8055 ✔, \
         p0 → p1/6:8055 ✘, p0 → p1/6:8056 ✔",
    );
    let pass = "applyOnForward: true, ingress: [{action: Pass}], egress: [{action: Pass}]";
    check("no tier decides", &policy("p", pass), "p0 → p1:8055 ✔, p1 → p0:8055 ✔, p0 → r1:8055 ✘");
    for flag in ["preDNAT", "doNotTrack"] {
        check(
            flag,
            &policy("p", &format!("{flag}: true, applyOnForward: true, ingress: [{{action: Deny, {tcp}}}]")),
            "p0 → p1:8055 ✘, p0 → p1:8056 ✔, p1 → p0:8055 ✔, p0 → p1/6:8055 ✘, p0 → p1/6:8056 ✔",
        );
    }
    let reject = object("FelixConfiguration", "name: default", "nftablesFilterDenyAction: Reject");
    check("Reject, before NAT and connection tracking", &reject, "p0 → p1:8055 ✘, p0 → p1:8056 ✔");
    check(
        "Reject, forwarded",
        &policy("p", &format!("applyOnForward: true, ingress: [{{action: Deny, {tcp}}}, {{action: Allow}}]")),
        "p0 → p1:8055 ✘, p0 → p1:8056 ✔, p0 → p1/6:8055 ✘, p0 → r1:8055 ✘, p0 → r1:8056 ✔",
    );
    let felix = |spec: &str| object("FelixConfiguration", "name: default", spec);
    for flag in ["preDNAT", "doNotTrack"] {
        let block = policy("p", &format!("{flag}: true, applyOnForward: true, ingress: [{{action: Deny}}]"));
        check(
            &format!("{flag} opens the failsafe ports of hosts behind the router"),
            &[felix("ipv6Support: true"), block].concat(),
            "p0 → p1:22 ✔, p0 → p1:8055 ✘, p0 → r1:22 ✔, p0 → p1/6:22 ✔",
        );
        check(
            &format!("{flag} closes them for other networks"),
            &felix("failsafeInboundHostPorts: [{protocol: TCP, port: 22, net: 192.0.2.0/24}]"),
            "p0 → p1:22 ✘, p0 → r1:22 ✘, p0 → p1/6:22 ✘",
        );
    }
    testbed.node.delete("felixconfiguration", "default");
    testbed.node.delete("gnp", "p");

    testbed.node.delete("hep", "r-eth1");
    check(
        "a wildcard beside a named endpoint",
        &object(
            "HostEndpoint",
            "name: rest, labels: {ep: rest}",
            "node: h1, interfaceName: \"*\", profiles: [projectcalico-default-allow]",
        ),
        "p0 → r1:8055 ✘, p1 → r1:8055 ✔, p0 → p1:8055 ✔",
    );
    check(
        "a wildcard beside a named endpoint, forwarded",
        &policy("p", "applyOnForward: true, ingress: [{action: Deny}]").replace("ep == 'h1'", "ep == 'rest'"),
        "p1 → p0:8055 ✘, p0 → p1:8055 ✔, p1 → p0/6:8055 ✘, p0 → p1/6:8055 ✔",
    );
}

#[test]
fn forwarded_traffic_stays_blocked_during_changes_and_restarts() {
    let mut testbed = Routed::new();
    let change = |round: usize| {
        let tier = object("Tier", "name: t", &format!("order: {}", round % 3));
        let rule = format!(
            "{{action: Allow, source: {{selector: \"role == 'friend' || role == 'r{round}'\"}}, \
              destination: {{ports: [{}]}}, protocol: UDP}}",
            9000 + round
        );
        let flags = "applyOnForward: true, tier: t";
        let spec = format!("{flags}, order: {round}, ingress: [{rule}], egress: [{{action: Allow}}]");
        let nets = format!("nets: [172.17.{}.0/24]", 1 + round);
        let friends = object("GlobalNetworkSet", "name: friends, labels: {role: friend}", &nets);
        [tier, friends, policy(&format!("p{}", round % 3), &spec)].concat()
    };
    let eth1 = endpoint("eth1", "r1", "");
    testbed.node.apply(&[endpoint("eth0", "h1", ""), eth1.clone(), change(0)].concat());
    let to = IpAddr::V4(testbed.p1.ipv4);
    assert!(!packets::udp(&testbed.p0.namespace, to, 8055));
    assert_closed_during(&testbed.p0, &[to], || {
        for round in 1..15 {
            testbed.node.apply(&change(round));
            testbed.node.delete("hep", "r-eth1");
            testbed.node.apply(&eth1);
        }
        testbed.node.kill();
        testbed.node.run();
        testbed.node.wait_enforced();
    });
    (0..3).for_each(|number| testbed.node.delete("gnp", &format!("p{number}")));
    assert!(
        packets::udp(&testbed.p0.namespace, to, 8055),
        "without the policies, it would have been answered"
    );
}

#[test]
fn router_example_of_the_documentation_filters_forwarded_traffic() {
    let testbed = Routed::new();
    let hosts = testbed.hosts();
    // Like Docker, another table forwards a port of the host.
    let output = testbed.r1.namespace.shell(
        "nft add table ip foreign
         nft add chain ip foreign in '{ type nat hook prerouting priority -100; }'
         nft add rule ip foreign in ip daddr 172.17.0.1 tcp dport 8080 dnat to 198.51.100.2:443",
    );
    assert_eq!(output, "");
    let page = include_str!("../../../docs/everyday/forwarded-traffic.md");
    let (_, rest) = page.split_once("```yaml\n# router.yaml\n").expect("the example");
    let (example, _) = rest.split_once("```").expect("its end");
    let example = example.replace("node: my-host", "node: h1");
    testbed.node.apply(&example);
    hosts.check("published for another network", "p0 → r1:8080 ✘, p0 → p1:443 ✘, p0 → r1:22 ✔");
    testbed.node.apply(&example.replace("10.0.0.0/24", "172.17.0.0/16"));
    hosts.check(
        "published for the network of p0",
        "p0 → r1:8080 ✔, p0 → p1:443 ✘, p0 → p1:22 ✘, p1 → p0:8055 ✘, p0 → r1:8055 ✘, r1 → p0:8055 ✔, \
         r1 → p1:8055 ✔, p0 → p1/6:443 ✘",
    );
    testbed.node.delete("gnp", "forwarded");
    hosts.check("without the policy for other packets", "p0 → r1:8080 ✔, p0 → p1:443 ✔, p0 → p1:22 ✔");
}

#[test]
fn translated_destinations_are_filtered_on_the_output_interface() {
    let testbed = Routed::new();
    let hosts = testbed.hosts();
    let output = testbed.r1.namespace.shell(
        "nft add table ip foreign
         nft add chain ip foreign out '{ type nat hook output priority -100; }'
         nft add rule ip foreign out tcp dport 32010 dnat to 172.17.0.2:8055
         nft add rule ip foreign out tcp dport 32020 dnat to 198.51.100.2:8055
         nft add chain ip foreign in '{ type nat hook prerouting priority -100; }'
         nft add rule ip foreign in ip daddr 172.17.0.1 tcp dport 32010 redirect to :8055
         nft add rule ip foreign in ip daddr 172.17.0.1 tcp dport 32020 dnat to 198.51.100.2:8055",
    );
    assert_eq!(output, "");
    testbed.node.apply(&[endpoint("eth0", "h1", ""), endpoint("eth1", "r1", "")].concat());
    hosts.check(
        "endpoints without policy",
        "r1 → p0:32010 ✘, r1 → p1:32010 ✘, r1 → p0:32020 ✘, p0 → r1:32010 ✘",
    );
    hosts.check("forwarded after the translation", "p0 → r1:32020 ✔");
    // Another table can overwrite the packet mark between two chains. The host must stay closed.
    let output = testbed.r1.namespace.shell(
        "nft add chain ip foreign marks '{ type filter hook output priority 0; }'
         nft add rule ip foreign marks meta mark set 1",
    );
    assert_eq!(output, "");
    hosts.check(
        "the mark is overwritten",
        "r1 → p0:32010 ✘, r1 → p1:32010 ✘, r1 → p0:32020 ✘, p0 → r1:32020 ✔",
    );

    let allow = |port: u16| {
        let rule = format!("{{action: Allow, protocol: TCP, destination: {{ports: [{port}]}}}}");
        policy("p", &format!("ingress: [{rule}], egress: [{rule}]"))
    };
    testbed.node.apply(&allow(8055));
    let before = packets_of(&testbed, "egress 0 gnp/p");
    // r1 → p1:32010 leaves through eth0 after the translation, so the endpoint of eth0 applies.
    hosts.check("the port after the translation", "r1 → p1:32010 ✔, r1 → p0:32020 ✘, p0 → r1:32010 ✔");
    assert_eq!(packets_of(&testbed, "egress 0 gnp/p") - before, 1, "one connection is checked once");
    testbed.node.apply(&allow(32010));
    hosts.check("the port before the translation", "r1 → p1:32010 ✘, r1 → p0:32010 ✘, p0 → r1:32010 ✘");

    testbed.node.apply(&allow(8055).replace("ep == 'h1'", "ep == 'r1'"));
    hosts.check("out of the other interface", "r1 → p0:32020 ✔, r1 → p1:32010 ✘");
    testbed.node.delete("gnp", "p");
    testbed.node.delete("hep", "r-eth0");
    hosts.check("one interface filtered", "r1 → p1:32010 ✔, r1 → p0:32020 ✘, p0 → r1:32010 ✔");

    testbed.node.apply(&object("FelixConfiguration", "name: default", "nftablesFilterDenyAction: Reject"));
    hosts.check("Reject", "r1 → p1:32010 ✔, r1 → p0:32020 ✘, r1 → p1:8055 ✘, p1 → r1:22 ✔");
}

/// The packet counter of the rule with this comment.
fn packets_of(testbed: &Routed, comment: &str) -> u64 {
    let listing = testbed.r1.namespace.shell("nft list table inet appliance");
    let line = listing
        .lines()
        .find(|line| line.contains(comment))
        .unwrap_or_else(|| panic!("no {comment:?} in {listing}"));
    let count = line.split("packets ").nth(1).and_then(|rest| rest.split(' ').next());
    count.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("no counter in {line}"))
}
