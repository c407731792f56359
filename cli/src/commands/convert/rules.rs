//! Converts the rules of calicoctl's old `v1` format, for `convert`. A missing action becomes `Allow`, a `tag` becomes part of the
//! selector, and a single `net` joins the list `nets`.

use appliance_resources::parse_net;
use serde_json::{Map, Value};

/// The old and the current name of the namespace label.
const NAMESPACE: [&str; 2] = ["calico/k8s_ns", appliance_resources::labels::NAMESPACE];

/// Converts the rules of a policy or a profile in place.
pub(super) fn convert(spec: &mut Map<String, Value>) {
    for direction in ["ingress", "egress"] {
        let rules = spec.get_mut(direction).and_then(Value::as_array_mut);
        rules.into_iter().flatten().filter_map(Value::as_object_mut).for_each(rule);
    }
}

/// A selector with the current name of the namespace label.
pub(super) fn selector(old: &str) -> String {
    old.replace(NAMESPACE[0], NAMESPACE[1])
}

fn rule(rule: &mut Map<String, Value>) {
    if rule.get("action").is_none_or(|action| action.is_null() || action == "") {
        rule.insert("action".to_string(), "Allow".into());
    }
    for side in ["source", "destination"] {
        if let Some(Value::Object(entity)) = rule.get_mut(side) {
            convert_entity(entity);
        }
    }
}

/// Converts the `source` or the `destination` of a rule: first its positive matches, then the negated ones.
fn convert_entity(entity: &mut Map<String, Value>) {
    for [single, list, tag, chosen] in
        [["net", "nets", "tag", "selector"], ["notNet", "notNets", "notTag", "notSelector"]]
    {
        let nets = entity.shift_remove(single).into_iter();
        let others = match entity.shift_remove(list) {
            None | Some(Value::Null) => Vec::new(),
            Some(Value::Array(nets)) => nets,
            Some(single) => vec![single],
        };
        let nets: Vec<Value> = nets.chain(others).map(network).collect();
        if !nets.is_empty() {
            entity.insert(list.to_string(), nets.into());
        }
        // A value that is no text stays, so that it is refused. Without it, the rule would match more packets.
        if [tag, chosen]
            .iter()
            .any(|field| entity.get(*field).is_some_and(|value| value.is_array() || value.is_object()))
        {
            continue;
        }
        let text =
            |value: Option<Value>| value.as_ref().and_then(Value::as_str).unwrap_or_default().to_string();
        let (tag, old) = (text(entity.shift_remove(tag)), selector(&text(entity.shift_remove(chosen))));
        // A tag has become a label without a value.
        let new = match (old.as_str(), tag.as_str()) {
            ("", "") => continue,
            (_, "") => old,
            ("", _) => format!("{tag} == ''"),
            _ => format!("({old}) && {tag} == ''"),
        };
        entity.insert(chosen.to_string(), new.into());
    }
}

/// Clears the host bits of a CIDR. Any other value stays, and validation refuses it.
fn network(value: Value) -> Value {
    match value.as_str().and_then(parse_net) {
        Some(net) => net.trunc().to_string().into(),
        None => value,
    }
}
