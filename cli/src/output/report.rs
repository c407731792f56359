//! The rows of `report` as a table for a pipe, or as CSV.

use appliance_analysis::exposure::RuleUsage;

use super::table::Table;
use super::{csv, printable};
use crate::duration::age;
use crate::facts::report::Row;

const TABLE_HEADINGS: [&str; 7] = ["HOST", "PORT", "SOURCE", "PERSON", "DATE", "LAST USE", "COMMENT"];
const CSV_HEADINGS: [&str; 10] =
    ["host", "port", "source", "comment", "person", "date", "last use", "reason", "author", "rule"];

pub(crate) fn table(rows: &[Row]) -> String {
    Table::new(&TABLE_HEADINGS, rows.iter().map(cells).collect()).render()
}

pub(crate) fn as_csv(rows: &[Row]) -> String {
    csv::render(&CSV_HEADINGS, rows.iter().map(fields))
}

fn cells(row: &Row) -> Vec<String> {
    let last_use = match row.usage {
        Some(RuleUsage { last_seconds_ago: Some(seconds), .. }) => format!("{} ago", age(seconds)),
        Some(RuleUsage { watched_seconds, .. }) => format!("none in {}", age(watched_seconds)),
        None => String::new(),
    };
    let comment = if !row.comment.is_empty() {
        row.comment.clone()
    } else if !row.reason.is_empty() {
        format!("(reason: {})", row.reason)
    } else if row.is_from_allow {
        String::new()
    } else {
        format!("({})", row.rule)
    };
    let day = row.date.split('T').next().unwrap_or_default();
    let cells: [&str; 7] = [&row.host, &row.port, &row.source, &row.person, day, &last_use, &comment];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { printable(cell) }).into()
}

fn fields(row: &Row) -> Vec<&str> {
    let Row { host, port, source, comment, person, date, last_use, reason, author, rule, .. } = row;
    [host, port, source, comment, person, date, last_use, reason, author, rule].map(String::as_str).into()
}
