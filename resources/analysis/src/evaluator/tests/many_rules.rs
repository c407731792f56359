//! An evaluation that needs only the matching rules skips those for other ports, and still has the same result.

use appliance_resources::PolicyType;

use super::random::RandomPolicy;
use super::*;
use crate::evaluator::trace::Steps;
use crate::evaluator::visit::COMPARED_RULES;

const RULES: usize = 300;
const SEEDS: u32 = 200;

/// Each rule allows a port of its own, from 10,000 on.
fn with_many_ports() -> Evaluator {
    let rule =
        |number| format!("{{action: Allow, protocol: TCP, destination: {{ports: [{}]}}}},", 10_000 + number);
    let rules: String = (0..RULES).map(rule).collect();

    evaluator(&format!("{ENDPOINTS}\nGlobalNetworkPolicy | name: ports | ingress: [{rules}]"))
}

#[test]
fn explanation_compares_only_the_rules_for_its_port() {
    let evaluator = with_many_ports();
    COMPARED_RULES.set(0);

    let explanation = evaluator.explain(&packet("eth0 > host: 6 10.0.0.9:1000 > 10.0.0.1:10299"));

    assert_eq!(explanation.last_match.map(|(_, rule)| rule.index), Some(299));
    assert_eq!(COMPARED_RULES.get(), 1);
}

#[test]
fn search_for_overruled_rules_compares_each_rule_once() {
    let evaluator = with_many_ports();
    let endpoint = evaluator.open_ports().next().unwrap();
    COMPARED_RULES.set(0);

    assert_eq!(endpoint.overruled(PolicyType::Ingress, RULES).count(), 0);
    assert_eq!(COMPARED_RULES.get(), RULES);
}

#[test]
fn only_the_steps_without_a_match_are_left_out() {
    let paths = ["eth0 > host", "host > eth0", "eth0 > cali1", "cali1 > eth0"];
    let mut matches = 0;

    for seed in 0..SEEDS {
        let evaluator = Evaluator::new(host(), &RandomPolicy::new(seed).cluster());
        for (path, port) in paths.into_iter().flat_map(|path| (80..85).map(move |port| (path, port))) {
            let packet = packet(&format!("{path}: 6 10.0.0.5:81 > 10.0.0.1:{port}"));
            let mut expected = evaluator.evaluate(&packet);
            for stage in &mut expected.stages {
                stage.steps.retain(|step| step.rule.is_some_and(|rule| rule.mismatch.is_none()));
                matches += stage.steps.len();
            }

            assert_eq!(evaluator.packet(packet, Steps::OnlyMatches, false), expected, "seed {seed}");
        }
    }
    assert!(
        matches > SEEDS as usize,
        "only {matches} rules have matched, so the test has compared too little"
    );
}
