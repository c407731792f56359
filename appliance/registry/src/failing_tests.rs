//! Raises an alarm for each case of a stored PolicyTest that fails now.
//!
//! The guard of writes cannot prevent that: a rule expires, an address changes, a host publishes a port, or a write skips the tests.

use std::sync::{Arc, Weak};
use std::time::Duration;

use appliance_analysis::policy_tests::{self, CaseReport};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_cluster::status::alarms::Alarms;
use appliance_consensus::{LeaderTask, Pace};
use appliance_resources::{Kind, Message, ResourceKey};
use appliance_storage::Key;
use tokio::time::{Instant, sleep};

use crate::parallel::{self, MayContinue};
use crate::registry::Registry;

const INTERVAL: Duration = Duration::from_secs(3);

/// The pause after a run, as a multiple of its duration. So large tests and frequent changes use at most a fifth of one core.
const PAUSE_FACTOR: u32 = 4;

/// The name of the alarms.
pub const ALARM: &str = "failing-tests";

/// Upper limit for the cases with an alarm of their own.
const ALARMS_MAX: usize = 5;

/// Runs on every member until it is aborted. Only the leader runs the tests, and only after their input has changed.
pub async fn run(registry: Registry, alarms: Alarms) {
    registry.raft().repeat_as_leader(RunTests { registry: &registry, alarms }).await;
}

struct RunTests<'a> {
    registry: &'a Registry,
    alarms: Alarms,
}

impl LeaderTask for RunTests<'_> {
    /// The input of the last run.
    type State = Weak<PreparedPolicy>;

    const PACE: Pace = Pace::Pause(INTERVAL);

    async fn step(&mut self, checked: &mut Weak<PreparedPolicy>) {
        let tests = Key::from(ResourceKey::prefix(Kind::PolicyTest, None));
        if !self.registry.reader().has_any(&tests) {
            *checked = Weak::new();
            self.alarms.clear(ALARM);
            return;
        }

        let Ok(cached) = self.registry.policy().await else { return };
        let input = Arc::downgrade(&cached.policy);
        if checked.ptr_eq(&input) {
            return;
        }
        *checked = input;

        let start = Instant::now();
        match parallel::while_wanted(move |may_continue| failures(&cached.policy, may_continue)).await {
            Ok(texts) => self.alarms.set(ALARM, texts),
            Err(error) => self.alarms.raise(ALARM, format!("cannot run the PolicyTests: {error}")),
        }
        sleep(start.elapsed() * PAUSE_FACTOR).await;
    }

    fn on_standby(&mut self) {
        self.alarms.clear(ALARM);
    }
}

fn failures(policy: &PreparedPolicy, may_continue: MayContinue<'_>) -> Vec<Message> {
    if let Err(error) = policy_tests::check_size(policy, may_continue) {
        return vec![Message::from("cannot run the PolicyTests: ").then(error)];
    }
    let failing = failing_cases(policy, may_continue);
    if failing.is_empty() {
        return Vec::new();
    }
    let without_nat = policy.without_nat().map(|policy| failing_cases(&policy, may_continue));
    let mut texts = Vec::new();
    for CaseReport { test, case, message, .. } in failing.iter().take(ALARMS_MAX) {
        let is_same = |other: &CaseReport| other.test == *test && other.case == *case;
        let cause = match &without_nat {
            Some(others) if !others.iter().any(is_same) => " because a host publishes the port by DNAT",
            _ => "",
        };
        let text = format!("PolicyTest({test}) case {case} fails{cause}: {message}; to see why: ");
        texts.push(Message::from(text).ctl("test"));
    }
    if failing.len() > ALARMS_MAX {
        let text = format!("{} cases of PolicyTests fail; to see them all: ", failing.len());
        texts.push(Message::from(text).ctl("test"));
    }
    texts
}

fn failing_cases(policy: &PreparedPolicy, may_continue: MayContinue<'_>) -> Vec<CaseReport> {
    let mut cases = policy_tests::run(policy, may_continue).unwrap_or_default();
    cases.retain(|case| !case.passed);
    cases
}
