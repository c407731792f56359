//! Named lists of addresses, for blocks and for rules.

use std::fmt::Write;
use std::net::Ipv4Addr;

use appliance_tests::ctl::CommandOutput;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::testbed::Testbed;

use super::{assert_has, change, ctl, protected};

fn block(testbed: &Testbed, file: &str) -> CommandOutput {
    testbed.node.ctl_with(&["block", "-f", "-", "--list", "bad", "--wait", "--timeout", "3m"], file)
}

#[test]
fn list_is_replaced_as_a_whole_or_not_at_all() {
    let testbed = Testbed::new();
    let hosts = TestHosts::of(&testbed);
    let first = block(&testbed, "; a list\r\n172.17.0.9 ; SBL1\r\n192.0.2.0/24\r\n192.0.2.0/24\r\n");
    assert_has(&first.err, &["private or reserved networks", "172.17.0.9"]);
    assert_has(&first.success(), &["2 entries: 2 added"]);
    assert_has(&block(&testbed, "# the download has failed\n").failure(), &["has no address"]);
    assert_has(&block(&testbed, "172.17.0.3\n172.17.0.300\n").failure(), &["standard input:2:"]);
    hosts.check("first", "x → h1:22 ✘, h2 → h1:22 ✔");

    let second = block(&testbed, "{\"cidr\": \"172.17.0.3/32\"}\n{\"cidr\": \"192.0.2.0/24\"}\n").success();
    assert_has(&second, &["1 added (172.17.0.3), 1 removed (172.17.0.9)"]);
    hosts.check("second", "x → h1:22 ✔, h2 → h1:22 ✘");
    assert_has(&ctl(&testbed.node, "status").success(), &["list bad (2 entries)"]);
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
    assert_has(&ctl(&testbed.node, "status").success(), &["list bad (500000 entries)"]);
}
