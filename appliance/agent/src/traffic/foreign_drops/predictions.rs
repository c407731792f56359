//! Delays the report of a *predicted* problem: a rule of ours that the forward chain of another program is going to stop, although no
//! packet has shown it yet. Such a problem can be brief. After a start of Docker, for example, it exists only until the node has added its
//! rules.

use appliance_resources::host::drop_problem::{DROP_PROBLEMS_MAX, DropProblem};

/// A predicted problem is reported when it has lasted so long.
const SETTLE_SECONDS: u32 = 3;

/// Each problem with the time of its beginning.
#[derive(Default)]
pub(super) struct Predictions(Vec<(DropProblem, u32)>);

impl Predictions {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces the problems. One that is already known keeps the time of its beginning.
    pub(super) fn set(&mut self, now: u32, problems: &[DropProblem]) {
        let with_beginning = |problem: &DropProblem| {
            let known = self.0.iter().find(|(known, _)| known == problem);
            (problem.clone(), known.map_or(now, |(_, since)| *since))
        };
        self.0 = problems.iter().take(DROP_PROBLEMS_MAX).map(with_beginning).collect();
    }

    /// The problems that have lasted long enough to be reported.
    pub(super) fn settled(&self, now: u32) -> Vec<DropProblem> {
        let settled = self.0.iter().filter(|(_, since)| now >= since + SETTLE_SECONDS);
        settled.map(|(problem, _)| problem.clone()).collect()
    }
}
