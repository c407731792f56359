//! Compares the evaluator with recorded verdicts.

use appliance_analysis::evaluator::{ConnectionEvaluation, Evaluation, Evaluator, Reason};
use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{Packet, Path};
use appliance_resources::rule::verdict::Verdict;

use super::recorded::{Outcome, Probe, Scenario};

/// The protocol whose answers were recorded.
const TCP: u8 = 6;

/// Describes each packet for which the evaluator does not agree.
pub(crate) fn differences(scenario: &Scenario) -> Vec<String> {
    let evaluator = Evaluator::new(scenario.host.clone(), &scenario.objects);
    let outcomes = scenario.probes.iter().map(|probe| (probe, outcome(&evaluator, probe)));
    let different = outcomes.filter(|(probe, outcome)| probe.outcome != *outcome);
    let describe = |(probe, outcome): (&Probe, Outcome)| {
        format!(
            "scenario {}: {outcome:?} instead of {:?}: {:?}",
            scenario.number, probe.outcome, probe.packet
        )
    };
    different.map(describe).collect()
}

fn outcome(evaluator: &Evaluator, probe: &Probe) -> Outcome {
    let ConnectionEvaluation { request, reply } = evaluator.evaluate_connection(&probe.packet);
    if request.verdict == Verdict::Deny {
        return Outcome::Deny;
    }
    if request.skips_tracking && probe.packet.translated_to.is_some() {
        return Outcome::Untranslated;
    }
    match reply.filter(|_| probe.packet.protocol == TCP) {
        Some(reply) if !passes_in_calico(evaluator, &reply) => Outcome::Half,
        _ => Outcome::Allow,
    }
}

/// Whether the recorded enforcer lets the answer pass.
///
/// It has a known error: the answer of a host to an untracked packet leaves without an untracked egress rule.
fn passes_in_calico(evaluator: &Evaluator, reply: &Evaluation<'_>) -> bool {
    let is_error =
        reply.decided_by().is_some_and(|last| (last.stage, last.reason) == (Stage::Output, Reason::Invalid));
    match &reply.packet.path {
        Path::Loopback if is_error => {
            let path = Path::In { from: "lo".to_owned() };
            evaluator.evaluate(&Packet { path, ..reply.packet.clone() }).verdict == Verdict::Allow
        }
        _ => is_error || reply.verdict == Verdict::Allow,
    }
}
