//! Traces and PolicyTests for the NAT of other programs: several targets, a changed source, and rules that are not known.

use appliance_resources::network::{MAIN_TABLE, Route, RouteKind};
use appliance_resources::rule::verdict::Verdict;
use serde_json::{Value, json};

use super::network_tests::host;
use super::*;
use crate::evaluator::tests::objects;
use crate::policy_tests;

const STRANGER: &str = "198.51.100.7";

/// Two nodes of Kubernetes. `a` has these fields in its description, and both allow all that the rules `denied` do not name.
fn cluster(of_a: &Value, denied: &[&str], tests: &str) -> PreparedPolicy {
    let mut a = host("a", "eth0=10.0.0.1/24 cni0=10.42.1.1/24");
    let interfaces = vec!["eth0".to_owned()];
    let to_b =
        Route { table: MAIN_TABLE, to: "10.42.2.0/24".parse().unwrap(), interfaces, kind: RouteKind::Usual };
    a.network.routing.routes.insert(0, to_b);

    let HostNetwork { nat, output_nat, source_nat, .. } = serde_json::from_value(of_a.clone()).unwrap();
    a.network = HostNetwork { nat, output_nat, source_nat, ..a.network };

    let mut members = vec![a, host("b", "eth0=10.0.0.2/24 cni0=10.42.2.1/24")];
    for bridge in members.iter_mut().filter_map(|member| member.network.interfaces.get_mut("cni0")) {
        bridge.kind = "bridge".to_owned();
    }

    let reported: BTreeMap<_, _> =
        members.iter().map(|member| (&member.name, member.network.addresses())).collect();
    let reported = serde_json::from_value(json!(reported)).unwrap();

    let denied = String::from_iter(denied.iter().map(|rule| format!("{{action: Deny, {rule}}}, ")));
    let policy = format!(
        "HostEndpoint | name: a-all | node: a, interfaceName: '*'
         HostEndpoint | name: b-all | node: b, interfaceName: '*'
         GlobalNetworkPolicy | name: p | applyOnForward: true, ingress: [{denied}{{action: Allow}}], egress: [{{action: Allow}}]{tests}"
    );
    PreparedPolicy::new(objects(&policy), &reported, members)
}

/// The NodePort 30080 has one pod on each node, and marks its connections.
fn node_port() -> Value {
    let pod = |address, interface| json!({"address": address, "port": 80, "interface": interface});
    json!({
        "table": "ip nat",
        "conditions": ["local", {"ports": [[30080, 30080]]}],
        "target": pod("10.42.1.5", "cni0"),
        "otherTargets": [pod("10.42.2.5", "eth0")],
        "marks": [{"keep": 0, "flip": 1}],
    })
}

fn masquerading(condition: &Value) -> Value {
    json!([{"table": "ip nat", "conditions": [condition], "target": "masquerade"}])
}

fn policy_test(port: u16, expect: &str) -> String {
    format!(
        "\nPolicyTest | name: t | cases: [{{from: {{nets: [{STRANGER}/32]}}, to: {{nets: [10.0.0.1/32]}}, protocol: TCP, ports: [{port}], \
         expect: {expect}}}]"
    )
}

fn ask(policy: &PreparedPolicy, from: &str, to: &str) -> Answer {
    policy.answer(&Question::new(from, to).unwrap()).unwrap()
}

fn choices(answer: &Answer) -> Vec<(&str, Verdict)> {
    answer.choices.iter().map(|choice| (choice.dnat.as_deref().unwrap_or_default(), choice.verdict)).collect()
}

#[test]
fn service_is_allowed_only_if_all_its_pods_are() {
    let of_a = json!({"nat": [node_port()]});

    let answer = ask(&cluster(&of_a, &[], ""), STRANGER, "10.0.0.1:30080");
    assert_eq!(answer.verdict, Some(Verdict::Allow));
    assert_eq!(
        answer.notes[0],
        "a sends each connection to one of 2 targets (DNAT in table ip nat): 10.42.1.5:80, 10.42.2.5:80"
    );

    let denied = ["destination: {nets: [10.42.2.5/32]}"];
    let answer = ask(&cluster(&of_a, &denied, ""), STRANGER, "10.0.0.1:30080");
    assert_eq!(answer.verdict, None);
    assert_eq!(choices(&answer), [("10.42.1.5:80", Verdict::Allow), ("10.42.2.5:80", Verdict::Deny)]);

    for expect in ["Allow", "Deny"] {
        let reports =
            policy_tests::run(&cluster(&of_a, &denied, &policy_test(30080, expect)), &|| true).unwrap();
        assert!(reports[0].message.ends_with("depends on the target that NAT chooses"), "{reports:?}");
    }
}

#[test]
fn connection_of_a_host_to_a_pod_meets_the_node_of_that_pod() {
    let denied = ["source: {nets: [10.0.0.1/32]}, destination: {nets: [10.42.2.5/32]}"];
    let policy = cluster(&json!({}), &denied, "");

    assert_eq!(ask(&policy, "10.0.0.1", "10.42.2.5:80").verdict, Some(Verdict::Deny));
    assert_eq!(ask(&policy, "10.0.0.1", "10.42.2.6:80").verdict, Some(Verdict::Allow));
}

#[test]
fn own_connections_meet_the_rules_for_output() {
    let denied = ["destination: {nets: [10.42.2.5/32]}"];
    let answer =
        ask(&cluster(&json!({"outputNat": [node_port()]}), &denied, ""), "10.0.0.1", "10.0.0.1:30080");

    assert_eq!(choices(&answer), [("10.42.1.5:80", Verdict::Allow), ("10.42.2.5:80", Verdict::Deny)]);
}

#[test]
fn second_host_sees_the_masqueraded_source() {
    let denied = ["source: {nets: [10.0.0.1/32]}"];

    let of_pods = json!({"sourceNat": masquerading(&json!({"packet": {"source": ["10.42.0.0/16"]}}))});
    let answer = ask(&cluster(&of_pods, &denied, ""), "10.42.1.5", "10.0.0.2:9100");
    assert_eq!(answer.verdict, Some(Verdict::Deny));
    assert!(
        answer.notes.iter().any(|note| note.ends_with("so 10.0.0.2 sees 10.0.0.1 as the client")),
        "{answer:?}"
    );

    let of_marked =
        json!({"nat": [node_port()], "sourceNat": masquerading(&json!({"mark": {"mask": 1, "value": 1}}))});
    let policy = cluster(&of_marked, &denied, "");
    let answer = ask(&policy, STRANGER, "10.0.0.1:30080");
    assert_eq!(choices(&answer), [("10.42.1.5:80", Verdict::Allow), ("10.42.2.5:80", Verdict::Deny)]);
    assert_eq!(ask(&policy, "10.42.1.5", "10.0.0.2:9100").verdict, Some(Verdict::Allow));
}

#[test]
fn only_packets_that_can_reach_an_unknown_rule_are_uncertain() {
    let unknown =
        json!({"table": "ip nat", "conditions": [{"ports": [[7030, 7030]]}, "unknown"], "target": null});
    let of_a = json!({"nat": [unknown], "sourceNat": masquerading(&json!("unknown"))});
    let policy = cluster(&of_a, &[], "");

    for (from, to, is_uncertain) in [
        (STRANGER, "10.0.0.1:7030", true),
        (STRANGER, "10.0.0.1:7031", false),
        (STRANGER, "10.0.0.2:7030", false),
        ("10.42.1.5", "10.0.0.2:80", true),
        // No later host sees the source, or masquerading would not change it.
        ("10.42.1.5", "198.51.100.7:80", false),
        ("10.0.0.1", "10.0.0.2:80", false),
    ] {
        let answer = ask(&policy, from, to);
        assert_eq!(
            (answer.verdict, answer.is_uncertain),
            (Some(Verdict::Allow), is_uncertain),
            "{from} to {to}"
        );
        let has_note = answer.remarks.iter().any(|remark| remark.kind == NoteKind::UnknownNat);
        assert_eq!(has_note, is_uncertain, "{from} to {to}");
    }

    for (port, count) in [(7030, 1), (7031, 0)] {
        let policy = cluster(&of_a, &[], &policy_test(port, "Allow"));
        assert_eq!(policy_tests::nat_warnings(&policy, &|| true).len(), count, "{port}");
    }
}

#[test]
fn rules_of_the_host_replace_an_outline_for_their_port() {
    let outline = json!({"table": "ip nat", "conditions": [{"ports": [[30000, 32767]]}], "target": null, "isOutline": true});
    let stored = cluster(&json!({"nat": [outline]}), &[], "");
    let question = Question::new(STRANGER, "10.0.0.1:30080").unwrap();
    assert_eq!(Vec::from_iter(stored.hosts_with_outlines(&question)), ["a"]);

    let present = serde_json::from_value(json!({"nat": [node_port()]})).unwrap();
    let policy = stored.with_port_rules(30080, &[("a".to_owned(), PortRules::new(&present, 30080))].into());

    let answer = policy.answer(&question).unwrap();
    assert!(!answer.is_uncertain && answer.notes[0].contains("one of 2 targets"), "{answer:?}");
    assert!(ask(&policy, STRANGER, "10.0.0.1:30081").is_uncertain);
}

#[test]
fn restricted_host_cannot_claim_another_source_or_destination() {
    let snat = json!([{"table": "ip nat", "conditions": [], "target": {"address": "192.0.2.1"}}]);
    let dnat = json!([{"table": "ip nat", "conditions": [], "target": {"address": "192.0.2.2", "interface": "eth0"}}]);

    for claim in [json!({"sourceNat": snat}), json!({"outputNat": dnat})] {
        let last_packet = |is_restricted| {
            let mut a = Member { is_restricted, ..host("a", "eth0=10.0.0.1/24") };
            let HostNetwork { output_nat, source_nat, .. } = serde_json::from_value(claim.clone()).unwrap();
            a.network = HostNetwork { output_nat, source_nat, ..a.network };

            let policy = PreparedPolicy::new(
                Vec::new(),
                &ReportedAddresses::default(),
                vec![a, host("b", "eth0=10.0.0.2/24")],
            );
            let last =
                policy.ways(&Question::new("10.0.0.1", "10.0.0.2:80").unwrap()).remove(0).pop().unwrap();
            format!("{} at {}", last.packet.source.ip(), last.host)
        };

        assert_ne!(last_packet(false), "10.0.0.1 at b", "{claim}");
        assert_eq!(last_packet(true), "10.0.0.1 at b", "{claim}");
    }
}
