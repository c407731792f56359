//! Orders changes into transactions, so that every packet meets the old or the new policy.
//!
//! Rules and members of hash sets become active together when a transaction commits. A new interval set becomes
//! active a moment later, and until then it is empty for the new rules (docs/design/nftables.md 1). Hence there are
//! three steps:
//!
//! 1. *Prepare*: add members to existing sets, create new sets and chains. No packet reaches the new objects.
//! 2. *Switch*, in one transaction: rewrite changed chains, change the verdict maps, activate new base chains.
//! 3. *Clean up*: remove members, and delete unused chains, maps and sets.
//!
//! The first two steps are one transaction if they are small, with no new interval set and no map element that points to a new chain.
//! Such an element is dangerous, because a packet reads rules as of its entry into the base chain, but maps as they
//! are now. It can reach a chain that has no rules yet for this packet (measured: 1 packet in 6 million).
//!
//! If a rule and the members of its set change together, neither can change first. Then all rules with this set first use a
//! temporary copy with the new members, and return to the set after that has changed. An unchanged chain that is
//! reached for the first time can meet members that are removed a moment later.
//!
//! The sets of `filters` get their new members before all these steps, and lose their old ones after them.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::nft::actual::{Actual, ActualRule};
use crate::nft::diff::{Changes, diff};
use crate::nft::filters::{SwitchedSources, is_filter};
use crate::nft::interim::interim_ruleset;
use crate::nft::ruleset::{Chain, Delta, Element, Elements, Expr, Rule, Ruleset, Set, SetKind};
use crate::nft::transaction::{Operation, Transaction};

/// The end of the name of a temporary set. No other set has such a name.
const TEMPORARY: &str = "_temporary";

/// A new set with more members is created empty, and filled by netlink. That is much faster than nft, which also needs more
/// than 1 KB for each member.
const LARGE_MEMBERS: usize = 10_000;

/// The members in each transaction of such a set. Newer kernels walk the whole set at each commit, so there should be few
/// transactions, but the events of one must fit into the buffer for them.
const FILL_MEMBERS: usize = 25_000;

/// The work in each transaction of the first step, counted in rules. nft needs about 10 KB for each rule, and has a time limit.
const PREPARED_RULES_MAX: usize = 8_000;

/// A new set counts as this many rules, because the kernel compares its name with those of all other sets.
const RULES_PER_SET: usize = 16;

/// So many members of a new set need as much memory as one rule.
const MEMBERS_PER_RULE: usize = 6;

/// How an empty table is filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadMode {
    /// Load the wanted ruleset.
    Direct,
    /// Load the interim ruleset first, because the wanted one takes long.
    InterimFirst,
}

/// The transactions that change `actual` to `wanted`, in order. Empty if there is nothing to change.
pub fn plan(actual: &Actual, wanted: &Ruleset, mode: LoadMode) -> Vec<Transaction> {
    let changes = diff(actual, wanted);
    if !changes.wrong_type.is_empty() {
        // `chainInsertMode` or another version has changed the priority of a base chain, or another process created an object
        // with one of our names. Only then the table is deleted. The interim ruleset replaces it in the same transaction; it
        // has no interval set, so no policy lets a packet pass by mistake.
        return interim_first(wanted, Some(Operation::DeleteTable));
    }
    if mode == LoadMode::InterimFirst && !actual.table {
        return interim_first(wanted, None);
    }
    steps(changes, actual, wanted)
}

/// Loads the interim ruleset in one transaction, after the operation `before`, and then changes it to the wanted one.
fn interim_first(wanted: &Ruleset, before: Option<Operation>) -> Vec<Transaction> {
    let interim = interim_ruleset(wanted);
    let load_interim = plan(&Actual::default(), &interim, LoadMode::Direct).into_iter().flatten();
    let load_wanted = plan(&Actual::committed(&interim), wanted, LoadMode::Direct);
    let first: Transaction = before.into_iter().chain(load_interim).collect();
    [first].into_iter().chain(load_wanted).collect()
}

/// Orders the changes into the steps that the header describes.
fn steps<'a>(mut changes: Changes<'a>, actual: &Actual, wanted: &'a Ruleset) -> Vec<Transaction> {
    let copied = copied_sets(&changes, actual, wanted);

    // All chains with a copied set switch to the copy together. Otherwise a packet could meet the old members of the set in one
    // chain, and the new ones in the next.
    for (name, chain) in wanted.chains.iter().filter(|(_, chain)| !copied.is_empty() && uses(chain, &copied))
    {
        if !changes.new_chains.contains_key(name.as_str()) {
            changes.changed_chains.insert(name, chain);
        }
    }
    let changes = &changes;

    // Each of three groups of sets changes its members at other moments.
    let (sets_with_copy, other_sets): (_, Vec<_>) =
        changes.changed_sets.iter().partition(|(name, _)| copied.contains(*name));
    let (filters, other_sets) = other_sets.into_iter().partition(|(name, _)| is_filter(name));
    let [wider_filters, narrower_filters] = additions_and_removals(filters);
    let [additions_first, removals_last] = additions_and_removals(other_sets);

    // The temporary copies are created in the same way as new sets.
    let copies = copied.iter().filter_map(|name| Some((temporary_name(name), wanted.sets.get(*name)?)));
    let new_sets = changes.new_sets.iter().map(|(name, set)| ((*name).to_owned(), *set)).chain(copies);
    let (large, small): (Vec<_>, Vec<_>) = new_sets.partition(|(_, set)| set.elements.len() > LARGE_MEMBERS);

    let prepare = divide(prepare(changes, small, &copied));
    let switch = switch(changes, &copied);
    let needs_separate_switch = prepare.len() > 1
        || reaches_new_chain(changes)
        || changes.new_sets.values().any(|set| set.kind.is_interval())
        || copied.iter().any(|name| wanted.sets.get(*name).is_some_and(|set| set.kind.is_interval()));

    let refill =
        |(name, set): (&&str, &&Set)| Operation::RefillSet { name: (*name).to_owned(), set: (*set).clone() };

    // The steps up to the switch.
    let mut plan = vec![changes.refilled_sets.iter().map(refill).collect()];
    plan.extend(fill(&large, changes.table_missing));
    plan.extend([wider_filters, additions_first]);
    if needs_separate_switch {
        plan.extend(prepare);
        plan.push(switch);
    } else {
        plan.push(prepare.into_iter().flatten().chain(switch).collect());
    }

    // The rules use the copies here, so the original sets can change. Then the rules return to them, and the rest is cleaned up.
    plan.extend(additions_and_removals(sets_with_copy));
    plan.extend([
        return_to_sets(changes, &copied),
        removals_last,
        narrower_filters,
        clean_up(changes, actual),
    ]);
    plan.retain(|transaction| !transaction.is_empty());
    plan
}

/// Divides the first step into transactions that nft can run with little memory and within its time limit.
fn divide(prepare: Transaction) -> Vec<Transaction> {
    let mut parts: Vec<Transaction> = Vec::new();
    let mut room = 0;

    for operation in prepare {
        let work = match &operation {
            Operation::AddSet { set, .. } => RULES_PER_SET + set.elements.len() / MEMBERS_PER_RULE,
            _ => 1,
        };

        match parts.last_mut() {
            Some(part) if work <= room => part.push(operation),
            _ => {
                parts.push(vec![operation]);
                room = PREPARED_RULES_MAX;
            }
        }
        room = room.saturating_sub(work);
    }
    parts
}

/// Creates large sets, which no rule uses yet.
fn fill(sets: &[(String, &Set)], table_missing: bool) -> Vec<Transaction> {
    if sets.is_empty() {
        return Vec::new();
    }
    let mut plan = vec![Transaction::from_iter(table_missing.then_some(Operation::AddTable))];
    for (name, Set { kind, elements, .. }) in sets {
        plan[0].push(Operation::AddSet { name: name.clone(), set: Set::new(*kind, Elements::new()) });
        let mut members = elements.iter().copied().peekable();
        while members.peek().is_some() {
            let delta = Delta { added: members.by_ref().take(FILL_MEMBERS).collect(), removed: Vec::new() };
            plan.push(vec![Operation::ChangeSet { name: name.clone(), kind: *kind, delta }]);
        }
    }
    plan
}

/// One transaction that adds members to these sets, and one that removes members.
fn additions_and_removals(sets: Vec<(&&str, &(SetKind, Delta))>) -> [Transaction; 2] {
    let mut steps = [Transaction::new(), Transaction::new()];
    for (name, (kind, delta)) in sets {
        for (step, delta) in steps.iter_mut().zip(split(delta)).filter(|(_, delta)| !delta.is_empty()) {
            step.push(Operation::ChangeSet { name: (*name).to_owned(), kind: *kind, delta });
        }
    }
    steps
}

/// Whether a map element of an active table points to a new chain.
fn reaches_new_chain(changes: &Changes<'_>) -> bool {
    let mut targets = changes.map_elements.iter().filter_map(|element| element.verdict.target());
    !changes.table_missing && targets.any(|chain| changes.new_chains.contains_key(chain))
}

/// The changed sets that need a temporary copy, because rules must not use them while their members change.
fn copied_sets<'a>(changes: &Changes<'a>, actual: &Actual, wanted: &Ruleset) -> BTreeSet<&'a str> {
    let (filters, others): (Vec<_>, Vec<_>) =
        changes.changed_sets.iter().partition(|(name, _)| is_filter(name));

    // A filter needs a copy only if a network replaces an overlapping one, because a packet can miss both at that moment.
    let overlaps = |delta| {
        let [first, last] = split(delta);
        !first.removed.is_empty() || !last.added.is_empty()
    };
    let mut copied: BTreeSet<&str> =
        filters.into_iter().filter(|(_, (_, delta))| overlaps(delta)).map(|(name, _)| *name).collect();

    // A source of a union needs a copy if the change replaces that union.
    if !others.is_empty() {
        let sources = SwitchedSources::new(actual, wanted, &copied);
        for (name, (_, delta)) in others {
            let kept = wanted.sets[*name].elements.len() - delta.added.len();
            if sources.may_contain(name, kept) {
                copied.insert(*name);
            }
        }
    }
    copied.extend(changed_with_rules(changes, actual).into_iter().filter(|name| !is_filter(name)));
    copied
}

/// The sets whose members change together with a chain that uses them, before or after its change.
fn changed_with_rules<'a>(changes: &Changes<'a>, actual: &Actual) -> BTreeSet<&'a str> {
    let mut rules: Vec<&Rule> = changes
        .changed_chains
        .values()
        .chain(changes.new_chains.values())
        .flat_map(|chain| chain.rules.iter())
        .collect();
    let replaced = changes.changed_chains.keys().chain(changes.stale_chains.iter().map(|(name, _)| name));
    for rule in replaced.filter_map(|name| actual.chains.get(*name)).flat_map(|chain| chain.rules.iter()) {
        match rule {
            ActualRule::Committed { rule, .. } => rules.push(rule),
            // A listing does not tell which sets a rule uses.
            ActualRule::Listed { .. } | ActualRule::Unknown => {
                return changes.changed_sets.keys().copied().collect();
            }
        }
    }
    let used: BTreeSet<&str> = rules.iter().flat_map(|rule| &rule.exprs).filter_map(Expr::set).collect();
    changes.changed_sets.keys().copied().filter(|name| used.contains(name)).collect()
}

fn uses(chain: &Chain, sets: &BTreeSet<&str>) -> bool {
    chain.rules.iter().flat_map(|rule| &rule.exprs).filter_map(Expr::set).any(|set| sets.contains(set))
}

/// Splits a delta into additions, which come first, and removals, which come last. The kernel refuses overlaps, so a
/// prefix that replaces narrower ones is added together with their removal, and the other way round.
fn split(delta: &Delta) -> [Delta; 2] {
    let removed: BTreeSet<IpNet> = delta.removed.iter().filter_map(Element::net).collect();
    let added: BTreeSet<IpNet> = delta.added.iter().filter_map(Element::net).collect();
    let inside = |element: &Element, others: &BTreeSet<IpNet>| {
        element.net().is_some_and(|net| supernets(net).any(|wider| others.contains(&wider)))
    };
    let (late_added, early_added) =
        delta.added.iter().copied().partition(|element| inside(element, &removed));
    let (early_removed, late_removed) =
        delta.removed.iter().copied().partition(|element| inside(element, &added));
    [Delta { added: early_added, removed: early_removed }, Delta { added: late_added, removed: late_removed }]
}

fn supernets(net: IpNet) -> impl Iterator<Item = IpNet> {
    std::iter::successors(net.supernet(), IpNet::supernet)
}

/// Creates new sets, maps and regular chains. All chains are created before the first rule, because a rule may jump to
/// any of them.
fn prepare(changes: &Changes<'_>, sets: Vec<(String, &Set)>, copied: &BTreeSet<&str>) -> Transaction {
    let regular = || changes.new_chains.iter().filter(|(_, chain)| chain.hook.is_none());
    let mut step: Transaction = changes.table_missing.then_some(Operation::AddTable).into_iter().collect();
    step.extend(sets.into_iter().map(|(name, set)| Operation::AddSet { name, set: set.clone() }));
    step.extend(changes.new_maps.iter().map(|name| Operation::AddMap { name: (*name).to_owned() }));
    step.extend(regular().map(|(name, _)| Operation::AddChain { name: (*name).to_owned(), hook: None }));
    step.extend(regular().flat_map(|(name, chain)| add_rules(name, chain, copied)));
    step
}

/// Everything that affects packets, in one transaction.
fn switch(changes: &Changes<'_>, copied: &BTreeSet<&str>) -> Transaction {
    let mut step = Transaction::new();
    for (name, chain) in &changes.changed_chains {
        step.push(Operation::FlushChain { name: (*name).to_owned() });
        step.extend(add_rules(name, chain, copied));
    }
    let replaced = changes.map_elements.iter().filter(|element| element.replaces);
    let replaced = replaced.map(|element| (element.map, element.interface));
    for (map, interface) in replaced.chain(changes.stale_map_elements.iter().copied()) {
        step.push(Operation::DeleteMapElement { map: map.to_owned(), interface: interface.to_owned() });
    }
    for element in &changes.map_elements {
        step.push(Operation::AddMapElement {
            map: element.map.to_owned(),
            interface: element.interface.to_owned(),
            verdict: element.verdict.clone(),
        });
    }
    for (name, chain) in changes.new_chains.iter().filter(|(_, chain)| chain.hook.is_some()) {
        step.push(Operation::AddChain { name: (*name).to_owned(), hook: chain.hook });
        step.extend(add_rules(name, chain, copied));
    }
    // An unused base chain would be called until it is deleted.
    let hooked = changes.stale_chains.iter().filter(|(_, hooked)| *hooked);
    step.extend(hooked.map(|(name, _)| Operation::FlushChain { name: (*name).to_owned() }));
    step
}

/// Makes rules that use temporary sets use the original ones again.
fn return_to_sets(changes: &Changes<'_>, copied: &BTreeSet<&str>) -> Transaction {
    let mut step = Transaction::new();
    let written = changes.changed_chains.iter().chain(&changes.new_chains);
    for (name, chain) in written.filter(|(_, chain)| uses(chain, copied)) {
        step.push(Operation::FlushChain { name: (*name).to_owned() });
        step.extend(add_rules(name, chain, &BTreeSet::new()));
    }
    step.extend(copied.iter().map(|name| Operation::DeleteSet { name: temporary_name(name) }));
    step
}

/// Deletes unused objects. All chains are flushed first, because they may use each other and the maps.
fn clean_up(changes: &Changes<'_>, actual: &Actual) -> Transaction {
    let has_rules = |name: &str| actual.chains.get(name).is_some_and(|chain| !chain.rules.is_empty());
    // Base chains were flushed by `switch`.
    let full = changes.stale_chains.iter().filter(|(name, hooked)| !hooked && has_rules(name));
    let mut step: Transaction =
        full.map(|(name, _)| Operation::FlushChain { name: (*name).to_owned() }).collect();
    step.extend(changes.stale_maps.iter().map(|name| Operation::DeleteMap { name: (*name).to_owned() }));
    let chains = changes.stale_chains.iter().map(|(name, _)| (*name).to_owned());
    step.extend(chains.map(|name| Operation::DeleteChain { name }));
    step.extend(changes.stale_sets.iter().map(|name| Operation::DeleteSet { name: (*name).to_owned() }));
    let foreign = changes.foreign_objects.iter().map(|(kind, name)| ((*kind).to_owned(), (*name).to_owned()));
    step.extend(foreign.map(|(kind, name)| Operation::DeleteForeignObject { kind, name }));
    step
}

fn add_rules(name: &str, chain: &Chain, copied: &BTreeSet<&str>) -> Vec<Operation> {
    let add = |rule| Operation::AddRule { chain: name.to_owned(), rule: with_temporary_sets(rule, copied) };
    chain.rules.iter().map(add).collect()
}

fn temporary_name(set: &str) -> String {
    format!("{set}{TEMPORARY}")
}

/// Replaces the names of copied sets by those of their temporary copies.
fn with_temporary_sets(rule: &Rule, copied: &BTreeSet<&str>) -> Rule {
    let mut rule = rule.clone();
    if copied.is_empty() {
        return rule;
    }
    for expr in rule.exprs_mut() {
        if let Expr::NfProtoSet { set }
        | Expr::AddressSet { set, .. }
        | Expr::AddressPortSet { set, .. }
        | Expr::ProtocolPortSet { set, .. } = expr
            && copied.contains(&set[..])
        {
            *set = temporary_name(set);
        }
    }
    rule
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::actual::ActualSet;
    use crate::nft::json;
    use crate::nft::ruleset::{Family, Hook, HookPoint, Op, Side, Verdict};

    /// input → ep (by map) → accepts members of `set`.
    fn ruleset(set: &str, kind: SetKind, members: &[&str]) -> Ruleset {
        let mut wanted = Ruleset::new("t");
        let elements: Elements = members.iter().map(|net| Element::Net(net.parse().unwrap())).collect();
        wanted.sets.insert(set.into(), Set::new(kind, elements));
        let verdicts = [("eth0".to_owned(), Verdict::Goto("ep".into()))].into();
        wanted.maps.insert("in".into(), verdicts);
        let hook = Hook::filter(HookPoint::Input, -5);
        let dispatch = Rule::new("", vec![Expr::Dispatch { side: Side::Source, map: "in".into() }]);
        wanted.chains.insert("input".into(), Chain::base(hook, vec![dispatch]));
        let lookup = Expr::AddressSet { side: Side::Source, op: Op::Eq, family: Family::V4, set: set.into() };
        let rules = vec![Rule::new("", vec![lookup, Expr::accept()]), Rule::new("", vec![Expr::drop()])];
        wanted.chains.insert("ep".into(), Chain::new(rules));
        wanted
    }

    /// The operations of each transaction in short form.
    fn short_form(plan: &[Transaction]) -> Vec<String> {
        let word = |operation: &Operation| match operation {
            Operation::ChangeSet { name, delta, .. } => {
                let list = |members: &[Element]| {
                    members.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
                };
                format!("{name} +{} -{}", list(&delta.added), list(&delta.removed))
            }
            Operation::AddRule { chain, .. } => format!("rule {chain}"),
            Operation::AddChain { name, hook: Some(_) } => format!("hook {name}"),
            Operation::AddChain { name, .. } => format!("chain {name}"),
            Operation::AddSet { name, .. } => format!("set {name}"),
            Operation::AddMap { name } => format!("map {name}"),
            Operation::AddMapElement { interface, .. } => format!("point {interface}"),
            Operation::FlushChain { name } => format!("flush {name}"),
            Operation::DeleteSet { name } | Operation::DeleteChain { name } => format!("delete {name}"),
            other => format!("{other:?}"),
        };
        plan.iter().map(|step| step.iter().map(word).collect::<Vec<_>>().join("; ")).collect()
    }

    fn between(from: &Ruleset, to: &Ruleset) -> Vec<String> {
        let plan = plan(&Actual::committed(from), to, LoadMode::Direct);
        assert!(plan.iter().all(|step| {
            serde_json::from_str::<serde_json::Value>(&json::document("t", step).unwrap()).is_ok()
        }));
        short_form(&plan)
    }

    #[test]
    fn base_chains_become_active_last() {
        let wanted = ruleset("s", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        assert_eq!(
            short_form(&plan(&Actual::default(), &wanted, LoadMode::Direct)),
            ["AddTable; set s; map in; chain ep; rule ep; rule ep", "point eth0; hook input; rule input"]
        );
    }

    #[test]
    fn new_interval_set_is_filled_before_a_rule_uses_it() {
        let from = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        let to = ruleset("b", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        assert_eq!(between(&from, &to), ["set b", "flush ep; rule ep; rule ep", "delete a"]);
    }

    #[test]
    fn large_set_is_filled_in_parts_before_a_rule_uses_it() {
        let from = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        let nets: Vec<String> =
            (0..=FILL_MEMBERS).map(|n| format!("11.{}.{}.0/25", n / 256, n % 256)).collect();
        let to =
            ruleset("b", SetKind::Nets(Family::V4), &nets.iter().map(String::as_str).collect::<Vec<_>>());
        let [all_but_one, last] =
            [&nets[..FILL_MEMBERS], &nets[FILL_MEMBERS..]].map(|nets| format!("b +{} -", nets.join(",")));
        assert_eq!(
            between(&from, &to),
            ["set b", &all_but_one, &last, "flush ep; rule ep; rule ep", "delete a"]
        );
    }

    #[test]
    fn new_hash_set_and_its_rule_are_one_transaction() {
        let from = ruleset("a", SetKind::Addresses(Family::V4), &["10.0.0.1/32"]);
        let to = ruleset("b", SetKind::Addresses(Family::V4), &["10.0.0.1/32"]);
        assert_eq!(between(&from, &to), ["set b; flush ep; rule ep; rule ep", "delete a"]);
    }

    #[test]
    fn new_chain_has_its_rules_before_a_map_points_to_it() {
        let from = ruleset("a", SetKind::Addresses(Family::V4), &["10.0.0.1/32"]);
        let mut to = from.clone();
        let chain = to.chains.remove("ep").unwrap();
        to.chains.insert("ep2".into(), chain);
        to.maps.get_mut("in").unwrap().insert("eth0".into(), Verdict::Goto("ep2".into()));
        let switch = "DeleteMapElement { map: \"in\", interface: \"eth0\" }; point eth0";
        assert_eq!(between(&from, &to), ["chain ep2; rule ep2; rule ep2", switch, "flush ep; delete ep"]);
    }

    #[test]
    fn members_are_added_first_and_removed_last() {
        let from = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8", "12.0.0.0/16", "12.1.0.0/16"]);
        let to = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/9", "11.0.0.0/8", "12.0.0.0/8"]);
        assert_eq!(
            between(&from, &to),
            ["a +11.0.0.0/8,12.0.0.0/8 -12.0.0.0/16,12.1.0.0/16", "a +10.0.0.0/9 -10.0.0.0/8"]
        );
    }

    #[test]
    fn rule_that_changes_with_its_set_uses_a_temporary_set() {
        let from = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        let mut to = ruleset("a", SetKind::Nets(Family::V4), &["11.0.0.0/8"]);
        to.chains.get_mut("ep").unwrap().rules_mut()[0].exprs_mut()[1] = Expr::drop();
        assert_eq!(
            between(&from, &to),
            [
                "set a_temporary",
                "flush ep; rule ep; rule ep",
                "a +11.0.0.0/8 -",
                "a + -10.0.0.0/8",
                "flush ep; rule ep; rule ep; delete a_temporary"
            ]
        );
    }

    #[test]
    fn all_chains_with_a_set_switch_together_if_one_begins_or_ends_to_use_it() {
        let with = |member, uses_set: bool| {
            let mut wanted = ruleset("a", SetKind::Addresses(Family::V4), &[member]);
            let rule = wanted.chains["ep"].rules[usize::from(!uses_set)].clone();
            wanted.chains.insert("p".into(), Chain::new(vec![rule]));
            wanted
        };
        for used_before in [true, false] {
            let plan = between(&with("10.0.0.1/32", used_before), &with("10.0.0.2/32", !used_before));
            assert_eq!(plan[0], "set a_temporary; flush ep; rule ep; rule ep; flush p; rule p");
        }
    }

    #[test]
    fn object_with_the_wrong_type_is_replaced_after_the_interim_ruleset() {
        let mut actual = Actual::committed(&ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8"]));
        actual.sets.insert("a".into(), ActualSet::Unknown);
        let wanted = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        assert_eq!(
            short_form(&plan(&actual, &wanted, LoadMode::Direct)),
            [
                "DeleteTable; AddTable; map in; chain ep; rule ep; point eth0; hook input; rule input",
                "set a",
                "flush ep; rule ep; rule ep"
            ]
        );
    }

    #[test]
    fn equal_tables_need_no_transaction() {
        let wanted = ruleset("a", SetKind::Nets(Family::V4), &["10.0.0.0/8"]);
        assert!(between(&wanted, &wanted.clone()).is_empty());
    }

    #[test]
    fn long_new_chain_is_filled_in_parts_before_a_rule_leads_to_it() {
        let old = ruleset("s", SetKind::Addresses(Family::V4), &[]);
        let mut new = old.clone();
        let rules = vec![Rule::new("", vec![Expr::Counter]); PREPARED_RULES_MAX];
        new.chains.insert("long".into(), Chain::new(rules));
        new.chains.insert("ep".into(), Chain::new(vec![Rule::new("", vec![Expr::jump("long")])]));

        let steps = plan(&Actual::committed(&old), &new, LoadMode::Direct);

        assert_eq!(Vec::from_iter(steps.iter().map(Vec::len)), [PREPARED_RULES_MAX, 1, 2]);
        assert!(matches!(&steps[2][0], Operation::FlushChain { name } if name == "ep"));
    }

    /// In one transaction, 100 sets of 10,000 networks need 1.3 GB, and 8,000 small sets beside 8,000 others exceed the time limit.
    #[test]
    fn many_new_sets_are_created_in_parts() {
        for (sets, members, expected) in [(1_200, 2, vec![500, 500, 200]), (10, 10_000, vec![4, 4, 2])] {
            let old = ruleset("s", SetKind::Addresses(Family::V4), &[]);
            let address = |number: u32| Element::Net(std::net::IpAddr::from(number.to_be_bytes()).into());
            let set = Set::new(SetKind::Addresses(Family::V4), (0..members).map(address).collect());

            let mut new = old.clone();
            new.sets.extend((0..sets).map(|number| (format!("new{number}"), set.clone())));
            let steps = plan(&Actual::committed(&old), &new, LoadMode::Direct);

            assert_eq!(Vec::from_iter(steps.iter().map(Vec::len)), expected);
        }
    }
}
