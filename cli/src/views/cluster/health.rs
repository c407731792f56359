//! The views of `cluster status`, `cluster check` and `node status`: whether the cluster is healthy, and what to do if it is not.

use appliance_protocol::problem::Problem;
use appliance_protocol::status::{ClusterStatus, MemberRole};
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use super::members;
use crate::facts::clock::Clock;
use crate::facts::words::many;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Mark, Screen, Tone};

/// Upper limit for the problems on a terminal.
const PROBLEMS_MAX: usize = 20;

/// The view of `cluster status`. `problems` are those that `cluster check` finds. `notes` are facts that the operator may have intended.
pub(crate) fn status(
    screen: Screen,
    status: &ClusterStatus,
    problems: &[Problem],
    notes: &[Message],
    clock: Clock,
) -> Page {
    let mut page = Page::new(screen);
    headline(&mut page, status, problems);

    // A removed host knows only what the cluster was like before its removal.
    if !status.is_removed() {
        members::failures(&mut page, status);
        page.separate();
        members::table(&mut page, status, members::Rows::Summary, clock);
    }

    what_to_do(&mut page, problems);
    if !notes.is_empty() {
        page.separate();
    }
    for note in notes {
        page.message(INDENT, Message::from("Note: ").then(note), Tone::Plain);
    }
    page
}

pub(crate) fn check(screen: Screen, status: &ClusterStatus, problems: &[Problem]) -> Page {
    let mut page = Page::new(screen);

    headline(&mut page, status, problems);
    what_to_do(&mut page, problems);
    page
}

/// The view of `node status`: the node that has responded, and then the health of its cluster.
pub(crate) fn node(screen: Screen, status: &ClusterStatus, problems: &[Problem]) -> Page {
    let mut page = Page::new(screen);
    let name = status.answering_name();
    let mark = if status.quorum && problems.is_empty() { Mark::Protected } else { Mark::Attention };
    page.paragraph(0, &[page.mark(mark), Span::new(format!("The node on {name} is running"), Tone::Strong)]);

    if let Some(own) = status.answering_member() {
        let version = own.version.clone().unwrap_or_default();
        page.fields(&[("Host", members::state(own).1.to_owned()), ("Version", version)]);
    }

    page.separate();
    headline(&mut page, status, problems);
    if !status.is_removed() {
        members::failures(&mut page, status);
    }
    what_to_do(&mut page, problems);
    page
}

fn headline(page: &mut Page, status: &ClusterStatus, problems: &[Problem]) {
    let name = status.answering_name();
    let hosts = status.members.iter().filter(|member| member.role != MemberRole::Removed).count();

    let (mark, text) = if status.is_removed() {
        (Mark::Bad, format!("{name} is no member of the cluster any more"))
    } else if status.is_uninformed() {
        (Mark::Bad, format!("{name} has no contact with the cluster"))
    } else if !status.quorum {
        (Mark::Bad, format!("The rules cannot be changed from {name} now"))
    } else if !problems.is_empty() {
        (
            Mark::Attention,
            format!("The cluster works, but has {}", many(problems.len(), "problem", "problems")),
        )
    } else if let Some(names) = doubtful_hosts(status) {
        (Mark::Attention, format!("The cluster works, but not all hosts are known to be protected: {names}"))
    } else {
        (Mark::Protected, format!("The cluster of {} is healthy", many(hosts, "host", "hosts")))
    };
    page.paragraph(0, &[page.mark(mark), Span::new(text, Tone::Strong)]);
}

/// The names of the hosts that are not known to be protected, although they count as no problem. Their state can be intended, as an open
/// interface can, or they have not returned after a recovery.
fn doubtful_hosts(status: &ClusterStatus) -> Option<String> {
    let doubtful = status.members.iter().filter(|member| members::state(member).0 != Mark::Protected);
    let names = doubtful.map(|member| &member.name).chain(status.not_returned.iter().map(|host| &host.name));

    Some(first_names(names, NAMED_MAX)).filter(|names| !names.is_empty())
}

fn what_to_do(page: &mut Page, problems: &[Problem]) {
    if problems.is_empty() {
        return;
    }

    page.separate();
    page.paragraph(INDENT, &[Span::new("WHAT TO DO", Tone::Faint)]);
    let limit = page.screen().detail(false).limit(PROBLEMS_MAX);
    for problem in problems.iter().take(limit) {
        page.message(INDENT, Message::from("- ").then(&problem.text), Tone::Plain);
    }
    if problems.len() > limit {
        let more = Message::from(format!("- {} more; to see them all: ", problems.len() - limit));
        page.message(INDENT, more.ctl("cluster check -o plain"), Tone::Plain);
    }
}
