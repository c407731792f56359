//! The views of the `member` commands: the table of hosts, how many of them may fail, and the result of a change to a member.

use std::collections::BTreeSet;

use appliance_protocol::status::{ClusterStatus, MemberRole, MemberStatus};
use appliance_resources::Message;
use appliance_resources::host::state::{GapKind, Protection};

use crate::facts::clock::Clock;
use crate::facts::words::many;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Mark, Screen, Tone};
use crate::views::table::{Cell, cell, plain};
use crate::views::{hosts, status};

/// If more replicas than this have no problem, the summary only counts them.
const REPLICAS_LISTED_MAX: usize = 5;

/// Which members have a row.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rows {
    All,
    /// A cluster can have thousands of replicas, so those that answer and are protected are only counted.
    Summary,
}

pub(crate) fn render(screen: Screen, status: &ClusterStatus, clock: Clock) -> Page {
    let mut page = Page::new(screen);
    table(&mut page, status, Rows::All, clock);

    page.separate();
    if status.is_removed() {
        page.message(INDENT, "This host was removed from the cluster, so the list is old.", Tone::Warning);
    } else {
        failures(&mut page, status);
    }
    page.message(INDENT, Message::from("For problems and what to do: ").ctl("cluster status"), Tone::Faint);
    page
}

/// The result of `promote` or `demote`.
pub(crate) fn changed(screen: Screen, result: &str) -> Page {
    let mut page = Page::new(screen);

    page.paragraph(0, &[page.mark(Mark::Done), Span::plain(result)]);
    page.message(
        INDENT,
        Message::from("To see how many hosts may fail now: ").ctl("cluster status"),
        Tone::Faint,
    );
    page
}

/// The result of `remove`.
pub(crate) fn removed(screen: Screen, name: &str, was_restricted: bool) -> Page {
    let mut page = Page::new(screen);
    let text = format!("Removed {name}. If it still runs, it enforces its last rules.");
    page.paragraph(0, &[page.mark(Mark::Done), Span::plain(text)]);

    let kept = "The other hosts no longer recognise it by its name or its labels. The next host with this name inherits its labels and its protection.";
    page.message(INDENT, kept, Tone::Plain);

    let restricted = if was_restricted { " --restricted" } else { "" };
    for (goal, command) in [
        ("To add the next host: ", format!("token create --node-name {name}{restricted}")),
        ("To delete the labels and the protection: ", format!("member remove {name} --purge")),
        ("If the host was stolen: ", format!("member remove {name} --stolen")),
    ] {
        page.message(INDENT, Message::from(goal).ctl(command), Tone::Faint);
    }
    page
}

/// Says how many hosts may fail before nobody can change the rules.
pub(super) fn failures(page: &mut Page, status: &ClusterStatus) {
    let voters = Vec::from_iter(status.voters());
    let spare = status.spare_voters();

    if !status.quorum {
        return;
    }

    let mut text = match voters[..] {
        [only] => format!("Only {} votes, so nobody can change the rules while it is down.", only.name),
        [first, second] => {
            format!("If {} or {} fails, nobody can change the rules.", first.name, second.name)
        }
        _ if spare == 0 => "If one more host that votes fails, nobody can change the rules.".to_owned(),
        _ => format!(
            "{spare} of the {} hosts that vote may fail, and you can still change the rules.",
            voters.len()
        ),
    };
    if status.members.len() > voters.len() {
        text += " Any number of the other hosts may fail.";
    }
    page.message(INDENT, text, Tone::Plain);
}

pub(super) fn table(page: &mut Page, status: &ClusterStatus, wanted: Rows, clock: Clock) {
    let is_well = |member: &&MemberStatus| {
        member.role == MemberRole::Replica
            && status.is_reachable(member)
            && state(member).0 == Mark::Protected
    };
    let well = status.members.iter().filter(is_well).count();
    let hides_well_replicas =
        wanted == Rows::Summary && well > page.screen().detail(false).limit(REPLICAS_LISTED_MAX);

    let listed = status.members.iter().filter(|member| !(hides_well_replicas && is_well(member)));
    let mut rows = Vec::from_iter(listed.map(|member| row(page, status, member, clock)));

    let absent = BTreeSet::from_iter(status.not_returned.iter().map(|host| &host.name));
    for name in absent {
        let seen = cell("has not returned", Tone::Warning);
        rows.push(vec![cell(name, Tone::Strong), plain(""), plain(""), plain(""), seen]);
    }
    page.table(&["HOST", "STATE", "ADDRESS", "ROLE", "SEEN"], &rows);

    if hides_well_replicas {
        let text = format!(
            "{} answer and are protected. To list them: ",
            many(well, "further host", "further hosts")
        );
        page.message(INDENT, Message::from(text).ctl("member list"), Tone::Faint);
    }
}

/// What the last report of a member says about its host.
pub(super) fn state(member: &MemberStatus) -> (Mark, &'static str) {
    if member.diverged {
        return (Mark::Bad, "damaged data");
    }
    if member.host_state.as_ref().is_some_and(|state| state.has_gap(GapKind::LostChanges)) {
        return (Mark::Attention, "keeps old rules");
    }
    status::state(member.host_state.as_ref().map_or(Protection::Unknown, |state| state.protection))
}

fn row(page: &Page, status: &ClusterStatus, member: &MemberStatus, clock: Clock) -> Vec<Cell> {
    // The last report of a silent host can be out of date.
    let (mark, word) = if status.is_reachable(member) { state(member) } else { (Mark::Attention, "unknown") };

    let role = match &member.role {
        role if *role == MemberRole::Voter => "votes",
        role if *role == MemberRole::Learner => "can vote later",
        role if *role == MemberRole::Removed => "removed",
        _ if member.restricted => "restricted",
        _ => "follows",
    };

    let seen = match member.last_contact_ms {
        _ if status.is_answering(member) => plain("this host"),
        _ if member.reachable => plain("now"),
        _ if status.is_uninformed() => cell("not known", Tone::Warning),
        Some(milliseconds) => cell(clock.ago(milliseconds / 1_000), Tone::Bad),
        None => cell("no answer", Tone::Bad),
    };

    let state = vec![page.mark(mark), Span::new(word, mark.tone())];
    vec![cell(&member.name, Tone::Strong), state, plain(hosts::address(member)), plain(role), seen]
}
