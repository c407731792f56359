//! A closed host stays closed: during restarts, policy changes, and changes of the ruleset by other programs.

use std::net::IpAddr;

use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::eventually::eventually_true;
use appliance_tests::packets;
use appliance_tests::testbed::{BARE, Testbed, object, policy};

#[test]
fn host_stays_closed_while_the_node_restarts() {
    let mut testbed = Testbed::enforcing(BARE);
    assert!(!testbed.reaches_udp(8055));
    let mut node = std::mem::replace(
        &mut testbed.node,
        appliance_tests::node::Node::prepare(&testbed.h2, "unused", &[]),
    );
    assert_closed_during(&testbed.x, &[testbed.h1.ipv4.into()], || {
        for _ in 0..6 {
            node.kill();
            node.run();
        }
        node.stop();
        node.run();
        node.wait_enforced();
    });
    node.stop();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the policy stays without the node");
    node.run();
    node.delete("hep", "h1-eth0");
    assert!(testbed.reaches(8055), "the node still enforces changes");
}

#[test]
fn restart_keeps_a_correct_ruleset() {
    let mut testbed = Testbed::enforcing(&format!(
        "{BARE}{}",
        policy("ssh", "ingress: [{action: Allow, source: {nets: [172.17.0.3/32]}}]")
    ));
    let handles = |testbed: &Testbed| {
        testbed.h1.namespace.shell("nft -a list table inet appliance | sed 's/packets [0-9]* bytes [0-9]*//'")
    };
    let before = handles(&testbed);
    assert!(before.contains("# handle"), "{before}");
    testbed.node.kill();
    testbed.node.run();
    testbed.node.wait_enforced();
    assert_eq!(handles(&testbed), before, "the rules have the same handles, so they were not replaced");
}

#[test]
fn rules_that_were_replaced_with_the_same_handle_and_comment_are_repaired() {
    let mut testbed = Testbed::enforcing(BARE);
    let replace = r#"nft -a list table inet appliance | awk '$1 == "chain" {chain = $2} / goto denied .*# handle/ {handle = $NF;
        sub(/ # handle.*/, ""); sub(/ goto denied /, " accept "); print "replace rule inet appliance", chain, "handle", handle, $0}' | nft -f -"#;
    assert_eq!(testbed.h1.namespace.shell(replace), "");
    eventually_true("the repair", || testbed.node.report()["status"]["drift"]["repairs"].as_u64() >= Some(1));
    assert!(!testbed.reaches_udp(8055));

    testbed.node.stop();
    assert_eq!(testbed.h1.namespace.shell(replace), "");
    assert!(testbed.reaches(8055));
    testbed.node.run();
    testbed.node.wait_enforced();
    assert!(!testbed.reaches_udp(8055));
}

#[test]
fn flushed_ruleset_is_restored() {
    let testbed = Testbed::enforcing(BARE);
    assert!(!testbed.reaches_udp(8055));
    let closed = |testbed: &Testbed| !packets::udp(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), 8055);
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    eventually_true("the table to be back", || {
        testbed.h1.namespace.shell("nft list tables").contains("inet appliance")
    });
    assert!(closed(&testbed));
    eventually_true("the repair to be reported", || {
        testbed.node.report()["status"]["drift"]["repairs"].as_u64() >= Some(1)
    });
}

#[test]
fn foreign_rules_are_removed_only_from_our_table() {
    let testbed = Testbed::enforcing(BARE);
    let output = testbed.h1.namespace.shell(
        "nft add table inet other; nft add chain inet other c '{ type filter hook input priority 50; }'; \
         nft add rule inet other c counter; \
         for c in $(nft list chains inet | sed -n 's/.*chain \\([^ ]*\\) {.*/\\1/p'); do nft insert rule inet appliance $c accept 2>/dev/null; done",
    );
    assert_eq!(output, "");
    eventually_true("h1 to be closed again", || !testbed.reaches(8055));
    eventually_true("the repair to be reported", || {
        testbed.node.report()["status"]["drift"]["repairs"].as_u64() >= Some(1)
    });
    assert!(
        testbed.h1.namespace.shell("nft list table inet other").contains("counter"),
        "other tables are not changed"
    );
}

#[test]
fn host_stays_closed_during_policy_changes() {
    let testbed = Testbed::enforcing(BARE);
    let change = |round: usize| {
        let net = format!("172.17.{}.0/24", 1 + round % 200);
        format!(
            "{}{}",
            object(
                "GlobalNetworkSet",
                "name: friends, labels: {role: friend}",
                &format!("nets: [{net}, 172.17.0.3/32]")
            ),
            policy(
                &format!("p{}", round % 3),
                &format!(
                    "order: {round}, ingress: [{{action: Allow, source: {{selector: \"role == 'friend' || role == 'r{round}'\"}}}}]"
                )
            ),
        )
    };
    assert_closed_during(&testbed.x, &[testbed.h1.ipv4.into()], || {
        (0..20).for_each(|round| testbed.node.apply(&change(round)))
    });
    assert!(testbed.h2_reaches(8055), "h2 is allowed, so the policies were enforced");
}

#[test]
#[should_panic(expected = "datagrams got through")]
fn check_of_a_closed_port_fails_on_an_open_host() {
    let testbed = Testbed::new();

    assert_closed_during(&testbed.x, &[testbed.h1.ipv4.into()], || {
        // The echo server answers in the order of arrival, so the earlier datagrams have their answers too.
        eventually_true("an answer", || packets::udp(&testbed.x.namespace, testbed.h1.ipv4.into(), CLOSED));
    });
}
