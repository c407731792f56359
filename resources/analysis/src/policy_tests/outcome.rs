//! The result of a case, and its text for the operator.

use std::fmt;

use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{OnFailure, PolicyTest};
use serde::{Deserialize, Serialize};

use crate::tracer::{Answer, Half, Step};

/// A case with its result, in the form that the API and the command line show.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaseReport {
    /// The name of the PolicyTest.
    pub test: String,
    /// The position in `spec.cases`. The first one is 1.
    pub case: usize,
    /// What a failure means for a change of policy.
    pub on_failure: OnFailure,
    /// Whether all connections have the expected verdict.
    pub passed: bool,
    /// A connection that fails, or the reason why the case cannot be tried.
    pub message: String,
    /// One line for each endpoint on the way of this connection, with the rules that matched.
    pub trace: Vec<String>,
}

/// The result of a case.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CaseOutcome {
    /// All connections have the expected verdict.
    Passed,
    /// At least one connection has another verdict, or no single one.
    Failed(Box<Failure>),
    /// Some connections cannot be tried. The text is the reason.
    Unknown(String),
    /// The case has no connection, or none of an IP version or a protected host that it names. The text is the reason.
    Empty(String),
}

/// A connection without the expected verdict.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Failure {
    /// The client, as `from` of a trace.
    pub(super) from: String,
    /// The server, as `to` of a trace.
    pub(super) to: String,
    /// The verdict that the case expects.
    pub(super) expected: Verdict,
    /// Why the connection has another one.
    pub(super) answer: Answer,
}

impl CaseReport {
    pub(super) fn new(test: &PolicyTest, index: usize, outcome: &CaseOutcome) -> CaseReport {
        CaseReport {
            test: test.metadata.name.clone(),
            case: index + 1,
            on_failure: test.spec.on_failure,
            passed: *outcome == CaseOutcome::Passed,
            message: outcome.to_string(),
            trace: outcome.trace(),
        }
    }

    /// `monitoring case 2`.
    pub fn name(&self) -> String {
        format!("{} case {}", self.test, self.case)
    }

    /// The message, and the trace in indented lines.
    pub fn explanation(&self) -> String {
        self.trace.iter().fold(self.message.clone(), |text, line| text + "\n    " + line)
    }
}

impl CaseOutcome {
    fn trace(&self) -> Vec<String> {
        match self {
            CaseOutcome::Failed(failure) if failure.answer.halves.is_empty() => {
                failure.answer.notes.first().cloned().into_iter().collect()
            }
            CaseOutcome::Failed(failure) => failure.answer.halves.iter().map(describe_half).collect(),
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for CaseOutcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { from, to, expected, answer } = match self {
            CaseOutcome::Passed => return formatter.write_str("passed"),
            CaseOutcome::Unknown(reason) | CaseOutcome::Empty(reason) => return formatter.write_str(reason),
            CaseOutcome::Failed(failure) => &**failure,
        };

        write!(formatter, "{from} -> {to}: expected {expected:?}, ")?;
        match answer.verdict {
            Some(verdict) => write!(formatter, "got {verdict:?}"),
            None if answer.choices.iter().any(|choice| choice.dnat.is_some()) => {
                formatter.write_str("but the verdict depends on the target that NAT chooses")
            }
            None => formatter.write_str("but the verdict depends on the interface"),
        }
    }
}

fn describe_half(half: &Half) -> String {
    let endpoint = half.endpoint.as_ref().map(|found| format!(", {} {}", found.kind, found.name));
    let packet = if half.reply { " of the answer" } else { "" };
    let (direction, endpoint) = (half.direction.as_str().to_lowercase(), endpoint.unwrap_or_default());
    let steps: Vec<String> = half.steps.iter().filter_map(describe_step).collect();
    let steps = if steps.is_empty() { "no match".to_owned() } else { steps.join(", then ") };
    format!("{} {} {direction}{packet}{endpoint}: {steps}", half.node, half.interface)
}

/// `None` if nothing matched.
fn describe_step(step: &Step) -> Option<String> {
    let subject = match (&step.tier, &step.policy) {
        (Some(tier), Some(policy)) => format!("{tier}/{}", policy.name),
        (None, Some(policy)) => format!("{} {}", policy.kind, policy.name),
        (Some(tier), None) => format!("{} {tier}", step.check.as_ref()?),
        (None, None) => step.check.as_ref()?.to_string(),
    };
    let detail = step.rule.map_or_else(|| format!("({})", step.message), |rule| format!("rule {rule}"));
    Some(format!("{:?} by {subject} {detail}", step.action?))
}
