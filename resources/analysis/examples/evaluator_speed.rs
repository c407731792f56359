//! Measures how long the evaluator needs for a packet that 100 policies do not match, with sets of 100,000 networks.
//!
//! `make bench` runs it.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::collections::BTreeMap;
use std::hint::black_box;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use appliance_analysis::evaluator::{Evaluator, Host};
use appliance_resources::packet::{Packet, Path};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Unknown};
use serde_json::{Value, json};

const POLICIES: usize = 100;
const NETWORKS: usize = 100_000;
/// The networks are in this number of GlobalNetworkSets.
const SETS: usize = 100;
const PACKETS: u32 = 100;
/// The median of these counts, because other processes disturb some of them.
const ROUNDS: usize = 101;

fn main() {
    let objects = objects();
    let host = Host {
        name: "h1".to_owned(),
        interfaces: BTreeMap::from([("eth0".to_owned(), Vec::new())]),
        ..Host::default()
    };
    let begin = Instant::now();
    let evaluator = Evaluator::new(host, &objects);
    let prepared = begin.elapsed();

    let address = |text: &str| text.parse::<SocketAddr>().expect("an address and a port");
    let path = Path::In { from: "eth0".to_owned() };
    let packet = Packet::new(path, 6, address("203.0.113.9:40000"), address("192.0.2.1:443"));
    let answer = evaluator.evaluate(&packet);
    assert_eq!(answer.verdict, Verdict::Deny);
    let rules: usize = answer.stages.iter().map(|stage| stage.steps.len()).sum();

    let mut rounds: Vec<Duration> = (0..ROUNDS)
        .map(|_| {
            let begin = Instant::now();
            for _ in 0..PACKETS {
                black_box(evaluator.evaluate(black_box(&packet)));
            }
            begin.elapsed() / PACKETS
        })
        .collect();
    rounds.sort_unstable();
    let each = rounds[ROUNDS / 2];
    println!("evaluator: {POLICIES} policies and {NETWORKS} networks are prepared in {prepared:.0?}");
    println!("evaluator: one packet and {rules} rules take {each:.1?} (goal: under 20µs)");
}

/// An endpoint, the network sets, and policies that use them. No rule matches the packet.
fn objects() -> Vec<AnyResource> {
    let mut objects = vec![object("HostEndpoint", "h1-eth0", json!({"node": "h1", "interfaceName": "eth0"}))];
    for set in 0..SETS {
        let nets = (0..NETWORKS / SETS).map(|net| format!("10.{set}.{}.{}/32", net / 250, net % 250));
        let mut set =
            object("GlobalNetworkSet", &format!("set-{set}"), json!({"nets": nets.collect::<Vec<_>>()}));
        set.meta_mut().labels.insert("role".to_owned(), "client".to_owned());
        objects.push(set);
    }
    for policy in 0..POLICIES {
        let ingress = json!([
            {"action": "Allow", "protocol": "TCP", "source": {"selector": "role == 'client'"},
                "destination": {"ports": [443, "8000:8100"]}},
            {"action": "Allow", "protocol": "TCP", "source": {"nets": ["10.0.0.0/8", "172.16.0.0/12"]}},
            {"action": "Allow", "protocol": "TCP", "destination": {"ports": [22, 80]}},
        ]);
        objects.push(object("GlobalNetworkPolicy", &format!("policy-{policy}"), json!({"ingress": ingress})));
    }
    objects
}

fn object(kind: &str, name: &str, spec: Value) -> AnyResource {
    let value =
        json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name}, "spec": spec});
    let mut object = AnyResource::from_value(value, Unknown::Refuse).expect("a valid object");
    object.set_defaults();
    object
}
