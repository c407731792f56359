//! Long lists, many policies and unusual names: the kernel must accept everything that the API accepts.

use std::net::UdpSocket;

use appliance_tests::eventually::TIMEOUT;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets;
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use serde_json::json;

#[test]
fn long_and_overlapping_lists_are_enforced() {
    let testbed = Testbed::enforcing(BARE);
    let hosts = TestHosts::of(&testbed);
    let check = |case: &str, rule: &str, expected: &str| {
        testbed.node.apply(&policy("p", &format!("ingress: [{{action: Allow, protocol: TCP, {rule}}}]")));
        hosts.check(case, expected);
    };
    let single: Vec<String> = (0..25).map(|number| format!("{}", 9000 + 7 * number)).collect();
    let ranges: Vec<String> =
        (0..24).map(|number| format!("\"{}:{}\"", 2000 + 20 * number, 2010 + 20 * number)).collect();
    let fifty = format!("{}, {}, \"8055:8056\"", single.join(", "), ranges.join(", "));
    check(
        "50 ports",
        &format!("destination: {{ports: [{fifty}]}}"),
        "x → h1:8055 ✔, x → h1/6:8056 ✔, x → h1:8057 ✘, x → h1/6:443 ✘",
    );
    check(
        "50 ports but these 50",
        &format!("destination: {{ports: [\"8055:8060\"], notPorts: [{fifty}]}}"),
        "x → h1:8055 ✘, x → h1/6:8056 ✘, x → h1:8057 ✔, x → h1/6:8060 ✔, x → h1:8061 ✘",
    );
    check(
        "ports that overlap",
        "destination: {ports: [8056, \"8055:8057\", \"8056:8060\", 8061], notPorts: [\"8056:8057\", 8057]}",
        "x → h1:8055 ✔, x → h1:8056 ✘, x → h1:8057 ✘, x → h1:8060 ✔, x → h1:8061 ✔, x → h1:443 ✘",
    );

    let others: Vec<String> = (0..255).map(|number| format!("10.{number}.0.0/16")).collect();
    let others = others.join(", ");
    check(
        "256 nets",
        &format!("source: {{nets: [{others}, 172.17.0.9/32]}}"),
        "x → h1:8055 ✔, h2 → h1:8055 ✘, x → h1/6:8055 ✘",
    );
    check(
        "but for 256 nets",
        &format!("source: {{notNets: [{others}, 172.17.0.9/32]}}"),
        "x → h1:8055 ✘, h2 → h1:8055 ✔, x → h1/6:8055 ✘",
    );
    check(
        "nets that overlap",
        "source: {nets: [172.17.0.0/24, 172.17.0.9/32, 172.16.0.0/12], notNets: [172.17.0.8/29, 172.17.0.8/30]}",
        "x → h1:8055 ✘, h2 → h1:8055 ✔",
    );
    check("all of IPv4", "source: {nets: [0.0.0.0/0]}", "x → h1:8055 ✔, x → h1/6:8055 ✘");
    check(
        "both halves of IPv6",
        "source: {nets: [\"::/1\", \"8000::/1\"]}",
        "x → h1:8055 ✘, x → h1/6:8055 ✔",
    );
    check("a net twice", "source: {nets: [172.17.0.9/32, 172.17.0.9/32]}", "x → h1:8055 ✔, h2 → h1:8055 ✘");
}

#[test]
#[ignore = "long: make test-all runs it"]
fn many_rules_and_policies_are_enforced() {
    let denials: Vec<String> = (0..999)
        .map(|number| format!("{{action: Deny, protocol: TCP, source: {{nets: [10.{}.{}.0/24]}}, destination: {{ports: [8055]}}}}", number / 250, number % 250))
        .collect();
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}",
        policy(
            "p",
            &format!(
                "ingress: [{}, {{action: Allow, protocol: TCP, destination: {{ports: [8055]}}}}]",
                denials.join(", ")
            )
        )
    ));
    let hosts = TestHosts::of(&testbed);
    hosts.check("1,000 rules", "x → h1:8055 ✔, x → h1/6:8055 ✔, x → h1:8056 ✘");
    testbed.node.delete("gnp", "p");

    // The policy with the highest number is first. Odd numbers allow, even numbers deny.
    let many: Vec<String> = (0..200)
        .map(|number| {
            let action = if number % 2 == 1 { "Allow" } else { "Deny" };
            policy(&format!("m{number}"), &format!("order: {}, ingress: [{{action: {action}, protocol: TCP, destination: {{ports: [8055]}}}}]", 200 - number))
        })
        .collect();
    testbed.node.apply(&many.concat());
    hosts.check("200 policies", "x → h1:8055 ✔, x → h1:8056 ✘");
    testbed.node.delete("gnp", "m199");
    hosts.check("199 policies", "x → h1:8055 ✘");
    testbed.node.delete("gnp", "m198");
    hosts.check("198 policies", "x → h1:8055 ✔");
}

#[test]
#[ignore = "long: make test-all runs it"]
fn many_selectors_share_a_large_set_under_a_memory_limit() {
    let block_list = |last: &str| {
        let others = (0..50_000).map(|number| format!("11.{}.{}.0/25", number / 256, number % 256));
        let nets: Vec<String> = others.chain([last, "fd11::/64"].map(str::to_owned)).collect();
        json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": {"name": "block"}, "spec": {"nets": nets}})
            .to_string()
    };
    let apps = |label: &str| {
        let rule = |number: u16| {
            let (selector, port) = (format!("{{selector: {label} != 'app{number}'}}"), 7_956 + number);
            format!("{{action: Deny, protocol: TCP, source: {selector}, destination: {{ports: [{port}]}}}}, ")
        };
        policy("apps", &format!("ingress: [{}{{action: Allow}}]", (0..100).map(rule).collect::<String>()))
    };
    let mut testbed = Testbed::enforcing(BARE);
    testbed.node.stop();
    testbed.node.set_wrapper(&["prlimit", "--data=536870912"]);
    testbed.node.run();
    let hosts = TestHosts::of(&testbed);
    let copies =
        || testbed.h1.namespace.shell("nft list table inet appliance").matches("11.100.100.0/25").count();
    testbed.node.apply(&block_list("172.17.0.9/32"));
    testbed.node.apply(&policy("apps", "ingress: [{action: Allow}]"));
    let impact = testbed.node.ctl_with(&["diff", "--impact", "-f", "-"], &apps("role"));
    let has_row = |port: u16| impact.out.contains(&format!("~ {port}/tcp "));
    assert!((7_956..=8_055).all(has_row) && !impact.out.contains("Unknown:"), "{impact:?}");

    testbed.node.apply(&apps("role"));
    hosts.check("100 selectors", "x → h1:8055 ✘, x → h1:8056 ✔, h2 → h1:8055 ✔, x → h1/6:8055 ✔");
    testbed.node.apply(&block_list("172.17.0.3/32"));
    hosts.check("another network", "x → h1:8055 ✔, h2 → h1:8055 ✘");
    assert_eq!(copies(), 1);

    let trial = ["apply", "-f", "-", "--confirm", "120s", "--detach"];
    let _ = testbed.node.ctl_with(&trial, &apps("team").replace("8055", "8056")).success();
    hosts.check("100 other selectors on trial", "h2 → h1:8055 ✔, h2 → h1:8056 ✘, x → h1:8056 ✔");
    assert_eq!(copies(), 1);
}

#[test]
fn names_of_maximum_length_are_enforced() {
    let rule = |action: &str| format!("{{action: {action}, protocol: TCP, destination: {{ports: [8055]}}}}");
    // The names differ only after the maximum length of a chain name, a comment and a log prefix.
    let long = |last: &str| format!("{}{last}", "p".repeat(120));
    let (first, second) = (long("a"), long("b"));
    let log_and = |action: &str| format!("ingress: [{}, {}]", rule("Log"), rule(action));
    let testbed = Testbed::enforcing(
        &[
            BARE,
            &object("FelixConfiguration", "name: default", "logPrefix: 'a\"b\\c;{}$(x)`%n%n%n%q'"),
            &policy(&first, &log_and("Allow")),
            &policy(&second, &log_and("Deny")),
        ]
        .concat(),
    );
    let hosts = TestHosts::of(&testbed);
    hosts.check("two long names", "x → h1:8055 ✔, x → h1:8056 ✘");
    testbed.node.apply(&[policy(&first, &log_and("Deny")), policy(&second, &log_and("Allow"))].concat());
    hosts.check("two long names, exchanged", "x → h1:8055 ✘");
    testbed.node.delete("gnp", &first);
    hosts.check("one long name", "x → h1:8055 ✔");

    let tier = "t".repeat(63);
    testbed.node.apply(
        &[
            object("Tier", &format!("name: {tier}"), "order: 1"),
            policy("in", &format!("tier: {tier}, {}", log_and("Deny"))),
        ]
        .concat(),
    );
    hosts.check("a long tier", "x → h1:8055 ✘");
    testbed.node.delete("gnp", "in");
    let endpoint = "e".repeat(200);
    testbed.node.delete("hep", "h1-eth0");
    testbed.node.apply(&BARE.replace("h1-eth0", &endpoint));
    hosts.check("a long endpoint", "x → h1:8055 ✔, x → h1:8056 ✘, x → h1:22 ✔");
}

#[test]
fn fragmented_datagrams_are_filtered() {
    let rule = "{action: Allow, protocol: UDP, destination: {ports: [8055]}}";
    let testbed = Testbed::enforcing(&format!("{BARE}{}", policy("p", &format!("ingress: [{rule}]"))));
    // Only the first fragment contains the port.
    let large = |port: u16, time_limit| {
        testbed.x.namespace.inside(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
            socket.set_read_timeout(Some(time_limit)).expect("a time limit");
            socket.send_to(&[b'?'; 8_000], (testbed.h1.ipv4, port)).expect("send");
            socket.recv(&mut [0; 512]).is_ok()
        })
    };
    assert!(large(8055, TIMEOUT), "fragments to the open port");
    assert!(!large(8056, packets::ATTEMPT), "fragments to a closed port");
    testbed.node.apply(&object("FelixConfiguration", "name: default", "ipv6Support: false"));
    TestHosts::of(&testbed)
        .check("ipv6Support: false", "x → h1/6:8056 ✔, h1 → x/6:8056 ✔, x → h1:8056 ✘, x → h1:8055/udp ✔");
}
