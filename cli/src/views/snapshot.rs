//! `snapshot status`: the date, the hosts and the number of rules of a snapshot file.

use appliance_protocol::snapshot::SnapshotSummary;
use appliance_resources::name_list::first_names;

use super::page::{Page, Span};

/// Further hosts are only counted.
const HOSTS_MAX: usize = 20;

/// The column of the values.
const INDENT: usize = 15;

pub(crate) fn write(page: &mut Page, snapshot: &SnapshotSummary) {
    let SnapshotSummary { file, date, hosts, hosts_without_endpoint, rules } = snapshot;
    let rows = [
        ("Date:", date.clone().unwrap_or_default()),
        ("Hosts:", first_names(hosts, HOSTS_MAX)),
        ("Not protected:", first_names(hosts_without_endpoint, HOSTS_MAX)),
        ("Rules:", rules.to_string()),
        ("Cluster:", file.cluster.clone().unwrap_or_default()),
        ("Revision:", file.revision.to_string()),
        ("File:", format!("{} bytes, verified", file.bytes)),
    ];

    for (label, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        page.write(&[Span::plain(label)], 0);
        page.advance_to(INDENT);
        page.write(&[Span::plain(value)], INDENT);
        page.end_line();
    }
}
