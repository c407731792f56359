//! The assertions of the trial simulation: an unconfirmed trial must not be in force for longer than its duration plus `EXTRA_TIME`.
//!
//! The simulated kernel reports each transaction to the checker. The daemon can die after any transaction, and the trial then lasts until
//! the kernel's timer expires. So the time that is left on that timer counts as if it had already passed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use appliance_resources::TrialPhase;
use tokio::sync::watch;
use tokio::time::Instant;

use super::cluster::Cluster;

/// How much longer than its duration a trial may be in force. The dataplane's own constant is not used, because it is under test.
const EXTRA_TIME: Duration = Duration::from_secs(5);
/// A daemon without faults reacts within this time. It looks at the clock every second.
const REACTION_TIME: Duration = Duration::from_secs(2);

thread_local! {
    /// How long the host was suspended. Its monotonic clock and the timers of its kernel stop meanwhile.
    pub(super) static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(super) struct Checker {
    cluster: watch::Receiver<Cluster>,
    /// The trials that were in force, by number.
    pub(super) enforced: BTreeMap<usize, Enforced>,
    /// The trial in force after the last transaction, and when the kernel ends it.
    current: Option<(usize, Instant)>,
    /// The end of the last fault of the daemon.
    healthy_since: Instant,
}

/// For how long one trial has been in force.
pub(super) struct Enforced {
    began: Instant,
    /// The value of [`SUSPENDED`] at `began`.
    suspended: Duration,
    /// The time in force so far, plus the time that is left on the kernel's timer.
    total: Duration,
    /// How long the daemon has hung since the beginning. A repair that hangs reaches the kernel later by this time.
    hung: Duration,
}

impl Checker {
    pub(super) fn new(cluster: watch::Receiver<Cluster>) -> Checker {
        Checker { cluster, enforced: BTreeMap::new(), current: None, healthy_since: Instant::now() }
    }

    /// Notes a fault that takes no time. The daemon gets `REACTION_TIME` to recover from it.
    pub(super) fn on_fault(&mut self) {
        self.on_hang(Duration::ZERO);
    }

    /// Notes that the daemon does nothing for the next `time`.
    pub(super) fn on_hang(&mut self, time: Duration) {
        self.healthy_since = self.healthy_since.max(Instant::now() + time);
        self.enforced.values_mut().for_each(|enforced| enforced.hung += time);
    }

    /// Checks the kernel after a transaction. `tried` and `stored` are numbers of trials: packets meet the change of `tried` until
    /// `expires`, and afterwards the stored policy, which has the change of `stored`.
    pub(super) fn on_commit(&mut self, stored: Option<usize>, tried: Option<usize>, expires: Instant) {
        let (now, cluster) = (Instant::now(), self.cluster.borrow());
        let is_confirmed = |number: usize| cluster.trials[number].phase == TrialPhase::Confirmed;
        assert!(stored.is_none_or(is_confirmed), "the stored policy has the unconfirmed trial {stored:?}");

        // Take back the time that was counted in advance and has not passed.
        if let Some((number, expires)) = self.current.take() {
            self.enforced.get_mut(&number).expect("in force").total -= expires - now;
        }

        let Some(number) = tried.filter(|number| !is_confirmed(*number)) else { return };
        let trial = &cluster.trials[number];
        let enforced = self.enforced.entry(number).or_insert_with(|| {
            let is_late = trial.since.max(self.healthy_since).elapsed() > REACTION_TIME;
            assert!(trial.phase == TrialPhase::Open || !is_late, "trial {number} begins after its end");
            Enforced { began: now, suspended: SUSPENDED.get(), total: Duration::ZERO, hung: Duration::ZERO }
        });

        self.current = Some((number, expires));
        enforced.total += expires - now;
        let (limit, span) = (trial.request.duration + EXTRA_TIME, expires - enforced.began);
        assert!(enforced.total <= limit, "trial {number} is in force for {:?} of {limit:?}", enforced.total);
        assert!(span <= limit + enforced.hung, "trial {number} ends after {span:?} of {limit:?}");
    }

    /// Checks what only a running daemon can do: end a trial after a decision, and count the time in suspend.
    /// `informed` is for how long the host has had all committed revisions.
    pub(super) fn check_daemon(&self, informed: Duration) {
        let Some((number, expires)) = self.current else { return };
        if expires <= Instant::now() || self.healthy_since.elapsed() <= REACTION_TIME {
            return;
        }

        let (trial, enforced) = (&self.cluster.borrow().trials[number], &self.enforced[&number]);
        let age = enforced.began.elapsed() + (SUSPENDED.get() - enforced.suspended);
        assert!(
            age <= trial.request.duration + EXTRA_TIME,
            "trial {number} is in force after {age:?} with suspend"
        );
        assert!(
            trial.phase == TrialPhase::Open || informed <= REACTION_TIME,
            "trial {number} is in force after its end"
        );
    }
}
