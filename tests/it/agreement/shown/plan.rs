//! The plan that a command shows beforehand is what the command then does to the packets.

use std::collections::BTreeSet;

use appliance_tests::ctl::CommandOutput;
use appliance_tests::typical_hosts::probes::{Hop, Probe};
use appliance_tests::typical_hosts::{Outcome, Site};

use super::cells;
use super::coverage::Coverage;
use super::table::{self, Line};
use super::words::any;
use crate::agreement::findings::{Disagreement, disagreement};
use crate::agreement::round::{Packet, Round};
use crate::agreement::trace::is_stopped_elsewhere;

/// The words that say how a change is made. A preview makes none.
const WRITING: [&str; 6] = ["--wait", "--now", "--confirm", "30m", "--detach", "--at-console"];

/// What a preview has printed.
pub(in crate::agreement) struct Plan(pub(super) CommandOutput);

/// Whether one host admits a probe, according to the plan.
struct Forecast {
    before: bool,
    after: bool,
}

impl Plan {
    /// `None` for the commands without a plan: bans, local rules and the end of a trial.
    pub(in crate::agreement) fn of(site: &Site, line: &str) -> Option<Plan> {
        let words = Vec::from_iter(line.split(' ').filter(|word| !WRITING.contains(word)));
        if words.iter().any(|word| ["--by", "--local", "trial"].contains(word)) {
            return None;
        }

        let flag = if words[0] == "protect" { "--dry-run" } else { "--impact" };
        let form = if ["label", "undo", "rollback"].contains(&words[0]) { "" } else { "-o wide" };
        Some(Plan(site.nodes[0].view(&format!("{} {flag} {form}", words.join(" ")))))
    }

    pub(super) fn check(&self, round: &Round<'_>, coverage: &mut Coverage) -> Vec<Disagreement> {
        let CommandOutput { out, err, code } = &self.0;
        if *code != 0 {
            return vec![disagreement("a preview fails", err)];
        }

        // A plan leaves out the blocks that stay. No packet of a blocked client has passed.
        let passed = round.packets.iter().filter(|packet| packet.before == Outcome::Passed);
        let unblocked = BTreeSet::from_iter(passed.map(|packet| packet.probe.source()));

        let lines = table::lines(out, "AFTERWARDS");
        let mut found = Vec::new();
        for packet in &round.packets {
            let of_hop = |hop| forecast(round.site, out, &lines, packet.probe, hop, coverage).transpose();
            let forecasts: Vec<Forecast> = match packet.probe.hops.iter().filter_map(of_hop).collect() {
                Ok(forecasts) => forecasts,
                // Some commands have no wide form, so a list can end with "and 3 more".
                Err(words) if words.ends_with(" more") => continue,
                Err(words) => {
                    return vec![disagreement("a plan has unknown words", format!("{words}\n{out}"))];
                }
            };
            if let Some(kind) = fault(round, packet, &forecasts, unblocked.contains(&packet.probe.source())) {
                found.push(disagreement(kind, format!("{}\n{out}", packet.probe)));
            }
        }
        found
    }
}

/// `None` if the plan says that nothing changes for the probe at this host.
fn forecast(
    site: &Site,
    view: &str,
    lines: &[Line<'_>],
    probe: &Probe,
    hop: &Hop,
    coverage: &mut Coverage,
) -> Result<Option<Forecast>, String> {
    let mut tables = lines.chunk_by(|one, next| one.title == next.title);
    let table = tables.find(|table| table[0].title.split([' ', ',']).any(|word| word == hop.host));
    let rows = cells::lines_for(site, table.unwrap_or_default(), probe, hop)?;

    let Some(first) = rows.first() else { return Ok(None) };
    if first.cell("PORT").contains(cells::OTHER_PORTS) && is_unchanged(site, view, first.title, probe, hop) {
        return Ok(None);
    }

    coverage.add("plan", &first.text);
    let admits = |heading| any(&rows, |row| cells::admits(site, row.cell(heading), hop));
    Ok(Some(Forecast { before: admits("NOW")?, after: admits("AFTERWARDS")? }))
}

/// Whether the line below the table with this title names the service.
fn is_unchanged(site: &Site, view: &str, title: &str, probe: &Probe, hop: &Hop) -> bool {
    let below = view.lines().skip_while(|line| *line != title).skip(1);
    let mut section = below.take_while(|line| !line.starts_with(char::is_alphabetic));
    let list = section.find_map(|line| line.trim().strip_prefix("Unchanged: ")).unwrap_or_default();

    cells::without_remarks(list).split(", ").any(|item| cells::is_target(site, item, probe, hop) == Ok(true))
}

fn fault(
    round: &Round<'_>,
    packet: &Packet<'_>,
    forecasts: &[Forecast],
    was_unblocked: bool,
) -> Option<&'static str> {
    let has_passed = packet.before == Outcome::Passed;
    if has_passed != packet.passes() && forecasts.iter().all(|forecast| forecast.before == forecast.after) {
        return Some("a plan lacks a connection that opens or closes");
    }
    if has_passed && forecasts.iter().any(|forecast| !forecast.before) {
        return Some("the column NOW lacks a client whose packet has passed");
    }
    if packet.passes() && forecasts.iter().any(|forecast| !forecast.after) {
        return Some("the column AFTERWARDS lacks a client whose packet passes");
    }

    // A host without a row may be the one that drops the packet.
    if forecasts.len() < packet.probe.hops.len() {
        return None;
    }
    if !has_passed && was_unblocked && forecasts.iter().all(|forecast| forecast.before) {
        return Some("the column NOW has a client whose packet was lost");
    }
    let is_wrong = !packet.passes()
        && forecasts.iter().all(|forecast| forecast.after)
        && packet.probe.hops.iter().any(|hop| !is_stopped_elsewhere(round, packet.probe, hop.host));
    is_wrong.then_some("the column AFTERWARDS has a client whose packet is lost")
}
