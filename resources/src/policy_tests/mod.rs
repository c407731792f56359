//! Runs the cases of PolicyTests: do all connections of a case have the expected verdict?
//!
//! ```text
//!   case ─► ends: addresses of clients and servers ─► each pair, each port ─► Tracer ─► Outcome
//! ```
//!
//! A network can have more addresses than can be tried, so `boundaries` chooses one of those that policy treats alike.
//! [`broken`] runs before each write. It tries only the connections that the changed rules can match, and keeps no results.

mod boundaries;
mod case;
mod ends;
mod outcome;

#[cfg(test)]
mod tests;

use std::ops::Range;

pub use self::outcome::CaseReport;
use self::{boundaries::Boundaries, case::Case, ends::Ends, outcome::Outcome};
use crate::{
    AnyResource, Kind, OnFailure, PolicyTest, PolicyTestCase, ResourceKey,
    evaluator::Verdict,
    tracer::{Comparison, Tracer},
};

/// Runs all cases of all tests among the objects of a cluster.
///
/// This can take minutes. `may_continue` is called before each case; if it returns false, there is no result.
pub fn run(tracer: &Tracer, may_continue: &dyn Fn() -> bool) -> Option<Vec<CaseReport>> {
    let boundaries = boundaries(&[tracer]);
    let ends = Ends::new(tracer.objects(), &boundaries);
    let report = |(test, index, spec)| CaseReport::new(test, index, &Case::new(spec, tracer, &ends).run());
    cases(tracer).map(|case| may_continue().then(|| report(case))).collect()
}

/// The cases that a change breaks. A new case only causes a warning. `may_continue` is that of [`run`].
pub fn broken(before: &Tracer, after: &Tracer, may_continue: &dyn Fn() -> bool) -> Option<Vec<CaseReport>> {
    broken_among(0..count(after), before, after, may_continue)
}

/// The number of cases in all tests.
pub fn count(tracer: &Tracer) -> usize {
    cases(tracer).count()
}

/// [`broken`] for the cases at these positions, so that several threads can share the work.
pub fn broken_among(
    positions: Range<usize>,
    before: &Tracer,
    after: &Tracer,
    may_continue: &dyn Fn() -> bool,
) -> Option<Vec<CaseReport>> {
    let (boundaries, comparison) = (boundaries(&[before, after]), Comparison::new(before, after));
    let [ends_before, ends_after] = [before, after].map(|state| Ends::new(state.objects(), &boundaries));
    let own_cases = || cases(after).take(positions.end).skip(positions.start);
    // Each host is prepared only once. The threads begin at different hosts, so that they do not wait for each other.
    let addresses = ends_after.addresses(own_cases().flat_map(|(.., spec)| [&spec.from, &spec.to]));
    let first = addresses.len() * positions.start / count(after).max(1);
    for address in addresses.iter().skip(first).take_while(|_| may_continue()) {
        comparison.at(*address);
    }
    let mut reports = Vec::new();
    for (test, index, spec) in own_cases() {
        if !may_continue() {
            return None;
        }
        let case = Case::new(spec, after, &ends_after);
        let found = match has_case(before, test, index) {
            true => case.broken_since(&Case::new(spec, before, &ends_before), &comparison),
            false => Some((case.run(), OnFailure::Warn)),
        };
        match found {
            None | Some((Outcome::Passed, _)) => {}
            Some((outcome, OnFailure::Refuse)) => reports.push(CaseReport::new(test, index, &outcome)),
            Some((outcome, on_failure)) => {
                reports.push(CaseReport { on_failure, ..CaseReport::new(test, index, &outcome) })
            }
        }
    }
    Some(reports)
}

/// Each case with its test and its position.
fn cases(tracer: &Tracer) -> impl Iterator<Item = (&PolicyTest, usize, &PolicyTestCase)> {
    let tests = tracer.objects().of_kind(Kind::PolicyTest).filter_map(|(_, object)| match object {
        AnyResource::PolicyTest(test) => Some(test),
        _ => None,
    });
    tests.flat_map(|test| test.spec.cases.iter().enumerate().map(move |(index, case)| (test, index, case)))
}

/// Whether another state has this case, at any position in the same test.
fn has_case(state: &Tracer, test: &PolicyTest, index: usize) -> bool {
    let key = ResourceKey::global(Kind::PolicyTest, &test.metadata.name);
    let Some(AnyResource::PolicyTest(other)) = state.objects().get(&key) else { return false };
    let (case, cases) = (&test.spec.cases[index], &other.spec.cases);
    cases.get(index) == Some(case) || cases.contains(case)
}

/// The boundaries in all states, so that the same addresses are tried in each.
fn boundaries(states: &[&Tracer]) -> Boundaries {
    let mut all = states.iter().flat_map(|state| cases(state));
    let are_needed = all.any(|(.., case)| {
        case.expect == Verdict::Deny || !case.from.nets.is_empty() || !case.to.nets.is_empty()
    });
    let objects = states.iter().filter(|_| are_needed).flat_map(|state| state.objects().all());
    Boundaries::new(objects.map(|(_, object)| object))
}
