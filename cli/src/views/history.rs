//! The view of `history`: who has changed what and when. Each change is shown as the commands that would make it.

use appliance_planner::{as_command, rollback};
use appliance_resources::expiry::Time;
use appliance_resources::{
    ChangeOperation, Kind, Message, ObjectChange, ResourceKey, Revision, RevisionSpec,
};

use super::page::{INDENT, Page, Span};
use super::port_cells::lines;
use super::screen::{Screen, Tone};
use super::table::{Cell, cell, plain};
use crate::change_number::shorten;
use crate::facts::clock::Clock;
use crate::facts::detail::Detail;

/// The prefix of an author that is a node.
const NODE: &str = "system:node:";

/// Upper limit for the commands that are shown for one change, unless the view is wide.
const COMMANDS_MAX: usize = 5;

/// Whether a node has made this revision by itself, for example to delete an expired rule. A join or a purge does not count, because a
/// person has asked for it.
pub(crate) fn is_bookkeeping(spec: &RevisionSpec) -> bool {
    spec.author.starts_with("system:") && !spec.is_join && !spec.is_purge
}

/// The table of changes. `current` is the newest revision of the store, which is needed to shorten the numbers of changes.
pub(crate) fn render(
    screen: Screen,
    revisions: &[Revision],
    current: u64,
    clock: Clock,
    is_wide: bool,
) -> Page {
    let mut page = Page::new(screen);
    if revisions.is_empty() {
        page.message(0, "The history has no such change.", Tone::Plain);
        return page;
    }

    let detail = screen.detail(is_wide);
    let mut rows = Vec::new();
    for Revision { metadata, spec } in revisions {
        let mut actions = actions(spec, detail.limit(COMMANDS_MAX));
        if !spec.reason.is_empty()
            && !spec.is_join
            && let Some(last) = actions.last_mut()
        {
            last.push(Span::new(format!("  \"{}\"", reason(&spec.reason)), Tone::Faint));
        }

        let when = if is_wide { spec.time.clone() } else { clock.since(&spec.time) };
        let number = match metadata.name.parse() {
            Ok(number) if detail == Detail::Short => shorten(number, current),
            _ => metadata.name.clone(),
        };
        let start = vec![cell(number, Tone::Strong), plain(when), plain(who(spec))];
        rows.extend(lines(screen, start, actions.into_iter().map(|action| vec![action])));
    }
    page.table(&["CHANGE", "WHEN", "WHO", "WHAT"], &rows);
    page
}

/// One change with all its commands. `typed` is its number in the form that the user has chosen.
pub(crate) fn of_one(
    screen: Screen,
    Revision { metadata, spec }: &Revision,
    typed: &str,
    clock: Clock,
) -> Page {
    let mut page = Page::new(screen);
    page.message(0, format!("Change {}", metadata.name), Tone::Strong);

    let age = clock.since(&spec.time);
    let place = if spec.host.is_empty() || spec.host == who(spec) {
        String::new()
    } else {
        format!(" on {}", spec.host)
    };
    page.fields(&[
        ("When", if age == spec.time { age } else { format!("{age} ({})", spec.time) }),
        ("Who", format!("{}{place}", who(spec))),
        ("Reason", if spec.is_join { String::new() } else { reason(&spec.reason) }),
    ]);

    page.separate();
    if spec.action.is_empty() && spec.changes.iter().all(|change| change.kind == Kind::NodeReport.name()) {
        page.message(INDENT, "The cluster has updated its own records. No rule has changed.", Tone::Plain);
        return page;
    }
    for action in actions(spec, usize::MAX) {
        page.paragraph(INDENT, &action);
    }

    let mut kinds = spec.changes.iter().filter_map(|change| Kind::from_name(&change.kind));
    let offers_undo =
        spec.action.is_empty() && !is_bookkeeping(spec) && kinds.any(|kind| Kind::POLICY.contains(&kind));
    if offers_undo {
        page.separate();
        page.message(INDENT, Message::from("To take it back: ").ctl(format!("undo {typed}")), Tone::Faint);
    }
    page
}

/// Moves the commands with the words of a search to the beginning of a large change, because the table shows only the first ones.
pub(crate) fn put_matches_first(spec: &mut RevisionSpec, search: &str) {
    if spec.commands.len() <= COMMANDS_MAX {
        return;
    }

    let search = search.to_lowercase();
    spec.commands.sort_by_cached_key(|command| {
        let command = command.to_lowercase();
        search.split_whitespace().filter(|word| !command.contains(word)).count()
    });
}

/// The person behind sudo if the host knows one, and otherwise the user.
pub(crate) fn who(spec: &RevisionSpec) -> &str {
    if spec.person.is_empty() { spec.author.trim_start_matches(NODE) } else { &spec.person }
}

/// What a change has done: one cell for each of its first `limit` commands, or one cell with a summary.
pub(crate) fn actions(spec: &RevisionSpec, limit: usize) -> Vec<Cell> {
    if spec.is_join {
        return vec![plain("joined the cluster")];
    }
    if spec.commands.is_empty() {
        return vec![plain(spec.summary())];
    }

    let phrases = Vec::from_iter(spec.changes.iter().filter_map(phrase));
    let action = |command: &String| match phrases.iter().find(|(replaced, _)| replaced == command) {
        Some((_, phrase)) => plain(phrase),
        None => cell(command, Tone::Command),
    };

    let mut actions = Vec::from_iter(spec.commands.iter().take(limit).map(action));
    if spec.commands.len() > limit {
        actions
            .push(cell(format!("and {} more; -o wide lists all", spec.commands.len() - limit), Tone::Faint));
    }
    actions
}

/// `label`, `leave` and `never-block` change objects that have no command of their own. This returns the `apply` or `delete` that the
/// history lists for such a change, and the phrase that replaces it.
fn phrase(change: &ObjectChange) -> Option<(String, String)> {
    let key = ResourceKey::global(Kind::from_name(&change.kind)?, &change.name);
    let exists = change.operation != ChangeOperation::Deleted;
    let phrase = match key.kind {
        Kind::Node if exists => format!("changed the labels of {}", key.name),
        Kind::Node => format!("deleted the host {}", key.name),
        Kind::SafetySettings if exists => {
            "changed the never-blocked networks or other safety settings".to_owned()
        }
        _ => return None,
    };

    let change = as_command::Change { key, existed: true, exists, before: None, after: None };
    Some((as_command::commands(vec![change], Time(0)).pop()?, phrase))
}

/// A stored reason for display. The default reasons of `undo` and `rollback` say "revision", which becomes "change" here. The history
/// stores only the text, so they are recognised by comparing all of it, and any other reason stays as its author wrote it.
pub(crate) fn reason(stored: &str) -> String {
    rollback_reason(stored).unwrap_or_else(|| stored.to_owned())
}

/// The words for the default reason of an `undo` or a `rollback`. `None` for any other reason.
fn rollback_reason(stored: &str) -> Option<String> {
    match stored.split(' ').find_map(|word| word.parse().ok())? {
        change if stored == rollback::reason(change, true) => Some(format!("undo change {change}")),
        change if stored == rollback::reason(change, false) => Some(format!("rollback to change {change}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reason_of_a_user_stays_unchanged() {
        assert_eq!(reason(&rollback::reason(7, true)), "undo change 7");
        assert_eq!(reason("deploy the shop at revision 7"), "deploy the shop at revision 7");
    }

    #[test]
    fn change_of_a_node_gets_a_phrase() {
        let spec = json!({
            "commands": ["unprotect db1", "apply node web1", "delete node web2"],
            "changes": [
                {"operation": "Deleted", "kind": "Node", "name": "db1"},
                {"operation": "Updated", "kind": "Node", "name": "web1"},
                {"operation": "Deleted", "kind": "Node", "name": "web2"},
            ],
        });

        assert_eq!(
            actions(&serde_json::from_value(spec).unwrap(), COMMANDS_MAX),
            [
                cell("unprotect db1", Tone::Command),
                plain("changed the labels of web1"),
                plain("deleted the host web2")
            ]
        );
    }
}
