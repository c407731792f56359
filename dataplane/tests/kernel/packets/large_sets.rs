//! Changes random policy so that its selectors share network sets in the kernel, often on both sides of a rule.

use appliance_resources::AnyResource;
use serde_json::{Value, json};

use super::random_policy::{NETS, SELECTORS, labels, object};
use crate::rng::Rng;

/// A set with this label gets networks that no packet has, so that it is large.
const PADDED: &str = "padded";
/// Enough for a shared set if two selectors match it.
const PADDING: u16 = 500;
/// More sets than one kernel rule looks into.
const MANY: u64 = 40;

/// Adds network sets and selectors.
pub(super) fn add(rng: &mut Rng, objects: &mut Vec<Value>) {
    for list in ["ingress", "egress"] {
        let rules = objects.iter_mut().filter_map(|object| object["spec"].get_mut(list)?.as_array_mut());
        for rule in rules.flatten() {
            for side in ["source", "destination"] {
                let field = *rng.choose(&["selector", "selector", "notSelector"]);
                if rng.percent(60) {
                    rule[side][field] = json!(rng.choose(&SELECTORS[4..]));
                }
            }
        }
    }
    let count = if rng.percent(4) { MANY } else { 1 + rng.below(4) };
    let mut separating = Vec::new();
    for number in 0..count {
        // Many sets: a selector matches all or none of them, and few have the address of a packet.
        let mut labels = if count == MANY { json!({}) } else { labels(rng) };
        labels[PADDED] = json!(number.to_string());
        let nets = if count < MANY || rng.percent(10) {
            NETS.map(|nets| *rng.choose(nets)).to_vec()
        } else {
            Vec::new()
        };
        objects.push(object("GlobalNetworkSet", &format!("large-{number}"), labels, json!({"nets": nets})));
        if count == MANY || rng.percent(50) {
            separating
                .push(json!({"action": "Log", "source": {"selector": format!("{PADDED} == '{number}'")}}));
        }
    }
    let spec = json!({"ingress": separating});
    objects.push(object("StagedGlobalNetworkPolicy", "separating", json!({}), spec));
}

/// The case does not have these networks, so that it stays readable, and its packets stay at the other networks.
pub(super) fn pad(object: &mut AnyResource) {
    let AnyResource::GlobalNetworkSet(set) = object else { return };
    if set.metadata.labels.contains_key(PADDED) {
        set.spec
            .nets
            .extend((0..PADDING).map(|number| format!("100.64.{}.{}/32", number / 256, number % 256)));
    }
}
