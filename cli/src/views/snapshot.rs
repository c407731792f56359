//! `snapshot status`: the date, the hosts and the number of rules of a snapshot file.

use appliance_resources::name_list::first_names;
use serde_json::Value;

use super::page::{Page, Span};
use crate::object::text;

/// Further hosts are only counted.
const HOSTS_MAX: usize = 20;

/// The column of the values.
const INDENT: usize = 15;

pub(crate) fn write(page: &mut Page, snapshot: &Value) {
    let names = |field: &str| {
        first_names(snapshot[field].as_array().into_iter().flatten().filter_map(Value::as_str), HOSTS_MAX)
    };
    let rows = [
        ("Date:", text(snapshot, "/date")),
        ("Hosts:", names("hosts")),
        ("Not protected:", names("hostsWithoutEndpoint")),
        ("Rules:", text(snapshot, "/rules")),
        ("Cluster:", text(snapshot, "/cluster")),
        ("Revision:", text(snapshot, "/revision")),
        ("File:", format!("{} bytes, verified", text(snapshot, "/bytes"))),
    ];

    for (label, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        page.write(&[Span::plain(label)], 0);
        page.advance_to(INDENT);
        page.write(&[Span::plain(value)], INDENT);
        page.end_line();
    }
}
