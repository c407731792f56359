//! The advice for traces and flows, and the causes beside it.

use appliance_resources::packet::TCP;
use serde_json::{Value, json};

use super::*;
use crate::evaluator::Steps;
use crate::evaluator::tests::objects;
use crate::tracer::network_tests::host;
use crate::traffic::{Decision, Direction, Key};

/// Both hosts are protected, and their outgoing connections are closed.
const HOSTS: &str = "
    Node | name: a |
    Node | name: b |
    HostEndpoint | name: protected-a, labels: {appliance/protected: 'true', appliance/host: a} | node: a, interfaceName: '*', expectedIPs: [10.0.0.1]
    HostEndpoint | name: protected-b, labels: {appliance/protected: 'true', appliance/host: b} | node: b, interfaceName: '*', expectedIPs: [10.0.0.2]
    NatPolicy | name: redirect | selector: all(), from: [10.0.0.7], portForward: {port: 81, toPort: 8081}";

/// On host a, a service address leads to its own port 7443, and port 8080 to a guest.
fn cluster(more: &str, commands: Value) -> PreparedPolicy {
    let mut a = host("a", "eth0=10.0.0.1/24 eth0=fd00::1/64 cni0=10.42.0.1/24");
    let rule = |at: Value, port: u16, target: Value| json!({"table": "ip nat", "conditions": [at, {"protocols": [6]}, {"ports": [[port, port]]}], "target": target});
    let rules = json!([
        rule(json!({"destination": ["10.43.0.1/32"]}), 443, json!({"address": "10.0.0.1", "port": 7443})),
        rule(json!("local"), 8080, json!({"address": "10.42.0.5", "port": 80, "interface": "cni0"})),
    ]);
    a.network.nat = serde_json::from_value(rules).unwrap();

    let members = vec![a, host("b", "eth0=10.0.0.2/24")];
    let mut state = PreparedPolicy::new(objects(&format!("{HOSTS}\n{more}")), &Default::default(), members);
    for spec in serde_json::from_value::<Vec<_>>(commands).unwrap() {
        state = planning::state_after(&state, &spec).expect("a valid command");
    }
    state
}

fn trace(adviser: &Adviser<'_>, from: &str, to: &str) -> Answer {
    let question = Question { each_rule: true, ..Question::new(from, to).unwrap() };
    let mut answer = adviser.state.answer(&question).unwrap();

    answer.halves.iter_mut().for_each(|half| Names::new(adviser.state).explain(half));
    adviser.add_to_trace(&question, &mut answer);
    answer
}

fn text(remedy: Option<Remedy>) -> String {
    Vec::from_iter(remedy.iter().flat_map(Remedy::commands).map(|one| one.command.as_str())).join("; ")
}

fn advice(state: &PreparedPolicy, from: &str, to: &str) -> String {
    let halves = trace(&Adviser::new(state, &|| true), from, to).halves;

    text(halves.into_iter().find(|half| half.verdict == Verdict::Deny).expect("a denial").advice)
}

fn denied_flow(direction: Direction, from: &str, to: &str, port: u16) -> Flow {
    let key = Key { source: from.parse().unwrap(), destination: to.parse().unwrap(), protocol: TCP, port };

    Flow { host: "a".to_owned(), ..Flow::new(direction, key, Decision::by(Outcome::Deny, Check::End)) }
}

#[test]
fn port_that_is_forwarded_for_other_clients_gets_no_allow() {
    assert_eq!(advice(&cluster("", json!([])), "10.0.0.9", "10.0.0.1:81"), "");
}

#[test]
fn rule_has_the_port_that_the_denying_stage_sees() {
    let state = cluster("", json!([]));

    assert_eq!(advice(&state, "10.42.0.2", "10.43.0.1:443"), "allow 7443/tcp --on cni0 --to a");
    assert_eq!(advice(&state, "10.0.0.9", "10.0.0.1:8080"), "allow 8080/tcp --from 10.0.0.9 --to a");
    assert_eq!(advice(&state, "fd00::9", "[fd00::1]:53/udp"), "allow 53/udp --from fd00::9 --to a");
}

#[test]
fn flow_to_a_pod_gets_a_rule_only_for_the_one_balancer_that_leads_there() {
    let advice_with = |addresses: &[&str], later: Option<Value>| {
        let pod = json!({"address": "10.42.0.5", "port": 8443, "interface": "cni0"});
        let service = |address: &&str| {
            let conditions = json!([{"destination": [format!("{address}/32")]}, {"protocols": [6]}, {"ports": [[443, 443]]}]);
            json!({"table": "ip nat", "conditions": conditions, "target": pod})
        };

        let mut a = host("a", "eth0=10.0.0.1/24 cni0=10.42.0.1/24");
        a.network.nat = serde_json::from_value(addresses.iter().map(service).collect()).unwrap();
        a.network.has_kubernetes_rules = true;

        let closed = HOSTS.replace("appliance/host: a}", "appliance/host: a, appliance/forward: closed}");
        let state = PreparedPolicy::new(objects(&closed), &Default::default(), vec![a]);

        let question = Question::new("10.0.0.9", "10.0.0.200:443").unwrap();
        let packet = &state.ways(&question)[0][0].packet;
        let evaluation = state.evaluator("a").connection(packet, Steps::OnlyMatches).request;

        let mut flow = denied_flow(Direction::Forwarded, "10.0.0.9", "10.42.0.5", 8443);
        flow.decision = Decision::of(Outcome::Deny, &evaluation);

        let after =
            later.map(|spec| planning::state_after(&state, &serde_json::from_value(spec).unwrap()).unwrap());
        let way = flow_ways::denied_way(after.as_ref().unwrap_or(&state), &flow);
        way.map(|way| way[0].packet.destination.to_string())
    };

    assert_eq!(advice_with(&["10.43.0.7", "10.0.0.200"], None).as_deref(), Some("10.0.0.200:443"));
    assert_eq!(advice_with(&["10.43.0.7", "10.0.0.200", "10.0.0.201"], None), None);

    let advised = json!({"allow": {"ports": ["443/tcp"], "address": ["10.0.0.200"], "to": ["a"]}});
    assert_eq!(advice_with(&["10.43.0.7", "10.0.0.200"], Some(advised)), None);
}

#[test]
fn both_closed_ends_get_a_rule() {
    let state = cluster("", json!([]));
    let expected = "allow 80/tcp --out --from a --to b; allow 80/tcp --from a --to b";
    assert_eq!(advice(&state, "a", "b:80"), expected);

    let flow = denied_flow(Direction::Outgoing, "10.0.0.1", "10.0.0.2", 80);
    assert_eq!(text(Adviser::new(&state, &|| true).for_flow(&flow)), expected);
}

#[test]
fn each_obstacle_gets_a_command() {
    let commands = json!([
        {"block": {"addresses": ["10.0.0.9"]}},
        {"deny": {"ports": ["80/tcp"], "to": ["a"]}},
        {"deny": {"ports": ["79-80/tcp"], "to": ["a"]}},
    ]);

    assert_eq!(
        advice(&cluster("", commands), "10.0.0.9", "a:80"),
        "unblock 10.0.0.9; deny 79-80/tcp --to a --remove; deny 80/tcp --to a --remove; allow 80/tcp --from 10.0.0.9 --to a"
    );
}

#[test]
fn lists_and_networks_are_unblocked_before_the_address() {
    let commands = json!([
        {"allow": {"ports": ["80/tcp"], "to": ["a"]}},
        {"block": {"addresses": ["10.0.0.9"]}},
        {"block": {"addresses": ["10.0.0.8/29"]}},
        {"block": {"addresses": ["10.0.0.9"], "list": "drop"}},
    ]);

    assert_eq!(
        advice(&cluster("", commands), "10.0.0.9", "a:80"),
        "unblock --list drop; unblock 10.0.0.8/29; unblock 10.0.0.9"
    );
}

#[test]
fn obstacle_that_no_command_removes_leaves_no_advice() {
    let from_yaml =
        "GlobalNetworkPolicy | name: no-web | order: 1, selector: all(), ingress: [{action: Deny}]";
    let deny = json!([{"deny": {"ports": ["80/tcp"], "to": ["a"]}}]);
    assert_eq!(advice(&cluster(from_yaml, deny), "10.0.0.9", "a:80"), "");

    let state = cluster("", json!([]));
    let local = objects(from_yaml).into_iter().map(|object| (object.key(), Some(object))).collect();
    let adviser = Adviser::new(&state, &|| true).with_local_rules([("a".to_owned(), local)].into());
    assert_eq!(trace(&adviser, "10.0.0.9", "a:80").halves[0].advice, None);
}

#[test]
fn only_a_flow_that_a_trial_has_stopped_gets_an_allow_before_a_deny_in_yaml() {
    let before = cluster("", json!([]));
    let policy = json!({"kind": "GlobalNetworkPolicy", "name": "no-web"});
    let mut flow = denied_flow(Direction::Incoming, "10.0.0.9", "10.0.0.1", 80);
    flow.decision =
        Decision { policy: serde_json::from_value(policy).unwrap(), check: None, ..flow.decision };

    for (order, expected) in [("", "allow 80/tcp --from 10.0.0.9 --to a"), ("order: 1,", "")] {
        let yaml = format!(
            "GlobalNetworkPolicy | name: no-web | {order} selector: all(), ingress: [{{action: Deny}}]"
        );
        let state = cluster(&yaml, json!([]));
        let adviser = Adviser::new(&state, &|| true);

        assert_eq!(text(adviser.for_stopped_flow(&flow, &before)), expected);
        assert_eq!(adviser.for_flow(&flow), None);
    }
}

#[test]
fn flow_that_a_local_rule_or_a_limit_has_denied_gets_no_allow() {
    let state = cluster("", json!([]));
    let local = json!({"kind": "GlobalNetworkPolicy", "name": "only-at-the-host"});

    for mut decision in [json!({"policy": local}), json!({"check": "blocked"}), json!({"check": "limit"})] {
        decision["verdict"] = "Deny".into();
        let mut flow = denied_flow(Direction::Incoming, "10.0.0.9", "10.0.0.1", 80);
        flow.decision = serde_json::from_value(decision).unwrap();

        assert_eq!(Adviser::new(&state, &|| true).for_flow(&flow), None);
    }
}

#[test]
fn advice_ends_with_the_last_test() {
    let state = cluster("", json!([]));
    let adviser = Adviser { tests_left: Cell::new(1), ..Adviser::new(&state, &|| true) };
    let flow = denied_flow(Direction::Incoming, "10.0.0.9", "10.0.0.1", 80);

    assert_eq!(adviser.for_flow(&Flow { host: "removed".to_owned(), ..flow.clone() }), None);
    assert!(adviser.for_flow(&flow).is_some());
    assert_eq!(adviser.for_flow(&flow), None);
}

#[test]
fn rule_that_does_not_decide_is_not_the_cause() {
    let state = cluster("", json!([{"deny": {"ports": ["25/tcp"], "forward": true, "at": ["a"]}}]));
    let why = |to| trace(&Adviser::new(&state, &|| true), "10.42.0.2", to).halves[0].why.clone().unwrap();

    assert_eq!(why("10.0.0.9:80"), "forwarding is open");
    assert!(why("10.0.0.9:25").starts_with("deny 25/tcp"));
}

#[test]
fn deny_with_exceptions_gets_one_more_and_keeps_its_options() {
    let deny = json!({"ports": ["80/tcp"], "except": ["10.0.0.5"], "to": ["a"], "reject": true});
    let state = cluster("", json!([{"allow": {"ports": ["80/tcp"], "to": ["a"]}}, {"deny": deny}]));

    assert_eq!(
        advice(&state, "10.0.0.9", "10.0.0.1:80"),
        "deny 80/tcp --to a --except 10.0.0.5,10.0.0.9 --reject --instead-of 'deny 80/tcp --to a --except 10.0.0.5'"
    );
}

#[test]
fn exception_of_an_outgoing_deny_is_the_server() {
    let allow = json!({"ports": ["25/tcp"], "out": true, "from": ["a"]});
    let deny = json!({"ports": ["25/tcp"], "out": true, "from": ["a"], "except": ["192.0.2.5"]});
    let state = cluster("", json!([{"allow": allow}, {"deny": deny}]));

    let advice = advice(&state, "10.0.0.1", "192.0.2.6:25");
    assert!(
        advice.starts_with("deny 25/tcp --out --from a --except 192.0.2.5,192.0.2.6 --instead-of"),
        "{advice}"
    );
}
