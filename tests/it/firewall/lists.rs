//! Named lists of addresses, for blocks and for rules.

use std::fmt::Write;
use std::net::Ipv4Addr;

use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::node::Node;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::testbed::Testbed;

use super::{assert_has, change, ctl, protected};

fn block(testbed: &Testbed, file: &str) -> CommandOutput {
    testbed
        .node
        .ctl_with(&["block", "-f", "-", "--list", "bad", "--accept", "--wait", "--timeout", "3m"], file)
}

/// The entries of a short list.
pub(super) fn content(node: &Node, list: &str) -> String {
    let part = ctl(node, &format!("get gns list-{list}.1 -o json")).out;
    let part: serde_json::Value = serde_json::from_str(&part).unwrap_or_default();
    let nets = part["spec"]["nets"].as_array().into_iter().flatten();
    nets.filter_map(|net| net.as_str()).collect::<Vec<_>>().join(" ")
}

pub(super) fn require_trials(node: &Node) {
    apply_settings(node, "requireTrial: true");
}

fn apply_settings(node: &Node, spec: &str) {
    let settings = format!(
        "apiVersion: appliance/v1\nkind: SafetySettings\nmetadata: {{name: default}}\nspec: {{{spec}}}\n"
    );
    let _ = node.ctl_with(&["apply", "-f", "-"], &settings).success();
}

pub(super) fn wait_for_finding(node: &Node, finding: &str) {
    let findings = || ctl(node, "cluster check").out.split_whitespace().collect::<Vec<_>>().join(" ");
    eventually(finding, findings, |findings| findings.contains(finding));
}

#[test]
fn network_that_is_never_blocked_leaves_stored_and_later_blocks() {
    let testbed = Testbed::new();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    let _ = block(&testbed, "172.17.0.3\n172.17.0.8/31\n").success();
    change(node, "block 172.17.0.9 --by jail");
    let blocked = testbed.revision();
    assert_has(&change(node, "never-block 172.17.0.9"), &["Took it out of block-172.17.0.9", "list-bad.1"]);
    hosts.check("stored", "x → h1:22 ✔, h2 → h1:22 ✘");
    assert_has(&ctl(node, "block 172.17.0.9 --by jail").failure(), &["is never blocked"]);
    assert_has(
        &block(&testbed, "172.17.0.8/30").err,
        &["leaves out networks that are never blocked: 172.17.0.9"],
    );
    assert_eq!(content(node, "bad"), "172.17.0.8 172.17.0.10/31");
    change(node, &format!("rollback {blocked} --now"));
    hosts.check("restored", "x → h1:22 ✔, h2 → h1:22 ✘");
    change(node, "never-block 172.17.0.9 --remove");
    change(node, "block 172.17.0.9 192.0.2.0/24");

    apply_settings(node, "requireTrial: true, neverBlock: [172.17.0.3, 192.0.2.7]");
    eventually_true("the leader changes the list", || testbed.h2_reaches(22));
    wait_for_finding(node, "To end it: appliance unblock 192.0.2.0/24");
}

#[test]
fn list_leaves_out_a_member_unless_it_has_moved_into_the_list() {
    let testbed = protected();
    assert_has(
        &block(&testbed, "172.17.0.2/31\n192.0.2.7\n").err,
        &["leaves out addresses of members: 172.17.0.2"],
    );
    testbed.h1.namespace.ip(&["address", "add", "192.0.2.7", "dev", "eth0"]);
    wait_for_finding(&testbed.node, "the member h1 has the address 192.0.2.7, which the list bad blocks");
    let _ = block(&testbed, "172.17.0.2/31\n192.0.2.7\n192.0.2.9\n").success();
    assert_eq!(content(&testbed.node, "bad"), "172.17.0.3 192.0.2.7 192.0.2.9");
    assert_has(&block(&testbed, "192.0.2.9").err, &["loses more than half of its entries: 1 instead of 3"]);
}

#[test]
fn list_is_replaced_as_a_whole_or_not_at_all() {
    let testbed = Testbed::new();
    let hosts = TestHosts::of(&testbed);
    let first = block(&testbed, "; a list\r\n172.17.0.9 ; SBL1\r\n192.0.2.0/24\r\n192.0.2.0/24\r\n");
    assert_has(&first.success(), &["2 entries: 2 added"]);
    assert_has(&block(&testbed, "# the download has failed\n").failure(), &["has no address"]);
    assert_has(&block(&testbed, "172.17.0.3\n172.17.0.300\n").failure(), &["standard input:2:"]);
    hosts.check("first", "x → h1:22 ✘, h2 → h1:22 ✔");

    let second = block(&testbed, "{\"cidr\": \"172.17.0.3/32\"}\n{\"cidr\": \"192.0.2.0/24\"}\n").success();
    assert_has(&second, &["1 added (172.17.0.3), 1 removed (172.17.0.9)"]);
    hosts.check("second", "x → h1:22 ✔, h2 → h1:22 ✘");
    assert_has(&ctl(&testbed.node, "status").success(), &["the list bad (2 networks,"]);
    assert_has(&ctl(&testbed.node, "unblock 192.0.2.7").failure(), &["192.0.2.0/24 in the list bad"]);
    change(&testbed.node, "unblock --list bad");
    hosts.check("deleted", "h2 → h1:22 ✔");
}

#[test]
fn rule_follows_its_list() {
    let testbed = protected();
    for (file, expected) in
        [("172.17.0.9", "x → h1:443 ✔, h2 → h1:443 ✘"), ("172.17.0.3", "x → h1:443 ✘, h2 → h1:443 ✔")]
    {
        let _ =
            testbed.node.ctl_with(&["allow", "https", "-f", "-", "--list", "cdn", "--wait"], file).success();
        TestHosts::of(&testbed).check(file, expected);
    }
    change(&testbed.node, "allow 8055 --from cdn");
    TestHosts::of(&testbed).check("by name", "x → h1:8055 ✘, h2 → h1:8055 ✔");
    let blocked = testbed.node.ctl_with(&["block", "-f", "-", "--list", "cdn"], "192.0.2.1");
    assert_has(&blocked.failure(), &["is no block, but a list for rules"]);
}

#[test]
#[ignore = "long: make test-all runs it"]
fn list_has_half_a_million_entries() {
    let testbed = Testbed::new();
    let mut file = String::new();
    for number in 1..500_000 {
        let _ = writeln!(file, "{}", Ipv4Addr::from_bits(0x2000_0000 + number * 7));
    }
    assert_has(&block(&testbed, &format!("{file}172.17.0.9")).success(), &["500000 added"]);
    TestHosts::of(&testbed).check("first", "x → h1:22 ✘, h2 → h1:22 ✔");
    assert_has(
        &block(&testbed, &format!("{file}172.17.0.3")).success(),
        &["1 added (172.17.0.3), 1 removed"],
    );
    TestHosts::of(&testbed).check("second", "x → h1:22 ✔, h2 → h1:22 ✘");
    assert_has(&ctl(&testbed.node, "status").success(), &["the list bad (500,000 networks,"]);
}
