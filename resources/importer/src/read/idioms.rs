//! Recognises idioms that consist of several rules, which a reader of single rules cannot understand.
//!
//! For example, `-m recent --update --hitcount 6` is a rate limit only if another rule records the same packets with `-m recent --set`. The
//! other idioms are Docker's rules in the built-in chains, and Tailscale's mark.

use std::collections::BTreeSet;

use super::docker;
use crate::model::firewall::{Chain, Condition, Phase, Recent, Rule, Table, Target};
use crate::model::packets::Field;

/// Corrects the rules of all tables that are part of an idiom.
pub(super) fn recognise(tables: &mut [Table]) {
    tables.iter_mut().for_each(docker::remove_own_rules);
    docker::mark_rules(tables);

    // Collect the lists of `-m recent` that are no rate limit.
    let mut non_limit_lists = BTreeSet::new();
    for table in tables.iter() {
        for chain in table.chains.values() {
            non_limit_lists
                .extend(lists_that_are_no_limit(chain).map(|list| (table.family, list.to_owned())));
        }
    }

    // A rule that counts the hits of such a list was read as a rate limit, and becomes unknown.
    for table in tables {
        for (name, chain) in &mut table.chains {
            if name == "ts-forward" {
                follow_mark_of_tailscale(chain);
            }
            for rule in &mut chain.rules {
                if let Some(Recent::Counts { list, .. }) = &rule.recent
                    && non_limit_lists.contains(&(table.family, list.clone()))
                {
                    rule.conditions.retain(|condition| !matches!(condition, Condition::Rate { .. }));
                    rule.conditions.push(Condition::Unknown);
                }
            }
        }
    }
}

/// The lists of `-m recent` that this chain uses as a ban list or for port knocking.
///
/// In a rate limit, one rule records packets, and a partner counts the same packets. A rule without a partner makes its list no limit.
fn lists_that_are_no_limit(chain: &Chain) -> impl Iterator<Item = &str> {
    let rules = &chain.rules;
    let using_lists = Vec::from_iter((0..rules.len()).filter(|position| rules[*position].recent.is_some()));

    using_lists.clone().into_iter().filter_map(move |own| {
        let is_partner = |other: &usize| is_limit(rules, own, *other) || is_limit(rules, *other, own);
        if using_lists.iter().any(is_partner) { None } else { rules[own].recent.as_ref().map(Recent::list) }
    })
}

/// Whether the rules at these positions are the two halves of a rate limit.
fn is_limit(rules: &[Rule], recording: usize, counting: usize) -> bool {
    let (Some(Recent::Records { list }), Some(Recent::Counts { list: counted, hits })) =
        (&rules[recording].recent, &rules[counting].recent)
    else {
        return false;
    };
    if list != counted || new_packets(&rules[recording]) != new_packets(&rules[counting]) {
        return false;
    }

    if recording < counting {
        // The packet itself is the first hit, so a count of one would deny everybody.
        rules[recording].target == Target::Continue && *hits > 1
    } else {
        // The count comes first. No rule between the two may decide about the packet before it is recorded.
        let passes_packets_on = |rule: &Rule| rule.target == Target::Continue || rule.recent.is_some();
        rules[counting + 1..recording].iter().all(passes_packets_on)
    }
}

/// The conditions by which a rule selects the first packets of connections, without its rate.
fn new_packets(rule: &Rule) -> Vec<&Condition> {
    let selects = |condition: &&Condition| match condition {
        Condition::Rate { .. } => false,
        Condition::During(phases) => !phases.contains(&Phase::New),
        _ => true,
    };
    rule.conditions.iter().filter(selects).collect()
}

/// Replaces Tailscale's match of a mark with a match of its interface. Tailscale marks the packets that arrive at that interface, and accepts
/// the marked packets in the next rule.
fn follow_mark_of_tailscale(chain: &mut Chain) {
    let is_about_mark = |rule: &Rule| rule.origin.text.contains("mark");
    let is_interface = |condition: &&Condition| matches!(condition, Condition::In(Field::Arriving, _));
    let marking = chain.rules.iter().filter(|rule| rule.target != Target::Accept && is_about_mark(rule));
    let Some(interface) = marking.flat_map(|rule| &rule.conditions).find(is_interface).cloned() else {
        return;
    };

    for rule in chain.rules.iter_mut().filter(|rule| rule.target == Target::Accept && is_about_mark(rule)) {
        rule.conditions = vec![interface.clone()];
    }
}
