//! The view of `status PORT`: who can reach one port on each host, and by which rule.

use appliance_analysis::exposure::HostExposure;
use appliance_protocol::queries::exposure::ExposureStatus;

use super::hosts;
use super::page::Page;
use super::port_cells::{lines, reason_cell, state_cell};
use super::screen::{Screen, Tone};
use super::status::{BLOCKS_MAX, blocked, open_trial, remarks};
use super::table::{cell, plain};
use crate::facts::clock::Clock;
use crate::facts::port_rows::PortRow;

pub(crate) fn render(
    screen: Screen,
    status: &ExposureStatus,
    hosts: &[(&HostExposure, Vec<PortRow<'_>>)],
    clock: Clock,
) -> Page {
    let mut page = Page::new(screen);

    let mut cells = Vec::new();
    for (host, rows) in hosts {
        for row in rows {
            let start = vec![
                cell(&host.name, Tone::Strong),
                plain(&row.port),
                plain(&row.program),
                state_cell(&row.clients, row.state),
            ];
            cells.extend(lines(
                screen,
                start,
                row.reasons.iter().map(|reason| vec![reason_cell(reason, clock)]),
            ));
        }
    }
    page.table(&["HOST", "PORT", "PROGRAM", "OPEN TO", "RULE"], &cells);

    page.separate();
    for (host, _) in hosts {
        hosts::problems(&mut page, host);
    }

    // The blocks and the trial qualify the table: its clients include blocked addresses, and its rules include those of an open trial.
    let mut facts = vec![blocked(status, clock, screen.detail(false).limit(BLOCKS_MAX))];
    facts.extend(open_trial(status));
    page.facts(&facts);

    hosts.iter().for_each(|(host, _)| remarks(&mut page, host));
    page
}
