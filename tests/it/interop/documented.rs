//! The fields in the JSON of `ctl` that a script may rely on. Sentences for people, times, ids and counters are not among them.

use serde_json::Value;

/// The fields of each command that reads. `[]` stands for all items of a list.
const READS: &[(&[&str], &[&str])] = &[
    // docs/everyday/status.md and docs/cluster/monitoring.md
    (
        &["status"],
        &[
            "hosts[].name",
            "hosts[].hostState.protection",
            "hosts[].hostState.gaps",
            "hosts[].services[].protocol",
            "hosts[].services[].port",
            "hosts[].services[].addresses",
            "hosts[].services[].isOpen",
            "hosts[].services[].audience",
            "hosts[].services[].openOn",
            "hosts[].endpoints[].rules[].isHidden",
            "hosts[].endpoints[].rules[].isBypassed",
            "hosts[].forwarding.ipVersions",
            "hosts[].forwarding.isClosed",
            "hosts[].forwarding.guestBridges",
            "hosts[].forwarding.paths",
            "items[].host",
            "items[].port",
            "items[].state",
        ],
    ),
    // docs/everyday/traffic.md
    (
        &["drops", "flows"],
        &[
            "flows[].direction",
            "flows[].source",
            "flows[].destination",
            "flows[].protocol",
            "flows[].port",
            "flows[].verdict",
            "flows[].server",
            "flows[].serverAddress",
        ],
    ),
    // docs/everyday/trace.md
    (&["trace"], &["verdict", "isUncertain"]),
    // docs/team/audit.md
    (&["report"], &["ports[].host", "ports[].port", "ports[].source", "ports[].comment"]),
    // docs/cluster/clusters.md
    (&["cluster"], &["members[].name", "members[].canRestart"]),
    // The pages of the kinds in docs/reference
    (&["get"], &["kind", "metadata.name", "spec", "items[].metadata.name", "items[].spec"]),
];

/// The fields of each command that changes something, from docs/yaml/api.md and docs/everyday/impact.md.
const WRITES: &[&str] = &["changed", "difference", "warnings[].reason", "impact.rules"];

/// The documented fields in the output of a command, by their paths. A command that is not asked for JSON has none.
pub(super) fn fields(command: &str, output: &str) -> Value {
    if !command.contains("--json") && !command.contains("-o json") {
        return Value::Null;
    }

    let name = command.split(' ').next().unwrap_or_default();
    let paths = READS.iter().find(|(names, _)| names.contains(&name)).map_or(WRITES, |(_, paths)| paths);
    let json =
        serde_json::from_str(output).unwrap_or_else(|_| panic!("`{command}` prints no JSON: {output}"));

    let found = paths.iter().map(|path| (*path, select(&json, path)));
    let fields = Value::from_iter(found.filter(|(_, value)| !value.is_null()));
    assert!(!is_empty(&fields), "`{command}` prints no documented field: {output}");
    fields
}

/// Whether a script that reads the fields of the release finds the same values. A new field breaks no script.
pub(super) fn is_kept(released: &Value, current: &Value) -> bool {
    match (released, current) {
        (Value::Object(released), Value::Object(_)) => {
            released.iter().all(|(name, value)| is_kept(value, &current[name]))
        }
        (Value::Array(released), Value::Array(current)) => {
            released.len() == current.len()
                && released.iter().zip(current).all(|(old, new)| is_kept(old, new))
        }
        _ => released == current,
    }
}

fn select(value: &Value, path: &str) -> Value {
    if path.is_empty() {
        return value.clone();
    }

    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    let Some(name) = first.strip_suffix("[]") else { return select(&value[first], rest) };

    let list = select(value, name);
    list.as_array().map_or(Value::Null, |items| items.iter().map(|item| select(item, rest)).collect())
}

fn is_empty(fields: &Value) -> bool {
    fields.as_object().is_none_or(|fields| fields.is_empty())
}

#[test]
fn changed_or_missing_field_is_a_break_but_a_new_field_or_other_words_are_none() {
    let of = |json: &str| fields("allow 80 --json", json);
    let released = of(r#"{"changed": true, "warnings": [{"reason": "NoMatch", "message": "old"}]}"#);
    let is_kept_by = |json| is_kept(&released, &of(json));

    assert!(is_kept_by(
        r#"{"changed": true, "new": 1, "warnings": [{"reason": "NoMatch", "message": "new"}]}"#
    ));
    assert!(!is_kept_by(r#"{"changed": false, "warnings": [{"reason": "NoMatch"}]}"#));
    assert!(!is_kept_by(r#"{"changed": true, "warnings": [{"cause": "NoMatch"}]}"#));
    assert!(!is_kept_by(r#"{"changed": true, "warnings": []}"#));
    assert!(!is_kept_by(r#"{"changed": true}"#));
}
