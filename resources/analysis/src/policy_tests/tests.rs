//! Cases with their outcomes.

use appliance_resources::ReportedAddresses;

use super::*;
use crate::evaluator::tests::objects;
use crate::evaluator::tests::random::RandomPolicy;

/// Three hosts: a server for metrics that accepts its client and one network, its client, and a host without policy.
const HOSTS: &str = "
    HostEndpoint | name: web1, labels: {role: web} | node: host1, interfaceName: eth0, expectedIPs: [10.0.0.1, 'fd00::1']
    HostEndpoint | name: prometheus, labels: {role: prometheus} | node: host2, interfaceName: eth0, expectedIPs: [10.0.0.2]
    HostEndpoint | name: unknown, labels: {role: unknown} | node: host3, interfaceName: eth0
    GlobalNetworkPolicy | name: metrics | selector: role == 'web', ingress: [{action: Allow, protocol: TCP, source: {selector: role == 'prometheus'}, destination: {ports: [9100]}}, {action: Allow, protocol: TCP, source: {nets: [192.0.2.16/28]}}]
    GlobalNetworkPolicy | name: out | selector: role == 'prometheus', egress: [{action: Allow}]";

fn run(policy: &PreparedPolicy) -> Vec<CaseReport> {
    super::run(policy, &|| true).expect("a result")
}

fn broken(before: &PreparedPolicy, after: &PreparedPolicy) -> Vec<CaseReport> {
    super::Check::new(before, after, &|| true).expect("small tests").broken(&|| true).expect("a result")
}

fn cluster(text: &str, case: &str) -> PreparedPolicy {
    let objects = objects(&format!("{text}\nPolicyTest | name: t | cases: [{case}]"));
    PreparedPolicy::new(objects, &ReportedAddresses::default(), Vec::new())
}

fn check(case: &str, expected: &str) {
    let found = run(&cluster(HOSTS, case)).remove(0).message;
    assert_eq!(found.split(": expected").next(), Some(expected), "{case}");
}

/// Checks what the write of `change` breaks.
fn check_change(case: &str, change: &str, expected: &str) {
    let before = cluster(HOSTS, case);
    let after =
        before.with_changes(objects(change).into_iter().map(|object| (object.key(), Some(object))).collect());
    let describe = |case: &CaseReport| format!("{:?}: {}", case.on_failure, case.message);
    assert_eq!(broken(&before, &after).iter().map(describe).collect::<String>(), expected, "{change}");
}

#[test]
fn every_pair_of_ends_must_have_the_verdict() {
    let metrics = "{from: {selector: role == 'prometheus'}, to: {selector: role == 'web'}, ports: [9100], expect: Allow}";
    check(metrics, "passed");
    check(&metrics.replace("Allow", "Deny"), "10.0.0.2 -> 10.0.0.1:9100/tcp");
    check(&metrics.replace("9100", "9100, 9101, 9102"), "10.0.0.2 -> 10.0.0.1:9101/tcp");
    check(
        &metrics.replace("TCP", "UDP").replace("ports", "protocol: UDP, ports"),
        "10.0.0.2 -> 10.0.0.1:9100/udp",
    );
    check("{from: {endpoint: prometheus}, to: {endpoint: web1}, protocol: ICMP, expect: Deny}", "passed");
}

#[test]
fn every_part_of_a_network_is_tried() {
    let from = |net: &str, expect: &str| {
        format!("{{from: {{nets: [{net}]}}, to: {{endpoint: web1}}, ports: [80], expect: {expect}}}")
    };
    check(&from("192.0.2.16/28", "Allow"), "passed");
    check(&from("192.0.2.18/31", "Allow"), "passed");
    check(&from("192.0.2.0/24", "Allow"), "192.0.2.0 -> 10.0.0.1:80/tcp");
    check(&from("192.0.2.0/24", "Deny"), "192.0.2.16 -> 10.0.0.1:80/tcp");
    check(&from("192.0.2.32/27", "Deny"), "passed");
    check(&from("'::/0'", "Deny"), "passed");
}

#[test]
fn ip_version_without_an_address_does_not_pass() {
    let case = "{from: {nets: [198.51.100.0/24, '::/0']}, to: {endpoint: web1}, ports: [80], expect: Deny}";
    check(case, "passed");
    let found = run(&cluster(HOSTS, &case.replace("web1", "prometheus"))).remove(0);
    assert!(!found.passed && found.message.starts_with("IPv6 is not tested"), "{found:?}");
}

#[test]
fn unknown_verdict_has_a_reason() {
    let from =
        |end: &str| format!("{{from: {{{end}}}, to: {{endpoint: web1}}, ports: [9100], expect: Deny}}");
    check(&from("selector: role == 'nothing'"), "from: no endpoint matches role == 'nothing'");
    check(&from("endpoint: web9"), "from: there is no HostEndpoint \"web9\"");
    check(
        &from("endpoint: unknown"),
        "from: the addresses of HostEndpoint(unknown) are not known; set expectedIPs",
    );
    check(
        &from("endpoint: web1"),
        "no client has an address of the same IP version as a server on another host",
    );
}

const METRICS: &str =
    "{from: {endpoint: prometheus}, to: {selector: role == 'web'}, ports: [9100], expect: Allow}";
const DENY_ALL: &str =
    "GlobalNetworkPolicy | name: deny | order: 1, selector: all(), ingress: [{action: Deny}]";

#[test]
fn old_failure_blocks_no_change_and_hides_no_new_failure() {
    let failing = METRICS.replace("9100", "80, 9100");
    check_change(
        &failing,
        &DENY_ALL.replace("Deny}", "Deny, protocol: TCP, destination: {ports: [80]}}"),
        "",
    );
    check_change(&failing, DENY_ALL, "Refuse: 10.0.0.2 -> 10.0.0.1:9100/tcp: expected Allow, got Deny");
}

#[test]
fn endpoints_can_enter_and_leave_a_case() {
    let endpoint = |name: &str, role: &str, addresses: &str| {
        format!(
            "HostEndpoint | name: {name}, labels: {{role: {role}}} | node: host4, interfaceName: eth0, expectedIPs: [{addresses}]"
        )
    };
    check_change(METRICS, &endpoint("web2", "web", "10.0.0.4"), "");
    check_change(
        METRICS,
        &endpoint("web2", "web", ""),
        "Refuse: to: the addresses of HostEndpoint(web2) are not known; set expectedIPs",
    );
    check_change(METRICS, &endpoint("web1", "db", "10.0.0.1"), "Warn: to: no endpoint matches role == 'web'");
    check_change(
        &METRICS.replace("web", "db"),
        &endpoint("db1", "db", "10.0.0.4"),
        "Refuse: 10.0.0.2 -> 10.0.0.4:9100/tcp: expected Allow, got Deny",
    );
}

#[test]
fn new_endpoint_in_a_failing_case_causes_a_warning() {
    let endpoint = "HostEndpoint | name: web2, labels: {role: web} | node: host4, interfaceName: eth0, expectedIPs: [10.0.0.4]";
    check_change(
        &METRICS.replace("9100", "80"),
        endpoint,
        "Warn: 10.0.0.2 -> 10.0.0.4:80/tcp: expected Allow, got Deny",
    );
}

#[test]
fn deleted_endpoint_that_opens_its_host_causes_a_warning() {
    let before = cluster(
        HOSTS,
        "{from: {nets: [192.0.2.1/32]}, to: {selector: role != 'unknown'}, ports: [23], expect: Deny}",
    );
    let after = before.with_changes([(ResourceKey::global(Kind::HostEndpoint, "web1"), None)].into());
    assert_eq!(broken(&before, &after)[0].message, "192.0.2.1 -> 10.0.0.1:23/tcp: expected Deny, got Allow");
    assert_eq!(
        super::Check::new(&before, &after, &|| true).unwrap().broken(&|| false),
        None,
        "a stopped run has no result"
    );
}

#[test]
fn denied_connection_must_be_denied_from_each_source_port() {
    check_change(
        "{from: {nets: [192.0.2.1/32]}, to: {endpoint: web1}, ports: [5432], expect: Deny}",
        &DENY_ALL.replace("Deny}", "Allow, protocol: TCP, source: {ports: [53]}}"),
        "Refuse: 192.0.2.1:53 -> 10.0.0.1:5432/tcp: expected Deny, got Allow",
    );
}

#[test]
fn new_case_only_causes_a_warning() {
    let test = format!("PolicyTest | name: t | cases: [{}, {METRICS}]", METRICS.replace("9100", "80"));
    check_change(METRICS, &test, "Warn: 10.0.0.2 -> 10.0.0.1:80/tcp: expected Allow, got Deny");
}

/// 100 hosts, and tests with `millions` cases of a million connections, and then the cases `more`.
fn mesh(millions: usize, more: &str) -> PreparedPolicy {
    let host = |n| {
        format!("HostEndpoint | name: h{n} | node: h{n}, interfaceName: eth0, expectedIPs: [10.0.0.{n}]\n")
    };
    let ports: Vec<u16> = (1..=100).collect();
    let case =
        format!("{{from: {{selector: all()}}, to: {{selector: all()}}, ports: {ports:?}, expect: Allow}},");
    let open = "GlobalNetworkPolicy | name: open | ingress: [{action: Allow}], egress: [{action: Allow}]";
    cluster(&((1..=100).map(host).collect::<String>() + open), &(case.repeat(millions) + more))
}

const ONE_CONNECTION: &str = "{from: {endpoint: h1}, to: {endpoint: h2}, ports: [80], expect: Allow}";

fn size_of_change(before: &PreparedPolicy, change: &str) -> Result<(), TooLarge> {
    let after =
        before.with_changes(objects(change).into_iter().map(|object| (object.key(), Some(object))).collect());
    Check::new(before, &after, &|| true).map(drop)
}

#[test]
fn tests_beyond_the_limit_are_refused_but_can_be_shortened() {
    let (none, most, too_many) = (mesh(0, ""), mesh(10, ""), mesh(10, ONE_CONNECTION));
    let check = |before, after| Check::new(before, after, &|| true).map(drop);
    let refused = Err(TooLarge::Tests(CONNECTIONS_MAX + 1));
    assert_eq!([check(&none, &most), check_size(&most, &|| true)], [Ok(()); 2]);
    assert_eq!([check(&most, &too_many), check_size(&too_many, &|| true)], [refused; 2]);
    assert_eq!(check(&mesh(200, ONE_CONNECTION), &too_many), Ok(()));
}

#[test]
fn stored_tests_beyond_the_limit_refuse_only_changes_that_concern_too_many_connections() {
    let deny = |port| {
        format!(
            "GlobalNetworkPolicy | name: deny | ingress: [{{action: Deny, protocol: TCP, destination: {{ports: [{port}]}}}}]"
        )
    };
    let too_many = mesh(100, ONE_CONNECTION);
    assert_eq!(size_of_change(&mesh(100, ""), &deny(80)), Ok(()));
    assert_eq!(size_of_change(&too_many, &deny(80)), Err(TooLarge::Change(COMPARED_MAX + 1)));
    assert_eq!(size_of_change(&too_many, &deny(443)), Ok(()));
    assert_eq!(size_of_change(&too_many, "Tier | name: new | order: 5"), Ok(()));
}

#[test]
fn run_stops_inside_a_case() {
    let (none, large) = (mesh(0, ""), mesh(1, ""));
    let calls = std::cell::Cell::new(0);
    let may_continue = || calls.replace(calls.get() + 1) < 110;
    assert_eq!(super::run(&large, &may_continue), None);
    calls.set(0);
    assert_eq!(Check::new(&none, &large, &|| true).unwrap().broken(&may_continue), None);
}

#[test]
fn large_network_set_is_one_class_of_addresses() {
    let nets: Vec<String> = (0..200).map(|number| format!("198.51.{number}.1")).collect();
    let set = objects(&format!("GlobalNetworkSet | name: blocked | nets: [{}]", nets.join(", ")));
    let cluster = PreparedPolicy::new(set, &ReportedAddresses::default(), Vec::new());
    let parts: Vec<String> = Boundaries::new(&[&cluster])
        .parts("0.0.0.0/0".parse().unwrap())
        .map(|part| part.to_string())
        .collect();
    assert_eq!(parts, ["0.0.0.0", "198.51.0.1"]);
}

#[test]
fn check_of_a_change_agrees_with_two_complete_runs() {
    let ends = ["endpoint: e1", "endpoint: e2", "selector: role == 'a'", "nets: [10.0.0.4/31]"];
    let mut cases = Vec::new();
    for (from, to) in ends.iter().flat_map(|from| ends.map(|to| (from, to))) {
        for message in ["ports: [80]", "ports: [83]", "protocol: UDP, ports: [81]", "protocol: ICMP"] {
            cases.extend(
                ["Allow", "Deny"].map(|verdict| {
                    format!("{{from: {{{from}}}, to: {{{to}}}, {message}, expect: {verdict}}}")
                }),
            );
        }
    }
    let test = objects(&format!("PolicyTest | name: t | cases: [{}]", cases.join(", ")));
    let prepare =
        |objects: Vec<AnyResource>| PreparedPolicy::new(objects, &ReportedAddresses::default(), Vec::new());
    let mut count = 0;
    for seed in 0..60 {
        let mut random = RandomPolicy::new(seed);
        let objects = [random.cluster(), test.clone()].concat();
        let changes = random.changes(&objects);
        let before = prepare(objects);
        let old = run(&before);
        let after = before.with_changes(changes);
        let new = run(&prepare(after.objects().all().map(|(_, object)| object.clone()).collect()));
        let found = broken(&before, &after);
        for (old, new) in old.iter().zip(&new).filter(|(old, new)| old.passed || new.passed) {
            let is_found = found
                .iter()
                .any(|case| case.case == old.case && (!new.passed || case.on_failure == OnFailure::Refuse));
            assert_eq!(is_found, !new.passed, "seed {seed}: {}", cases[old.case - 1]);
        }
        count += found.len();
    }
    assert!(count > 100, "only {count} cases were broken");
}
