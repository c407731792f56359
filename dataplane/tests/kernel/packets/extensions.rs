//! Adds to random policy what Calico does not have: options of rules, blocks and protected hosts.

use appliance_resources::block::BLOCK;
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::protection::{OBSERVE, PROTECTED};
use appliance_resources::rule::options::{LIMIT, REJECT};
use serde_json::{Value, json};

use super::random_policy::{NETS, labels, object};
use crate::rng::Rng;

/// The time for the evaluator. Like that of the kernel, it is between the two ends.
pub(super) const NOW: Time = Time(1_900_000_000);
const ENDS: [&str; 2] = ["2026-01-01T00:00:00Z", "2199-01-01T00:00:00Z"];

pub(super) fn add(rng: &mut Rng, objects: &mut Vec<Value>) {
    for list in ["ingress", "egress"] {
        let rules = objects.iter_mut().filter_map(|object| object["spec"].get_mut(list)?.as_array_mut());
        for rule in rules.flatten() {
            let option = match rule["action"].as_str() {
                Some("Allow") => Some((LIMIT, "10000/1s")),
                Some("Deny") => Some((REJECT, "true")),
                _ => None,
            };
            let end = (EXPIRES, *rng.choose(&ENDS));
            for (name, value) in option.into_iter().chain([end]).filter(|_| rng.percent(35)) {
                rule["metadata"]["annotations"][name] = json!(value);
            }
        }
    }
    for endpoint in objects.iter_mut().filter(|object| object["kind"] == "HostEndpoint") {
        if rng.percent(if endpoint["spec"]["interfaceName"] == "*" { 80 } else { 25 }) {
            endpoint["spec"]["interfaceName"] = json!("*");
            endpoint["metadata"]["labels"][PROTECTED] = json!("true");
            endpoint["metadata"]["labels"][OBSERVE] = json!(rng.percent(20).to_string());
        }
    }
    for number in 0..rng.below(4) {
        // The first networks have most addresses.
        let nets = NETS.map(|nets| *rng.choose(&nets[3..]));
        let mut block =
            object("GlobalNetworkSet", &format!("block-{number}"), labels(rng), json!({"nets": nets}));
        block["metadata"]["labels"][BLOCK] = json!("true");
        if rng.percent(60) {
            block["metadata"]["annotations"] = json!({EXPIRES: rng.choose(&ENDS)});
        }
        objects.push(block);
    }
}
