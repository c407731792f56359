//! What large network sets cost, with one set of 50,000 networks and with ten.
//!
//! It compares 100 rules with different selectors with one rule, and measures a node whose sets are rewritten 1,000 times with one
//! other network each.

use std::time::Instant;

use appliance_bench::targets::{print_heading, print_row};
use appliance_tests::api::Api;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::process::{disk, peak_rss};
use appliance_tests::sets;
use serde_json::{Value, json};

/// Networks in each set.
const NETWORKS: usize = 50_000;

const REWRITES: usize = 1_000;

/// Runs for each number of rules. The median counts.
const ROUNDS: usize = 3;

/// The time until a node enforces, and the highest memory of its process.
#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    mebibytes: f64,
}

struct Results {
    rules: Cost,
    rewrites: Cost,
    disk_mebibytes: f64,
}

pub(crate) fn run(_arguments: &[String]) {
    let lan = Lan::new();
    print_heading();
    let [small, large] = [1, 10].map(|sets| measure(&lan, sets));
    println!("\nten sets against one");
    for (name, small, large) in
        [("100 rules", small.rules, large.rules), ("rewrites", small.rewrites, large.rewrites)]
    {
        print_row(&format!("{name}: time"), large.seconds / small.seconds, Some(12.0));
        print_row(&format!("{name}: memory"), large.mebibytes / small.mebibytes, Some(12.0));
    }
    print_row("rewrites: data directory", large.disk_mebibytes / small.disk_mebibytes, Some(12.0));
}

fn measure(lan: &Lan, sets: u16) -> Results {
    println!("\n{} networks", usize::from(sets) * NETWORKS);
    let host = lan.host(1 + sets);
    let [one, hundred] = [1, 100].map(|rules| {
        let mut costs = [(); ROUNDS].map(|()| enforce(&host, sets, rules).1);
        costs.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        let cost = costs[ROUNDS / 2];
        print_row(&format!("{rules} rules: from the first set to the kernel, ms"), cost.seconds * 1e3, None);
        print_row(&format!("{rules} rules: highest memory, MiB"), cost.mebibytes, None);
        cost
    });
    print_row("100 rules against one: time", hundred.seconds / one.seconds, Some(1.5));
    print_row("100 rules against one: memory", hundred.mebibytes / one.mebibytes, Some(1.5));

    let (node, _) = enforce(&host, sets, 100);
    let started = Instant::now();
    for number in 0..REWRITES {
        apply(&node, &set(number % usize::from(sets), 1 + number / usize::from(sets)));
    }
    let rewrites = cost_since(started, &node);
    let (disk_mebibytes, target) = (mebibytes(disk(&node.data_dir())), (sets == 1).then_some(100.0));
    print_row("one rewrite, ms", rewrites.seconds * 1e3 / REWRITES as f64, None);
    print_row(&format!("after {REWRITES} rewrites: highest memory, MiB"), rewrites.mebibytes, target);
    print_row(&format!("after {REWRITES} rewrites: data directory, MiB"), disk_mebibytes, target);
    Results { rules: hundred, rewrites, disk_mebibytes }
}

/// Starts a node, and writes the sets and a policy whose selectors all match them.
fn enforce(host: &Host, sets: u16, rules: usize) -> (Node, Cost) {
    assert_eq!(host.namespace.shell("nft flush ruleset"), "");
    let node = Node::start(host, "h1");
    node.apply(
        "{apiVersion: projectcalico.org/v3, kind: HostEndpoint, metadata: {name: h1-eth0}, spec: {node: h1, interfaceName: eth0}}",
    );
    let rule = |number: usize| {
        let source = json!({"selector": format!("role != 'app{number}'")});
        json!({"action": "Deny", "protocol": "TCP", "source": source, "destination": {"ports": [8000 + number]}})
    };
    let policy = json!({
        "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": "apps"},
        "spec": {"selector": "all()", "ingress": (0..rules).map(rule).collect::<Vec<_>>()},
    });
    let objects: Vec<Value> = (0..usize::from(sets)).map(|number| set(number, 0)).chain([policy]).collect();
    let started = Instant::now();
    objects.iter().for_each(|object| apply(&node, object));
    let cost = cost_since(started, &node);
    (node, cost)
}

/// Each version of a set has lost its first network, and has a new last one. No two networks can be merged.
fn set(number: usize, version: usize) -> Value {
    let net = |index: usize| format!("{}.{}.{}.0/25", 11 + number, index >> 8, index & 255);
    let nets: Vec<String> = (version..version + NETWORKS).map(net).collect();
    sets::object(&format!("block-{number}"), None, 0, &nets)
}

fn apply(node: &Node, object: &Value) {
    let body = json!({"operations": [{"operation": "apply", "object": object}]});
    let answer = Api::new(node.socket()).ask("POST", "/apis/appliance/v1/transactions", Some(&body));
    assert!(answer.as_ref().is_ok_and(|answer| answer.status == 200), "{answer:?}");
}

fn cost_since(started: Instant, node: &Node) -> Cost {
    node.wait_enforced();
    let seconds = started.elapsed().as_secs_f64();
    Cost { seconds, mebibytes: mebibytes(peak_rss(node.pid().expect("a running node"))) }
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
