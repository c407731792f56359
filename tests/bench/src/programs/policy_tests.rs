//! Writes, traces and the impact with 1,000 policies and 1,000 test cases, each as a whole command.
//!
//! Each write is compared with the same write without the tests.

use std::time::Duration;

use appliance_bench::targets::{median, milliseconds, print_heading, print_ratio, print_row};
use appliance_resources::{AnyResource, Unknown};
use appliance_storage::StoreOptions;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::process::rss;
use appliance_tests::records::put_all;
use serde_json::{Value, json};

const HOSTS: usize = 50;

/// Each host has one role, so 100 policies apply to it.
const ROLES: usize = 10;

/// Each policy has one test case, from one client to all hosts of a role.
const POLICIES: usize = 1_000;

const CASES_PER_TEST: usize = 100;

/// The changes of policy that the history keeps.
const HISTORY: usize = 10_000;

/// The policies that most of these changes concern.
const OFTEN_CHANGED: usize = 100;

/// The time between the start of a node and its first request.
const AFTER_START: Duration = Duration::from_millis(250);

const TARGET_MS: f64 = 50.0;

const TRACE: [&str; 5] = ["trace", "--from", "node/host0", "--to", "node/host9:10999/tcp"];

/// Returns a different manifest for each round.
type Write = fn(usize) -> Value;

const WRITES: [(&str, Write); 4] = [
    ("a port of one policy", |round| policy(0, 20_000 + round)),
    ("a block list for all hosts", block_list),
    ("the address of a host", |round| endpoint(HOSTS - 1, 100 + round)),
    ("a setting that concerns each case", settings),
];

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    let host = lan.host(2);
    // The node is one of the hosts, so it also enforces each change.
    let mut node = Node::start_with(&host, "host5", &[]);
    apply(&node, &cluster(), &["--atomic", "--skip-tests", "benchmark"]);
    print_heading();
    writes(&node);
    questions(&node);
    after_start(&mut node);
    long_history(&mut node);
}

fn writes(node: &Node) {
    let memory = || rss(node.pid().expect("a running node")) as f64 / 1e6;
    let before = memory();
    for (name, write) in WRITES {
        let tested = median(|round| apply(node, &write(round), &[]));
        print_row(&format!("tested write of {name}, ms"), tested, Some(TARGET_MS));
        let untested = median(|round| apply(node, &write(round), &["--skip-tests", "benchmark"]));
        print_ratio("the same without the tests, ms", untested, tested);
    }
    print_row("additional memory of the node, MB", memory() - before, None);
}

fn questions(node: &Node) {
    let past = revision_of(node, 0).to_string();
    let trace = median(|round| {
        apply(node, &policy(0, 20_000 + round), &[]);
        command(node, &TRACE)
    });
    print_row("ctl trace after a write, ms", trace, Some(TARGET_MS));
    print_ratio("ctl get of one object, ms", median(|_| command(node, &["get", "tier", "default"])), trace);
    let trace_at = [&TRACE[..], &["--at", &past]].concat();
    print_row("ctl trace --at, ms", median(|_| command(node, &trace_at)), Some(TARGET_MS));
    print_row("ctl test of all cases, ms", median(|_| command(node, &["test"])), None);
    let change = policy(0, 80).to_string();
    let impact = || assert_eq!(node.ctl_with(&["diff", "--impact", "--strict", "-f", "-"], &change).code, 1);
    print_row("ctl diff --impact of one policy, ms", median(|_| milliseconds(impact)), None);
}

/// A node with tests decodes the policy when it starts. Otherwise the first request must wait for that.
fn after_start(node: &mut Node) {
    let write = median(|round| {
        restart(node);
        apply(node, &policy(0, 30_000 + round), &[])
    });
    print_row("first tested write after a start, ms", write, Some(TARGET_MS));
    let tests: Value = (0..POLICIES / CASES_PER_TEST).map(test).collect();
    let _ = node.ctl_with(&["delete", "-f", "-"], &tests.to_string()).success();
    let trace = median(|_| {
        restart(node);
        command(node, &TRACE)
    });
    print_row("first ctl trace, which decodes all policies, ms", trace, Some(TARGET_MS));
}

/// Reads the oldest revisions: first from the history of the store, then from the archive.
fn long_history(node: &mut Node) {
    let change = |round: usize| {
        let number = if round < POLICIES { round } else { round % OFTEN_CHANGED };
        let key = format!("/calico/resources/v3/projectcalico.org/globalnetworkpolicies/p{number}");
        (key, as_stored(policy(number, 40_000 + round)))
    };
    node.stop();
    put_all(node, (0..HISTORY).map(change));
    node.run();
    let newest = revision_of(node, OFTEN_CHANGED - 1);
    old_questions(node, "store", newest + 1 - HISTORY);

    node.stop();
    put_all(node, (0..HISTORY).map(|round| ("/other".to_owned(), round.to_string())));
    node.run();
    let compacted = (newest - 1).to_string();
    eventually_true("the compaction", || {
        node.ctl(&["get", "nodes", "--at", &compacted]).err.contains("too old")
    });
    old_questions(node, "archive", newest + 1 - HISTORY);

    node.stop();
    let store = node.open_store(&StoreOptions::default());
    let (_, archive) = store.reader().list(&"/appliance/v1/archive/".into()).expect("list the archive");
    let bytes: usize = archive.iter().map(|record| record.key.as_bytes().len() + record.value.len()).sum();
    print_row("records of the archive, MB", bytes as f64 / 1e6, None);
}

/// The text that the API stores for an object.
fn as_stored(mut object: Value) -> String {
    object["metadata"]["uid"] = "8b5c3f0e-6d1a-4c7e-9f42-0a1b2c3d4e5f".into();
    object["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
    let mut resource = AnyResource::from_value(object, Unknown::Refuse).expect("a valid object");
    resource.set_defaults();
    resource.to_value().to_string()
}

fn old_questions(node: &Node, source: &str, oldest: usize) {
    let at = |words: &[&str], revision: usize| {
        median(|_| command(node, &[words, &["--at", &revision.to_string()]].concat()))
    };
    for (changed, revision) in [(OFTEN_CHANGED, oldest + POLICIES), (POLICIES, oldest)] {
        let trace = at(&TRACE, revision);
        print_row(
            &format!("ctl trace --at, {source}, {changed} policies differ, ms"),
            trace,
            Some(TARGET_MS),
        );
        print_ratio("the same for the current revision, ms", median(|_| command(node, &TRACE)), trace);
    }
    print_row(&format!("ctl get --at, {source}, ms"), at(&["get", "gnp", "p1"], oldest), None);
    let history = median(|_| command(node, &["history", "gnp", "p999"]));
    print_row(&format!("ctl history of one policy, {source}, ms"), history, None);
}

fn revision_of(node: &Node, policy: usize) -> usize {
    let policy = node.object("gnp", &format!("p{policy}"));
    policy["metadata"]["resourceVersion"].as_str().and_then(|digits| digits.parse().ok()).expect("a revision")
}

fn restart(node: &mut Node) {
    node.stop();
    node.run();
    std::thread::sleep(AFTER_START);
}

/// Returns the time in milliseconds.
fn apply(node: &Node, manifest: &Value, options: &[&str]) -> f64 {
    let (words, manifest) = ([&["apply", "-f", "-"], options].concat(), manifest.to_string());
    milliseconds(|| drop(node.ctl_with(&words, &manifest).success()))
}

/// Returns the time in milliseconds.
fn command(node: &Node, words: &[&str]) -> f64 {
    milliseconds(|| drop(node.ctl(words).success()))
}

fn cluster() -> Value {
    let egress = json!({"selector": "all()", "egress": [{"action": "Allow"}]});
    let blocked = json!({"selector": "all()", "order": 0, "ingress": [{"action": "Deny", "source": {"selector": "role == 'blocked'"}}]});
    let common = [
        object("GlobalNetworkPolicy", "egress", "", &egress),
        object("GlobalNetworkPolicy", "blocked", "", &blocked),
    ];
    let endpoints = (0..HOSTS).map(|number| endpoint(number, 1));
    let policies = (0..POLICIES).map(|number| policy(number, 443));
    endpoints.chain(common).chain(policies).chain((0..POLICIES / CASES_PER_TEST).map(test)).collect()
}

fn endpoint(number: usize, address: usize) -> Value {
    let spec = json!({"node": format!("host{number}"), "interfaceName": "eth0", "expectedIPs": [format!("10.0.{number}.{address}")]});
    object("HostEndpoint", &format!("e{number}"), &format!("r{}", number % ROLES), &spec)
}

/// Allows the next role to reach the port of this policy, and a network to reach `other_port`.
fn policy(number: usize, other_port: usize) -> Value {
    let allow = |source, port| json!({"action": "Allow", "protocol": "TCP", "source": source, "destination": {"ports": [port]}});
    let rules = [
        allow(json!({"selector": role(number + 1)}), 10_000 + number),
        allow(json!({"nets": ["192.0.2.0/24"]}), other_port),
    ];
    object(
        "GlobalNetworkPolicy",
        &format!("p{number}"),
        "",
        &json!({"selector": role(number), "order": number + 1, "ingress": rules}),
    )
}

fn test(number: usize) -> Value {
    let case = |policy: usize| {
        json!({"from": {"endpoint": format!("e{}", (policy + 1) % HOSTS)}, "to": {"selector": role(policy)},
            "ports": [10_000 + policy], "expect": "Allow"})
    };
    let cases: Value = (number * CASES_PER_TEST..).take(CASES_PER_TEST).map(case).collect();
    json!({"apiVersion": "appliance/v1", "kind": "PolicyTest", "metadata": {"name": format!("t{number}")}, "spec": {"cases": cases}})
}

fn block_list(round: usize) -> Value {
    object("GlobalNetworkSet", "blocked", "blocked", &json!({"nets": [format!("198.51.100.{round}/32")]}))
}

fn settings(round: usize) -> Value {
    object(
        "FelixConfiguration",
        "default",
        "",
        &json!({"failsafeInboundHostPorts": [{"protocol": "TCP", "port": 22 + round}]}),
    )
}

fn role(number: usize) -> String {
    format!("role == 'r{}'", number % ROLES)
}

fn object(kind: &str, name: &str, role: &str, spec: &Value) -> Value {
    json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name, "labels": {"role": role}}, "spec": spec})
}
