//! Scripts that remove the denying rules and policies from a table that other programs use too. They also remove the NAT rules that have
//! become commands, which would otherwise apply again when the user removes such a command.
//!
//! `iptables -D` does not find every rule by its text, for example one with `-m recent` or `-m connlimit`. It finds a rule by its
//! position, but that changes when fail2ban or Docker inserts a rule. So neither script uses it.

use std::collections::BTreeSet;

use crate::model::firewall::{Origin, Rule, Table, Target};

/// The letters with a meaning in a basic regular expression between slashes.
const SPECIAL_LETTERS: &str = r"\.*[]^$/";

/// The rules of the user that deny packets, each with its chain.
pub(super) fn denying_rules(table: &Table) -> impl Iterator<Item = (&str, &Rule)> {
    rules(table).filter(|(_, rule)| rule.owner.is_none() && matches!(rule.target, Target::Deny { .. }))
}

/// A script for sed, which filters the output of `iptables-save`. It is empty if the table has nothing to remove.
pub(super) fn sed_script(table: &Table, converted: &BTreeSet<Origin>) -> String {
    let mut script = String::new();
    for chain in table.dropping_chains() {
        script += &format!("s/^:{chain} DROP /:{chain} ACCEPT /\n");
    }
    for (_, rule) in removed(table, converted) {
        script += &format!("/^{} *$/d\n", escaped(&rule.origin.text));
    }
    script
}

/// A script for nft. The kernel never gives a handle to another rule of the table, so the script fails if the rules were loaded again.
pub(super) fn nft_script(table: &Table, converted: &BTreeSet<Origin>) -> String {
    let name = &table.name;
    let handles = BTreeSet::from_iter(
        removed(table, converted).filter_map(|(chain, rule)| Some((chain, rule.handle?))),
    );

    let mut script = String::new();
    for chain in table.dropping_chains() {
        script += &format!("add chain {name} {chain} {{ policy accept; }}\n");
    }
    for (chain, handle) in handles {
        script += &format!("delete rule {name} {chain} handle {handle}\n");
    }
    script
}

fn removed<'a>(table: &'a Table, converted: &BTreeSet<Origin>) -> impl Iterator<Item = (&'a str, &'a Rule)> {
    denying_rules(table).chain(rules(table).filter(|(_, rule)| converted.contains(&*rule.origin)))
}

fn rules(table: &Table) -> impl Iterator<Item = (&str, &Rule)> {
    table.chains.iter().flat_map(|(name, chain)| chain.rules.iter().map(move |rule| (name.as_str(), rule)))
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
