//! The remarks of a trace, of a client and of a rule, for given facts.

use appliance_resources::AnyResource;
use appliance_resources::rule::verdict::Verdict;
use serde_json::{Value, from_value, json};

use super::*;
use crate::evaluator::tests::objects;
use crate::tracer::network_tests::host;
use crate::tracer::{NoteKind, PreparedPolicy, Question};

const POLICY: &str = "
    Node | name: a |
    HostEndpoint | name: all | node: a, interfaceName: '*'
    GlobalNetworkPolicy | name: web | selector: all(), ingress: [{action: Allow, protocol: TCP, destination: {ports: [80, 443]}}]
    GlobalNetworkPolicy | name: office | selector: all(), ingress: [{action: Allow, source: {nets: [10.0.0.7/32]}}]";

const LINKS: &str = "eth0=10.0.0.1/24 eth0=fd00::1/64 wg0=10.8.0.1/24";

fn cluster() -> PreparedPolicy {
    PreparedPolicy::new(objects(POLICY), &Default::default(), vec![host("a", LINKS)])
}

fn facts_of_a(facts: Value) -> Facts {
    from_value(json!({"a": facts})).unwrap()
}

/// nginx on TCP port 80 at these places, each of which is an address or `ADDRESS%INTERFACE`.
fn nginx_at(places: &str) -> Facts {
    let listener = |place: &str| {
        let (address, interface) = place.split_once('%').map_or((place, None), |(at, on)| (at, Some(on)));
        json!({"port": 80, "protocol": 6, "address": address, "interface": interface, "name": "nginx"})
    };
    facts_of_a(json!({"listeners": Vec::from_iter(places.split_whitespace().map(listener))}))
}

/// The first remark of this kind, or an empty text.
fn remark(policy: &PreparedPolicy, facts: &Facts, kind: NoteKind, from: &str, to: &str) -> String {
    let question = Question::new(from, to).unwrap();
    let ways = policy.ways(&question);
    let mut answer = policy.answer(&question).unwrap();
    let verdict = answer.verdict;

    let diagnosis = Diagnosis { policy, facts };
    diagnosis.add_reported(&ways, &mut answer);
    let for_scripts = answer.notes.clone();
    diagnosis.add_inquired(&question, &ways, &mut answer);

    assert_eq!((answer.verdict, &answer.notes), (verdict, &for_scripts));
    assert!(kind != NoteKind::Obstacle || verdict == Some(Verdict::Allow));
    answer
        .remarks
        .into_iter()
        .find(|remark| remark.kind == kind)
        .map(|remark| remark.text)
        .unwrap_or_default()
}

fn obstacle(facts: &Facts, from: &str, to: &str) -> String {
    remark(&cluster(), facts, NoteKind::Obstacle, from, to).replace("a allows the connection, but ", "")
}

#[test]
fn trace_follows_a_connection_to_its_socket() {
    for (places, from, to, expected) in [
        ("", "10.0.0.9", "10.0.0.1:80", "nothing listens on 80/tcp"),
        ("0.0.0.0", "10.0.0.9", "10.0.0.1:443", "nothing listens on 443/tcp"),
        ("0.0.0.0", "10.0.0.9", "10.0.0.1:80", ""),
        ("127.0.0.1 10.0.0.1", "10.0.0.9", "10.0.0.1:80", ""),
        ("127.0.0.1 ::1", "10.0.0.9", "10.0.0.1:80", "nginx listens on 80/tcp only at 127.0.0.1, at ::1"),
        ("10.8.0.1", "10.0.0.9", "10.0.0.1:80", "nginx listens on 80/tcp only at 10.8.0.1"),
        ("0.0.0.0", "fd00::9", "[fd00::1]:80", "nginx listens on 80/tcp only for IPv4"),
        ("::", "10.0.0.9", "10.0.0.1:80", "nginx listens on 80/tcp only for IPv6"),
        ("0.0.0.0%wg0", "10.0.0.9", "10.0.0.1:80", "nginx listens on 80/tcp only on wg0"),
        ("0.0.0.0%wg0", "10.8.0.9", "10.0.0.1:80", ""),
        ("0.0.0.0", "10.0.0.7", "10.0.0.1:80/udp", "nothing listens on 80/udp"),
        ("", "10.0.0.7", "10.0.0.255:67/udp", ""),
        ("", "10.0.0.7", "10.0.0.1/icmp", ""),
    ] {
        assert_eq!(obstacle(&nginx_at(places), from, to), expected, "{places}: {from} to {to}");
    }
}

#[test]
fn silent_host_has_unknown_sockets() {
    assert_eq!(obstacle(&Facts::new(), "10.0.0.9", "10.0.0.1:80"), "");

    let policy =
        PreparedPolicy::new(objects(POLICY), &Default::default(), vec![host("a", "eth0=10.0.0.1/24")]);
    let note = remark(&policy, &Facts::new(), NoteKind::Other, "10.0.0.9", "10.0.0.1:80");
    assert_eq!(note, "a has not told whether a program listens on this port");
}

#[test]
fn denied_connection_names_what_a_rule_cannot_mend() {
    assert_eq!(
        remark(&cluster(), &nginx_at(""), NoteKind::FurtherObstacle, "10.0.0.9", "10.0.0.1:81"),
        "A rule alone will not help: on a, nothing listens on 81/tcp"
    );
}

fn ban(conditions: Value, unless: Value) -> Facts {
    let by = json!({"table": "inet f2b-table", "chain": "f2b-chain", "handle": 3, "program": "fail2ban"});
    let ban = json!({"by": by, "hook": "Input", "conditions": conditions, "unless": unless});

    facts_of_a(json!({"bans": {"10.0.0.9": [ban], "10.0.0.8": []}}))
}

#[test]
fn ban_stops_only_its_client_at_its_ports() {
    let facts = ban(json!([{"ports": [[80, 90]]}]), json!([[{"destination": ["10.8.0.1/32"]}]]));

    assert_eq!(
        obstacle(&facts, "10.0.0.9", "10.0.0.1:80"),
        "fail2ban drops it (inet f2b-table f2b-chain, handle 3)"
    );
    for (from, to) in [("10.0.0.8", "10.0.0.1:80"), ("10.0.0.9", "10.0.0.1:443"), ("10.0.0.9", "10.8.0.1:80")]
    {
        assert_eq!(obstacle(&facts, from, to), "", "{from} to {to}");
    }
}

#[test]
fn client_gets_the_bans_on_its_interface_and_the_hosts_that_are_not_known() {
    let of_client = |conditions| {
        let facts = ban(conditions, json!([]));
        let hosts = ["a".to_owned(), "b".to_owned()].into();
        Diagnosis { policy: &cluster(), facts: &facts }.of_client("10.0.0.9".parse().unwrap(), &hosts)
    };

    let found = of_client(json!([{"ports": [[22, 22]]}, {"interface": "eth0"}]));
    assert_eq!(
        found.obstacles[0].to_string(),
        "On a, fail2ban drops its connections to port 22 (inet f2b-table f2b-chain, handle 3). To end that block, run on a: \
         fail2ban-client unban 10.0.0.9"
    );
    assert_eq!(found.unchecked_hosts, ["b"]);
    assert_eq!(of_client(json!([{"not": {"interface": "eth0"}}])).obstacles, []);
}

#[test]
fn rule_gets_a_warning_if_no_listener_fits_its_clients() {
    let warns = |rule: &str, places| {
        let policy = format!(
            "GlobalNetworkPolicy | name: p | selector: all(), ingress: [{{action: Allow, protocol: TCP, {rule}}}]"
        );
        let policies: Vec<AnyResource> = objects(&policy);

        !OpenedPorts::of_policies(&cluster(), &policies, "a").warnings(&nginx_at(places)).is_empty()
    };
    let for_all = "destination: {ports: [80]}";
    let from_ipv6 = "source: {nets: ['fd00::/64']}, destination: {ports: [80]}";
    let to_address = "destination: {ports: [80], nets: [10.0.0.1/32]}";
    let on_interface = "source: {interfaces: [eth0]}, destination: {ports: [80]}";

    assert_eq!(["", "127.0.0.1", "10.8.0.1", "::"].map(|at| warns(for_all, at)), [false, true, false, false]);
    assert_eq!(["0.0.0.0", "::"].map(|at| warns(from_ipv6, at)), [true, false]);
    assert_eq!(
        ["10.8.0.1", "10.0.0.1", "0.0.0.0", "::"].map(|at| warns(to_address, at)),
        [true, false, false, true]
    );
    assert_eq!(["0.0.0.0%wg0", "0.0.0.0%eth0"].map(|at| warns(on_interface, at)), [true, false]);
}

/// The idle rules if host a has this NAT, and host b these links.
fn idle_rules(nat: &str, links_of_b: &str) -> Vec<(String, bool)> {
    let policy =
        format!("{POLICY}\nNode | name: b |\nNatPolicy | name: nat | selector: appliance/host == 'a', {nat}");
    let prepared = PreparedPolicy::new(
        objects(&policy),
        &Default::default(),
        vec![host("a", LINKS), host("b", links_of_b)],
    );

    UnmetNeeds::find(&prepared).idle_rules().into_iter().map(|rule| (rule.text, rule.is_problem)).collect()
}

#[test]
fn forward_needs_its_address_on_some_host() {
    let forward = "portForward: {port: 80, address: 10.0.0.61, toAddress: 10.8.0.5}";
    let text = "NatPolicy(nat) needs the address 10.0.0.61, which no host has now";

    assert_eq!(idle_rules(forward, "eth0=10.0.0.2/24"), [(text.to_owned(), true)]);
    assert_eq!(idle_rules(forward, "eth0=10.0.0.2/24 eth0=10.0.0.61/24"), []);
}

#[test]
fn masquerading_needs_its_interfaces_on_its_own_host() {
    let text = "NatPolicy(nat) needs the interface ppp0, which is absent on a";
    let other = "eth0=10.0.0.2/24 ppp0=192.0.2.1/32";

    assert_eq!(idle_rules("'on': [wg0], masquerade: {outOn: [ppp0]}", other), [(text.to_owned(), true)]);
    assert_eq!(idle_rules("'on': ['tap*'], masquerade: {outOn: [eth0]}", other), []);
}

/// The note of a router with Docker's policy, which has also seen that port 80 and the office are dropped.
fn reported_note(from: &str, to: &str) -> String {
    let docker = json!({"table": "ip filter", "chain": "FORWARD", "program": "Docker"});
    let policy = json!({"by": docker, "ipVersion": 4, "bridges": [], "exceptions": []});
    let mut router = host("a", LINKS);
    router.network.forward_policies.push(from_value(policy).unwrap());
    let prepared = PreparedPolicy::new(objects(POLICY), &Default::default(), vec![router]);

    let web = json!({"kind": "GlobalNetworkPolicy", "name": "web", "rule": 1, "ipVersion": 4, "protocol": 6, "port": 80});
    let office = json!({"kind": "GlobalNetworkPolicy", "name": "office", "rule": 1, "ipVersion": 4});
    let by = json!({"table": "inet old", "chain": "in", "handle": 4});
    let problems = [web, office].map(|named| json!({"connections": named, "by": by}));
    let of_a = HostFacts { drop_problems: from_value(json!(problems)).unwrap(), ..HostFacts::default() };

    remark(&prepared, &[("a".to_owned(), of_a)].into(), NoteKind::ForeignDrop, from, to)
}

#[test]
fn forward_policy_is_named_without_a_rule_and_without_a_packet() {
    let expected = "a allows the connection, but Docker drops it (ip filter FORWARD, policy)";
    assert_eq!(reported_note("10.8.0.2", "10.0.0.9:80"), expected);
}

#[test]
fn observed_problem_concerns_only_its_port() {
    let expected = "a allows the connection, but another program drops it (inet old in, handle 4)";
    assert_eq!(reported_note("10.0.0.9", "10.0.0.1:80"), expected);
    assert_eq!(reported_note("10.0.0.9", "10.0.0.1:443"), "");
}

#[test]
fn problem_of_a_rule_without_ports_says_nothing_certain_about_one_port() {
    let note = reported_note("10.0.0.7", "10.0.0.1:5432");
    assert!(note.ends_with("drops other connections of the same rule (inet old in, handle 4)"), "{note}");
}
