//! Marks the open trial as expired in the store when its time is over. The hosts do not depend on this: each has its own timer, and reverts
//! the trial by itself.

use std::time::Duration;

use appliance_cluster::records::record_store::{RecordStore, Versioned};
use appliance_cluster::records::{EXPIRED_PROTECTIONS, OPEN_TRIAL, author};
use appliance_resources::{AnyResource, Kind, ResourceKey, Trial, TrialPhase};
use appliance_storage::{Author, Key, Op};

use super::admission::creation_time;
use super::commit::Commit;
use super::plan::{Purpose, WritePlan, encode};
use crate::error::ApiError;
use crate::expired_protection;
use crate::open_trial::{self, OpenTrial};
use crate::registry::{Current, Registry};

/// How often the task reads the open trial. This member measures the age of a trial from the first read.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest sleep while no trial is open. A new trial wakes the task at once, so this matters only if its record could not be read.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// How long the leader waits after the time limit, for a confirmation that is on its way.
const LEADER_DELAY: Duration = Duration::from_secs(5);

/// Runs on every member, so that a new leader knows the age of the trial. Only the leader writes.
pub async fn run(registry: Registry, node_name: String) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut record =
        RecordStore::new(registry.raft().clone(), registry.reader().clone()).watch(OPEN_TRIAL.into());

    loop {
        ticks.tick().await;
        let Ok(Some(trial)) = open_trial::read(registry.reader()) else {
            if registry.raft().status().is_leader() && registry.reader().has_any(&EXPIRED_PROTECTIONS.into())
            {
                delete_obsolete_records(&registry, &node_name).await;
            } else {
                record.changed(IDLE_INTERVAL).await;
            }
            continue;
        };

        let is_over = registry.trial_clock().age(&trial) >= trial.value.time_limit() + LEADER_DELAY;
        if !is_over || !registry.raft().status().is_leader() {
            continue;
        }

        let author = author::node(&node_name, "no decision about a trial");
        match expire(&registry, &author, &trial).await {
            Ok(()) => tracing::info!("trial {} has ended without a decision", trial.value.name),
            Err(error) => tracing::debug!("cannot end trial {}, will try again: {error}", trial.value.name),
        }
    }
}

/// Deletes the records of expired trials that are obsolete now, and waits for the next change of the store.
async fn delete_obsolete_records(registry: &Registry, node_name: &str) {
    let mut store = RecordStore::new(registry.raft().clone(), registry.reader().clone()).watch(Key::all());
    let author = author::node(node_name, "the protection has changed since its trial expired");
    if let Err(error) = expired_protection::delete_obsolete(registry, &author).await {
        tracing::debug!("cannot delete the record of an expired trial, will try again: {error}");
    }
    // A trial may have begun before the watch.
    if !registry.reader().contains(&OPEN_TRIAL.into()) {
        store.changed(IDLE_INTERVAL).await;
    }
}

/// Marks a trial as expired. If another client has ended it meanwhile, nothing changes. It changes no policy, and needs no guard.
pub async fn expire(
    registry: &Registry,
    author: &Author,
    open: &Versioned<OpenTrial>,
) -> Result<(), ApiError> {
    let mut plan = WritePlan::new(Purpose::EndTrial);
    match registry.current(&ResourceKey::global(Kind::Trial, &open.value.name)) {
        Ok(Current { resource: AnyResource::Trial(mut trial), record }) => {
            trial.status.phase = Some(TrialPhase::Expired);
            trial.status.reason = "there was no decision in time".to_owned();
            let expired = Versioned { value: trial, key: record.key, revision: record.mod_revision };
            plan = ending(open, expired, author.time)?;
            plan.ops.extend(expired_protection::writes(registry, &open.value)?);
        }
        // Without its object, the trial cannot be shown. It must still not block other clients.
        _ => {
            plan.compare = vec![open.unchanged()];
            plan.ops = vec![Op::Delete { key: open.key.clone() }];
        }
    }
    let author = Author { request: None, ..author.clone() };
    Commit::new(registry, author, open.key.clone()).send(plan).await.map(drop)
}

/// The plan that writes the last state of a trial, and deletes the record that names it.
pub(super) fn ending(
    open: &Versioned<OpenTrial>,
    mut trial: Versioned<Trial>,
    time: u64,
) -> Result<WritePlan, ApiError> {
    let mut plan = WritePlan::new(Purpose::EndTrial);
    plan.compare = vec![open.unchanged(), trial.unchanged()];
    trial.value.status.ended_at = creation_time(time);
    plan.ops = vec![
        Op::Put { key: trial.key, value: encode(&trial.value.into())? },
        Op::Delete { key: open.key.clone() },
    ];
    Ok(plan)
}
