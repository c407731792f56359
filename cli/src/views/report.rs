//! The view of `report`: the table of `status` without its closed ports, and with the author and the last use of each rule.

use appliance_analysis::access::AccessTable;
use appliance_analysis::exposure::{HostExposure, LastChange, RuleUsage};

use super::page::{INDENT, Page, Span};
use super::port_cells::{lines, reason_cell, state_cell};
use super::screen::{Screen, Tone};
use super::table::{Cell, plain};
use crate::facts::clock::Clock;
use crate::facts::detail::Detail;
use crate::facts::fact::Fact;
use crate::facts::open_ports::open_cluster_ports;
use crate::facts::port_rows::{self, PortState};
use crate::facts::reason::Reason;
use crate::facts::words::duration;

pub(crate) fn render(screen: Screen, hosts: &[HostExposure], clock: Clock) -> Page {
    let mut page = Page::new(screen);
    for host in hosts {
        host.access.iter().for_each(|table| add_host(&mut page, host, table, clock));
    }
    page
}

fn add_host(page: &mut Page, host: &HostExposure, table: &AccessTable, clock: Clock) {
    let mut rows = port_rows::of(host, table, Detail::Wide);
    rows.retain(|row| row.state != PortState::Closed && !row.is_housekeeping());

    let mut all = Vec::new();
    for row in rows {
        let start = vec![plain(&row.port), state_cell(&row.clients, row.state)];
        all.extend(lines(page.screen(), start, row.reasons.iter().map(|reason| cells(reason, clock))));
    }

    page.separate();
    page.paragraph(0, &[Span::new(&host.name, Tone::Strong)]);
    page.table(&["PORT", "OPEN TO", "LAST USE", "RULE"], &all);

    let exemptions = host.exposure.without_rule.iter().flat_map(|exemptions| &exemptions.incoming);
    let texts = Vec::from_iter(exemptions.map(|exemption| exemption.describe()));
    if !texts.is_empty() && !host.state().is_unprotected() {
        page.facts(&[Fact::new("Also open", texts.join(", "))]);
    }
    page.facts(open_cluster_ports(&host.exposure).as_slice());
    for doubt in port_rows::doubts(table) {
        page.message(INDENT, format!("Unknown: {doubt}"), Tone::Warning);
    }
}

fn cells(reason: &Reason, clock: Clock) -> Vec<Cell> {
    let last_use = match reason.usage {
        Some(RuleUsage { last_seconds_ago: Some(seconds), .. }) => clock.ago(seconds),
        Some(RuleUsage { watched_seconds, .. }) => format!("none in {}", duration(watched_seconds.into())),
        None => String::new(),
    };

    let mut rule = reason_cell(reason, clock);
    if let Some(LastChange { time, author, person, reason, .. }) = &reason.change {
        let person = if person.is_empty() { author } else { person };
        let why = if reason.is_empty() { String::new() } else { format!(", \"{reason}\"") };
        rule.push(Span::new(format!("  (by {person}, {}{why})", clock.since(time)), Tone::Faint));
    }

    vec![plain(last_use), rule]
}
