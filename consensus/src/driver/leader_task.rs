//! Periodic work that only the leader does.
//!
//! Every member runs the loop of each [`LeaderTask`]. On a member that does not lead, the loop waits without a timer.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::driver::handle::Raft;

/// A step that the leader repeats. [`Raft::repeat_as_leader`] runs it.
pub trait LeaderTask {
    /// The state that one step passes to the next. It is reset when the member loses the leadership, because other leaders act in between.
    type State: Default;

    /// When the steps run.
    const PACE: Pace;

    /// Does the work once. The member may lose the leadership meanwhile.
    fn step(&mut self, state: &mut Self::State) -> impl Future<Output = ()> + Send;

    /// Runs when a step is due and the member does not lead, before the loop waits for the leadership. A task clears its alarms here.
    fn on_standby(&mut self) {}
}

/// The time between the steps of a [`LeaderTask`]. A member that has waited for the leadership also waits this long before its first step.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// The time from the start of one step to the start of the next. The first step is due at once, and missed steps are skipped.
    Interval(Duration),
    /// The pause before each step, counted from the end of the previous step.
    Pause(Duration),
}

impl Raft {
    /// Runs the steps of a task whenever this member leads. Never returns.
    ///
    /// The leadership is checked when a step is due. If the member loses and regains it between two checks, the state stays.
    pub async fn repeat_as_leader<T: LeaderTask>(&self, mut task: T) {
        let (Pace::Interval(period) | Pace::Pause(period)) = T::PACE;
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut state = T::State::default();
        loop {
            match T::PACE {
                Pace::Interval(_) => _ = ticks.tick().await,
                Pace::Pause(_) => sleep(period).await,
            }

            if self.status().is_leader() {
                task.step(&mut state).await;
            } else {
                state = T::State::default();
                task.on_standby();
                self.until_leader().await;
                ticks.reset();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::time::Instant;

    use super::*;
    use crate::{Config, driver::Driver, raft_core::RaftCore, tests::map::Map};

    const PERIOD: Duration = Duration::from_secs(10);
    const STEP_TIME: Duration = Duration::from_secs(2);

    /// Records its calls, with the second of the paused clock.
    struct Recorder<const HAS_PAUSE: bool> {
        start: Instant,
        calls: Vec<String>,
    }

    impl<const HAS_PAUSE: bool> LeaderTask for &mut Recorder<HAS_PAUSE> {
        type State = u32;

        const PACE: Pace = if HAS_PAUSE { Pace::Pause(PERIOD) } else { Pace::Interval(PERIOD) };

        async fn step(&mut self, steps: &mut u32) {
            *steps += 1;
            self.calls.push(format!("{}: step {steps}", self.start.elapsed().as_secs()));
            sleep(STEP_TIME).await;
        }

        fn on_standby(&mut self) {
            self.calls.push(format!("{}: standby", self.start.elapsed().as_secs()));
        }
    }

    /// The calls on a member that leads until second 25, and again from second 105 to second 130.
    async fn calls<const HAS_PAUSE: bool>() -> Vec<String> {
        let folder = TempDir::new().unwrap();
        let config = Config::new(1, folder.path());
        let core = RaftCore::start(&config, Map::open(folder.path()), &[1, 2, 3], 1, Box::new(drop)).unwrap();
        let (raft, driver) = Driver::new(core, config.tick, 1);

        // The thread of the member does not run, so the test publishes the leaders.
        let elections = async {
            for (leader, seconds) in [(1, 25), (2, 80), (1, 25)] {
                driver.status.send_modify(|status| status.leader = Some(leader));
                driver.roles.send_modify(|roles| roles.leader = Some(leader));
                sleep(Duration::from_secs(seconds)).await;
            }
        };

        let mut recorder = Recorder::<HAS_PAUSE> { start: Instant::now(), calls: Vec::new() };
        tokio::select! {
            biased;
            () = elections => {}
            () = raft.repeat_as_leader(&mut recorder) => panic!("the loop has ended"),
        }
        recorder.calls
    }

    #[tokio::test(start_paused = true)]
    async fn steps_at_an_interval_stop_and_begin_anew_with_the_leadership() {
        assert_eq!(
            calls::<false>().await,
            ["0: step 1", "10: step 2", "20: step 3", "30: standby", "115: step 1", "125: step 2"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn pause_begins_at_the_end_of_a_step() {
        assert_eq!(
            calls::<true>().await,
            ["10: step 1", "22: step 2", "34: standby", "115: step 1", "127: step 2"]
        );
    }
}
