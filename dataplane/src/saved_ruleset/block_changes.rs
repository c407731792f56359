//! Writes a change of blocks as nft commands, which `last_script` appends to the saved script.
//!
//! nft runs the whole file as one transaction, so a boot has the same result as with a script of the new ruleset.
//! `TableSummary::of_script` reads these commands too.

use std::collections::BTreeSet;
use std::fmt::Write;

use crate::nft::{Chain, Element, Expr, Ruleset, Set, script};
use crate::rule_renderer::{blocks, names};

pub(super) struct BlockChanges {
    pub(super) commands: String,
    /// The total size of the interval sets that the commands change. It measures their cost at boot, because nft sorts such a set again
    /// for each command.
    pub(super) sorted_members: usize,
}

impl BlockChanges {
    /// `None` if the rulesets differ in more than their blocks.
    pub(super) fn between(old: &Ruleset, new: &Ruleset) -> Option<BlockChanges> {
        if without_blocks(old) != without_blocks(new) {
            return None;
        }

        let table = &new.table;
        let mut changes = BlockChanges { commands: String::new(), sorted_members: 0 };
        // The sets and chains that are written with their whole content.
        let mut written = Ruleset::new(table);
        let deleted = deleted_sets(old, new);

        // A chain that uses a deleted set must be flushed first, and written again afterwards.
        let is_kept = |name: &str, chain: &Chain| {
            let mut sets = chain.rules.iter().flat_map(|rule| &rule.exprs).filter_map(Expr::set);
            old.chains.get(name) == new.chains.get(name) && !sets.any(|set| deleted.contains(set))
        };
        for (name, chain) in &old.chains {
            if !is_kept(name, chain) {
                changes.push("flush chain", table, name);
            }
        }
        for (name, chain) in &new.chains {
            if !is_kept(name, chain) {
                written.chains.insert(name.clone(), chain.clone());
            }
        }

        for name in old.chains.keys().filter(|name| !new.chains.contains_key(*name)) {
            changes.push("delete chain", table, name);
        }
        for name in &deleted {
            changes.push("delete set", table, name);
        }

        for (name, set) in &new.sets {
            match old.sets.get(name) {
                Some(earlier) if !deleted.contains(name.as_str()) => {
                    changes.change_set(table, name, earlier, set)
                }
                _ => {
                    written.sets.insert(name.clone(), set.clone());
                }
            }
        }
        if !written.sets.is_empty() || !written.chains.is_empty() {
            changes.commands.push_str(&script::ruleset(&written));
        }
        Some(changes)
    }

    fn change_set(&mut self, table: &str, name: &str, old: &Set, new: &Set) {
        let delta = new.elements.delta_from(&old.elements);
        if new.kind.is_interval() && !delta.is_empty() {
            self.sorted_members += new.elements.len();
        }
        self.push_members("delete element", table, name, &delta.removed);
        self.push_members("add element", table, name, &delta.added);
    }

    fn push_members(&mut self, verb: &str, table: &str, set: &str, members: &[Element]) {
        if !members.is_empty() {
            let members: Vec<String> = members.iter().map(Element::to_string).collect();
            self.push(verb, table, &format!("{set} {{ {} }}", members.join(", ")));
        }
    }

    fn push(&mut self, verb: &str, table: &str, object: &str) {
        let _ = writeln!(self.commands, "{verb} inet {table} {object}");
    }
}

/// The sets that are gone, and the interval sets that lose members, which are created again (docs/design/nftables.md 11).
fn deleted_sets<'a>(old: &'a Ruleset, new: &Ruleset) -> BTreeSet<&'a str> {
    let mut deleted = BTreeSet::new();
    for (name, earlier) in &old.sets {
        let loses_interval = |set: &Set| {
            set.kind.is_interval() && !set.elements.delta_from(&earlier.elements).removed.is_empty()
        };
        if new.sets.get(name).is_none_or(loses_interval) {
            deleted.insert(name.as_str());
        }
    }
    deleted
}

/// Clones share rules and members, so this is cheap.
fn without_blocks(ruleset: &Ruleset) -> Ruleset {
    let mut rest = ruleset.clone();
    rest.sets.retain(|name, _| !name.starts_with(names::BLOCKED));
    rest.chains.retain(|name, _| !name.starts_with(blocks::CHAIN));
    rest
}
