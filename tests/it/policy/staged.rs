//! Staged policies change no verdict, but the node counts what they would deny. Its report also has the settings in use.

use appliance_tests::eventually::eventually;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::testbed::{ALLOWING, Testbed, object, policy};

#[test]
fn node_reports_what_staged_policies_would_deny() {
    let testbed = Testbed::enforcing(ALLOWING);
    let hosts = TestHosts::of(&testbed);
    let rule = |action: &str, port: u16| {
        format!("{{action: {action}, protocol: TCP, destination: {{ports: [{port}]}}}}")
    };
    let staged = |name: &str, rules: &str| {
        policy(name, &format!("ingress: [{rules}]")).replace("GlobalNet", "StagedGlobalNet")
    };
    testbed.node.apply(
        &[
            policy("p", &format!("ingress: [{}, {{action: Allow}}]", rule("Deny", 8056))),
            // It would replace the policy above.
            staged("p", &format!("{}, {{action: Pass}}", rule("Deny", 8055))),
            staged("unused", &rule("Deny", 8061)),
            object(
                "FelixConfiguration",
                "name: default",
                "logPrefix: all, defaultEndpointToHostAction: Return",
            ),
            object("FelixConfiguration", "name: node.h1", "logPrefix: one"),
        ]
        .concat(),
    );
    hosts.check("staged", "x → h1:8055 ✔, x → h1/6:8055 ✔, x → h1:8056 ✘, x → h1:443 ✔, h1 → x:8055 ✔");

    let report = eventually(
        "two denied connections",
        || testbed.node.report(),
        |report| report["status"]["staged"][0]["packets"] == 2,
    );
    let staged = &report["status"]["staged"];
    assert_eq!((&staged[0]["name"], &staged[1]["name"]), (&"p".into(), &"unused".into()), "{staged:#}");
    assert_eq!(staged[1]["packets"], 0, "{staged:#}");
    let described = testbed.node.ctl(&["describe", "stagedglobalnetworkpolicy", "p"]).success();
    assert!(described.ends_with("Would deny:\n  NODE   PACKETS\n  h1     2\n"), "{described}");

    let settings = report["status"]["settings"].as_array().expect("the settings");
    for (name, value, source) in [
        ("logPrefix", "one", "node.h1"),
        ("defaultEndpointToHostAction", "Return", "default"),
        ("nftablesFilterDenyAction", "Drop", ""),
    ] {
        let setting = settings.iter().find(|setting| setting["name"] == name).expect(name);
        assert_eq!((&setting["value"], setting["source"].as_str().unwrap_or("")), (&value.into(), source));
    }
}

/// The kernel allows 16 nested chains.
#[test]
fn staged_policy_after_many_tiers_closes_nothing_and_counts_the_packets_that_reach_it() {
    let testbed = Testbed::enforcing(ALLOWING);
    let in_tier = |tier: u16, rules: &[(&str, u16)]| {
        let rules = rules.iter().map(|(action, port)| {
            format!("{{action: {action}, protocol: TCP, destination: {{ports: [{port}]}}}}")
        });
        let default = if tier == 10 { "Deny" } else { "Pass" };
        let spec = format!("tier: t{tier}, ingress: [{}]", Vec::from_iter(rules).join(", "));
        object("Tier", &format!("name: t{tier}"), &format!("order: {tier}, defaultAction: {default}"))
            + &object("GlobalNetworkPolicy", &format!("name: t{tier}.p"), &spec)
    };
    let mut objects: String = (0..20)
        .map(|tier| match tier {
            5 => in_tier(tier, &[("Allow", 8056)]),
            _ => in_tier(tier, &[("Pass", 8055)]),
        })
        .collect();
    objects += &object("StagedGlobalNetworkPolicy", "name: last", "ingress: [{action: Deny, protocol: TCP}]");
    testbed.node.create_many(&objects);
    TestHosts::of(&testbed).check("many tiers", "x → h1:8056 ✔, x → h1:443 ✘, x → h1:8055 ✔");

    let packets = || testbed.node.report()["status"]["staged"][0]["packets"].as_u64().unwrap_or(0);
    assert_eq!(eventually("a count", packets, |packets| *packets > 0), 1);
}

#[test]
fn staged_policy_in_a_long_last_tier_counts_only_undecided_packets_in_each_stage() {
    for class in ["", "preDNAT: true, applyOnForward: true, ", "doNotTrack: true, applyOnForward: true, "] {
        let testbed = Testbed::enforcing(ALLOWING);
        let policy = |kind: &str, tier: u16, action: &str, port: u16| {
            let rule = format!("{{action: {action}, protocol: TCP, destination: {{ports: [{port}]}}}}");
            let spec = format!("{class}tier: t{tier}, ingress: [{rule}]");
            object(&format!("{kind}GlobalNetworkPolicy"), &format!("name: t{tier}.p{port}"), &spec)
        };
        let tier = |tier| {
            object("Tier", &format!("name: t{tier}"), &format!("order: {tier}, defaultAction: Pass"))
                + &policy("", tier, "Pass", 8_000)
        };
        let long = |tier| (10_000..10_040).map(move |port| policy("", tier, "Deny", port));
        let mut objects: String = (0..20).map(tier).chain(long(5)).chain(long(19)).collect();
        objects += &(policy("", 5, "Pass", 8055) + &policy("", 5, "Deny", 8056));
        objects.extend([8055, 8056].map(|port| policy("Staged", 19, "Deny", port)));
        testbed.node.create_many(&objects);
        TestHosts::of(&testbed).check(class, "x → h1:8056 ✘, x → h1:8055 ✔, x → h1:443 ✔");

        let packets = || {
            let report = testbed.node.report();
            [0, 1].map(|at| report["status"]["staged"][at]["packets"].as_u64())
        };
        assert_eq!(eventually("a count", packets, |[passed, _]| *passed > Some(0))[1], Some(0), "{class}");
    }
}
