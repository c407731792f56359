//! Calculates when a member downloads a list, so that normally only one member does.
//!
//! The members form a line: first the one that made the last attempt, then the Raft group. The first in line waits for the period of the
//! list, and each further one a little longer. With a period of an hour, three members wait 60, 61 and 62 minutes. The record of an attempt
//! restarts the wait of all, so the second member downloads only if the first has not. If a server declines a request, all members back
//! off.

use std::time::Duration;

use crate::state::Attempt;

/// The wait for a new or changed source. A command that has downloaded the list itself writes its record within this time.
const SOON: Duration = Duration::from_secs(2);

/// Upper limit for the wait of a member that could not reach the server.
const RECONNECT_MAX: Duration = Duration::from_secs(5 * 60);
/// Upper limit for the wait after any other failure.
const RETRY_MAX: Duration = Duration::from_secs(60 * 60);

/// The wait doubles with each request that a server declines, up to this time.
const BACKOFF_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// Limits for how much longer a member waits than the one before it in line. The upper limit is longer than any download.
const TURN_MIN: Duration = Duration::from_secs(5);
const TURN_MAX: Duration = Duration::from_secs(60);

/// What the turns of the members depend on, for one list.
pub(crate) struct Schedule<'a> {
    pub(crate) period: Duration,
    pub(crate) last: &'a Attempt,
    /// Whether the list has changed since the last attempt, so that a new attempt is due at once.
    pub(crate) is_outdated: bool,
    /// The age of the last attempt when this member first saw it.
    pub(crate) age: Duration,
    /// The ids of the Raft group, the leader first.
    pub(crate) group: &'a [u64],
}

impl Schedule<'_> {
    /// How long a member waits for its turn, from the moment when it first saw the last attempt. `None` if it is not in line.
    pub(crate) fn wait(&self, member: u64) -> Option<Duration> {
        let Attempt { unreachable_from, problem, declined, retry_after, .. } = self.last;

        let mut line = self.group.to_vec();
        if *declined > 0 {
            // Providers also refuse single clients, so the next member has the next attempt.
            let next = line.iter().position(|id| *id == self.last.member).map_or(0, |position| position + 1);
            line.rotate_left(next);
        } else if self.last.number > 0 {
            line.retain(|id| *id != self.last.member);
            line.insert(0, self.last.member);
        }

        let pause = if self.is_outdated {
            SOON
        } else if *declined > 0 {
            let backoff = self.period.min(RETRY_MAX).saturating_mul(2_u32.saturating_pow(declined - 1));
            backoff.min(BACKOFF_MAX).max(Duration::from_secs(*retry_after))
        } else if unreachable_from.contains(&member) {
            self.period.min(RECONNECT_MAX) + SOON * 2
        } else if !unreachable_from.is_empty() {
            // Another member could not reach the server, so those that have not tried yet do so at once.
            line.retain(|id| !unreachable_from.contains(id));
            SOON
        } else if problem.is_some() {
            self.period.min(RETRY_MAX)
        } else {
            self.period
        };

        let position = u32::try_from(line.iter().position(|id| *id == member)?).ok()?;
        Some(pause.saturating_sub(self.age) + self.period.clamp(TURN_MIN, TURN_MAX) * position)
    }
}

#[test]
fn members_take_turns() {
    let waits = |last: &Attempt, age: u64| {
        let (period, age) = (Duration::from_secs(10_000), Duration::from_secs(age));
        let schedule = Schedule { period, last, is_outdated: last.number == 0, age, group: &[1, 2, 3] };
        assert_eq!(schedule.wait(4), None);
        [1, 2, 3].map(|member| schedule.wait(member).unwrap().as_secs())
    };
    assert_eq!(waits(&Attempt::default(), 0), [2, 62, 122]);
    let mut last = Attempt { number: 1, member: 2, ..Attempt::default() };
    assert_eq!(waits(&last, 0), [10_060, 10_000, 10_120]);
    assert_eq!(waits(&last, u64::MAX), [60, 0, 120]);
    last.problem = Some("failed".to_owned());
    assert_eq!(waits(&last, 0), [3_660, 3_600, 3_720]);
    last.unreachable_from.insert(2);
    assert_eq!(waits(&last, 0), [2, 304, 62]);

    last.unreachable_from.clear();
    for (declined, retry_after, pause) in
        [(1, 0, 3_600), (2, 60, 7_200), (40, 0, 21_600), (1, 86_400, 86_400)]
    {
        let last = Attempt { declined, retry_after, ..last.clone() };
        assert_eq!(waits(&last, 0), [pause + 60, pause + 120, pause]);
    }
}
