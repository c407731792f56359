//! Long lists are divided into parts in the kernel. Traces, drops and trials still name the rule.

use appliance_tests::eventually::eventually;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::testbed::object;

use crate::firewall::{change, ctl, protected};

/// Enough for parts of parts.
const ITEMS: u32 = 400;

/// A rule that matches no packet of the test. Neighbours have different keys.
fn other(number: u32) -> String {
    match number % 2 {
        0 => format!("{{action: Allow, protocol: TCP, destination: {{ports: [{}]}}}}", 10_000 + number),
        _ => format!("{{action: Deny, source: {{nets: [11.{}.{}.0/24]}}}}", number / 256, number % 256),
    }
}

fn policy(number: u32, rules: &str) -> String {
    object(
        "GlobalNetworkPolicy",
        &format!("name: p{number}"),
        &format!("order: {number}, ingress: [{rules}]"),
    )
}

/// These are the most nested chains that a node writes.
#[test]
fn limited_rule_of_a_long_policy_in_a_long_list_works_on_trial() {
    let bed = protected();

    bed.node.create_many(&(0..ITEMS).map(|number| policy(number, &other(number))).collect::<String>());
    let mut rules: Vec<String> = (ITEMS..2 * ITEMS).map(other).collect();
    rules[70] =
        "{action: Deny, protocol: TCP, source: {nets: [172.17.0.3/32]}, destination: {ports: [8055]}}"
            .to_owned();
    rules[90] = "{action: Allow, protocol: TCP, destination: {ports: [8055]}, metadata: {annotations: {appliance/limit: 9/30s}}}".to_owned();
    let _ = bed
        .node
        .ctl_with(&["apply", "-f", "-", "--confirm", "5m", "--detach"], &policy(200, &rules.join(", ")))
        .success();
    bed.node.wait_enforced();
    let table = bed.h1.namespace.shell("nft list table inet appliance");
    assert!(
        ["tier/default/input/part-2-", "gnp/p200/ingress/part-2-"].iter().all(|part| table.contains(part))
    );

    TestHosts::of(&bed)
        .check("on trial", "x → h1:8055 ✔, x → h1/6:8055 ✔, h2 → h1:8055 ✘, x → h1:8056 ✘, x → h1 ping ✔");
    eventually(
        "the rules",
        || ctl(&bed.node, "flows").out,
        |text| text.contains("policy p200, rule 71") && text.contains("policy p200, rule 91"),
    );
    change(&bed.node, "trial abort");
    TestHosts::of(&bed).check("aborted", "x → h1:8055 ✘");
}

#[test]
fn drops_name_a_rule_without_a_chain_of_its_own_also_after_its_part_was_written_again() {
    let bed = protected();

    let to_8055 =
        |action: &str| format!("{{action: {action}, protocol: TCP, destination: {{ports: [8055]}}}}");
    bed.node.create_many(&(0..2 * ITEMS).map(|number| policy(number, &other(number))).collect::<String>());
    bed.node.apply(&policy(300, &to_8055("Deny")));
    let table = bed.h1.namespace.shell("nft list table inet appliance");
    assert!(table.contains("ingress 0 gnp/p300") && !table.contains("chain gnp/p300/"));
    TestHosts::of(&bed).check("denied", "x → h1:8055 ✘");
    bed.node.apply(&(policy(299, &other(1_001)) + &policy(301, &to_8055("Allow"))));
    eventually("the rule", || ctl(&bed.node, "drops").out, |text| text.contains("policy p300, rule 1"));
    bed.node.apply(&policy(300, &other(300)));
    TestHosts::of(&bed).check("allowed", "x → h1:8055 ✔, x → h1:8056 ✘");
}

#[test]
fn staged_policy_in_a_long_list_counts_only_the_packets_that_reach_it() {
    let bed = protected();

    let to = |action: &str, port: u16| {
        format!("{{action: {action}, protocol: TCP, destination: {{ports: [{port}]}}}}")
    };
    let staged = |number, port| policy(number, &to("Deny", port)).replace("Global", "StagedGlobal");
    bed.node.create_many(&(0..ITEMS).map(|number| policy(number, &other(number))).collect::<String>());
    bed.node.apply(
        &[
            policy(100, &to("Allow", 8055)),
            staged(200, 8055),
            staged(201, 8056),
            policy(300, &to("Allow", 8056)),
        ]
        .concat(),
    );
    assert!(bed.h1.namespace.shell("nft list table inet appliance").contains("input/staged/part-2-"));
    TestHosts::of(&bed).check("staged", "x → h1:8055 ✔, x → h1:8056 ✔");
    let packets = || {
        let report = bed.node.object("nodereport", "h1");
        [0, 1].map(|at| report["status"]["staged"][at]["packets"].as_u64().unwrap_or(0))
    };
    assert_eq!(eventually("the counts", packets, |[_, reached]| *reached > 0)[0], 0);
}

#[test]
fn flows_name_the_rule_of_an_endpoint_whose_policies_the_report_does_not_list() {
    let bed = protected();

    // The report names 25,000 policies, and these endpoints come first.
    let endpoint = |number| {
        object("HostEndpoint", &format!("name: a{number}"), &format!("node: h1, interfaceName: v{number}"))
    };
    let own = "{action: Allow, protocol: TCP, destination: {ports: [8055]}}";
    let own = policy(ITEMS, own).replace("order:", "selector: has(appliance/protected), order:");
    let objects = (0..63).map(endpoint).chain((0..ITEMS).map(|number| policy(number, &other(number))));
    bed.node.create_many(&objects.chain([own]).collect::<String>());
    let endpoints = bed.node.current_report()["status"]["endpoints"].clone();
    assert!(endpoints[63]["unlistedPolicies"].as_u64() > Some(ITEMS.into()), "{:#}", endpoints[63]);
    TestHosts::of(&bed).check("allowed", "x → h1:8055 ✔");
    eventually("the rule", || ctl(&bed.node, "flows").out, |text| text.contains("policy p400, rule 1"));
}
