//! Compares our rules in the kernel with the verdicts that Calico gave to the same packets.
//!
//! The test takes every fifth scenario of `resources/testdata/verdicts`. With `APPLIANCE_VERDICTS=FILE`, it takes all
//! scenarios of that file.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use appliance_analysis::evaluator::{Evaluator, Reason};
use appliance_dataplane::rule_renderer::PartSizes;
use appliance_resources::packet::stage::Stage;
use flate2::read::GzDecoder;

use super::enforce::{verdicts_with, with_parts};
use super::frame::TCP;
use super::host::{TestHost, Verdict};
use crate::netns::inside;
use crate::recorded::{self, Outcome, Probe, Scenario};

const RECORDED: &str = "../resources/testdata/verdicts/calico-3.32.jsonl.gz";
/// One of this number of scenarios is in the sample.
const SAMPLE: usize = 5;

#[test]
fn rules_agree_with_calico() {
    inside(|namespace, _| {
        let mut host = TestHost::new(namespace, 0);
        let (mut probes, mut found) = (0, Vec::new());
        for scenario in scenarios() {
            for parts in [PartSizes::USUAL, PartSizes::SMALLEST] {
                probes += scenario.probes.len();
                found.extend(differences(&mut host, &scenario, parts));
            }
        }
        eprintln!("{} agree, {} differ", probes - found.len(), found.len());
        assert!(found.is_empty(), "{}", found.join("\n"));
    });
}

fn scenarios() -> Vec<Scenario> {
    #[expect(clippy::disallowed_methods, reason = "selects a longer run")]
    let given = std::env::var_os("APPLIANCE_VERDICTS");
    let open = |path: &Path| File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let (input, step): (Box<dyn Read>, usize) = match given {
        Some(path) => (Box::new(open(path.as_ref())), 1),
        None => {
            let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join(RECORDED);
            (Box::new(GzDecoder::new(open(&recorded))), SAMPLE)
        }
    };
    let lines = BufReader::new(input).lines().step_by(step);
    lines.map(|line| recorded::read(&line.expect("a text file")).expect("a scenario")).collect()
}

/// Describes each packet for which our rules do not agree.
fn differences(host: &mut TestHost, scenario: &Scenario, parts: PartSizes) -> Vec<String> {
    let number = scenario.number;
    let verdicts = verdicts_with(host, &with_parts(&scenario.host, &scenario.objects, parts), scenario)
        .unwrap_or_else(|error| panic!("scenario {number}: {error}"));
    let outcomes =
        verdicts.into_iter().zip(&scenario.probes).map(|(verdict, probe)| (outcome(probe, verdict), probe));
    let different: Vec<_> = outcomes.filter(|(outcome, probe)| *outcome != probe.outcome).collect();
    if different.is_empty() {
        return Vec::new();
    }
    let evaluator = Evaluator::new(scenario.host.clone(), &scenario.objects);
    different
        .into_iter()
        .filter(|(outcome, probe)| !is_error_of_calico(&evaluator, probe, *outcome))
        .map(|(outcome, probe)| {
            format!("scenario {number}: {outcome:?} instead of {:?}: {:?}", probe.outcome, probe.packet)
        })
        .collect()
}

/// The verdict in the words of the recorded ones.
pub(crate) fn outcome(probe: &Probe, verdict: Verdict) -> Outcome {
    let is_untranslated = |destination| probe.packet.translated_to.is_some_and(|new| new != destination);
    match verdict {
        Verdict::Dropped => Outcome::Deny,
        Verdict::Passed { destination, .. } if is_untranslated(destination) => Outcome::Untranslated,
        // Only the answers to TCP packets were recorded.
        Verdict::Passed { answer: Some(false), .. } if probe.packet.protocol == TCP => Outcome::Half,
        Verdict::Passed { .. } => Outcome::Allow,
    }
}

/// In Calico, the answer of a host to an untracked packet leaves without an untracked egress rule. Our rules drop it.
fn is_error_of_calico(evaluator: &Evaluator, probe: &Probe, outcome: Outcome) -> bool {
    let reply = evaluator.evaluate_connection(&probe.packet).reply;
    let last = reply.as_ref().and_then(|reply| reply.decided_by());
    let is_invalid = last.is_some_and(|last| (last.stage, last.reason) == (Stage::Output, Reason::Invalid));
    is_invalid && (outcome, probe.outcome) == (Outcome::Half, Outcome::Allow)
}
