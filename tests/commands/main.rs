//! Sequences of commands, compared with a model of what the manual promises. It needs no root.
//!
//! ```text
//!   seed ─► generate ─► steps ─┬─► cluster: ctl, API, store ─► evaluator ─► observed ─┐
//!                              └─► model ─────────────────────────────────────────────┴─► judge ─► coverage
//! ```
//!
//! `ctl` and one member run in this process. The hosts are simulated: the evaluator gives their verdicts, and other tests compare
//! the evaluator with the kernel. `APPLIANCE_SEED` sets the seed, and `APPLIANCE_SEQUENCES` the number of random sequences.

mod cluster;
mod coverage;
mod facts;
mod generate;
mod judge;
mod model;
mod names;
mod observed;
mod parse;
mod past_docker;
mod refusals;
mod rules_file;
mod shown;
mod shrink;
mod side_effects;
mod step;
mod text;
mod verdicts;
mod warnings;

use std::collections::BTreeSet;

use appliance_tests::rng::seed;

use self::coverage::{Coverage, Outcome};
use self::generate::{conflicts, lists, pairs, random};
use self::shown::situations;
use self::shrink::check;
use self::step::Step;

const SEQUENCES: u64 = 65;

/// The commands that the random sequences must have. The lists and the pairs have all others.
const RANDOM_VERBS: [&str; 8] =
    ["apply", "cluster-access", "delete", "join", "masquerade", "member", "port-forward", "trial"];

#[test]
fn commands_do_what_the_manual_says() {
    let first = seed();
    let count =
        std::env::var("APPLIANCE_SEQUENCES").map_or(SEQUENCES, |text| text.parse().expect("a number"));

    let mut coverage = Coverage::default();
    for seed in first..first + count {
        check(
            &format!("APPLIANCE_SEED={seed} APPLIANCE_SEQUENCES=1"),
            &random::sequence(seed),
            &mut coverage,
        );
    }

    if count >= SEQUENCES {
        assert_covered(RANDOM_VERBS.into_iter().filter(|verb| !coverage.verbs.contains(verb)));
        let is_judged = |view: &str| coverage.shown.iter().any(|(judged, _)| *judged == view);
        assert_covered(["table", "plan", "advice"].into_iter().filter(|view| !is_judged(view)));
    }
}

#[test]
fn each_value_of_a_list_takes_effect() {
    let seed = seed();
    let sequences = lists::sequences(seed);

    let mut coverage = Coverage::of_lists(sequences.iter().flatten());
    for steps in &sequences {
        check(&format!("APPLIANCE_SEED={seed}"), steps, &mut coverage);
    }

    assert_covered(coverage.missing_lists);
}

#[test]
fn each_pair_of_commands_does_what_the_manual_says() {
    check_pairs(&pairs::OF_POLICY);
}

#[test]
fn each_pair_of_nat_commands_does_what_the_manual_says() {
    check_pairs(&pairs::OF_NAT);
}

fn check_pairs(objects: &'static [pairs::Object]) {
    let seed = seed();

    let mut missing = pairs::expected(objects);
    for sequence in pairs::sequences(objects, seed) {
        let outcomes = check(&format!("APPLIANCE_SEED={seed}"), &sequence.steps, &mut Coverage::default());
        for pair in sequence.pairs.iter().filter(|pair| pair.has_run(&outcomes)) {
            missing.remove(&pair.name);
        }
    }

    assert_covered(missing);
}

#[test]
fn each_kind_of_connection_gets_each_warning() {
    let mut coverage = Coverage::default();
    for steps in conflicts::sequences() {
        check("A command needs a warning.", &steps, &mut coverage);
    }

    assert_covered(coverage.missing_warnings());
}

#[test]
fn rare_sequences() {
    check_stored(include_str!("rare_sequences.txt"));
}

#[test]
fn tables_plans_and_advice_are_judged_in_each_situation() {
    let coverage = check_stored(include_str!("shown/sequences.txt"));

    let mut expected = Coverage::default();
    expected.add_shown("table", situations::ALL);
    expected.add_shown("plan", situations::ALL);
    expected.add_shown("advice", [verdicts::NO_RULE, "deny", "blocked"]);
    assert_covered(expected.shown.difference(&coverage.shown).map(|missing| format!("{missing:?}")));
}

fn check_stored(sequences: &str) -> Coverage {
    let mut coverage = Coverage::default();
    for text in sequences.split("\n\n") {
        let name = text.lines().next().unwrap_or_default().trim_start_matches("# ");
        let steps = parse::steps(text);
        let outcomes = check(name, &steps, &mut coverage);
        assert!(
            outcomes.len() == steps.len() && !outcomes.contains(&Outcome::Skipped),
            "{name}: a step has not run"
        );
    }
    coverage
}

#[test]
fn printed_steps_can_be_stored() {
    let first = seed();
    for steps in (first..first + SEQUENCES).map(random::sequence) {
        let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
        assert_eq!(parse::steps(&lines.join("\n")), steps);
    }
}

fn assert_covered(missing: impl IntoIterator<Item = impl Into<String>>) {
    let missing: BTreeSet<String> = missing.into_iter().map(Into::into).collect();
    assert!(missing.is_empty(), "these forms were never generated, or have never taken effect: {missing:#?}");
}
