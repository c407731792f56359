//! Rules, tiers and profiles: which rule decides, and why others do not match.

use appliance_resources::ReportedAddresses;

use super::*;

#[test]
fn trace_has_all_rules_up_to_the_one_that_decides() {
    let evaluator = evaluator(&format!(
        "{ENDPOINTS}
        Tier | name: security | order: 10
        GlobalNetworkPolicy | name: block | tier: security, ingress: [{{action: Deny, source: {{nets: [10.9.0.0/16]}}}}, {{action: Log}}, {{action: Pass}}]
        GlobalNetworkPolicy | name: web | order: 1, ingress: [{{action: Allow, protocol: UDP}}, {{action: Allow, protocol: TCP, destination: {{ports: [443]}}}}]
        GlobalNetworkPolicy | name: late | order: 2, ingress: [{{action: Deny}}]
        GlobalNetworkPolicy | name: other | selector: at == 'eth1', ingress: [{{action: Deny}}]"
    ));
    check_trace(
        &evaluator,
        "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443",
        "
        untracked-ingress h1-eth0: Allow, Undecided
        pre-dnat h1-eth0: Allow, Undecided
        input h1-eth0: Allow, Rule
          security/block 0 differs in source.nets
          security/block 1 Log
          security/block 2 Pass
          default/web 0 differs in protocol
          default/web 1 Allow",
    );
}

#[test]
fn last_stage_with_a_reason_has_decided() {
    let evaluator = evaluator(&format!(
        "{ENDPOINTS}
        GlobalNetworkPolicy | name: p | selector: at == 'eth0', applyOnForward: true, ingress: [{{action: Allow}}]"
    ));
    let decided_by = |text: &str| {
        let evaluation = evaluator.evaluate(&packet(text));
        let last = evaluation.decided_by()?;
        let rule = last.steps.last().filter(|_| last.reason == crate::evaluator::Reason::Rule)?;
        Some((last.stage.info().name, rule.policy.name.clone()))
    };
    let forwarded = decided_by("eth0 > eth1: 6 10.0.0.9:1000 > 10.0.1.9:443");
    assert_eq!(forwarded, Some(("forward-ingress", "p".to_owned())));
    assert_eq!(decided_by("eth1 > eth0: 6 10.0.1.9:1000 > 10.0.0.9:443"), None, "no policy applies");
}

#[test]
fn each_condition_is_named_when_it_differs() {
    for (rule, field) in [
        ("ipVersion: 6", "ipVersion"),
        ("protocol: ICMPv6", "ipVersion"),
        ("source: {nets: ['fd00::/8']}", "ipVersion"),
        ("protocol: UDP", "protocol"),
        ("notProtocol: 6", "notProtocol"),
        ("source: {nets: [10.1.0.0/16]}", "source.nets"),
        ("source: {notNets: [10.0.0.0/8]}", "source.notNets"),
        ("source: {selector: all()}", "source.selector"),
        ("destination: {notSelector: role == 'db'}", "destination.notSelector"),
        ("protocol: TCP, destination: {ports: ['1:442', '444:500']}", "destination.ports"),
        ("protocol: TCP, source: {notPorts: ['900:1000']}", "source.notPorts"),
        ("destination: {ports: [dns]}", "destination.ports"),
    ] {
        let evaluator = evaluator(&format!(
            "{ENDPOINTS}
            GlobalNetworkSet | name: db, labels: {{role: db}} | nets: [10.0.0.1]
            GlobalNetworkPolicy | name: p | ingress: [{{action: Allow, {rule}}}]"
        ));
        let evaluation = evaluator.evaluate(&packet("eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443"));
        let found = evaluation.decided_by().unwrap().steps[0].rule.unwrap().mismatch.unwrap();
        assert_eq!(found.to_string(), field, "{rule}");
    }
}

#[test]
fn icmp_rules_compare_type_and_code() {
    for (rule, messages) in [
        ("icmp: {type: 8}", [true, true, false]),
        ("icmp: {type: 8, code: 0}", [true, false, false]),
        ("notICMP: {type: 8}", [false, false, true]),
        ("notICMP: {type: 8, code: 0}", [false, true, true]),
    ] {
        for protocol in ["ICMP", "1"] {
            let evaluator = evaluator(&format!(
                "{ENDPOINTS}
                GlobalNetworkPolicy | name: p | ingress: [{{action: Allow, protocol: {protocol}, {rule}}}]"
            ));
            let passes = ["8/0", "8/1", "13/0"].map(|message| {
                let packet = packet(&format!("eth0 > host: 1 10.0.0.9 > 10.0.0.1 {message}"));
                evaluator.evaluate(&packet).verdict == Verdict::Allow
            });
            assert_eq!(passes, messages, "{protocol} {rule}");
        }
    }
}

#[test]
fn tier_without_a_match_denies_unless_its_action_is_pass() {
    let policies = "
        Tier | name: security | order: 10, defaultAction: ACTION
        GlobalNetworkPolicy | name: a | tier: security, types: [Ingress]
        GlobalNetworkPolicy | name: b | ingress: [{action: Allow}]";
    let new = |action| evaluator(&format!("{ENDPOINTS}{}", policies.replace("ACTION", action)));
    let packet = "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443";
    check(&new("Deny"), packet, "input Deny TierDefault { tier: \"security\", action: Deny }");
    check(&new("Pass"), packet, "input Allow Rule");
}

#[test]
fn policy_in_a_missing_tier_is_last_and_denies() {
    let evaluator = evaluator(&format!(
        "{ENDPOINTS}
        Tier | name: late | order: 1e300, defaultAction: Pass
        GlobalNetworkPolicy | name: a | tier: missing, ingress: [{{action: Allow, protocol: UDP}}]
        GlobalNetworkPolicy | name: b | tier: late, ingress: [{{action: Deny, protocol: SCTP}}]"
    ));
    check_trace(
        &evaluator,
        "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443",
        "
        untracked-ingress h1-eth0: Allow, Undecided
        pre-dnat h1-eth0: Allow, Undecided
        input h1-eth0: Deny, TierDefault { tier: \"missing\", action: Deny }
          late/b 0 differs in protocol
          missing/a 0 differs in protocol",
    );
}

#[test]
fn missing_profile_denies_at_its_place() {
    let endpoint = |profiles: &str| {
        evaluator(&format!(
            "Profile | name: web | ingress: [{{action: Allow, protocol: TCP, destination: {{ports: [443]}}}}]
            HostEndpoint | name: h1-eth0 | node: h1, interfaceName: eth0, profiles: [{profiles}]"
        ))
    };
    let (https, http) =
        ("eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443", "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:80");
    check(&endpoint("web, missing"), https, "input Allow Rule");
    check(&endpoint("web, missing"), http, "input Deny MissingProfile(\"missing\")");
    check(&endpoint("missing, web"), https, "input Deny MissingProfile(\"missing\")");
    check(&endpoint("web"), http, "input Deny NothingAllows");
    check(&endpoint("web, projectcalico-default-allow"), http, "input Allow Rule");
}

#[test]
fn staged_policies_change_no_verdict() {
    let evaluator = evaluator(
        "HostEndpoint | name: h1-eth0 | node: h1, interfaceName: eth0, profiles: [projectcalico-default-allow]
        StagedGlobalNetworkPolicy | name: p | ingress: [{action: Deny}]",
    );
    check(&evaluator, "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443", "input Allow Rule");
}

#[test]
fn selectors_find_the_addresses_that_hosts_report() {
    let mut objects = objects(&format!(
        "{ENDPOINTS}
        HostEndpoint | name: h2-eth0, labels: {{role: client}} | node: h2, interfaceName: eth0
        GlobalNetworkPolicy | name: p | selector: at == 'eth0', ingress: [{{action: Allow, source: {{selector: role == 'client'}}}}]"
    ));
    let from_client = "eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:443";
    check(
        &Evaluator::new(host(), &objects),
        from_client,
        "input Deny TierDefault { tier: \"default\", action: Deny }",
    );
    let reported: ReportedAddresses =
        serde_json::from_value(serde_json::json!({"h2": {"eth0": ["10.0.0.9"]}})).expect("addresses");
    objects.iter_mut().for_each(|object| reported.complete(object));
    check(&Evaluator::new(host(), &objects), from_client, "input Allow Rule");
}
