//! Marks a trial as expired when its time is over. The hosts do not need this: each has its own timer.

use std::time::Duration;

use appliance_cluster::records::author;

use crate::open_trial;
use crate::registry::Registry;

/// Between two looks at the open trial. The age of a trial is measured from the first one.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long the leader waits after the time limit, for a confirmation that is on its way.
const LEADER_DELAY: Duration = Duration::from_secs(5);

/// Runs on every member, so that a new leader knows the age of the trial. Only the leader writes.
pub async fn run(registry: Registry, node_name: String) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Ok(Some(trial)) = open_trial::read(registry.reader()) else { continue };
        let is_over = registry.trial_clock().age(&trial) >= trial.value.time_limit() + LEADER_DELAY;
        if !is_over || !registry.raft().status().is_leader() {
            continue;
        }
        let author = author::node(&node_name, "no decision about a trial");
        match registry.expire_trial(&author, &trial).await {
            Ok(()) => tracing::info!("trial {} has ended without a decision", trial.value.name),
            Err(error) => tracing::debug!("cannot end trial {}, will try again: {error}", trial.value.name),
        }
    }
}
