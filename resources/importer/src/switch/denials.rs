//! Scripts that remove the denying rules and policies from a table that other programs use too.
//!
//! `iptables -D` does not find every rule by its text, for example one with `-m recent` or `-m connlimit`. It finds a rule by its
//! position, but that changes when fail2ban or Docker inserts a rule. So neither script uses it.

use std::collections::BTreeSet;

use crate::model::firewall::{Rule, Table, Target};

/// The letters with a meaning in a basic regular expression between slashes.
const SPECIAL_LETTERS: &str = r"\.*[]^$/";

/// The rules of the user that deny packets, each with its chain.
pub(super) fn of(table: &Table) -> impl Iterator<Item = (&str, &Rule)> {
    let rules = table
        .chains
        .iter()
        .flat_map(|(name, chain)| chain.rules.iter().map(move |rule| (name.as_str(), rule)));

    rules.filter(|(_, rule)| rule.owner.is_none() && matches!(rule.target, Target::Deny { .. }))
}

/// A script for sed, which filters the output of `iptables-save`. It is empty if the table denies nothing.
pub(super) fn sed_script(table: &Table) -> String {
    let mut script = String::new();
    for chain in dropping_chains(table) {
        script += &format!("s/^:{chain} DROP /:{chain} ACCEPT /\n");
    }
    for (_, rule) in of(table) {
        script += &format!("/^{} *$/d\n", escaped(&rule.origin.text));
    }
    script
}

/// A script for nft. The kernel never gives a handle to another rule of the table, so the script fails if the rules were loaded again.
pub(super) fn nft_script(table: &Table) -> String {
    let name = &table.name;
    let handles = BTreeSet::from_iter(of(table).filter_map(|(chain, rule)| Some((chain, rule.handle?))));

    let mut script = String::new();
    for chain in dropping_chains(table) {
        script += &format!("add chain {name} {chain} {{ policy accept; }}\n");
    }
    for (chain, handle) in handles {
        script += &format!("delete rule {name} {chain} handle {handle}\n");
    }
    script
}

fn dropping_chains(table: &Table) -> impl Iterator<Item = &String> {
    table.chains.iter().filter(|(_, chain)| chain.base.is_some_and(|base| base.drops)).map(|(name, _)| name)
}

fn escaped(text: &str) -> String {
    let mut pattern = String::new();
    for letter in text.chars() {
        if SPECIAL_LETTERS.contains(letter) {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}
