//! The background task that downloads the address lists with a URL periodically.
//!
//! The task runs on each member, and checks once a second whether the `Schedule` of a list gives this member the turn. On the leader, it
//! also raises an alarm for each list whose last download has failed, and deletes the download records of deleted lists.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::author;
use appliance_planner::facts::Facts;
use appliance_planner::list::List;
use appliance_planner::list_source::acceptance;
use appliance_planner::request::Request;
use appliance_planner::text::command;
use appliance_registry::error::ApiError;
use appliance_registry::open_trial;
use appliance_registry::options::WriteOptions;
use appliance_registry::policy_cache::prepared;
use appliance_registry::registry::Registry;
use appliance_registry::write::command::Command;
use appliance_registry::write::test_check::{TestCheck, Warnings};
use appliance_registry::write::{ClientAddresses, Write};
use appliance_resources::Message;
use appliance_storage::Revision;
use tokio::time::Instant;

use crate::refresh::{Refresh, time_of_day};
use crate::schedule::Schedule;
use crate::state::{self, Attempt, Followed};

/// How often the task checks whether a download is due.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long the task sleeps while the cluster has no list with a URL. Storing such a list wakes the task at once.
const IDLE_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Upper limit for the pause after an attempt of this member. Normally the record of the attempt sets the next turn. The pause prevents a
/// download in each second if that record cannot be written, for example because the quorum was lost.
const UNRECORDED_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The name under which the alarms are raised.
const ALARM: &str = "lists";
/// Upper limit for the failed lists that get an alarm.
const ALARMS_MAX: usize = 10;

/// Runs on every member that is not restricted, until it is aborted.
pub async fn run(cluster: ClusterHandle, registry: Registry) {
    let mut sources = cluster.records.watch(state::sources());
    let mut task = Task { cluster, registry, timers: BTreeMap::new() };
    loop {
        if let Err(error) = task.step().await {
            tracing::debug!("cannot refresh the lists, will try again: {error}");
        }
        let has_lists = task.registry.reader().has_any(&state::sources());
        sources.changed(if has_lists { INTERVAL } else { IDLE_INTERVAL }).await;
    }
}

struct Task {
    cluster: ClusterHandle,
    registry: Registry,
    /// By the name of the list.
    timers: BTreeMap<String, Timer>,
}

/// Measures the time since the last attempt to download a list. It uses the monotonic clock, because the wall clock can be unset or jump.
struct Timer {
    /// The revision of the last attempt or of the ListSource, whichever is later. A new revision restarts the timer.
    revision: Revision,
    /// When this member first saw that revision.
    started: Instant,
    /// How old the attempt was at `started`. It is zero unless the attempt was made before the task first saw the list.
    age: Duration,
    /// This member makes no attempt before this time.
    paused_until: Instant,
}

impl Task {
    /// Updates the timers and the alarms, and downloads the lists that are due.
    async fn step(&mut self) -> Result<(), ApiError> {
        let lists = Followed::all(self.registry.reader())?;
        self.timers.retain(|name, _| lists.iter().any(|list| list.name == *name));
        for list in &lists {
            self.update_timer(list);
        }

        if self.registry.raft().status().is_leader() {
            self.cluster.alarms.set(ALARM, lists.iter().filter_map(alarm).take(ALARMS_MAX).collect());
            let author = author::node(&self.cluster.node_name, "the list has no URL any more");
            state::delete_obsolete(&self.cluster.records, author).await?;
        } else {
            self.cluster.alarms.clear(ALARM);
        }

        for list in &lists {
            if self.is_due(list) && self.can_write(list).await? {
                if let Err(error) = self.refresh(&list.name).await {
                    tracing::info!("cannot refresh the list {}: {error}", list.name);
                }
                if let Some(timer) = self.timers.get_mut(&list.name) {
                    timer.paused_until = Instant::now() + list.spec.period().min(UNRECORDED_PAUSE_MAX);
                }
            }
        }
        Ok(())
    }

    /// Starts the timer of a list, if the list is new to the task, has changed, or has a new attempt.
    fn update_timer(&mut self, list: &Followed) {
        let revision = list.attempted().max(list.revision);
        let age = match self.timers.get(&list.name) {
            Some(timer) if timer.revision == revision => return,
            None if list.last.is_some() => age_by_wall_clock(&list.last()),
            Some(_) | None => Duration::ZERO,
        };

        let now = Instant::now();
        self.timers.insert(list.name.clone(), Timer { revision, started: now, age, paused_until: now });
    }

    /// Whether this member has the turn to download the list, and the cluster has a quorum to store it.
    fn is_due(&self, list: &Followed) -> bool {
        let Some(timer) = self.timers.get(&list.name) else { return false };
        let raft = self.registry.raft().status();
        let last = list.last();

        // The schedule needs the Raft group in the same order on each member, with the leader first.
        let mut group: Vec<u64> = raft.group().collect();
        group.sort_unstable_by_key(|id| (Some(*id) != raft.leader, *id));
        group.dedup();

        // An edit can have removed the cause of a failure. For example, a confirmed trial may have stored the refused content.
        let may_be_solved = last.problem.is_some() && list.was_edited(self.registry.reader());
        let is_outdated = list.attempted() < list.revision || may_be_solved;

        let schedule =
            Schedule { period: list.spec.period(), last: &last, is_outdated, age: timer.age, group: &group };
        let has_turn =
            schedule.wait(self.cluster.member.0).is_some_and(|wait| timer.started.elapsed() >= wait);
        has_turn && raft.has_quorum() && Instant::now() >= timer.paused_until
    }

    /// Catches up with the leader, and checks that no other member has made an attempt meanwhile, and that no open trial changes the list.
    async fn can_write(&self, list: &Followed) -> Result<bool, ApiError> {
        self.cluster.records.catch_up().await?;
        let reader = self.registry.reader();

        if let Some(trial) = open_trial::read(reader)? {
            let mut keys = reader.keys_after(&state::parts(&list.name), Revision::ZERO);
            keys.push(state::source_key(&list.name));
            if keys.iter().any(|key| trial.value.changes(key)) {
                return Ok(false);
            }
        }

        Ok(Followed::read(reader, &list.name)?.is_some_and(|current| current.attempted() == list.attempted()))
    }

    /// Downloads a list and stores it. The write counts as that of a client, so that the PolicyTests and the limits for network sets apply.
    async fn refresh(&self, name: &str) -> Result<(), ApiError> {
        let list = List::to_refresh(name.to_owned());
        let mut facts = Facts::at(prepared::now(self.registry.reader()));
        let is_recorded = true;
        let (refresh, download) = Refresh::begin(&self.cluster, &list, facts.now, is_recorded).await?;
        facts.downloads.insert(name.to_owned(), download);

        let skips_tests = false;
        let tests = TestCheck::new(skips_tests, Warnings::default());
        let author = author::node(&self.cluster.node_name, &format!("refresh of the list {name}"));
        let write = Write::by_client(&self.registry, author, &tests, ClientAddresses::default());
        let request = Request::Refresh(list);
        let command = Command { request: &request, facts: &facts, trial: None, authorise: &|_| Ok(()) };
        let result = write.command(&command, &WriteOptions::default()).await;
        refresh.finish(result).await.map(drop)
    }
}

/// The age of an attempt. An unknown age counts as endless, because otherwise a host without a clock that restarts each day would never
/// download.
fn age_by_wall_clock(attempt: &Attempt) -> Duration {
    let (Some(then), Some(now)) = (attempt.time, time_of_day()) else { return Duration::MAX };
    Duration::from_secs(now.abs_diff(then))
}

/// The alarm for a list whose last download has failed.
fn alarm(list: &Followed) -> Option<Message> {
    let name = &list.name;
    let mut alarm = Message::from(format!("the list {name} is not updated: ")).then(list.last().problem()?);

    // If the problem asks the user to accept the content, another attempt would be refused for the same reason.
    let needs_acceptance = acceptance(name).parts().iter().all(|command| alarm.parts().contains(command));
    if !needs_acceptance {
        alarm += Message::from(". To try again now: ").then(command(["refresh", name]));
    }
    Some(alarm)
}
