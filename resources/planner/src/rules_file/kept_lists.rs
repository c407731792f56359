//! Warns about the address lists that stay in force after a `sync`, although no line of the rules file gives their content.
//!
//! `sync` makes the cluster equal to a rules file. The store does not record whether a list has come from that file or from a separate
//! command, so every `sync` warns about all such lists.

use appliance_resources::Message;
use std::collections::BTreeSet;

use super::file::RulesFile;
use super::state::State;
use crate::peers::list_name;
use crate::rule::id::uses_list;
use crate::text::{command, first_names};

/// Upper limit for the lists that one warning names.
const LISTS_MAX: usize = 20;

/// One warning for the lists that stay blocked, and one for those that rules still use. `after` is the state after the `sync`.
pub(super) fn warnings(file: &RulesFile, after: &State<'_>) -> Vec<Message> {
    let in_rules = lists_in_rules(after);
    let mut blocked = Vec::new();
    let mut used = Vec::new();
    for (name, list) in &after.lists {
        // A list that keeps its URL has a warning of its own, and no line can block a list for a time.
        let has_end = list.parts.iter().any(|part| part.expiries().next().is_some());
        if file.lists.contains_key(*name) || list.source.is_some() || has_end {
            continue;
        }

        if list.is_blocked {
            blocked.push(*name);
        } else if in_rules.contains(name) || after.has_other_user(name) {
            used.push(*name);
        }
    }

    let mut messages = Vec::new();
    if let Some(first) = blocked.first().copied() {
        let names = first_names(&blocked, LISTS_MAX);
        let unblock = command(["unblock", "--list", first]);
        messages.push(
            Message::from(format!(
                "these lists have no line, and stay blocked: {names}. To end such a block: "
            ))
            .then(unblock),
        );
    }
    if !used.is_empty() {
        let names = first_names(&used, LISTS_MAX);
        messages.push(format!(
            "these lists have no line with -f or --url, so rules go on using their stored content: {names}"
        ).into());
    }
    messages
}

/// The lists that the permanent rules use. A name in a rule can also be that of a host.
fn lists_in_rules<'a>(state: &'a State<'_>) -> BTreeSet<&'a str> {
    let mut lists = BTreeSet::new();
    for rule in state.rules.values() {
        let names = rule.id.names().map(|name| list_name(name));
        lists.extend(names.filter(|name| uses_list(rule.policy, name)));
    }
    lists
}
