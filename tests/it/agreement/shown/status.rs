//! The clients in each row of `status` are exactly those whose packets pass, and the row names a reason that fits each of them.

use appliance_tests::typical_hosts::Site;
use appliance_tests::typical_hosts::layout::Service;
use appliance_tests::typical_hosts::probes::{Direction, Hop};

use super::coverage::Coverage;
use super::table::{self, Line};
use super::words::any;
use super::{cells, reason};
use crate::agreement::findings::{Disagreement, disagreement};
use crate::agreement::round::{Packet, Round};
use crate::agreement::trace::is_stopped_elsewhere;

const OPEN_TO: &str = "OPEN TO";

pub(super) fn check(round: &Round<'_>, host: &str, coverage: &mut Coverage) -> Vec<Disagreement> {
    let view = view(round.site, host);
    let mut lines = table::lines(&view, OPEN_TO);
    // Such a line has a rule that decides nothing.
    lines.retain(|line| line.cell(OPEN_TO) != "-");

    let mut found = Vec::new();
    for (packet, hop) in round.at(host).filter(|(_, hop)| hop.direction == Direction::Incoming) {
        let fault = cells::lines_for(round.site, &lines, packet.probe, hop).and_then(|mut rows| {
            if packet.probe.service == Service::Ping && lists_ping_as_open(&view) {
                rows.retain(|row| !row.cell("PORT").contains(cells::OTHER_PORTS));
            }
            rows.iter().for_each(|row| coverage.add("status", &row.text));
            if rows.is_empty() {
                Ok(fault_without_row(round, &view, packet, hop))
            } else {
                fault_of_rows(round, &rows, packet, hop)
            }
        });
        match fault {
            Ok(None) => {}
            Ok(Some(kind)) => found.push(disagreement(kind, format!("{}\n{view}", packet.probe))),
            Err(words) => return vec![disagreement("status has unknown words", format!("{words}\n{view}"))],
        }
    }

    found.extend(check_one_port(round, host, view.len()));
    found
}

/// The same for `status PORT`. One port in each round is enough, and `choice` differs with the rules of the round.
fn check_one_port(round: &Round<'_>, host: &str, choice: usize) -> Vec<Disagreement> {
    let incoming = Vec::from_iter(round.at(host).filter(|(_, hop)| hop.direction == Direction::Incoming));
    let Some((chosen, _)) = choice.checked_rem(incoming.len()).map(|index| incoming[index]) else {
        return Vec::new();
    };

    let service = chosen.probe.service;
    let port = match service {
        Service::Tcp(port) => format!("{port}/tcp"),
        Service::Udp(port) => format!("{port}/udp"),
        Service::Ping => "ping".to_owned(),
        Service::Raw(name, _) => name.to_owned(),
    };
    let view = view(round.site, &format!("{host} --port {port}"));
    let mut lines = table::lines(&view, OPEN_TO);
    lines.retain(|line| line.cell(OPEN_TO) != "-");

    let mut found = Vec::new();
    for (packet, hop) in incoming.into_iter().filter(|(packet, _)| packet.probe.service == service) {
        let fault =
            cells::lines_for(round.site, &lines, packet.probe, hop).and_then(|rows| match rows.is_empty() {
                true => Ok(Some("status PORT has no row for its port")),
                false => fault_of_rows(round, &rows, packet, hop),
            });

        match fault {
            Ok(kind) => {
                found.extend(kind.map(|kind| disagreement(kind, format!("{}\n{view}", packet.probe))))
            }
            Err(words) => return vec![disagreement("status has unknown words", format!("{words}\n{view}"))],
        }
    }
    found
}

/// A host that does not answer can have any rules. So its rows may say "not known", but nothing that a packet contradicts.
pub(super) fn check_silent(round: &Round<'_>, host: &str) -> Vec<Disagreement> {
    let view = view(round.site, host);
    let mut lines = table::lines(&view, OPEN_TO);
    lines.retain(|line| !["-", "not known"].contains(&line.cell(OPEN_TO)));

    let mut found = Vec::new();
    if !view.contains("not answer") {
        found.push(disagreement("status does not say that a host is silent", &view));
    }
    for (packet, hop) in round.at(host) {
        let rows = cells::lines_for(round.site, &lines, packet.probe, hop).expect("known words");
        if !rows.is_empty() && fault_of_rows(round, &rows, packet, hop) != Ok(None) {
            found.push(disagreement("a row of a silent host is wrong", format!("{}\n{view}", packet.probe)));
        }
    }
    found
}

fn view(site: &Site, host: &str) -> String {
    site.nodes[0].view(&format!("status {host} -o wide")).out
}

fn fault_of_rows(
    round: &Round<'_>,
    rows: &[&Line<'_>],
    packet: Packet<'_>,
    hop: &Hop,
) -> Result<Option<&'static str>, String> {
    let is_admitted = any(rows, |row| cells::admits(round.site, row.cell(OPEN_TO), hop))?;
    let reasons = rows.iter().flat_map(|row| row.cells("RULE"));
    let fits = |text| reason::fits(round.site, text, packet.probe, hop, is_admitted);
    let needs_reason = is_admitted || rows.iter().all(|row| row.cell(OPEN_TO) == "nobody");

    let kind = match (is_admitted, packet.passes()) {
        (false, true) => return Ok(Some("a row of status lacks a client whose packet passes")),
        (true, false) => "a row of status has a client whose packet is lost",
        _ if needs_reason && !any(reasons, fits)? => "no reason in a row of status fits the packet",
        _ => return Ok(None),
    };
    Ok((packet.passes() || !is_stopped_elsewhere(round, packet.probe, hop.host)).then_some(kind))
}

/// Each program has a row. Ping can stand below the table instead, and an open host does not mention it.
fn fault_without_row(round: &Round<'_>, view: &str, packet: Packet<'_>, hop: &Hop) -> Option<&'static str> {
    if packet.probe.service != Service::Ping {
        return Some("status has no row for a service");
    }

    let is_open = lists_ping_as_open(view) || !view.contains("Incoming: closed");
    let is_wrong = is_open != packet.passes() && !is_stopped_elsewhere(round, packet.probe, hop.host);
    is_wrong.then_some("status is wrong about ping")
}

fn lists_ping_as_open(view: &str) -> bool {
    view.lines().any(|line| line.contains("Also open:") && line.contains("ping"))
}
