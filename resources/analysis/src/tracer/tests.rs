//! The cases of a question: which hosts and interfaces it concerns, and what the answer says.

use std::fmt::Write as _;

use serde_json::json;

use super::*;
use crate::evaluator::tests::objects;

/// Two hosts with a policy each, and one without.
const HOSTS: &str = "
    HostEndpoint | name: host1-eth0, labels: {role: web} | node: host1, interfaceName: eth0, expectedIPs: [10.0.0.1]
    HostEndpoint | name: host2-eth0, labels: {role: db} | node: host2, interfaceName: eth0, expectedIPs: [10.0.0.2]
    GlobalNetworkPolicy | name: allow-ssh | order: 1, selector: role == 'web', ingress: [{action: Allow, protocol: TCP, destination: {ports: [2222]}}]
    GlobalNetworkPolicy | name: web | order: 2, selector: role == 'web', ingress: [{action: Allow, protocol: TCP, source: {nets: [10.0.0.2/32]}, destination: {ports: [443]}}, {action: Deny, protocol: TCP}]
    GlobalNetworkPolicy | name: db | selector: role == 'db', egress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}]";

const NO_ANSWER: &str = "none
    no host is known to have one of these addresses; if one has, add it to expectedIPs
    if a host forwards the packet or gets it through NAT, name that host with --via or --to";

pub(super) fn member(name: &str, address: &str) -> Member {
    let addresses = [address.parse().expect("an address")].into();
    Member { name: name.to_owned(), addresses, ..Member::default() }
}

fn policy(text: &str) -> PreparedPolicy {
    let reported = json!({"host4": {"eth0": ["10.0.0.4"], "eth1": ["10.0.1.4"]}});
    let members =
        [("host1", "10.0.0.1"), ("host2", "10.0.0.2"), ("host3", "10.0.0.3"), ("host4", "10.0.0.4")];
    let members = members.map(|(name, address)| member(name, address)).into();
    PreparedPolicy::new(objects(text), &serde_json::from_value(reported).expect("addresses"), members)
}

/// A question in the notation of the command line: `FROM > TO`, and then names with their values.
fn question(text: &str) -> Question {
    let (ends, options) = text.split_once(" | ").unwrap_or((text, ""));
    let (from, to) = ends.split_once(" > ").expect("two ends");
    let mut question = Question::new(from, to).expect("a question");
    for option in options.split(' ').filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').expect("a value");
        match name {
            "interface" => question.interface = Some(value.to_owned()),
            "out" => question.out_interface = Some(value.to_owned()),
            "via" => question.via = Some(value.to_owned()),
            "dnat" => question.translated_to = Some(value.parse().expect("an address and a port")),
            _ => panic!("{name}"),
        }
    }
    question
}

/// The verdict, then a line for each endpoint with its last step, each choice and each note.
fn check(policy: &PreparedPolicy, text: &str, expected: &str) {
    let mut found = String::new();
    match policy.answer(&question(text)) {
        Err(error) => writeln!(found, "{error}").expect("a text"),
        Ok(answer) => {
            writeln!(found, "{}", answer.verdict.map_or("none".to_owned(), |verdict| format!("{verdict:?}")))
                .expect("a text");
            for half in &answer.halves {
                let last = half.steps.last().expect("a step");
                let decided = subject(last);
                let rule = last.rule.map(|rule| format!(" {rule}")).unwrap_or_default();
                let reply = if half.reply { " reply" } else { "" };
                writeln!(
                    found,
                    "{} {} {:?}{reply}: {:?} by {decided}{rule}",
                    half.node, half.interface, half.direction, half.verdict
                )
                .expect("a text");
            }
            for Choice { from, to, via: _, dnat: _, interface, out_interface, verdict } in &answer.choices {
                let interfaces =
                    [interface, out_interface].map(|name| name.as_deref().unwrap_or("-")).join(" ");
                writeln!(found, "{from} > {to} {interfaces}: {verdict:?}").expect("a text");
            }
            for note in answer.notes.iter().filter(|note| !note.starts_with("not evaluated")) {
                writeln!(found, "{}", note.split(':').next().unwrap_or_default()).expect("a text");
            }
        }
    }
    let expected: Vec<&str> = expected.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert_eq!(found.lines().collect::<Vec<_>>(), expected, "{text}\n{found}");
}

/// The name of the policy or of the check.
fn subject(step: &super::Step) -> String {
    match &step.policy {
        Some(policy) => policy.name.clone(),
        None => step.check.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

#[test]
fn receiving_host_decides_about_an_address_outside() {
    let policy = policy(HOSTS);
    check(
        &policy,
        "10.0.0.5 > host1:443/tcp",
        "Deny
        host1 eth0 Ingress: Deny by web 2",
    );
    check(
        &policy,
        "10.0.0.5 > hep/host1-eth0:2222/tcp",
        "Allow
        host1 eth0 Ingress: Allow by allow-ssh 1",
    );
    check(
        &policy,
        "10.0.0.5 > 10.0.0.1:22/tcp",
        "Allow
        host1 eth0 Ingress: Allow by failsafe",
    );
    check(
        &policy,
        "10.0.0.5 > host1/icmp:8",
        "Deny
        host1 eth0 Ingress: Deny by end of tier",
    );
}

#[test]
fn both_hosts_must_allow_the_connection() {
    let policy = policy(HOSTS);
    check(
        &policy,
        "host2 > host1:443/tcp",
        "Allow
        host2 eth0 Egress: Allow by db 1
        host1 eth0 Ingress: Allow by web 1",
    );
    check(
        &policy,
        "host2 > host1:2222/tcp",
        "Deny
        host2 eth0 Egress: Deny by end of tier
        host1 eth0 Ingress: Allow by allow-ssh 1",
    );
}

#[test]
fn connection_without_a_known_host_is_allowed_only_if_there_is_no_policy() {
    check(&policy(HOSTS), "10.0.0.5 > 10.0.0.9:443/tcp", NO_ANSWER);
    check(
        &policy(""),
        "10.0.0.5 > 10.0.0.9:443/tcp",
        "Allow
        no protected host is on the way
        no host is known to have one of these addresses; if one has, add it to expectedIPs",
    );
}

#[test]
fn connection_without_a_policed_end_is_allowed() {
    let policy = policy(HOSTS);
    check(
        &policy,
        "10.0.0.5 > host3:443/tcp",
        "Allow
        no protected host is on the way",
    );
}

#[test]
fn steps_name_everything_that_was_considered() {
    let answer = policy(HOSTS).answer(&question("10.0.0.5 > host1:443/tcp")).expect("an answer");
    let steps: Vec<String> = answer.halves[0]
        .steps
        .iter()
        .map(|step| {
            let name = subject(step);
            format!("{} {name} {:?} {:?} {}", step.stage, step.rule, step.action, step.message)
        })
        .collect();
    assert_eq!(
        steps,
        [
            "input failsafe None None ",
            "input allow-ssh None None differs in destination.ports",
            "input web Some(2) Some(Deny) ",
        ]
    );
}

#[test]
fn several_addresses_need_a_choice_only_if_the_verdict_differs() {
    let reported = "
        HostEndpoint | name: front, labels: {at: front} | node: host4, interfaceName: eth0
        HostEndpoint | name: back, labels: {at: back} | node: host4, interfaceName: eth1
        GlobalNetworkPolicy | name: p | ingress: [{action: Allow, protocol: TCP, destination: {ports: [80]}}]
        GlobalNetworkPolicy | name: q | selector: at == 'back', ingress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}]";
    let policy = policy(reported);
    check(
        &policy,
        "10.0.0.5 > host4:80/tcp",
        "Allow
        host4 eth0 Ingress: Allow by p 1",
    );
    check(
        &policy,
        "10.0.0.5 > host4:443/tcp",
        "none
        10.0.0.5 > 10.0.0.4:443/tcp eth0 -: Deny
        10.0.0.5 > 10.0.1.4:443/tcp eth1 -: Allow",
    );
    check(
        &policy,
        "10.0.0.5 > 10.0.0.4:443/tcp",
        "Deny
        host4 eth0 Ingress: Deny by end of tier",
    );
    check(
        &policy,
        "10.0.0.5 > 10.0.0.4:443/tcp | interface=eth1",
        "Allow
        host4 eth1 Ingress: Allow by q 1",
    );
}

#[test]
fn misspelled_interface_is_refused() {
    let expected = "interface: no endpoint has the interface \"eht0\"; '*' is one without an endpoint";
    check(&policy(HOSTS), "10.0.0.5 > host1:443/tcp | interface=eht0", expected);
    let of_other_host =
        "interface: no endpoint of host1 has the interface \"eth1\"; '*' is one without an endpoint";
    check(&policy(HOSTS), "10.0.0.5 > host1:443/tcp | interface=eth1", of_other_host);
    check(
        &policy(HOSTS),
        "10.0.0.5 > host1:443/tcp | interface=*",
        "Allow
        no protected host is on the way",
    );
}

#[test]
fn address_with_an_unknown_interface_can_be_at_any() {
    let policy = policy(
        "
        HostEndpoint | name: a | node: host3, interfaceName: eth0, expectedIPs: ['fd00::3']",
    );
    check(
        &policy,
        "10.0.0.5 > 10.0.0.3:443/tcp",
        "none
        10.0.0.5 > 10.0.0.3:443/tcp * -: Allow
        10.0.0.5 > 10.0.0.3:443/tcp eth0 -: Deny",
    );
}

#[test]
fn name_of_a_node_and_an_endpoint_is_refused() {
    let policy = policy(
        "
        HostEndpoint | name: host1 | node: host2, interfaceName: eth0, expectedIPs: [10.0.0.2]",
    );
    check(
        &policy,
        "10.0.0.5 > host1:443/tcp",
        "to: \"host1\" is a node and a HostEndpoint; write node/host1 or hep/host1",
    );
    check(
        &policy,
        "10.0.0.5 > node/host1:443/tcp",
        "Allow
        no protected host is on the way",
    );
    check(
        &policy,
        "10.0.0.5 > hep/host1:443/tcp",
        "Deny
        host2 eth0 Ingress: Deny by end",
    );
    check(
        &policy,
        "10.0.0.5 > host9:443/tcp",
        "to: there is no host \"host9\"; write an address, or a name that `appliance status --all` lists",
    );
}

#[test]
fn host_outside_of_the_cluster_is_named() {
    let policy = policy(
        "
        HostEndpoint | name: a | node: typo, interfaceName: eth0, expectedIPs: [10.0.0.7]",
    );
    check(
        &policy,
        "10.0.0.5 > 10.0.0.7:443/tcp",
        "Deny
        typo eth0 Ingress: Deny by end
        typo is no member of the cluster, so it does not enforce this",
    );
}

#[test]
fn endpoint_for_all_interfaces_applies_to_each_address() {
    let policy = policy(
        "
        HostEndpoint | name: all | node: host3, interfaceName: '*', expectedIPs: [10.0.0.3]
        HostEndpoint | name: by-address | node: host2, expectedIPs: [10.0.0.2]",
    );
    check(
        &policy,
        "10.0.0.5 > host3:443/tcp",
        "Deny
        host3 * Ingress: Deny by end",
    );
    check(
        &policy,
        "10.0.0.5 > host2:443/tcp",
        "Deny
        host2 10.0.0.2 Ingress: Deny by end",
    );
}

/// A router with an endpoint at both interfaces. It allows only port 80.
const ROUTER: &str = "
    HostEndpoint | name: in, labels: {at: eth0} | node: host4, interfaceName: eth0
    HostEndpoint | name: out, labels: {at: eth1} | node: host4, interfaceName: eth1
    GlobalNetworkPolicy | name: router | selector: at == 'eth0', applyOnForward: true, ingress: [{action: Allow, protocol: TCP, destination: {ports: [80]}}], egress: [{action: Deny}]";

#[test]
fn router_is_asked_with_via() {
    let policy = policy(ROUTER);
    check(&policy, "192.0.2.1 > 198.51.100.1:80/tcp", NO_ANSWER);
    check(
        &policy,
        "192.0.2.1 > 198.51.100.1:443/tcp | via=host4",
        "Deny
        host4 eth0 Ingress: Deny by end of tier",
    );
    check(
        &policy,
        "192.0.2.1 > 198.51.100.1:80/tcp | via=host4",
        "none
        192.0.2.1 > 198.51.100.1:80/tcp eth0 eth1: Allow
        192.0.2.1 > 198.51.100.1:80/tcp eth1 eth0: Deny",
    );
    check(
        &policy,
        "192.0.2.1 > 198.51.100.1:443/tcp | via=host4 interface=eth0 out=eth0",
        "Deny
        host4 eth0 Ingress: Deny by end of tier",
    );
    check(
        &policy,
        "192.0.2.1 > 198.51.100.1:80/tcp | via=host4 interface=eth0 out=eth1",
        "Allow
        host4 eth0 Ingress: Allow by router 1",
    );
    check(
        &policy,
        "192.0.2.1 > 198.51.100.1:80/tcp | via=host9",
        "via: there is no host \"host9\"; write an address, or a name that `appliance status --all` lists",
    );
}

#[test]
fn translated_destination_is_followed() {
    let policy = policy("
        HostEndpoint | name: h | node: host1, interfaceName: eth0, expectedIPs: [10.0.0.1]
        WorkloadEndpoint | name: host1-k8s-w1-eth0, namespace: apps | node: host1, orchestrator: k8s, pod: w1, endpoint: eth0, interfaceName: cali1, ipNetworks: [10.65.0.2/32]
        GlobalNetworkPolicy | name: published | preDNAT: true, applyOnForward: true, selector: '!has(projectcalico.org/namespace)', ingress: [{action: Deny, protocol: TCP, destination: {ports: [8081]}}]
        NetworkPolicy | name: w1, namespace: apps | ingress: [{action: Allow, protocol: TCP, destination: {ports: [80]}}]");
    check(
        &policy,
        "192.0.2.1 > 10.0.0.1:8080/tcp | dnat=10.65.0.2:80",
        "Allow
        host1 eth0 Ingress: Allow by published
        host1 cali1 Ingress: Allow by w1 1",
    );
    check(
        &policy,
        "192.0.2.1 > 10.0.0.1:8081/tcp | dnat=10.65.0.2:80",
        "Deny
        host1 eth0 Ingress: Deny by published 1",
    );
    check(
        &policy,
        "10.65.0.2 > 192.0.2.1:80/tcp",
        "Deny
        host1 cali1 Egress: Deny by end",
    );
}

#[test]
fn denied_answer_of_an_untracked_connection_is_shown() {
    let policy = policy("
        HostEndpoint | name: h | node: host1, interfaceName: eth0, expectedIPs: [10.0.0.1]
        GlobalNetworkPolicy | name: fast | doNotTrack: true, applyOnForward: true, ingress: [{action: Allow, protocol: UDP, destination: {ports: [5000]}}]");
    check(
        &policy,
        "192.0.2.1 > 10.0.0.1:5000/udp",
        "Deny
        host1 eth0 Ingress: Allow by fast 1
        host1 eth0 Egress reply: Deny by end",
    );
}

#[test]
fn connection_within_a_host_uses_the_loopback_interface() {
    let policy = policy("
        HostEndpoint | name: all | node: host3, interfaceName: '*', expectedIPs: [10.0.0.3], profiles: [projectcalico-default-allow]");
    check(
        &policy,
        "host3 > host3:443/tcp",
        "Allow
        host3 lo Egress: Allow by projectcalico-default-allow 1
        host3 lo Ingress: Allow by projectcalico-default-allow 1",
    );
}

#[test]
fn host_can_connect_to_its_workloads() {
    let policy = policy(
        "
        WorkloadEndpoint | name: host4-k8s-w2-eth0, namespace: dev | node: host4, orchestrator: k8s, pod: w2, endpoint: eth0, interfaceName: cali2, ipNetworks: [10.65.0.3/32]",
    );
    check(
        &policy,
        "10.0.0.4 > 10.65.0.3:443/tcp",
        "Allow
        no protected host is on the way",
    );
    check(
        &policy,
        "10.0.0.4 > 10.65.0.3:443/tcp | out=cali2",
        "Allow
        no protected host is on the way",
    );
}

#[test]
fn number_of_combinations_is_limited() {
    let endpoint = |host: u8| {
        let addresses: Vec<String> = (0..50).map(|number| format!("10.{host}.0.{number}")).collect();
        format!(
            "\nHostEndpoint | name: many{host} | node: h{host}, interfaceName: eth0, expectedIPs: [{}]",
            addresses.join(", ")
        )
    };
    let policy = policy(&(endpoint(1) + &endpoint(2)));
    let expected = "to: there are too many ways; write addresses, via, interface and out-interface";
    check(&policy, "h1 > h2:443/tcp", expected);
    check(
        &policy,
        "10.1.0.1 > 10.2.0.1:22/tcp",
        "Deny
        h1 eth0 Egress: Deny by end
        h2 eth0 Ingress: Allow by failsafe
        h1 is no member of the cluster, so it does not enforce this
        h2 is no member of the cluster, so it does not enforce this",
    );
}

#[test]
fn only_a_change_of_policies_keeps_the_topology() {
    let stored = policy(HOSTS);
    let keeps_topology = |text: &str| {
        let changes = objects(text).into_iter().map(|object| (object.key(), Some(object))).collect_map();
        stored.has_same_hosts(&stored.with_changes(changes))
    };

    let rule = "GlobalNetworkPolicy | name: new | order: 1";
    assert!(keeps_topology(rule));
    for other in [
        "HostEndpoint | name: host1-eth0 | node: host1, interfaceName: eth0, expectedIPs: [10.0.0.9]",
        "NatPolicy | name: web | selector: all(), portForward: {port: 80, toPort: 81}",
        "GlobalNetworkSet | name: blocked | nets: [192.0.2.0/24]",
        "Profile | name: web | labelsToApply: {role: web}",
        "FelixConfiguration | name: default | failsafeInboundHostPorts: []",
    ] {
        assert!(!keeps_topology(&format!("{rule}\n{other}")), "{other}");
    }
}

#[test]
fn outline_for_several_states_has_the_selectors_of_each() {
    let before = policy(
        "HostEndpoint | name: a, labels: {rack: a} | node: host1, interfaceName: eth0, expectedIPs: [10.0.0.1]
         HostEndpoint | name: b, labels: {rack: b} | node: host2, interfaceName: eth0, expectedIPs: [10.0.0.2]",
    );
    let rule = objects("GlobalNetworkPolicy | name: new | selector: rack == 'a'").remove(0);
    let after = before.with_changes([(rule.key(), Some(rule))].into());
    let are_alike = |state: &PreparedPolicy, others: &[&PreparedPolicy]| {
        let outlines = state.outlines(&["host1", "host2"], others);
        outlines[0].0 == outlines[1].0
    };

    assert!(are_alike(&before, &[]));
    assert!(!are_alike(&before, &[&after]));
    assert!(!are_alike(&after, &[&before]));
}
