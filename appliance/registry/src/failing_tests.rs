//! Raises an alarm for each case of a stored PolicyTest that fails now.
//!
//! The guard of writes cannot prevent that: a rule expires, an address changes, a host publishes a port, or a write skips the tests.

use std::sync::{Arc, Weak};
use std::time::Duration;

use appliance_analysis::policy_tests::{self, CaseReport};
use appliance_analysis::tracer::Tracer;
use appliance_cluster::status::alarms::Alarms;
use appliance_resources::{Kind, ResourceKey};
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
    let tests = Key::from(ResourceKey::prefix(Kind::PolicyTest, None));
    let mut checked = Weak::new();
    loop {
        sleep(INTERVAL).await;
        if !registry.raft().status().is_leader() || !registry.reader().has_any(&tests) {
            checked = Weak::new();
            alarms.clear(ALARM);
            registry.raft().until_leader().await;
        } else if let Ok(policy) = registry.policy().await
            && !checked.ptr_eq(&Arc::downgrade(&policy.tracer))
        {
            checked = Arc::downgrade(&policy.tracer);
            let start = Instant::now();
            match parallel::while_wanted(move |may_continue| failures(&policy.tracer, may_continue)).await {
                Ok(texts) => alarms.set(ALARM, texts),
                Err(error) => alarms.raise(ALARM, format!("cannot run the PolicyTests: {error}")),
            }
            sleep(start.elapsed() * PAUSE_FACTOR).await;
        }
    }
}

fn failures(tracer: &Tracer, may_continue: MayContinue<'_>) -> Vec<String> {
    if let Err(error) = policy_tests::check_size(tracer, may_continue) {
        return vec![format!("cannot run the PolicyTests: {error}")];
    }
    let failing = failing_cases(tracer, may_continue);
    if failing.is_empty() {
        return Vec::new();
    }
    let without_nat = tracer.without_nat().map(|tracer| failing_cases(&tracer, may_continue));
    let mut texts = Vec::new();
    for CaseReport { test, case, message, .. } in failing.iter().take(ALARMS_MAX) {
        let is_same = |other: &CaseReport| other.test == *test && other.case == *case;
        let cause = match &without_nat {
            Some(others) if !others.iter().any(is_same) => " because a host publishes the port by DNAT",
            _ => "",
        };
        texts.push(format!(
            "PolicyTest({test}) case {case} fails{cause}: {message}; to see why: appliance ctl test"
        ));
    }
    if failing.len() > ALARMS_MAX {
        texts.push(format!(
            "{} cases of PolicyTests fail; to see them all: appliance ctl test",
            failing.len()
        ));
    }
    texts
}

fn failing_cases(tracer: &Tracer, may_continue: MayContinue<'_>) -> Vec<CaseReport> {
    let mut cases = policy_tests::run(tracer, may_continue).unwrap_or_default();
    cases.retain(|case| !case.passed);
    cases
}
