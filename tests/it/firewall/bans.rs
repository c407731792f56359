//! Bans beside trials, tests, rollback and the history.

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::node::Node;
use appliance_tests::testbed::{Testbed, object};

use super::{assert_has, change, ctl, protected};

const BAN: &str = "block 172.17.0.9 --by jail --for 1h --reason guesses";

fn name_of_ban(node: &Node) -> String {
    let sets = ctl(node, "get globalnetworksets").success();
    sets.split_whitespace().find(|word| word.starts_with("block-172.17.0.9.")).expect("a ban").to_owned()
}

fn block(name: &str, nets: &str) -> String {
    object(
        "GlobalNetworkSet",
        &format!("name: {name}, labels: {{appliance/block: 'true'}}"),
        &format!("nets: [{nets}]"),
    )
}

#[test]
fn every_query_knows_a_ban_after_a_restart() {
    let mut testbed = protected();
    let before = testbed.revision();
    change(&testbed.node, BAN);
    change(&testbed.node, "block 2001:db8:1:2::/64 --by jail");
    testbed.node.stop();
    testbed.node.run();
    let node = &testbed.node;
    change(node, "allow https");
    assert!(!testbed.reaches(22) && testbed.h2_reaches(22));
    let (banned, trace) = (testbed.revision(), "trace --from 172.17.0.9 --to 172.17.0.2:22/tcp -o wide");
    assert_has(&ctl(node, trace).out, &["Deny", "block-172.17.0.9."]);
    assert_has(&ctl(node, &format!("{trace} --at {before}")).out, &["Allow at"]);
    assert_has(&ctl(node, "status").success(), &["Blocked: 2001:db8:1:2::/64, 172.17.0.9 (until 20"]);
    assert_has(
        &ctl(node, "status 172.17.0.9").success(),
        &["172.17.0.9 is blocked by jail (ends at 20", "by root", "guesses"],
    );
    let endless = ctl(node, "status 2001:DB8:1:2::7").success();
    assert!(endless.contains("/64 is blocked by jail") && !endless.contains("ends at"), "{endless}");
    assert_eq!(ctl(node, "status 172.17.0.90").success(), "* 172.17.0.90 is not blocked\n");
    assert_has(&ctl(node, "allow 8055 --from 172.17.0.8/29").err, &["these stay blocked: 172.17.0.9"]);
    eventually("the remedy", || ctl(node, "drops -o json").out, |text| text.contains("unblock 172.17.0.9"));

    assert_has(&change(node, "unblock 172.17.0.9 --reason mistake"), &["Unblocked"]);
    assert!(testbed.reaches(22));
    assert_has(&ctl(node, &format!("{trace} --at {banned}")).out, &["Deny at"]);
    for command in ["history 172.17.0.9", "history bans", "history -o json"] {
        assert_has(&ctl(node, command).success(), &["guesses", "mistake"]);
    }
    for command in ["history", "history 2001:db8:1:2::7"] {
        assert!(!ctl(node, command).success().contains("guesses"), "{command}");
    }
}

#[test]
fn only_a_real_ban_needs_no_trial() {
    let testbed = protected();
    let node = &testbed.node;
    let settings = "{apiVersion: appliance/v1, kind: SafetySettings, metadata: {name: default}, spec: {requireTrial: true}}";
    let _ = node.ctl_with(&["apply", "-f", "-"], settings).success();
    let _ = ctl(node, &format!("{BAN} --wait")).success();
    assert!(!testbed.reaches(22));
    let wider = block(&name_of_ban(node), "172.17.0.9, 192.0.2.0/24");
    assert_has(&node.ctl_with(&["apply", "-f", "-"], &wider).failure(), &["require a trial"]);
    assert_has(&ctl(node, "block 192.0.2.0/24 --by jail").failure(), &["require a trial"]);
    assert_has(&ctl(node, "block 172.17.0.2 --by jail").failure(), &["member h1"]);
    let _ = ctl(node, "unblock 172.17.0.9 --by jail --wait").success();
    assert!(testbed.reaches(22));
}

#[test]
fn edited_ban_is_an_ordinary_block_and_rollback_needs_its_name() {
    let testbed = Testbed::new();
    let (node, before) = (&testbed.node, testbed.revision());
    change(node, BAN);
    let (name, banned) = (name_of_ban(node), testbed.revision());
    node.apply(&block(&name, "172.17.0.3"));
    assert!(testbed.reaches(22) && !testbed.h2_reaches(22));
    assert_has(&ctl(node, "status 172.17.0.3").success(), &["is blocked"]);
    change(node, &format!("rollback {banned} --now"));
    change(node, &format!("rollback {before} --now"));
    assert!(!testbed.reaches(22) && testbed.h2_reaches(22));
    change(node, &format!("rollback {before} --now --only globalnetworkset/{name}"));
    assert!(testbed.reaches(22));

    change(node, "block 172.17.0.9 --by jail --for 1s");
    eventually_true("the leader deletes the ban", || {
        !ctl(node, "get globalnetworksets").success().contains(&name)
    });
}

#[test]
fn pages_of_many_bans_show_one_revision() {
    let testbed = Testbed::with(&["--no-enforce"]);
    let node = &testbed.node;
    let addresses: Vec<String> =
        (0..5_100).map(|number| format!("198.18.{}.{}", number / 256, number % 256)).collect();
    for some in addresses.chunks(850) {
        let _ = ctl(node, &format!("block {} --by jail", some.join(" "))).success();
    }
    let (mut listed, mut token) = (Vec::new(), String::new());
    loop {
        let path = format!("/apis/projectcalico.org/v3/globalnetworksets?limit=2000&continue={token}");
        let page = node.api().ask("GET", &path, None).unwrap().body;
        let items = page["items"].as_array().unwrap();
        assert!(items.len() <= 2_000);
        listed.extend(items.iter().map(|item| item["spec"]["nets"][0].as_str().unwrap().replace("/32", "")));
        if token.is_empty() {
            let _ = ctl(node, "unblock 198.18.2.1 198.18.9.1 --by jail").success();
            let _ = ctl(node, "block 203.0.113.1 --by jail").success();
        }
        let Some(next) = page["metadata"]["continue"].as_str() else { break };
        token = next.to_owned();
    }
    listed.sort_by_key(|address| address.parse::<std::net::Ipv4Addr>().unwrap());
    assert!(listed == addresses);
}
