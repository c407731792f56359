//! `report`: for each host, its open ports with their clients, rules, authors and last use.

use appliance_analysis::exposure::RuleUsage;
use appliance_resources::expiry::Time;

use super::page::{Page, Span};
use super::screen::{Screen, Tone};
use super::table::{Cell, cell, plain};
use super::words::{ago, duration, ending, since};
use crate::facts::report::Row;

pub(crate) fn render(screen: Screen, rows: &[Row], now: Time) -> Page {
    let mut page = Page::new(screen);
    for rows in rows.chunk_by(|one, next| one.host == next.host) {
        page.separate();
        page.paragraph(0, &[Span::new(&rows[0].host, Tone::Strong)]);

        let cells: Vec<_> = rows.iter().map(|row| cells(row, now)).collect();
        page.table(&["PORT", "OPEN TO", "LAST USE", "RULE"], &cells);
    }
    page
}

fn cells(row: &Row, now: Time) -> Vec<Cell> {
    let last_use = match row.usage {
        Some(RuleUsage { last_seconds_ago: Some(seconds), .. }) => ago(seconds.into()),
        Some(RuleUsage { watched_seconds, .. }) => format!("none in {}", duration(watched_seconds.into())),
        None => String::new(),
    };

    let mut rule = cell(&row.title, if row.is_from_allow { Tone::Command } else { Tone::Plain });
    if !row.comment.is_empty() {
        rule.push(Span::new(format!("  # {}", row.comment), Tone::Faint));
    }

    let mut remarks = Vec::from_iter(row.end.map(|end| ending(end, now)));
    if !row.person.is_empty() {
        remarks.push(format!("by {}, {}", row.person, since(&row.date, now)));
    }
    if !row.reason.is_empty() {
        remarks.push(format!("\"{}\"", row.reason));
    }
    if !remarks.is_empty() {
        rule.push(Span::new(format!("  ({})", remarks.join(", ")), Tone::Faint));
    }

    vec![plain(&row.port), plain(&row.clients), plain(last_use), rule]
}
