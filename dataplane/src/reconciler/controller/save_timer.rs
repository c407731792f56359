//! Decides when the enforced ruleset is saved.

use std::time::Duration;

use tokio::time::Instant;

/// The delay before a changed ruleset is saved, so that many changes cost one write.
pub(crate) const SAVE_DELAY: Duration = Duration::from_secs(2);
/// The same if only the timed bans of a replica have changed.
pub(super) const BAN_SAVE_DELAY: Duration = Duration::from_secs(60);

/// The time of the next save. The delay of a change begins when the kernel has it.
#[derive(Default)]
pub(super) struct SaveTimer {
    /// The shortest delay among the changes that the kernel does not have yet.
    delay: Option<Duration>,
    due: Option<Instant>,
}

impl SaveTimer {
    /// Notes a change that the kernel gets next, and that must be saved within `delay`.
    pub(super) fn on_change(&mut self, delay: Duration) {
        self.delay = Some(self.delay.map_or(delay, |earlier| earlier.min(delay)));
    }

    /// The kernel has all changes, and they are not saved. A save that is already planned never moves to a later time.
    pub(super) fn on_enforced(&mut self, now: Instant) {
        self.due = match (self.due, self.delay.take()) {
            (Some(due), Some(delay)) => Some(due.min(now + delay)),
            (Some(due), None) => Some(due),
            (None, delay) => Some(now + delay.unwrap_or(SAVE_DELAY)),
        };
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn on_saved(&mut self) {
        self.due = None;
    }

    /// The planned save cannot happen, because the kernel lacks the wanted ruleset. It is made up for once the kernel has it.
    pub(super) fn on_skipped(&mut self) {
        self.due = None;
        self.on_change(SAVE_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until the save, after each group of changes has reached the kernel in one step.
    fn seconds(groups: &[&[Duration]]) -> u64 {
        let now = Instant::now();
        let mut timer = SaveTimer::default();

        for changes in groups {
            changes.iter().for_each(|delay| timer.on_change(*delay));
            timer.on_enforced(now);
        }
        (timer.due().unwrap() - now).as_secs()
    }

    #[test]
    fn bans_wait_for_a_minute_and_never_delay_another_change() {
        assert_eq!(seconds(&[&[BAN_SAVE_DELAY], &[], &[BAN_SAVE_DELAY]]), 60);

        assert_eq!(seconds(&[&[SAVE_DELAY, BAN_SAVE_DELAY]]), 2);
        assert_eq!(seconds(&[&[SAVE_DELAY], &[BAN_SAVE_DELAY]]), 2);
        assert_eq!(seconds(&[&[BAN_SAVE_DELAY], &[SAVE_DELAY]]), 2);
    }

    #[test]
    fn skipped_save_does_not_wait_for_the_delay_of_a_later_ban() {
        let now = Instant::now();
        let mut timer = SaveTimer::default();

        timer.on_skipped();
        timer.on_change(BAN_SAVE_DELAY);
        timer.on_enforced(now);

        assert_eq!(timer.due(), Some(now + SAVE_DELAY));
    }
}
