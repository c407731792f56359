//! Large network sets: one copy for all selectors, and small changes.

use super::*;
use crate::nft::plan::{LoadMode, plan};
use crate::nft::{Actual, Delta, Operation, Ruleset};
use crate::rule_renderer::trial_rules::{PREFIX, beside, own_lists};

/// A set with the label `role: app<number>`. Its networks are in both families, and no other set has them.
fn network_set(number: usize, networks: std::ops::Range<usize>) -> Update {
    let mut set = appliance_resources::GlobalNetworkSet::default();
    set.metadata.name = format!("set{number}");
    set.metadata.labels.insert("role".to_owned(), format!("app{number}"));
    let net = |at: usize| match at % 2 {
        0 => format!("{}.{}.{}.0/25", 1 + number, at / 256, at % 256),
        _ => format!("fd00:{number:x}:{at:x}::/64"),
    };
    set.spec.nets = networks.map(net).collect();
    Update::Set(Box::new(set.into()))
}

/// Rules with different selectors in `field`. Each matches all sets but the one with its number.
fn policy(kind: &str, field: &str, numbers: std::ops::Range<usize>) -> Update {
    let rule = |number| {
        let end = format!("{{{field}: role != 'app{number}'}}");
        format!("{{action: Deny, source: {end}, destination: {end}}}")
    };
    let rules: Vec<String> = numbers.map(rule).collect();
    set(&format!("kind: {kind}\nmetadata: {{name: p}}\nspec: {{ingress: [{}]}}", rules.join(", ")))
}

fn rules(numbers: std::ops::Range<usize>) -> Update {
    policy("GlobalNetworkPolicy", "selector", numbers)
}

fn ruleset(calculator: &mut Calculator, prefix: &str) -> Ruleset {
    calculator.flush();
    render(
        calculator.last().expect("a result"),
        &RenderOptions { prefix: prefix.to_owned(), ..RenderOptions::default() },
    )
}

fn networks(ruleset: &Ruleset) -> usize {
    ruleset.sets.values().filter(|set| set.kind.is_interval()).map(|set| set.elements.len()).sum()
}

#[test]
fn selectors_share_one_copy_of_large_and_of_many_medium_sets() {
    for (sets, size) in [(1, 5_000), (3, 2_000), (40, 150), (200, 10)] {
        for (kind, field) in
            [("GlobalNetworkPolicy", "selector"), ("StagedGlobalNetworkPolicy", "notSelector")]
        {
            // The selectors separate only sets that are worth a lookup.
            let first = if size < 100 { sets } else { 0 };
            let mut updates = vec![set(ENDPOINT), policy(kind, field, first..first + 30)];
            updates.extend((0..sets).map(|number| network_set(number, 0..size)));
            assert_eq!(networks(&ruleset(&mut in_sync(updates), "")), sets * size, "{sets} sets, {kind}");
        }
    }
}

#[test]
fn new_network_and_new_selector_do_not_load_a_large_set_again() {
    let mut calculator = in_sync(vec![set(ENDPOINT), rules(1..2), network_set(0, 0..5_000)]);
    let mut table = ruleset(&mut calculator, "");
    let mut change = |update| {
        calculator.on_update(update);
        let before = std::mem::replace(&mut table, ruleset(&mut calculator, ""));
        plan(&Actual::committed(&before), &table, LoadMode::Direct).concat()
    };
    let has_members = |operation: &Operation| match operation {
        Operation::AddSet { set, .. } => !set.elements.is_empty(),
        other => matches!(other, Operation::ChangeSet { .. }),
    };
    assert!(!change(rules(1..20)).iter().any(has_members));
    let added = vec![Element::Net("1.19.136.0/25".parse().unwrap())];
    let operations = change(network_set(0, 0..5_001));
    let [Operation::ChangeSet { delta, .. }] = &operations[..] else { panic!("{operations:?}") };
    assert_eq!(*delta, Delta { added, removed: Vec::new() });
}

#[test]
fn trial_copies_only_the_large_sets_that_it_changes() {
    let large = |number| network_set(number, 0..20_000);
    let mut calculator = in_sync(vec![set(ENDPOINT), rules(5..6), large(0), large(1)]);
    let stored = ruleset(&mut calculator, "");
    let mut with_trial = |update| {
        calculator.on_update(update);
        let trial = ruleset(&mut calculator, PREFIX);
        let both = beside(&stored, &trial, &own_lists(&stored, &trial).collect());
        let mut used = both.chains.values().flat_map(|chain| chain.rules.iter()).flat_map(|rule| &rule.exprs);
        assert!(used.all(|expr| expr.set().is_none_or(|name| both.sets.contains_key(name))));
        networks(&both)
    };
    assert_eq!(with_trial(rules(5..10)), 40_000);
    assert_eq!(with_trial(network_set(1, 0..20_001)), 50_001, "the IPv4 networks of one set");
}

#[test]
fn cached_rules_follow_a_shared_set_that_gets_or_loses_its_only_prefix() {
    let list = |more: &str| {
        let addresses: String = (0..1_000).map(|at| format!("10.0.{}.{}/32, ", at / 256, at % 256)).collect();
        set(&format!(
            "kind: GlobalNetworkSet\nmetadata: {{name: list, labels: {{role: bad}}}}\nspec: {{nets: [{addresses}{more}]}}"
        ))
    };
    for parts in [PartSizes::USUAL, PartSizes::SMALLEST] {
        let (mut cache, options) = (Cache::default(), RenderOptions { parts, ..RenderOptions::default() });
        let mut calculator = in_sync(vec![set(ENDPOINT), rules(0..2)]);
        for (more, name) in [("", "l4_"), ("203.0.113.0/24", "l4n_"), ("", "l4_")] {
            calculator.on_update(list(more));
            let desired = calculator.flush().unwrap();
            let cached = render_again(&desired, &options, &mut cache);
            assert!(cached.sets.keys().any(|set| set.starts_with(name)), "{name}");
            assert!(cached == render(&desired, &options), "{name}, {parts:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Sets grow and shrink across the thresholds, and selectors join and separate them.
    #[test]
    fn shared_sets_do_not_depend_on_the_order_of_changes(steps in proptest::collection::vec((0usize..5, 0usize..4, 0usize..5), 1..12)) {
        let mut calculator = in_sync(vec![set(ENDPOINT)]);
        let (mut current, mut cache) = (BTreeMap::new(), Cache::default());
        for (object, first, size) in steps {
            let update = match (object, size) {
                (3.., _) => rules(first..first + size),
                (_, 0) => deleted(Kind::GlobalNetworkSet, &format!("set{object}")),
                _ => network_set(object, first..[0, 10, 300, 600, 1_100][size]),
            };
            current.insert(object.min(3), update.clone());
            calculator.on_update(update);
            let mut fresh = in_sync(current.values().cloned().chain([set(ENDPOINT)]).collect());
            calculator.flush();
            let cached = render_again(calculator.last().unwrap(), &RenderOptions::default(), &mut cache);
            prop_assert!(cached == ruleset(&mut fresh, ""));
        }
    }
}
