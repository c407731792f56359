//! `block` and `unblock` of single addresses.

use std::net::IpAddr;

use appliance_tests::containers::{IPTABLES, container};
use appliance_tests::ctl::remote;
use appliance_tests::eventually::eventually_true;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::testbed::{Testbed, object};

use super::{assert_has, change, ctl, protected};

#[test]
fn block_comes_before_all_policy_and_ends_connections() {
    let testbed = protected();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    let first = "order: 0, doNotTrack: true, applyOnForward: true, ingress: [{action: Allow, protocol: UDP}], \
                 egress: [{action: Allow, protocol: UDP}]";
    node.apply(&object("GlobalNetworkPolicy", "name: untracked", first));
    let open = |from: &appliance_tests::netns::Host| {
        packets::open(&from.namespace, IpAddr::V4(testbed.h1.ipv4), 22).expect("a connection")
    };
    let (mut blocked, mut other) = (open(&testbed.x), open(&testbed.h2));

    change(node, &format!("block 172.17.0.9,{} --for 1h", testbed.x.ipv6));
    hosts.check("blocked", "x → h1:22 ✘, x → h1/6:22 ✘, x → h1 ping ✘, x → h1:53/udp ✘, h2 → h1:22 ✔, h1 → x:8055 ✔, h1 → x/6:8055 ✔");
    eventually_true("the socket to be closed", || {
        !testbed.h1.namespace.shell("ss -Htn state established sport 22").contains("172.17.0.9")
    });
    assert_has(&ctl(node, "status").success(), &["172.17.0.9 (until 20"]);
    assert_has(
        &ctl(node, "trace --from 172.17.0.9 --to 172.17.0.2:22/tcp -o wide").out,
        &["Deny", "block-172.17.0.9"],
    );

    change(node, "unblock 172.17.0.9");
    hosts.check("unblocked", "x → h1:22 ✔, x → h1/6:22 ✘");
    assert_eq!([packets::carries_data(&mut blocked), packets::carries_data(&mut other)], [false, true]);
}

#[test]
fn connection_to_a_container_does_not_continue_after_the_block() {
    let testbed = Testbed::new();
    let _container = container(&testbed);
    assert_eq!(testbed.h1.namespace.shell(IPTABLES), "");
    let mut connection =
        packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 7001).expect("a connection");
    assert!(packets::carries_data(&mut connection));
    change(&testbed.node, "block 172.17.0.9");
    eventually_true("the connection to be ended", || testbed.node.log().contains("ended 1 connections"));
    change(&testbed.node, "unblock 172.17.0.9");
    assert!(!packets::carries_data(&mut connection));
    assert!(testbed.reaches(7001));
}

#[test]
fn block_needs_no_endpoint_and_each_program_ends_its_own() {
    let testbed = Testbed::new();
    for command in [
        "block 172.17.0.9 --by a",
        "block 172.17.0.9 --by b",
        "block 172.17.0.8/29",
        "unblock 172.17.0.9 --by a",
    ] {
        change(&testbed.node, command);
        assert!(!testbed.reaches(8055), "{command}");
    }
    assert_has(&ctl(&testbed.node, "unblock 172.17.0.9").failure(), &["still blocked, by 172.17.0.8/29"]);
    change(&testbed.node, "unblock 172.17.0.8/29");
    assert!(testbed.reaches(8055));
}

#[test]
fn own_address_and_that_of_a_member_are_refused() {
    let testbed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    let node = &testbed.node;
    let session = packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 22).expect("a connection");
    for net in ["172.17.0.9", "172.17.0.8/29", "172.17.0.5-172.17.0.20"] {
        assert_has(&node.ctl_in_session(&session, &["block", net]).failure(), &["172.17.0.9", "your own"]);
        assert_has(
            &remote(&testbed.x, node.kubeconfig(), &testbed.h1, &["block", net]).failure(),
            &["172.17.0.9", "your own"],
        );
    }
    assert_has(&ctl(node, "block 172.17.0.0/30").failure(), &["172.17.0.2", "h1"]);
    let set = object("GlobalNetworkSet", "name: s, labels: {appliance/block: 'true'}", "nets: [0.0.0.0/0]");
    assert_has(&node.ctl_with(&["apply", "-f", "-"], &set).failure(), &["h1"]);
    assert_has(&ctl(node, "status").success(), &["Blocked: nothing"]);
}
