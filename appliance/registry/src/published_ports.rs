//! Raises an alarm for each PolicyTest that fails because a host publishes a port. No write has caused that, so none was refused.

use std::sync::{Arc, Weak};
use std::time::Duration;

use appliance_analysis::policy_tests::Check;
use appliance_analysis::tracer::Tracer;
use appliance_cluster::records::NAT;
use appliance_cluster::status::alarms::Alarms;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::Key;

use crate::parallel::{self, MayContinue};
use crate::registry::Registry;

const INTERVAL: Duration = Duration::from_secs(3);

/// The name of the alarms, and their maximum number.
const ALARM: &str = "published-ports";
const ALARMS_MAX: usize = 5;

/// Runs on every member until it is aborted; only the leader does anything.
pub async fn run(registry: Registry, alarms: Alarms) {
    let needed = [Key::from(NAT), Key::from(ResourceKey::prefix(Kind::PolicyTest, None))];
    let mut checked = Weak::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !registry.raft().status().is_leader()
            || !needed.iter().all(|prefix| registry.reader().has_any(prefix))
        {
            checked = Weak::new();
            alarms.clear(ALARM);
            registry.raft().until_leader().await;
        } else if let Ok(policy) = registry.policy().await
            && !checked.ptr_eq(&Arc::downgrade(&policy.tracer))
        {
            checked = Arc::downgrade(&policy.tracer);
            match parallel::calculate(move |may_continue| failures(&policy.tracer, may_continue)).await {
                Ok(texts) => alarms.set(ALARM, texts.unwrap_or_default()),
                Err(error) => {
                    tracing::warn!("cannot run the PolicyTests for published ports: {}", error.message)
                }
            }
        }
    }
}

fn failures(tracer: &Tracer, may_continue: MayContinue<'_>) -> Option<Vec<String>> {
    let without = tracer.without_nat()?;
    let broken = Check::new(&without, tracer, may_continue).ok()?.broken(may_continue)?;
    let texts = broken.into_iter().take(ALARMS_MAX).map(|case| {
        format!(
            "PolicyTest({}) case {} fails because a host publishes the port by DNAT: {}; to see why: appliance ctl test",
            case.test, case.case, case.message
        )
    });
    Some(texts.collect())
}
