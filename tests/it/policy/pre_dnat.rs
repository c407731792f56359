//! Policy before the destination of a packet is translated (`preDNAT`). Host h1 forwards its port 32010 to w1.
//!
//! A failure prints the name of its case.

use std::net::IpAddr;

use appliance_tests::packets;
use appliance_tests::testbed::{ALLOWING, BARE, object, policy};
use appliance_tests::workloads::Workloads;

/// The rules of another program, such as kube-proxy.
const TRANSLATION: &str = "
    nft add table inet foreign
    nft add chain inet foreign in '{ type nat hook prerouting priority -100; }'
    nft add rule inet foreign in ip daddr 172.17.0.2 tcp dport 32010 dnat ip to 10.65.0.2:8055
    nft add rule inet foreign in ip6 daddr fd17::2 tcp dport 32010 dnat ip6 to [fd65::2]:8055
";

/// A pre-DNAT policy with one rule.
fn before_translation(name: &str, order: u32, rule: &str) -> String {
    policy(name, &format!("preDNAT: true, applyOnForward: true, order: {order}, ingress: [{{{rule}}}]"))
}

fn allow(port: u16) -> String {
    format!("action: Allow, protocol: TCP, destination: {{ports: [{port}]}}")
}

#[test]
fn pre_dnat_policy_matches_the_original_destination() {
    let workloads = Workloads::with_endpoints();
    let (testbed, hosts) = (&workloads.testbed, workloads.hosts());
    let node = &testbed.node;
    assert_eq!(testbed.h1.namespace.shell(TRANSLATION), "");
    let check = |case: &str, manifest: &str, expected: &str| {
        node.apply(manifest);
        hosts.check(case, expected);
    };
    check("without policy", BARE, "x → h1:32010 ✔, x → h1/6:32010 ✔, x → w1:8055 ✔, x → h1:8055 ✘");
    check(
        "deny all before the translation",
        &before_translation("deny", 20, "action: Deny"),
        "x → h1:32010 ✘, w1b → w1:8055 ✔, x → h1:22 ✔, x → h1/6:32010 ✘, x → h1/6:22 ✔, h1 → w1:8055 ✔",
    );
    check(
        "allow the published port",
        &before_translation("open", 10, &allow(32010)),
        "x → h1:32010 ✔, x → w1:8055 ✘, x → h1/6:32010 ✔, x → w1/6:8055 ✘",
    );
    check(
        "allow the port of the workload",
        &before_translation("open", 10, &allow(8055)),
        "x → h1:32010 ✘, x → w1:8055 ✔, x → h1/6:32010 ✘, x → w1/6:8055 ✔",
    );
    node.delete("gnp", "deny");
    check(
        "Allow skips the normal policy",
        &before_translation("open", 10, &allow(8055)),
        "x → h1:8055 ✔, x → h1:8056 ✘, x → h1/6:8055 ✔",
    );
    check(
        "without a match, the normal policy applies",
        &before_translation("open", 10, &allow(1234)),
        "x → h1:8055 ✘, x → h1/6:8055 ✘",
    );
    node.delete("gnp", "open");

    node.apply(ALLOWING);
    let open = |port| {
        packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), port).expect("open a connection")
    };
    let mut connections = [open(8055), open(32010)];
    check(
        "Deny overrides the profile",
        &before_translation("deny", 20, "action: Deny"),
        "x → h1:8055 ✘, x → h1:32010 ✘",
    );
    assert!(connections.iter_mut().all(packets::carries_data), "open connections continue");

    // eth0 has an endpoint of its own, but pre-DNAT policy applies only to the wildcard.
    node.delete("gnp", "deny");
    let wildcard = object("HostEndpoint", "name: rest, labels: {ep: rest}", "node: h1, interfaceName: \"*\"");
    check(
        "the wildcard also covers eth0",
        &[wildcard, before_translation("deny", 20, "action: Deny").replace("ep == 'h1'", "ep == 'rest'")]
            .concat(),
        "x → h1:8055 ✘, x → w1:8055 ✘, w1b → w1:8055 ✘, x → h1:22 ✔",
    );
}
