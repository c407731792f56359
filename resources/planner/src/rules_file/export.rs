//! `export` prints the rules of the cluster as a rules file, with one command in each line. The same state always gives the same text, so a
//! file in git changes only with the rules.

use std::collections::BTreeSet;

use appliance_resources::command::WarningReason;

use super::state::{Objects, State};
use crate::peers::list_name;
use crate::plan::ObjectPlan;
use crate::source::{PlanError, Source};
use crate::text::first_names;

const HEAD: &str = "# The rules of the cluster. To apply them: appliance ctl sync -f FILE";

/// Objects that a comment names.
const COMMENT_OBJECTS_MAX: usize = 50;

/// A plan without a change, which has the lines of the file.
pub(crate) fn plan(source: &dyn Source) -> Result<ObjectPlan, PlanError> {
    let (objects, unchanged) = (Objects::read(source)?, ObjectPlan::default());
    let state = objects.state(&unchanged, &|_| None);
    let lines = state.lines();

    let mut plan = ObjectPlan::default();
    plan.exported.push(HEAD.to_owned());
    let notes = notes(&state, &|list| lines.sources.contains(list));

    let groups = [
        ("Hosts", &lines.hosts),
        ("Lists", &lines.lists),
        ("Rules", &lines.rules),
        ("Blocks", &lines.blocks),
    ];
    for (title, group) in groups {
        if !group.is_empty() {
            plan.exported.extend([String::new(), format!("# {title}")]);
            plan.exported.extend(group.iter().cloned());
        }
    }

    if !notes.is_empty() {
        plan.exported.push(String::new());
        plan.exported.extend(notes.iter().map(|note| format!("# {note}")));
    }
    if !source.on_trial().is_empty() {
        plan.warn(WarningReason::Kept, "the file lacks the changes of the open trial");
    }
    Ok(plan)
}

/// The comments at the end of the file, which name what it does not cover. `has_line` says whether a line has the URLs of a list.
fn notes(state: &State<'_>, has_line: &dyn Fn(&str) -> bool) -> Vec<String> {
    let hosts_and_lists = state.rules.values().flat_map(|rule| {
        let domains: BTreeSet<&String> = rule.policy.domains().collect();
        rule.id.names().filter(move |name| !domains.contains(name))
    });
    let is_known = |name: &str| state.nodes.contains(name) || state.lists.contains_key(list_name(name));
    let unknown: BTreeSet<&String> = hosts_and_lists.filter(|name| !is_known(name)).collect();

    let unprotected = state.nodes.iter().filter(|node| !state.hosts.contains_key(*node));
    let lists = state.lists.keys().filter(|list| !has_line(list));
    let in_yaml = state.in_yaml.iter().map(|object| object.key().to_string());

    let mut notes = Vec::new();
    for (text, names) in [
        ("Not protected", first_names(unprotected, COMMENT_OBJECTS_MAX)),
        ("In rules, but no host and no list any more", first_names(unknown, COMMENT_OBJECTS_MAX)),
        ("Lists whose content is not in this file", first_names(lists, COMMENT_OBJECTS_MAX)),
        ("In YAML, and not in this file", first_names(in_yaml, COMMENT_OBJECTS_MAX)),
    ] {
        if !names.is_empty() {
            notes.push(format!("{text}: {names}"));
        }
    }
    notes
}
