//! `status --all`: one row for each host, those with problems first.

use appliance_analysis::exposure::{HostExposure, Service};
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_protocol::status::MemberStatus;
use appliance_resources::Message;
use appliance_resources::expiry::Time;
use appliance_resources::host::state::Protection;
use appliance_resources::name_list::first_names;
use appliance_resources::packet::TCP;

use super::page::{INDENT, Page, Span};
use super::port_rows::{admits_anyone, place};
use super::screen::{Screen, Tone};
use super::status::{cluster_facts, labels, state};
use super::table::{Cell, cell, plain};
use super::words::duration;
use crate::facts::{host, service_lines};

/// The ports in one cell and the blocks, unless the view is wide.
const PORTS_MAX: usize = 6;
const BLOCKS_MAX: usize = 5;

const HEADINGS: [&str; 7] = ["HOST", "STATE", "ADDRESS", "SEEN", "OPEN TO ANYONE", "OPEN TO SOME", "LABELS"];

/// The column of the last contact, and the width from which a screen always has it.
const SEEN: usize = 3;
const WIDE_SCREEN: usize = 100;

/// `members` has the addresses and the times of the last contact. `limit` turns the length of a list on one screen into the length to show.
pub(crate) fn render(
    screen: Screen,
    status: &ExposureStatus,
    members: &[MemberStatus],
    now: Time,
    limit: impl Fn(usize) -> usize,
) -> Page {
    let mut page = Page::new(screen);
    let mut hosts: Vec<&HostExposure> = status.hosts.iter().collect();
    hosts.sort_by_key(|host| {
        host.state().protection == Protection::Protected && host::all_problems(host).is_empty()
    });

    let member = |host: &HostExposure| members.iter().find(|member| member.name == host.name);
    let mut rows: Vec<_> =
        hosts.iter().map(|host| row(&page, host, member(host), limit(PORTS_MAX))).collect();
    let mut headings = HEADINGS.to_vec();

    // While all hosts answer, a narrow screen has a better use for that column.
    if screen.width < WIDE_SCREEN && hosts.iter().all(|host| host.answered) {
        headings.remove(SEEN);
        rows.iter_mut().for_each(|row| drop(row.remove(SEEN)));
    }
    page.table(&headings, &rows);

    page.separate();
    for host in hosts {
        for problem in host::all_problems(host) {
            page.message(
                INDENT,
                Message::from(format!("Problem on {}: ", host.name)).then(problem),
                Tone::Bad,
            );
        }
    }

    let facts = cluster_facts(status, now, limit(BLOCKS_MAX));
    page.facts(&facts);
    page.message(
        INDENT,
        Message::from("These are the ports on which programs listen. For the rules: ").ctl("status HOST"),
        Tone::Faint,
    );
    page
}

fn row(page: &Page, host: &HostExposure, member: Option<&MemberStatus>, ports_max: usize) -> Vec<Cell> {
    let (mark, word) = state(host);
    let address = member.and_then(|member| member.api.first()).and_then(|address| address.rsplit_once(':'));
    let address = address.map_or("", |(address, _port)| address.trim_matches(['[', ']']));

    let seen = match member.and_then(|member| member.last_contact_ms.or(member.reported_ms)) {
        _ if host.answered => plain("now"),
        Some(milliseconds) => cell(format!("{} ago", duration(milliseconds / 1_000)), Tone::Warning),
        None => plain(""),
    };

    let [to_anyone, to_some] = if host.state().is_unprotected() {
        [cell("all ports", Tone::Bad), Cell::new()]
    } else if host.answered {
        [true, false].map(|is_for_anyone| plain(ports(host, is_for_anyone, ports_max)))
    } else {
        [cell("not known", Tone::Warning), Cell::new()]
    };

    let state = vec![page.mark(mark), Span::new(word, mark.tone())];
    vec![cell(&host.name, Tone::Strong), state, plain(address), seen, to_anyone, to_some, plain(labels(host))]
}

/// The open ports of a host, without those of the cluster. TCP goes without saying.
fn ports(host: &HostExposure, is_for_anyone: bool, limit: usize) -> String {
    let exposure = &host.exposure;
    let is_listed = |service: &&Service| {
        let is_of_cluster = service.protocol == TCP && exposure.cluster_ports.contains(&service.port);
        service.is_open && !is_of_cluster && admits_anyone(service) == is_for_anyone
    };
    let name = |service: &Service| {
        let is_tcp_port = service.protocol == TCP && service.port != 0;
        let port = if is_tcp_port { service.port.to_string() } else { service_lines::name(service) };
        port + &place(service) + if service.open_on.is_empty() { " (clients not known)" } else { "" }
    };

    let mut names: Vec<String> =
        exposure.services.iter().chain(&exposure.protocols).filter(is_listed).map(name).collect();
    // A port can be published at several addresses.
    names.dedup();
    first_names(names, limit)
}
