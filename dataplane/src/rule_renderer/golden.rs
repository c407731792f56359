//! Compares the rendered table and the report of every case in `testdata/` with its `golden.nft`.
//!
//! `UPDATE_EXPECT=1 cargo test -p appliance-dataplane golden` writes the files. Read the difference before you commit.

use std::path::Path;

use appliance_resources::EndpointState;
use expect_test::expect_file;

use super::golden_case::{cases, desired, options, testdata, without_fingerprint};
use super::*;
use crate::nft::script;

/// The text of a golden file: the table as an nft script, and then the endpoints, refusals and warnings as comments.
fn printed(case: &Path) -> String {
    let desired = desired(case);
    let script = script::ruleset(&render(&desired, &options(case)));
    let mut text: String = script.lines().map(|line| without_fingerprint(line) + "\n").collect();
    text.push('\n');
    for endpoint in &desired.report.endpoints() {
        let state = match endpoint.state {
            EndpointState::Up => "up",
            EndpointState::Down => "down",
            EndpointState::Error => "error",
        };
        text.push_str(&format!("# {} {}: {state}", endpoint.kind, endpoint.name));
        for (word, list) in [
            ("on", &endpoint.interfaces),
            ("ingress", &*endpoint.ingress_policies),
            ("egress", &*endpoint.egress_policies),
            ("profiles", &endpoint.profiles),
        ] {
            if !list.is_empty() {
                text.push_str(&format!("; {word} {}", list.join(" ")));
            }
        }
        if !endpoint.reason.is_empty() {
            text.push_str(&format!(" ({})", endpoint.reason));
        }
        text.push('\n');
    }

    for refusal in &desired.report.refusals {
        text.push_str(&format!("# refused: {} {}: {}\n", refusal.kind, refusal.name, refusal.reason));
    }

    for notice in &desired.notices {
        text.push_str(&format!("# WARN {notice}\n"));
    }
    text
}

#[test]
fn rendered_rulesets_match_the_golden_files() {
    for case in cases() {
        expect_file![case.join("golden.nft")].assert_eq(&printed(&case));
    }
}

/// Every chain and set that a rule uses exists, and every existing one is used.
#[test]
fn tables_have_no_missing_and_no_unused_objects() {
    for case in cases() {
        let ruleset = render(&desired(&case), &options(&case));
        let rules =
            || ruleset.chains.values().flat_map(|chain| chain.rules.iter()).flat_map(|rule| &rule.exprs);
        let mut sets: BTreeSet<&str> = rules().filter_map(Expr::set).collect();
        let verdicts = rules().filter_map(|expr| match expr {
            Expr::Verdict(verdict) => Some(verdict),
            _ => None,
        });
        let from_maps = ruleset.maps.values().flat_map(|map| map.values());
        let mut chains: BTreeSet<&str> =
            verdicts.chain(from_maps).filter_map(|verdict| verdict.target()).collect();
        chains.extend(
            ruleset.chains.iter().filter(|(_, chain)| chain.hook.is_some()).map(|(name, _)| &name[..]),
        );
        let existing: BTreeSet<&str> = ruleset.chains.keys().map(String::as_str).collect();
        assert_eq!(chains, existing, "{}", case.display());
        // The sets of selectors and named ports, whose names begin with `s` and `p`, exist for each family, and a rule may use only one of
        // the two.
        sets.extend(ruleset.sets.keys().map(String::as_str).filter(|name| name.starts_with(['s', 'p'])));
        let existing: BTreeSet<&str> = ruleset.sets.keys().map(String::as_str).collect();
        assert_eq!(sets, existing, "{}", case.display());
    }
}

/// The kernel fills an anonymous interval set a moment after its rule is active.
#[test]
fn rules_contain_no_anonymous_interval_set() {
    for case in cases() {
        let ruleset = render(&desired(&case), &options(&case));
        for expr in ruleset.chains.values().flat_map(|chain| chain.rules.iter()).flat_map(|rule| &rule.exprs)
        {
            let atomic = match expr {
                Expr::Port { ports, .. } => {
                    let single = ports.iter().all(|range| range.min == range.max);
                    let apart = ports.windows(2).all(|pair| pair[0].max + 1 < pair[1].min);
                    ports.len() == 1 || (single && apart)
                }
                _ => true,
            };
            assert!(atomic, "{}: {expr:?}", case.display());
        }
    }
}

#[test]
fn refresh_and_render_give_the_same_ruleset_if_only_members_changed() {
    let case = testdata().join("policy-by-label");
    let desired = desired(&case);
    let mut refreshed = render(&desired, &options(&case));
    let mut changed = desired.clone();
    for set in changed.sets.values_mut() {
        set.v4.elements.insert(crate::nft::Element::address("192.0.2.200".parse().expect("an address")));
    }
    assert_ne!(render(&changed, &options(&case)), refreshed);
    refresh(&mut refreshed, &changed, "", &mut Default::default());
    assert_eq!(render(&changed, &options(&case)), refreshed);
}
