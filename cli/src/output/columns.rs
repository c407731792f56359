//! The tables that `ctl get` prints. The columns are defined with each kind, in `resources/src/kinds`.
//!
//! Cells are read from JSON, so that objects from newer nodes can be shown. A missing field is an empty cell.

use appliance_resources::{Cell, Column, Kind, Shown};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::go_float::go_float;
use crate::duration::humanize;
use crate::object::{self, array, text};

/// Longer lists are cut, as in calicoctl.
const LIST_CHARACTERS_MAX: usize = 80;

const NAMESPACE: Column =
    Column { heading: "NAMESPACE", cell: Cell::Value("/metadata/namespace"), shown: Shown::OnRequest };

pub(crate) const LABELS: Column =
    Column { heading: "LABELS", cell: Cell::Labels("/metadata/labels"), shown: Shown::OnRequest };

/// The columns of the default or the wide table. With `shows_namespace`, the column NAMESPACE is first.
pub(crate) fn of(kind: Kind, wide: bool, shows_namespace: bool) -> Vec<Column> {
    let shown = |column: &&Column| match column.shown {
        Shown::Always => true,
        Shown::Wide => wide,
        Shown::OnRequest => false,
    };
    let first = (shows_namespace && kind.namespaced()).then_some(NAMESPACE);
    first.into_iter().chain(kind.info().ctl_columns.iter().filter(shown).copied()).collect()
}

/// The columns that `custom-columns` names. The error names an unknown heading and the valid ones.
pub(crate) fn named(kind: Kind, headings: &[String]) -> Result<Vec<Column>, String> {
    let mut known = kind.info().ctl_columns.to_vec();
    known.extend(kind.namespaced().then_some(NAMESPACE));
    let find = |heading: &String| {
        let found = known.iter().find(|column| column.heading == heading).copied();
        found.ok_or_else(|| {
            let mut valid: Vec<&str> = known.iter().map(|column| column.heading).collect();
            valid.sort_unstable();
            format!("unknown heading {heading}, valid values are: {}", valid.join(", "))
        })
    };
    headings.iter().map(find).collect()
}

/// The text of a cell.
pub(crate) fn cell(column: &Column, object: &Value) -> String {
    match column.cell {
        Cell::Value(pointer) => text(object, pointer),
        Cell::FirstOf(pointers, otherwise) => {
            let mut texts = pointers.iter().map(|pointer| text(object, pointer));
            texts.find(|text| !text.is_empty()).unwrap_or_else(|| otherwise.to_owned())
        }
        Cell::Order(pointer) => match object.pointer(pointer) {
            Some(Value::Number(number)) => go_float(number),
            _ => "<nil>".to_owned(),
        },
        Cell::Count(pointer) => array(object, pointer).len().to_string(),
        Cell::Labels(pointer) => pairs(object, pointer),
        Cell::Truncated(pointer) => truncated(text(object, pointer)),
        Cell::Condition(condition, field) => {
            let conditions = array(object, "/status/conditions");
            let found = conditions.iter().find(|found| found["type"] == condition);
            found.map(|found| text(found, &format!("/{field}"))).unwrap_or_default()
        }
        Cell::Since(pointer) => ago(object, pointer),
        Cell::Computed(compute) => compute(object),
    }
}

/// The time since the one at `pointer`; empty if there is none.
fn ago(object: &Value, pointer: &str) -> String {
    let time = OffsetDateTime::parse(&text(object, pointer), &Rfc3339).ok();
    let since = time.map(|time| (OffsetDateTime::now_utc() - time).whole_milliseconds());
    since.map(|since| format!("{} ago", humanize(u64::try_from(since).unwrap_or(0)))).unwrap_or_default()
}

fn truncated(cell: String) -> String {
    if cell.chars().count() <= LIST_CHARACTERS_MAX {
        return cell;
    }
    let kept: String = cell.chars().take(LIST_CHARACTERS_MAX - 3).collect();
    kept + "..."
}

fn pairs(object: &Value, pointer: &str) -> String {
    let mut pairs = object::pairs(object, pointer);
    pairs.sort();
    pairs.join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cells(kind: Kind, is_wide: bool, object: &Value) -> Vec<(&'static str, String)> {
        of(kind, is_wide, false).iter().map(|column| (column.heading, cell(column, object))).collect()
    }

    #[test]
    fn wide_host_endpoint_joins_its_lists() {
        let object = json!({"metadata": {"name": "endpoint2"}, "spec": {"node": "host1", "interfaceName": "*",
                            "expectedIPs": ["10.0.0.1", "fd00::1"], "profiles": ["prof1", "prof2"]}});
        let expected = [
            ("NAME", "endpoint2"),
            ("NODE", "host1"),
            ("INTERFACE", "*"),
            ("IPS", "10.0.0.1,fd00::1"),
            ("PROFILES", "prof1,prof2"),
        ];
        assert_eq!(
            cells(Kind::HostEndpoint, true, &object),
            expected.map(|(heading, cell)| (heading, cell.to_string()))
        );
    }

    #[test]
    fn orders_are_go_numbers_or_nil() {
        let cell = |order: Value| cells(Kind::Tier, false, &json!({"spec": {"order": order}}))[1].1.clone();
        assert_eq!(cell(json!(1_000_000.0)), "1e+06");
        assert_eq!(cell(json!(100)), "100");
        assert_eq!(cell(Value::Null), "<nil>");
    }

    #[test]
    fn long_network_lists_are_cut_to_eighty_characters() {
        let nets: Vec<String> = (0..100).map(|third| format!("10.0.{third}.0/28")).collect();
        let cell = &cells(Kind::GlobalNetworkSet, true, &json!({"spec": {"nets": nets}}))[1].1;
        assert_eq!(cell, "10.0.0.0/28,10.0.1.0/28,10.0.2.0/28,10.0.3.0/28,10.0.4.0/28,10.0.5.0/28,10.0....");
        assert_eq!(cell.len(), 80);
    }

    #[test]
    fn unknown_heading_lists_the_valid_ones() {
        let headings = ["NAME".to_string(), "FOO".to_string()];
        let error = named(Kind::HostEndpoint, &headings).unwrap_err();
        assert_eq!(error, "unknown heading FOO, valid values are: INTERFACE, IPS, NAME, NODE, PROFILES");
    }

    #[test]
    fn namespace_is_the_first_column_of_namespaced_kinds() {
        assert_eq!(of(Kind::WorkloadEndpoint, false, true)[0].heading, "NAMESPACE");
        assert_eq!(of(Kind::HostEndpoint, false, true)[0].heading, "NAME");
    }
}
