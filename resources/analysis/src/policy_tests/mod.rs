//! Runs the cases of PolicyTests: do all connections of a case have the expected verdict?
//!
//! ```text
//!   case ─► ends: addresses of clients and servers ─► each pair, each port ─► PreparedPolicy ─► CaseOutcome
//! ```
//!
//! A network can have more addresses than can be tried, so `boundaries` chooses one of those that policy treats alike.
//! [`Check`] runs before each write. It tries only the connections that the changed rules can match, and keeps no results.

mod boundaries;
mod case;
mod ends;
mod outcome;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;

pub use self::outcome::CaseReport;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Kind, Message, OnFailure, PolicyTest, PolicyTestCase, ResourceKey};

use self::boundaries::Boundaries;
use self::case::Case;
use self::ends::{Ends, Side};
use self::outcome::CaseOutcome;
use crate::tracer::{Comparison, Doubt, DoubtKind, PreparedPolicy};

/// Upper limit for the connections in all cases of a cluster. To try them takes about half a minute.
const CONNECTIONS_MAX: usize = 10_000_000;

/// Upper limit for the connections that one change compares with its rules, which is much faster than to try them. Only tests
/// beyond [`CONNECTIONS_MAX`] can reach it: they have grown with the cluster, or were stored without a check.
const COMPARED_MAX: usize = 100_000_000;

/// The tests would take too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TooLarge {
    /// The number of connections in all cases.
    Tests(usize),
    /// The number of connections that a change can concern.
    Change(usize),
}

impl From<TooLarge> for Message {
    fn from(error: TooLarge) -> Message {
        let problem = match error {
            TooLarge::Tests(count) => format!(
                "the PolicyTests have {count} connections to try, and the limit is {CONNECTIONS_MAX}; "
            ),
            TooLarge::Change(count) => format!(
                "the change concerns {count} connections of PolicyTests, and the limit is {COMPARED_MAX}; skip the tests, "
            ),
        };
        Message::from(problem)
            .then("choose fewer clients, servers or ports, or move large tests to files for ")
            .mention("test -f")
    }
}

/// Runs all cases of all tests among the objects of a cluster.
///
/// This can take minutes. `may_continue` is called often. Once it returns false it must do so again, and there is no result.
pub fn run(policy: &PreparedPolicy, may_continue: &dyn Fn() -> bool) -> Option<Vec<CaseReport>> {
    let boundaries = boundaries(&[policy]);
    let ends = Ends::new(policy, &boundaries);
    let report = |(test, index, spec)| {
        let outcome = Case::new(spec, policy, &ends, may_continue).run();
        may_continue().then(|| CaseReport::new(test, index, &outcome))
    };
    cases(policy).map(report).collect()
}

/// A warning for each table whose NAT rules may translate a connection of a test in a way that is not known.
pub fn nat_warnings(policy: &PreparedPolicy, may_continue: &dyn Fn() -> bool) -> Vec<String> {
    if !policy.has_unknown_nat() {
        return Vec::new();
    }

    let boundaries = boundaries(&[policy]);
    let ends = Ends::new(policy, &boundaries);
    let doubts = cases(policy).flat_map(|(.., spec)| Case::new(spec, policy, &ends, may_continue).doubts());

    let warning = |Doubt { node, table, kind }| match kind {
        DoubtKind::Destination => {
            format!(
                "{node} cannot read all DNAT rules in table {table}, so a port may be open although a Deny passes"
            )
        }
        DoubtKind::Outline => format!(
            "{node} has too many DNAT rules in table {table} to report their targets, so a port may be open although a Deny \
             passes; a trace asks the host for them"
        ),
        DoubtKind::Source => {
            format!(
                "{node} cannot read all SNAT rules in table {table}, so a server may see another client than the tests assume"
            )
        }
    };
    BTreeSet::from_iter(doubts).into_iter().map(warning).collect()
}

/// Checks the size of the tests, without trying a connection.
pub fn check_size(policy: &PreparedPolicy, may_continue: &dyn Fn() -> bool) -> Result<(), TooLarge> {
    let connections = count_connections(policy, &boundaries(&[policy]), may_continue);
    if connections > CONNECTIONS_MAX { Err(TooLarge::Tests(connections)) } else { Ok(()) }
}

/// The number of cases in all tests.
pub fn count(policy: &PreparedPolicy) -> usize {
    cases(policy).count()
}

/// The tests for one change. Several threads can share it.
pub struct Check<'a> {
    before: &'a PreparedPolicy,
    after: &'a PreparedPolicy,
    boundaries: Boundaries,
}

impl<'a> Check<'a> {
    /// Refuses a change whose tests would take too long. Tests that are too large already can be deleted or shortened.
    pub fn new(
        before: &'a PreparedPolicy,
        after: &'a PreparedPolicy,
        may_continue: &dyn Fn() -> bool,
    ) -> Result<Check<'a>, TooLarge> {
        let check = Check { before, after, boundaries: boundaries(&[before, after]) };
        let connections = count_connections(after, &check.boundaries, may_continue);
        if connections <= CONNECTIONS_MAX {
            return Ok(check);
        }
        let adds_case = cases(after).any(|(test, index, _)| !has_case(before, test, index));
        if adds_case {
            return Err(TooLarge::Tests(connections));
        }
        let compared = check.compared(may_continue);
        if compared > COMPARED_MAX { Err(TooLarge::Change(compared)) } else { Ok(check) }
    }

    /// The number of connections that the check would compare with the changed rules.
    fn compared(&self, may_continue: &dyn Fn() -> bool) -> usize {
        let comparison = Comparison::new(self.before, self.after);
        let states = [self.before, self.after].map(|state| (state, Ends::new(state, &self.boundaries)));
        let compared = |(.., spec): (_, _, _)| {
            let [before, after] =
                states.each_ref().map(|(state, ends)| Case::new(spec, state, ends, may_continue));
            after.compared_since(&before, &comparison)
        };
        cases(self.after).take_while(|_| may_continue()).map(compared).fold(0, usize::saturating_add)
    }

    /// The cases that the change breaks. A new case only causes a warning. `may_continue` is that of [`run`].
    pub fn broken(&self, may_continue: &dyn Fn() -> bool) -> Option<Vec<CaseReport>> {
        self.broken_among(0..count(self.after), may_continue)
    }

    /// [`Check::broken`] for the cases at these positions.
    pub fn broken_among(
        &self,
        positions: Range<usize>,
        may_continue: &dyn Fn() -> bool,
    ) -> Option<Vec<CaseReport>> {
        let Check { before, after, ref boundaries } = *self;
        let comparison = Comparison::new(before, after);
        let [ends_before, ends_after] = [before, after].map(|state| Ends::new(state, boundaries));
        let own_cases = || cases(after).take(positions.end).skip(positions.start);

        // Fill the caches of the hosts first. Each host is prepared only once, so the threads begin at different hosts, and do not wait for
        // each other.
        let ends = own_cases()
            .take_while(|_| may_continue())
            .flat_map(|(.., spec)| [(Side::Client, &spec.from), (Side::Server, &spec.to)]);
        let addresses = ends_after.addresses(ends);
        let first = addresses.len() * positions.start / count(after).max(1);
        for address in addresses.iter().skip(first).take_while(|_| may_continue()) {
            comparison.at(*address);
        }

        let mut reports = Vec::new();
        for (test, index, spec) in own_cases().take_while(|_| may_continue()) {
            let case = Case::new(spec, after, &ends_after, may_continue);
            let found = match has_case(before, test, index) {
                true => case.broken_since(&Case::new(spec, before, &ends_before, may_continue), &comparison),
                false => Some((case.run(), OnFailure::Warn)),
            };
            match found {
                None | Some((CaseOutcome::Passed, _)) => {}
                // The change is refused only if the test asks for that, so the report keeps the test's own `on_failure`.
                Some((outcome, OnFailure::Refuse)) => reports.push(CaseReport::new(test, index, &outcome)),
                Some((outcome, on_failure)) => {
                    reports.push(CaseReport { on_failure, ..CaseReport::new(test, index, &outcome) })
                }
            }
        }
        may_continue().then_some(reports)
    }
}

fn count_connections(
    policy: &PreparedPolicy,
    boundaries: &Boundaries,
    may_continue: &dyn Fn() -> bool,
) -> usize {
    let ends = Ends::new(policy, boundaries);
    let all = cases(policy).take_while(|_| may_continue());
    all.map(|(.., spec)| Case::new(spec, policy, &ends, may_continue).size()).fold(0, usize::saturating_add)
}

/// Each case with its test and its position.
fn cases(policy: &PreparedPolicy) -> impl Iterator<Item = (&PolicyTest, usize, &PolicyTestCase)> {
    let tests = policy.objects().of_kind(Kind::PolicyTest).filter_map(|(_, object)| match object {
        AnyResource::PolicyTest(test) => Some(test),
        _ => None,
    });
    tests.flat_map(|test| test.spec.cases.iter().enumerate().map(move |(index, case)| (test, index, case)))
}

/// Whether another state has this case, at any position in the same test.
fn has_case(state: &PreparedPolicy, test: &PolicyTest, index: usize) -> bool {
    let key = ResourceKey::global(Kind::PolicyTest, &test.metadata.name);
    let Some(AnyResource::PolicyTest(other)) = state.objects().get(&key) else { return false };
    let (case, cases) = (&test.spec.cases[index], &other.spec.cases);
    cases.get(index) == Some(case) || cases.contains(case)
}

/// The boundaries in all states, so that the same addresses are tried in each.
fn boundaries(states: &[&PreparedPolicy]) -> Boundaries {
    let mut all = states.iter().flat_map(|state| cases(state));
    let are_needed = all.any(|(.., case)| {
        case.expect == Verdict::Deny || !case.from.nets.is_empty() || !case.to.nets.is_empty()
    });
    Boundaries::new(if are_needed { states } else { &[] })
}
