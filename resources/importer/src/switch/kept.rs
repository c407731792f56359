//! Saves the rules that the import does not replace, because they change packets and do not filter them: SNAT, marks and the like. They
//! become scripts that load without the old firewall, and that deny nothing.

use std::collections::BTreeSet;

use appliance_resources::host::other_firewalls::owner_of;

use crate::model::firewall::{Origin, Rule, Table, Target};
use crate::read::nft_script::by_names;

/// The end of the name of a saved table of nftables.
pub(super) const SUFFIX: &str = "_kept";

/// The NAT rules that have become commands.
type Converted = BTreeSet<Origin>;

/// The kept rules of a table, as input for `iptables-restore --noflush`. Empty if the table has none.
pub(super) fn of_iptables(table: &Table, converted: &Converted) -> String {
    let chains = modifying_chains(&[table], converted);
    if chains.is_empty() {
        return String::new();
    }

    let (mut declarations, mut rules) = (String::new(), String::new());
    for (name, chain) in table.chains.iter().filter(|(name, _)| chains.contains(name.as_str())) {
        if chain.base.is_none() {
            declarations += &format!(":{name} - [0:0]\n");
        }
        for rule in
            chain.rules.iter().filter(|rule| rule.owner.is_none() && !converted.contains(&*rule.origin))
        {
            let is_kept = match &rule.target {
                Target::Jump(to) | Target::Goto(to)
                    if table.chains.contains_key(to) || owner_of(to).is_some() =>
                {
                    chains.contains(to.as_str())
                }

                // An ACCEPT in the filter table could come before the chains of fail2ban, and end their effect.
                Target::Accept => table.name != "filter",
                Target::Deny { .. } | Target::Continue => false,
                _ => true,
            };
            if is_kept {
                rules += &format!("-A {name} {}\n", without_position(&rule.origin.text, name));
            }
        }
    }
    format!("*{}\n{declarations}{rules}COMMIT\n", table.name)
}

/// The kept rules of a table, as a new table for `nft -f`. Empty if it has none. `parts` has the table once for each IP version, and
/// `listing` is its text, which is copied without the other rules.
pub(super) fn of_nft(parts: &[&Table], listing: &str, converted: &Converted) -> String {
    let name = parts[0].name.trim_end_matches(SUFFIX);
    let modifying = modifying_chains(parts, converted);

    // A table such as `bridge filter` has no chains in the model, and is kept as a whole.
    let is_below_ip = parts[0].chains.is_empty();
    if modifying.is_empty() && !is_below_ip {
        return String::new();
    }
    let rules = || parts.iter().flat_map(|table| table.rules());
    let is_left_out = |rule: &&Rule| {
        rule.owner.is_some()
            || converted.contains(&*rule.origin)
            || (matches!(rule.target, Target::Deny { .. }) && !rule.origin.text.contains("vmap"))
    };
    let omitted: BTreeSet<u64> = rules().filter(is_left_out).filter_map(|rule| rule.handle).collect();

    // Copy the listing line by line. `chain` is the chain that the current line is in.
    let (mut body, mut chain) = (String::new(), None);
    for line in listing.lines().skip(1) {
        let (line, handle) = line.rsplit_once(" # handle ").unwrap_or((line, ""));
        if let Some(start) = line.strip_prefix("\tchain ") {
            chain = start.split(' ').next();
        } else if line == "\t}" {
            chain = None;
        } else if !is_below_ip {
            // A chain without kept rules is emptied but stays declared, because verdict maps and jumps name it.
            let is_omitted = handle.parse().is_ok_and(|handle| omitted.contains(&handle));
            let is_in_other_chain = chain.is_some_and(|chain| !modifying.contains(chain));
            if is_in_other_chain || is_omitted || line.starts_with("\tflags ") {
                continue;
            }
            body += &format!("{}\n", without_drops(&by_names(line)));
            continue;
        }
        body += &format!("{line}\n");
    }
    format!("table {name}{SUFFIX}\ndelete table {name}{SUFFIX}\ntable {name}{SUFFIX} {{\n{body}}}\n")
}

/// Lets a policy or a verdict map accept what it drops. A text in quotes, such as a comment, stays as it is.
fn without_drops(line: &str) -> String {
    let mut parts = Vec::from_iter(line.split('"').map(str::to_owned));
    for unquoted in parts.iter_mut().step_by(2) {
        *unquoted = unquoted.replace("policy drop", "policy accept").replace(" : drop", " : accept");
    }
    parts.join("\"")
}

/// The chains from which a packet can reach a rule that is kept. The search repeats until it finds no further chain that jumps to one of them.
fn modifying_chains<'a>(parts: &[&'a Table], converted: &Converted) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    loop {
        let count = found.len();
        for table in parts {
            for (name, chain) in &table.chains {
                let is_nat = table.name.rsplit(' ').next() == Some("nat")
                    || chain.base.is_some_and(|base| base.is_nat);
                let modifies = |rule: &Rule| match &rule.target {
                    Target::Modify | Target::Masquerade(_) | Target::Translate(_) => {
                        !converted.contains(&*rule.origin)
                    }
                    Target::Jump(to) | Target::Goto(to) if table.chains.contains_key(to) => {
                        found.contains(to.as_str())
                    }
                    Target::Jump(to) => is_nat && owner_of(to).is_none(),
                    Target::Unknown => is_nat || rule.origin.text.contains("dnat "),
                    _ => false,
                };
                if chain.rules.iter().any(|rule| rule.owner.is_none() && modifies(rule)) {
                    found.insert(name.as_str());
                }
            }
        }
        if found.len() == count {
            return found;
        }
    }
}

/// A rule without `-A CHAIN` or `-I CHAIN 2`.
fn without_position<'a>(text: &'a str, chain: &str) -> &'a str {
    let rest = text
        .split_once(char::is_whitespace)
        .and_then(|(_, rest)| rest.split_once(chain))
        .map_or("", |(_, rest)| rest);
    rest.trim_start_matches(|letter: char| letter.is_whitespace() || letter.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_rule_keeps_its_comment() {
        assert_eq!(
            without_drops(r#"iifname vmap { "eth0" : drop } comment "like policy drop""#),
            r#"iifname vmap { "eth0" : accept } comment "like policy drop""#
        );
    }
}
