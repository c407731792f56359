//! `allow` and `deny`, and the options of their rules.

use std::io::ErrorKind;
use std::net::IpAddr;

use appliance_tests::eventually::eventually_true;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::testbed::{BARE, Testbed, policy};

use super::hour::Hour;
use super::{assert_has, change, ctl, objects, protected};

#[test]
fn rules_open_and_close_ports_and_deny_wins() {
    let testbed = protected();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    for (command, expected) in [
        ("allow 53", "x → h1:53 ✔, x → h1:53/udp ✔, x → h1/6:53/udp ✔"),
        (
            "allow 8055-8056/tcp,https",
            "x → h1:8055 ✔, x → h1:8056 ✔, x → h1:443 ✔, x → h1:8057 ✘, x → h1:8055/udp ✘",
        ),
        ("allow 8060 --from 172.17.0.8/29", "x → h1:8060 ✔, h2 → h1:8060 ✘, x → h1/6:8060 ✘"),
        ("deny https --from 172.17.0.9", "x → h1:443 ✘, h2 → h1:443 ✔, x → h1:8055 ✔, x → h1:8057 ✘"),
        ("allow --from 172.17.0.9", "x → h1:8057 ✔, x → h1:443 ✘, h2 → h1:8057 ✘"),
        ("deny 8061 --out --to 172.17.0.9", "h1 → x:8061 ✘, h1 → h2:8061 ✔, h1 → x:8060 ✔"),
        ("deny https --from 172.17.0.9 --remove", "x → h1:443 ✔"),
        ("allow 53 --remove", "h2 → h1:53 ✘, h2 → h1:53/udp ✘"),
    ] {
        change(node, command);
        hosts.check(command, expected);
        let before = objects(node);
        change(node, command);
        assert_eq!(objects(node), before, "{command} was repeated");
    }
    assert_has(
        &ctl(node, "status").success(),
        &[
            "8060 - 172.17.0.8/29 allow 8060 --from 172.17.0.8/29 --to h1",
            "OUTGOING RULES deny 8061 --out --from h1 --to 172.17.0.9",
        ],
    );
    assert_has(&ctl(node, "allow 8060 --remove").err, &["allow 8060 --from 172.17.0.8/29 --to h1 --remove"]);
    assert_has(&change(node, "allow 8061 --to all"), &["Allowed"]);
    assert_has(&ctl(node, "allow 8061 --remove").err, &["allow 8061 --to all --remove"]);
    assert_has(&ctl(node, "deny any --from 192.0.2.1").err, &["no rule closes SSH", "ports of the cluster"]);
    assert_has(&change(node, "label node h1 a=b c=d"), &["set label a", "set label c"]);
    assert_has(&ctl(node, "allow 8060 --from h9").failure(), &["no host of this cluster"]);
}

#[test]
fn printed_objects_have_the_effect_of_the_command() {
    let testbed = protected();
    let manifest = ctl(&testbed.node, "allow 8055/tcp --limit 100/s --for 1h --dry-run -o yaml").success();
    assert!(!testbed.reaches(8055));
    testbed.node.apply(&manifest);
    assert!(testbed.reaches(8055));
    assert_has(&change(&testbed.node, "allow 8055/tcp --limit 100/s --for 30m"), &["Already allowed"]);
    change(&testbed.node, "block 192.0.2.1");
    let check = ctl(&testbed.node, "datastore check-felix");
    assert_has(
        &(check.out + &check.err),
        &["has no limit", "never expires", "protected-h1", "block-192.0.2.1"],
    );
}

#[test]
fn rejected_client_gets_an_error_and_sever_ends_its_connection() {
    let testbed = protected();
    change(&testbed.node, "allow 8055");
    let open = |address| packets::open(&testbed.x.namespace, address, 8055);
    let mut earlier = open(IpAddr::V4(testbed.h1.ipv4)).expect("a connection");
    change(&testbed.node, "deny 8055 --reject --sever");
    assert!(!packets::carries_data(&mut earlier));
    for address in [IpAddr::V4(testbed.h1.ipv4), IpAddr::V6(testbed.h1.ipv6)] {
        assert_eq!(open(address).map(drop).map_err(|error| error.kind()), Err(ErrorKind::ConnectionRefused));
    }
}

#[test]
fn limit_counts_each_source_also_for_ssh_but_not_for_the_cluster() {
    let testbed = protected();
    let (node, hosts) = (&testbed.node, TestHosts::of(&testbed));
    change(node, "allow ssh,8055/tcp,6443/tcp --limit 3/h");
    let open = |port| packets::open(&testbed.x.namespace, IpAddr::V4(testbed.h1.ipv4), port);
    let mut admitted = [22, 22, 22, 8055, 8055, 8055].map(|port| open(port).expect("a connection"));
    hosts.check("used up", "x → h1:22 ✘, x → h1:8055 ✘, h2 → h1:22 ✔, h2 → h1:8055 ✔, x → h1/6:22 ✔");
    assert!(admitted.iter_mut().all(packets::carries_data));
    assert!((0..6).all(|_| open(6443).is_ok()));

    // The counts survive other changes.
    change(node, "allow 8056");
    hosts.check("another rule", "x → h1:22 ✘, x → h1:8055 ✘, x → h1:8056 ✔");
    change(node, "allow ssh,8055/tcp --limit 4/h");
    hosts.check("another limit", "x → h1:22 ✔, x → h1:8055 ✔");
    assert!(!node.log().contains("has changed"), "{}", node.log());
}

#[test]
fn rules_and_blocks_end_without_the_node_and_do_not_begin_again() {
    let mut testbed = protected();
    change(&testbed.node, "allow 8056");
    let hour = Hour::begin();
    for command in ["allow 8055 --for 1h", "deny 8056 --for 1h", "block 172.17.0.3 --for 1h"] {
        change(&testbed.node, command);
    }
    TestHosts::of(&testbed).check("in force", "x → h1:8055 ✔, x → h1:8056 ✘, h2 → h1:22 ✘");

    hour.pass_without_the_node(&mut testbed, "172.17.0.3");
    let ended = "x → h1:8055 ✘, x → h1:8056 ✔, h2 → h1:22 ✔, x → h1:8057 ✘";
    TestHosts::of(&testbed).check("ended", ended);

    Hour::boot(&testbed);
    TestHosts::of(&testbed).check("loaded again", ended);
}

/// The leader does not follow a jump of its clock, so these periods must really pass.
#[test]
fn leader_deletes_what_has_ended() {
    let testbed = protected();
    let node = &testbed.node;
    change(node, "allow 8056/tcp --limit 1/h");

    assert_has(&change(node, "allow 8056/tcp --limit 100/s --for 3s"), &["then at most 1/1h"]);
    for command in ["allow 8055 --for 3s", "deny 8057 --for 3s", "block 172.17.0.3 --for 3s"] {
        change(node, command);
    }

    let stored = || ctl(node, "get gnp -o yaml").success() + &ctl(node, "get gns").success();
    eventually_true("the objects to be deleted", || {
        let stored = stored();
        ["allow-8055", "deny-8057", "block-", "100/"].iter().all(|text| !stored.contains(text))
    });
    assert_eq!(stored().matches("appliance/limit").count(), 1);
}

#[test]
fn earlier_limit_returns_without_the_node() {
    let mut testbed = protected();
    let hour = Hour::begin();
    change(&testbed.node, "allow ssh,8055/tcp --limit 1/h");
    let rules = |testbed: &Testbed| {
        ctl(&testbed.node, "get gnp -o yaml").success().matches("appliance/limit").count()
    };
    assert_has(&change(&testbed.node, "allow ssh --for 1h"), &["Already allowed", "at most 1/1h"]);
    assert_has(&change(&testbed.node, "allow ssh,8055/tcp --limit 100/s --for 1h"), &["then at most 1/1h"]);
    assert!([22, 22, 22, 8055, 8055, 8055].into_iter().all(|port| testbed.reaches(port)));
    assert_eq!(rules(&testbed), 4);

    hour.pass_without_the_node(&mut testbed, "meta time");
    eventually_true("the earlier limit", || !testbed.reaches(22) && !testbed.reaches(8055));
    assert!(testbed.h2_reaches(8055), "the rule has not ended");

    testbed.node.run();
    change(&testbed.node, "allow ssh --no-limit");
    assert!(testbed.reaches(22));
}

#[test]
fn options_of_a_rule_are_annotations_and_are_checked() {
    let rule = |action: &str, annotation: &str| {
        policy("p", &format!("ingress: [{{action: {action}, metadata: {{annotations: {{{annotation}}}}}}}]"))
    };
    let testbed =
        Testbed::enforcing(&(BARE.to_owned() + &rule("Allow", "appliance/expires: '2026-01-01T00:00:00Z'")));
    assert!(!testbed.reaches(8055));
    testbed.node.apply(&rule("Allow", "appliance/expires: '2199-01-01T00:00:00Z'"));
    assert!(testbed.reaches(8055));
    for (action, annotation, expected) in [
        ("Allow", "appliance/reject: 'true'", "needs the action Deny"),
        ("Deny", "appliance/limit: 6/30s", "needs the action Allow"),
        ("Allow", "appliance/limit: fast", "for example 6/30s"),
        ("Allow", "appliance/expires: tomorrow", "must be a time with its zone"),
    ] {
        assert_has(
            &testbed.node.ctl_with(&["apply", "-f", "-"], &rule(action, annotation)).failure(),
            &[expected],
        );
    }
    let misspelt = testbed
        .node
        .ctl_with(&["apply", "-f", "-"], &rule("Allow", "appliance/expire: '2026-01-01T00:00:00Z'"));
    assert_has(&misspelt.err, &["appliance/expire"]);
}
