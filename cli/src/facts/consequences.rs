//! Describes what a change opens and closes in sentences, such as "on db1, this change closes 5432/tcp for 10.0.0.0/8".
//!
//! The sentences replace the tables of a plan where there is no room for them: on standard error, and at the end of a trial.
//! A *loser* is a client that has used a service, and loses its access.

use appliance_analysis::access::{ChangedRow, Way};
use appliance_protocol::queries::plan::Plan;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::compact::CompactSort;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use super::plan::{client, is_implied, is_rest};

/// Upper limit for the sentences of one kind.
const SENTENCES_MAX: usize = 8;

/// The warnings about what a change closes, followed by those about what it opens.
pub(crate) fn warnings(plan: &Plan) -> Vec<CommandWarning> {
    let mut closed = Vec::new();
    let mut opened = Vec::new();
    for (hosts, row) in rows(plan) {
        let (service, preposition) = (service(row), preposition(row));
        if !row.lost.is_nobody() {
            let losers = first_names(row.losers.iter().filter_map(client), NAMED_MAX);
            let losers = if losers.is_empty() { losers } else { format!("; this affects {losers}") };
            closed
                .push(format!("on {hosts}, this change closes {service} {preposition} {}{losers}", row.lost));
        }
        if !row.gained.is_nobody() {
            opened.push(format!("on {hosts}, this change opens {service} to {}", row.gained));
        }
    }
    for (service, losers) in &plan.other_losers {
        let losers = first_names(losers.iter().filter_map(client), NAMED_MAX);
        closed.push(format!("this change stops the connections to {service}; this affects {losers}"));
    }

    let closed = shortened(closed, |count| format!("this change closes {count} more services"));
    let opened = shortened(opened, |count| format!("this change opens {count} more services"));

    let mut warnings = Vec::from_iter(closed.into_iter().map(|text| (WarningReason::ClosesMore, text)));
    warnings.extend(opened.into_iter().map(|text| (WarningReason::OpensMore, text)));
    if !plan.has_all_rows() {
        let text = "the calculation has reached a limit, so this change may open or close more";
        warnings.push((WarningReason::NotChecked, text.to_owned()));
    }
    warnings.into_iter().map(|(reason, text)| CommandWarning::new(reason, text)).collect()
}

/// Describes what is in force after a trial with this plan has reverted. The services that are open again come last, where a reader looks.
pub(crate) fn in_force_again(plan: &Plan) -> Vec<String> {
    let mut closed = Vec::new();
    let mut open = Vec::new();
    for (hosts, row) in rows(plan) {
        let is_plural = is_rest(row) || row.target.way != Way::Incoming;
        let subject = format!("On {hosts}, {} {}", service(row), if is_plural { "are" } else { "is" });

        if row.before.admitted.is_nobody() {
            closed.push(format!("{subject} closed again."));
        } else if row.lost.is_nobody() && !row.gained.is_nobody() {
            closed.push(format!("{subject} open only to {} again.", row.before));
        } else {
            open.push(format!("{subject} open to {} again.", row.before));
        }
    }

    let mut lines = shortened(closed, |count| format!("{count} more services are closed again."));
    lines.extend(shortened(open, |count| format!("{count} more services are open again.")));
    lines
}

/// The rows of the plan, each with the names of its hosts. Rows that cut off real clients or have a listening program come first, so that
/// no limit hides them.
fn rows(plan: &Plan) -> Vec<(String, &ChangedRow)> {
    let mut rows = Vec::new();
    for group in &plan.change.groups {
        let hosts = first_names(&group.hosts, NAMED_MAX);
        let informative = group.rows.iter().filter(|row| !is_implied(row, &group.rows));
        rows.extend(informative.map(|row| (hosts.clone(), row)));
    }

    rows.compact_sort_by_key(|(_, row)| (row.losers.is_empty(), row.target.program.is_none()));
    rows
}

fn service(row: &ChangedRow) -> String {
    match row.target.way {
        Way::Incoming => row.target.to_string(),
        Way::Outgoing => format!("outgoing connections ({})", row.target),
        Way::Forwarded => format!("forwarded connections ({})", row.target),
    }
}

/// The peers of an outgoing row are servers, and those of the others are clients.
fn preposition(row: &ChangedRow) -> &'static str {
    if row.target.way == Way::Outgoing { "to" } else { "for" }
}

/// Keeps at most `SENTENCES_MAX` sentences. If some are dropped, the last sentence is `about_rest` with their number.
fn shortened(mut sentences: Vec<String>, about_rest: impl Fn(usize) -> String) -> Vec<String> {
    if sentences.len() > SENTENCES_MAX {
        let omitted = sentences.split_off(SENTENCES_MAX - 1);
        sentences.push(about_rest(omitted.len()));
    }
    sentences
}
