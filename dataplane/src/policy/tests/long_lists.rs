//! Long lists of policies: a change costs what it changes, and endpoints share them.

use super::*;
use crate::nft::interim::interim_ruleset;
use crate::nft::plan::{LoadMode, plan};
use crate::nft::{Actual, Operation, Rule, Ruleset};

const POLICIES: usize = 2_000;

fn policy(number: usize, selector: &str, rule: &str) -> Update {
    set(&format!(
        "kind: GlobalNetworkPolicy\nmetadata: {{name: p{number}}}\nspec: {{order: {number}, selector: {selector}, ingress: [{rule}]}}"
    ))
}

fn to_port(port: usize) -> String {
    format!("{{action: Allow, protocol: TCP, destination: {{ports: [{port}]}}}}")
}

fn calculator(endpoints: usize, rule: impl Fn(usize) -> String) -> Calculator {
    let endpoints = (0..endpoints).map(|number| set(&ENDPOINT.replace("eth0", &format!("eth{number}"))));
    in_sync(endpoints.chain((0..POLICIES).map(|number| policy(number, "has(ep)", &rule(number)))).collect())
}

fn rules(ruleset: &Ruleset) -> impl Iterator<Item = &Rule> {
    ruleset.chains.values().flat_map(|chain| chain.rules.iter())
}

#[test]
fn change_renders_one_section_and_writes_few_rules() {
    let (mut calculator, mut cache, options) =
        (calculator(1, |number| to_port(1 + number)), Cache::default(), RenderOptions::default());
    let mut before = render_again(&calculator.flush().unwrap(), &options, &mut cache);
    for update in [
        policy(700, "has(ep)", &to_port(9_000)),
        deleted(Kind::GlobalNetworkPolicy, "p1500"),
        policy(POLICIES, "all()", &to_port(9_001)),
    ] {
        calculator.on_update(update);
        let desired = calculator.flush().unwrap();
        let after = render_again(&desired, &options, &mut cache);
        assert_eq!(after, render(&desired, &options));
        let known: std::collections::BTreeSet<_> = rules(&before).map(|rule| rule.exprs.as_ptr()).collect();
        let rendered = rules(&after).filter(|rule| !known.contains(&rule.exprs.as_ptr())).count();
        let operations = plan(&Actual::committed(&before), &after, LoadMode::Direct).concat();
        let written =
            operations.iter().filter(|operation| matches!(operation, Operation::AddRule { .. })).count();
        assert!(
            rendered < POLICIES / 2 && (1..POLICIES / 10).contains(&written),
            "{rendered} rules rendered, {written} written"
        );
        before = after;
    }
}

#[test]
fn policy_of_other_hosts_needs_no_calculation() {
    let mut calculator = calculator(1, |number| to_port(1 + number));
    calculator.flush();
    for update in [
        policy(POLICIES, "has(other)", &to_port(1)),
        deleted(Kind::GlobalNetworkPolicy, &format!("p{POLICIES}")),
    ] {
        calculator.on_update(update);
        assert_eq!(calculator.changed, Changed::Nothing);
    }
    calculator.on_update(policy(0, "has(other)", &to_port(1)));
    assert_eq!(calculator.flush().unwrap().structure.rules.len(), POLICIES - 1, "it no longer applies here");
}

#[test]
fn endpoints_share_the_rules_with_and_without_keys() {
    let rule = |number| {
        if number % 100 < 50 { to_port(1 + number) } else { "{action: Allow, protocol: UDP}".to_owned() }
    };
    let ruleset = render(&calculator(3, rule).flush().unwrap(), &RenderOptions::default());
    assert_eq!(rules(&ruleset).filter(|rule| rule.label().starts_with("ingress 0 gnp/")).count(), POLICIES);
    assert!(!ruleset.chains.contains_key("gnp/p0/ingress") && ruleset.chains.contains_key("gnp/p50/ingress"));
}

#[test]
fn interim_ruleset_keeps_the_failsafe_ports_before_a_long_list() {
    let desired = calculator(1, |_| "{action: Allow, protocol: UDP}".to_owned()).flush().unwrap();
    let interim = interim_ruleset(&render(&desired, &RenderOptions::default()));
    let labels: Vec<&str> = interim.chains["hep/h1-eth0/input"].rules.iter().map(Rule::label).collect();
    assert!(labels.contains(&"hep/h1-eth0 ingress: failsafes"), "{labels:?}");
    assert_eq!(labels.last(), Some(&"policy is being restored"));
}

#[test]
fn large_report_has_only_the_number_of_further_policies() {
    let endpoints = calculator(13, |number| to_port(1 + number)).flush().unwrap().report.endpoints();
    let counts: Vec<_> = endpoints
        .iter()
        .map(|endpoint| (endpoint.ingress_policies.len(), endpoint.unlisted_policies))
        .collect();
    assert_eq!(counts[11..], [(POLICIES, None), (0, Some(POLICIES as u64))]);
}
