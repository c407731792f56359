//! The tables that `kubectl get` prints. The columns are defined with each kind, in `resources/src/kinds`.

use appliance_resources::{Cell, Column, Kind, field_definition};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The `columnDefinitions` of a table of this kind.
pub(crate) fn definitions(kind: Kind) -> Value {
    let name = json!({"name": "Name", "type": "string", "format": "name",
        "description": "The name, unique within its kind and namespace.", "priority": 0});
    let others = kind.info().kubectl_columns.iter().map(|column| definition(kind, column));
    std::iter::once(name).chain(others).collect()
}

/// The type and the description of a column are those of the field.
fn definition(kind: Kind, column: &Column) -> Value {
    let field = match column.cell {
        Cell::Value(pointer) | Cell::Order(pointer) | Cell::Count(pointer) | Cell::Since(pointer) => {
            field_definition(kind, &pointer[1..].replace('/', "."))
        }
        _ => None,
    };
    let field = field.unwrap_or_default();
    let data_type = match (column.cell, field["type"].as_str()) {
        (Cell::Value(_) | Cell::Order(_), Some(scalar @ ("boolean" | "integer" | "number"))) => scalar,
        (Cell::Count(_), _) => "integer",
        _ => "string",
    };
    json!({"name": column.heading, "type": data_type, "format": "",
        "description": field["description"].as_str().unwrap_or_default(), "priority": 0})
}

/// The cells of one object, as it is at `now`.
pub(crate) fn cells(kind: Kind, object: &Value, now: OffsetDateTime) -> Value {
    let name = object.pointer("/metadata/name").cloned().unwrap_or(Value::Null);
    let others = kind.info().kubectl_columns.iter().map(|column| cell(column.cell, object, now));
    std::iter::once(name).chain(others).collect()
}

fn cell(cell: Cell, object: &Value, now: OffsetDateTime) -> Value {
    let value = |pointer: &str| object.pointer(pointer).cloned().unwrap_or(Value::Null);
    match cell {
        Cell::Value(pointer) | Cell::Order(pointer) | Cell::Truncated(pointer) => match value(pointer) {
            Value::Array(items) => {
                let texts: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
                Value::from(texts.join(","))
            }
            other => other,
        },
        Cell::FirstOf(pointers, otherwise) => {
            let mut found = pointers.iter().filter_map(|pointer| object.pointer(pointer));
            found.next().cloned().unwrap_or_else(|| otherwise.into())
        }
        Cell::Count(pointer) => value(pointer).as_array().map_or(0, Vec::len).into(),
        Cell::Labels(pointer) => value(pointer),
        Cell::Condition(condition, field) => {
            let conditions = value("/status/conditions");
            let found = conditions.as_array().into_iter().flatten().find(|found| found["type"] == condition);
            found.map_or(Value::Null, |found| found[field].clone())
        }
        Cell::Since(CREATED) => age(object, now),
        Cell::Since(pointer) => since(object, pointer, now).map_or(Value::Null, Value::from),
        Cell::Computed(text) => text(object).into(),
    }
}

const CREATED: &str = "/metadata/creationTimestamp";

/// The time since the creation of an object.
pub(crate) fn age(object: &Value, now: OffsetDateTime) -> Value {
    since(object, CREATED, now).unwrap_or(UNKNOWN_AGE.to_owned()).into()
}

/// What Kubernetes prints if the creation time is missing or invalid.
const UNKNOWN_AGE: &str = "<unknown>";

fn since(object: &Value, pointer: &str, now: OffsetDateTime) -> Option<String> {
    let time = OffsetDateTime::parse(object.pointer(pointer)?.as_str()?, &Rfc3339).ok()?;
    Some(human_duration((now - time).whole_seconds()))
}

/// A duration in one or two units, as Kubernetes prints it: `5s`, `3m20s`, `2d3h`, `5y`.
fn human_duration(seconds: i64) -> String {
    const MINUTE: i64 = 60;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;
    const YEAR: i64 = 365 * DAY;
    // Two units. The second one is left out if it is zero.
    let two = |big: i64, big_unit: &str, small: i64, small_unit: &str| match seconds % big / small {
        0 => format!("{}{big_unit}", seconds / big),
        rest => format!("{}{big_unit}{rest}{small_unit}", seconds / big),
    };
    match seconds {
        // The clocks of two hosts may differ a little. A larger difference makes the age meaningless.
        ..-1 => "<invalid>".to_owned(),
        -1 => "0s".to_owned(),
        s if s < 2 * MINUTE => format!("{s}s"),
        s if s < 10 * MINUTE => two(MINUTE, "m", 1, "s"),
        s if s < 3 * HOUR => format!("{}m", s / MINUTE),
        s if s < 8 * HOUR => two(HOUR, "h", MINUTE, "m"),
        s if s < 2 * DAY => format!("{}h", s / HOUR),
        s if s < 8 * DAY => two(DAY, "d", HOUR, "h"),
        s if s < 2 * YEAR => format!("{}d", s / DAY),
        s if s < 8 * YEAR => two(YEAR, "y", DAY, "d"),
        s => format!("{}y", s / YEAR),
    }
}

#[cfg(test)]
mod tests {
    use time::macros::datetime;

    use super::*;

    fn names(kind: Kind) -> Vec<String> {
        let definitions = definitions(kind);
        let names = definitions.as_array().unwrap().iter().map(|d| d["name"].as_str().unwrap().to_owned());
        names.collect()
    }

    #[test]
    fn columns_are_those_of_calico() {
        for (kind, expected) in [
            (Kind::GlobalNetworkPolicy, "Name Tier Order Age"),
            (Kind::HostEndpoint, "Name Node Interface"),
            (Kind::GlobalNetworkSet, "Name Age"),
            (Kind::Tier, "Name Order DefaultAction Status"),
            (Kind::ClusterInformation, "Name Version Ready Types"),
            (Kind::NodeReport, "Name State Revision Endpoints Reported Disconnected"),
        ] {
            assert_eq!(names(kind).join(" "), expected, "{kind:?}");
        }
    }

    #[test]
    fn each_column_has_one_cell() {
        for kind in Kind::ALL {
            let row = cells(*kind, &json!({"metadata": {"name": "x"}}), OffsetDateTime::UNIX_EPOCH);
            assert_eq!(row.as_array().unwrap().len(), names(*kind).len(), "{kind:?}");
            assert_eq!(row[0], "x");
        }
    }

    #[test]
    fn absent_values_are_null() {
        let now = datetime!(2026-01-01 00:00:05 UTC);
        let policy = json!({"metadata": {"name": "p", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"tier": "default"}});
        assert_eq!(cells(Kind::GlobalNetworkPolicy, &policy, now), json!(["p", "default", null, "5s"]));
        let tier = json!({"metadata": {"name": "t"}, "spec": {"order": 10, "defaultAction": "Deny"}, "status":
            {"conditions": [{"type": "Ready", "reason": "Ok"}]}});
        assert_eq!(cells(Kind::Tier, &tier, now), json!(["t", 10, "Deny", "Ok"]));
        let report = json!({"metadata": {"name": "n"}, "status": {"state": "Enforcing", "revision": 7,
            "endpoints": [{}, {}], "reported": "2026-01-01T00:00:02Z"}});
        assert_eq!(cells(Kind::NodeReport, &report, now), json!(["n", "Enforcing", 7, 2, "3s", null]));
    }

    #[test]
    fn ages_are_printed_as_in_kubernetes() {
        for (seconds, expected) in [
            (-2, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (200, "3m20s"),
            (600, "10m"),
            (10_799, "179m"),
            (10_800, "3h"),
            (11_100, "3h5m"),
            (8 * 3600, "8h"),
            (48 * 3600 - 1, "47h"),
            (51 * 3600, "2d3h"),
            (8 * 86_400, "8d"),
            (729 * 86_400, "729d"),
            (731 * 86_400, "2y1d"),
            (8 * 365 * 86_400, "8y"),
        ] {
            assert_eq!(human_duration(seconds), expected, "{seconds}");
        }
    }
}
