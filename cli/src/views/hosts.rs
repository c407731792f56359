//! The view of `status --all`: one row for each host, those with problems first.

use appliance_analysis::exposure::HostExposure;
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_protocol::status::MemberStatus;
use appliance_resources::Message;
use appliance_resources::compact::CompactSort;
use appliance_resources::host::state::Protection;

use super::page::{INDENT, Page, Span};
use super::port_cells::state_cell;
use super::screen::{Screen, Tone};
use super::status::{BLOCKS_MAX, cluster_facts, labels, remarks, state};
use super::table::{Cell, cell, plain};
use crate::facts::clock::Clock;
use crate::facts::open_ports::{OpenPorts, PORTS_MAX};
use crate::facts::{host, port_rows};

const HEADINGS: [&str; 7] = ["HOST", "STATE", "ADDRESS", "SEEN", "OPEN TO ANYONE", "OPEN TO SOME", "LABELS"];

/// The index of the column SEEN in `HEADINGS`, and the width of a screen from which that column is shown.
const SEEN: usize = 3;
const WIDE_SCREEN: usize = 100;

/// `members` has the addresses and the times of the last contact.
pub(crate) fn render(
    screen: Screen,
    status: &ExposureStatus,
    members: &[MemberStatus],
    clock: Clock,
    is_wide: bool,
) -> Page {
    let detail = screen.detail(is_wide);
    let mut page = Page::new(screen);
    let mut hosts: Vec<&HostExposure> = status.hosts.iter().collect();
    // The key says whether a host is healthy. `false` sorts first.
    hosts.compact_sort_by_key(|host| {
        host.state().protection == Protection::Protected && host::all_problems(host).is_empty()
    });

    let member = |host: &HostExposure| members.iter().find(|member| member.name == host.name);
    let mut rows: Vec<_> =
        hosts.iter().map(|host| row(&page, host, member(host), clock, detail.limit(PORTS_MAX))).collect();
    let mut headings = HEADINGS.to_vec();

    // SEEN says "now" for each host that answers, so a narrow screen has a line for each of the others instead.
    let is_narrow = screen.width < WIDE_SCREEN;
    if is_narrow {
        headings.remove(SEEN);
        for row in &mut rows {
            row.remove(SEEN);
        }
    }
    page.table(&headings, &rows);

    page.separate();
    for host in hosts {
        problems(&mut page, host);
        if is_narrow && let Some(age) = last_contact(host, member(host), clock) {
            page.message(INDENT, format!("{} was last seen {age}.", host.name), Tone::Warning);
        }
        remarks(&mut page, host);
    }

    let facts = cluster_facts(status, clock, detail.limit(BLOCKS_MAX));
    page.facts(&facts);
    page.message(
        INDENT,
        Message::from("These are the ports on which programs listen. For the rules: ").ctl("status HOST"),
        Tone::Faint,
    );
    page
}

/// What is wrong with a host, and why its ports may differ from the table.
pub(super) fn problems(page: &mut Page, host: &HostExposure) {
    for problem in host::all_problems(host) {
        page.message(INDENT, Message::from(format!("Problem on {}: ", host.name)).then(problem), Tone::Bad);
    }
    for doubt in host.access.iter().flat_map(port_rows::doubts) {
        page.message(INDENT, format!("Unknown on {}: {doubt}", host.name), Tone::Warning);
    }
}

/// The address of a member's API, without its port.
pub(super) fn address(member: &MemberStatus) -> &str {
    let address = member.api.first().and_then(|address| address.rsplit_once(':'));
    address.map_or("", |(address, _port)| address.trim_matches(['[', ']']))
}

fn row(
    page: &Page,
    host: &HostExposure,
    member: Option<&MemberStatus>,
    clock: Clock,
    ports_max: usize,
) -> Vec<Cell> {
    let (mark, word) = state(host.state().protection);
    let address = member.map_or("", address);

    let seen = match last_contact(host, member, clock) {
        Some(age) => cell(age, Tone::Warning),
        None => plain(if host.answered { "now" } else { "" }),
    };

    let ports = OpenPorts::of(host, ports_max);
    let to_anyone = state_cell(&ports.to_anyone, ports.state);
    let to_some = if ports.state == port_rows::PortState::Open { plain(ports.to_some) } else { Cell::new() };

    let state = vec![page.mark(mark), Span::new(word, mark.tone())];
    vec![cell(&host.name, Tone::Strong), state, plain(address), seen, to_anyone, to_some, plain(labels(host))]
}

/// When the cluster has last heard of a host that does not answer now.
fn last_contact(host: &HostExposure, member: Option<&MemberStatus>, clock: Clock) -> Option<String> {
    if host.answered {
        return None;
    }

    let member = member?;
    let milliseconds = member.last_contact_ms.or(member.reported_ms)?;

    Some(clock.ago(milliseconds / 1_000))
}
