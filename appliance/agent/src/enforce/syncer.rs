//! Passes the policy from the store to the dataplane.
//!
//! The syncer lists all resources, reports that the dataplane is in sync, and then watches for changes. A watch that
//! was closed continues where it ended. If that history is compacted, the syncer lists again, and reports as deleted
//! what no longer exists. While the [`HistoryGuard`] refuses the store, the syncer passes nothing on: it *holds*.
//!
//! The *handover* is the step after `join --keep-rules` in which the host writes its own rules into its new cluster.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use appliance_cluster::records::feature_level;
use appliance_consensus::{Raft, ReadError};
use appliance_dataplane::{Input, Update};
use appliance_registry::bans::Bans;
use appliance_registry::bans::records::has_owner;
use appliance_registry::parallel::off_runtime;
use appliance_registry::registry::Registry;
use appliance_resources::{Kind, LostChanges, Refusal, ResourceKey};
use appliance_storage::{Event, Fatal, Key, Reader, Revision, WatchClosed, Watcher};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::enforce::history_guard::HistoryGuard;
use crate::enforce::kept_bans::KeptBans;
use crate::enforce::policy_copy;
use crate::enforce::translator::{Refusals, Translator};
use crate::enforce::trial_events::TrialEvents;
use crate::keys::{is_needed, is_policy, start_of_timed_bans};

/// Pause between two requests for the leader's commit index.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// How long to wait for a leader before the local state is used. Several elections fit into this time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the syncer waits while a host that has joined with `--keep-rules` writes its rules into the cluster. After that, the host
/// reports that it keeps its last rules.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval of the error log while this node cannot use newer policy.
const LOG_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// How often a host that keeps its rules looks for a consent or a change.
const HOLD_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a refused list is so many times as long as its check, which limits the load in a cluster with many changes.
const HOLD_PAUSE_FACTOR: u32 = 5;

/// A host that keeps its rules also checks an unchanged store after this time, because timed rules end.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The state of the syncer.
enum State {
    /// The next step lists all resources.
    Empty,
    /// The dataplane has everything up to `revision`. The next step opens the watch after it.
    Listed { revision: Revision },
    /// Receives changes.
    Watching { watcher: Watcher },
    /// The guard has refused the list at `revision`, so the kernel keeps its rules. The next list follows after at least `pause`.
    Holding { revision: Revision, pause: Duration, awaits_handover: bool },
}

/// Passes the policy from the store to the dataplane.
pub(crate) struct Syncer {
    raft: Raft,
    reader: Reader,
    bans: Bans,
    inputs: mpsc::Sender<Input>,
    refusals: watch::Sender<Refusals>,
    translator: Translator,
    trials: TrialEvents,
    kept_bans: KeptBans,
    guard: HistoryGuard,
    last_enforced: Option<u64>,
    removed: bool,
    /// Whether a leader has confirmed at the start that the store has all changes.
    is_current: bool,
    /// What this host reports while it keeps its rules.
    held: Option<LostChanges>,
}

impl Syncer {
    /// Creates a syncer. [`Syncer::run`] starts it. `last_enforced` is the last enforced revision, if it is known, and
    /// `removed` whether this member was removed from its cluster.
    pub(crate) fn new(
        registry: &Registry,
        inputs: mpsc::Sender<Input>,
        refusals: watch::Sender<Refusals>,
        guard: HistoryGuard,
        last_enforced: Option<u64>,
        removed: bool,
    ) -> Syncer {
        let raft = registry.raft().clone();
        let reader = registry.reader().clone();
        let trials = TrialEvents::new((raft.clone(), reader.clone()));
        let translator = Translator::new(guard.node_name());
        Syncer {
            raft,
            reader,
            bans: registry.bans().clone(),
            inputs,
            refusals,
            translator,
            trials,
            kept_bans: KeptBans::Undecided,
            guard,
            last_enforced,
            removed,
            is_current: false,
            held: None,
        }
    }

    /// Runs until the store or the dataplane stops.
    pub(crate) async fn run(mut self) -> Result<(), Fatal> {
        if self.wait_until_current().await.is_err() {
            return Ok(());
        }

        // An ordinary join must not raise the alarm of a host that keeps its rules.
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        while self.guard.is_handover_running() && Instant::now() < deadline {
            tokio::time::sleep(HOLD_INTERVAL).await;
        }

        let mut state = State::Empty;
        loop {
            let next = match state {
                State::Empty => self.list().await?,
                State::Listed { revision } => Some(match self.reader.watch(&Key::all(), revision) {
                    Ok(watcher) => State::Watching { watcher },
                    Err(_compacted) => State::Empty,
                }),
                State::Watching { watcher } => self.watch(watcher).await?,
                State::Holding { revision, pause, awaits_handover } => {
                    Some(self.hold(revision, pause, awaits_handover).await?)
                }
            };
            match next {
                Some(next) => state = next,
                None => return Ok(()),
            }
        }
    }

    /// Passes an empty policy to the dataplane, and runs until the dataplane stops.
    pub(crate) async fn run_without_policy(self) -> Result<(), Fatal> {
        tracing::warn!(
            "this host has left its cluster with --open, so it ignores its last policy and accepts all traffic"
        );
        if self.reader.wait_applied(self.raft.status().commit).await.is_err() {
            return Ok(());
        }
        if self.inputs.send(Input::InSync { revision: self.reader.revision().0 }).await.is_ok() {
            self.inputs.closed().await;
        }
        Ok(())
    }

    /// Waits until the local store is as new as the leader's commit index. After a crash it can be older than the
    /// ruleset in the kernel, until the log is replayed. Without a leader, and for a removed member, which has none,
    /// the store must be as new as the last enforced revision.
    async fn wait_until_current(&mut self) -> Result<(), appliance_storage::Stopped> {
        if self.removed {
            self.reader.wait_applied(self.raft.status().commit).await?;
            while !allows_enforcement(self.reader.revision(), self.last_enforced) {
                self.log_incomplete_copy();
                tokio::time::sleep(LOG_INTERVAL).await;
            }
            return Ok(());
        }
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let revision = self.reader.revision();
            if Instant::now() >= deadline && allows_enforcement(revision, self.last_enforced) {
                tracing::warn!(
                    "the cluster has no leader; this host enforces its own copy of the policy, at revision {revision}, which \
                     is not older than the last enforced one"
                );
                self.trials.on_start_without_leader();
                return Ok(());
            }
            match self.raft.read_index().await {
                Ok(index) => {
                    self.is_current = true;
                    return self.reader.wait_applied(index).await;
                }
                Err(ReadError::Stopped) => return Err(appliance_storage::Stopped),
                Err(ReadError::NoLeader | ReadError::Busy | ReadError::Removed) => {
                    tokio::time::sleep(CATCH_UP_PAUSE).await
                }
            }
        }
    }

    fn log_incomplete_copy(&self) {
        let last_enforced = self
            .last_enforced
            .map_or_else(|| "unknown".to_owned(), |last_enforced| last_enforced.to_string());
        tracing::error!(
            "this member was removed, and its copy of the policy (revision {}) is older than the last enforced one (revision \
             {last_enforced}) or incomplete; using it could open the host, so the last ruleset stays in force; join a cluster \
             again to change it",
            self.reader.revision()
        );
    }

    /// Lists the whole policy, and passes it on unless the guard refuses it. It is one message, so that the dataplane never sees a part of
    /// it. Returns the next state, or `None` if the syncer ends.
    async fn list(&mut self) -> Result<Option<State>, Fatal> {
        self.stop_if_too_old().await?;
        let awaits_handover = self.guard.awaits_handover();

        // A consent is written after the objects that protect this host again, so catch up to get those into the list.
        if self.guard.has_consent()? {
            if self.wait_until_current().await.is_err() {
                return Ok(None);
            }
            tracing::warn!("an operator has agreed that the rules of the cluster replace those of this host");
            self.guard.on_consent();
        }

        // If the addresses or the bans are newer than the revision, the watch repeats their last changes.
        let start = Instant::now();
        let mut bans = Vec::new();
        let on_ban = |name: &str, ban| bans.push(Update::Ban { name: name.to_owned(), ban });
        let (revision, records) = off_runtime(|| policy_copy::list(&self.reader, &self.bans, on_ban))?;

        if self.guard.is_purged()? {
            tracing::warn!(
                "the cluster has removed this host with its protection, so the host keeps its last rules"
            );
            self.inputs.closed().await;
            return Ok(None);
        }
        if let Some(lost) = self.guard.check_list(&records, &bans, self.is_current, awaits_handover).await? {
            let holding =
                State::Holding { revision, pause: start.elapsed() * HOLD_PAUSE_FACTOR, awaits_handover };
            return Ok(self.report_hold(lost).await.then_some(holding));
        }
        self.held = None;

        let updates = off_runtime(|| self.translator.on_list_with_bans(records, bans));
        off_runtime(|| self.guard.on_list(revision, &updates))?;

        let store = (self.raft.clone(), self.reader.clone());
        let keeps_bans = self.kept_bans.begin(self.is_current, store);
        if keeps_bans && !self.pass_on(Input::KeepBans(true)).await? {
            return Ok(None);
        }

        let list = Input::Updates { revision: revision.0, updates, trials: self.trials.on_list() };
        let listed =
            self.pass_on(list).await? && self.pass_on(Input::InSync { revision: revision.0 }).await?;
        Ok(listed.then_some(State::Listed { revision }))
    }

    /// Waits for the next events, and passes them on. Returns the next state, or `None` if the syncer ends.
    async fn watch(&mut self, mut watcher: Watcher) -> Result<Option<State>, Fatal> {
        let passed_on = watcher.progress();
        let events = tokio::select! {
            events = watcher.next() => events,
            () = self.kept_bans.ended(passed_on) => {
                return Ok(self.pass_on(Input::KeepBans(false)).await?.then_some(State::Watching { watcher }));
            }
            trial = self.trials.next_start() => {
                let revision = watcher.progress().0;
                let start = Input::Updates { revision, updates: Vec::new(), trials: vec![trial] };
                return Ok(self.pass_on(start).await?.then_some(State::Watching { watcher }));
            }
        };

        // The feature level of the cluster can rise without a change of policy.
        if events.is_ok() {
            self.stop_if_too_old().await?;
        }
        match events {
            Ok(events) if !events.iter().any(|event| is_needed(&event.key)) => {
                Ok(Some(State::Watching { watcher }))
            }
            Ok(events) => {
                if self.guard.is_history_replaced()? || self.guard.is_purged()? {
                    return Ok(Some(State::Empty));
                }
                let listening = self.pass_on_events(&events, watcher.progress()).await?;

                let may_delete_ban =
                    events.iter().any(|event| event.after.is_none() && has_owner(&event.key));
                if may_delete_ban {
                    off_runtime(|| self.bans.refresh(&self.reader))?;
                }
                Ok(listening.then_some(State::Watching { watcher }))
            }
            Err(closed) => state_after(closed),
        }
    }

    /// Passes on the events up to `revision`. Returns false if the dataplane has stopped.
    ///
    /// The last events can be timed bans, which a replica may not have written to its disk yet. The dataplane gets these separately.
    async fn pass_on_events(&mut self, events: &[Arc<Event>], revision: Revision) -> Result<bool, Fatal> {
        let is_replica = self.raft.status().is_replica;
        let (durable, bans) =
            events.split_at(if is_replica { start_of_timed_bans(events) } else { events.len() });

        if let Some(last) = durable.last() {
            let can_wait = false;
            let updates = self.translate(durable, can_wait)?;
            let revision = if bans.is_empty() { revision.0 } else { last.revision.0 };

            // The objects of a confirmed trial have the same revision as its end.
            let trials = self.trials.on_events(durable);
            if !self.pass_on(Input::Updates { revision, updates, trials }).await? {
                return Ok(false);
            }
        }
        if bans.is_empty() {
            return Ok(true);
        }

        let can_wait = true;
        let updates = self.translate(bans, can_wait)?;
        self.pass_on(Input::TimedBans { revision: revision.0, updates }).await
    }

    /// Converts events, and tells the guard about them. `can_wait` says that a power cut may lose them.
    fn translate(&mut self, events: &[Arc<Event>], can_wait: bool) -> Result<Vec<Update>, Fatal> {
        let updates = self.translator.on_events(events);

        self.guard.on_events(events, &updates, can_wait)?;
        Ok(updates)
    }

    /// Tells the dataplane and the log that the host keeps its rules. Returns false if the dataplane has stopped.
    async fn report_hold(&mut self, lost: LostChanges) -> bool {
        if self.held.as_ref() == Some(&lost) {
            return true;
        }

        tracing::error!("{}", lost.message());
        self.held = Some(lost.clone());
        self.inputs.send(Input::Hold(Box::new(lost))).await.is_ok()
    }

    /// Waits until the guard may decide differently.
    async fn hold(
        &mut self,
        refused: Revision,
        pause: Duration,
        awaited_handover: bool,
    ) -> Result<State, Fatal> {
        let start = Instant::now();
        loop {
            tokio::time::sleep(HOLD_INTERVAL).await;
            self.stop_if_too_old().await?;

            let has_changed = self
                .reader
                .recent_events(refused)
                .is_none_or(|(_, events)| events.iter().any(|event| is_policy(&event.key)));
            let next_check = if has_changed { pause } else { RECHECK_INTERVAL };
            let has_handed_over = awaited_handover && !self.guard.awaits_handover();
            if start.elapsed() >= next_check || has_handed_over || self.guard.has_consent()? {
                return Ok(State::Empty);
            }
        }
    }

    /// Sends a message, and waits while the queue is full. Returns false if the dataplane has stopped.
    async fn pass_on(&mut self, input: Input) -> Result<bool, Fatal> {
        // The level is raised before the first object that needs it is written, so it is known here.
        self.stop_if_too_old().await?;

        let refusals = &self.translator.refusals;
        self.refusals.send_if_modified(|sent| {
            let changed = sent != refusals;
            if changed {
                sent.clone_from(refusals);
            }
            changed
        });
        Ok(self.inputs.send(input).await.is_ok())
    }

    /// Returns only if this version supports the feature level of the cluster.
    async fn stop_if_too_old(&mut self) -> Result<(), Fatal> {
        let level = feature_level::of_cluster(&self.reader)?;
        if level > feature_level::supported() {
            self.keep_last_ruleset(level).await;
        }
        Ok(())
    }

    /// Reports that this version is too old for the cluster, and never returns. The host keeps its last ruleset until it is upgraded and
    /// restarted.
    async fn keep_last_ruleset(&mut self, level: u32) -> Infallible {
        let reason = format!(
            "this host needs an upgrade: the cluster has feature level {level}, this version supports {}; the policy that was \
             enforced last stays in force and changes no more",
            feature_level::supported()
        );

        // `--wait` recognises a host that is too old by the kind of this refusal.
        let (kind, name) = (Kind::ClusterInformation, "default");
        let refusal = Refusal { kind: kind.name().to_owned(), name: name.to_owned(), reason: reason.clone() };
        self.refusals.send_replace([(ResourceKey::global(kind, name), refusal)].into());

        // If the dataplane has stopped, the node ends anyway.
        let _ = self.inputs.send(Input::TooOld).await;
        loop {
            tracing::error!("{reason}");
            tokio::time::sleep(LOG_INTERVAL).await;
        }
    }
}

/// Whether policy at `revision` may be enforced without a leader. If it is older than the last enforced policy, it
/// could open the host. An empty store may have lost its data.
fn allows_enforcement(revision: Revision, last_enforced: Option<u64>) -> bool {
    revision > Revision::FIRST && last_enforced.is_some_and(|last_enforced| revision.0 >= last_enforced)
}

/// The state after a watch was closed. `None` if the store has stopped.
fn state_after(closed: WatchClosed) -> Result<Option<State>, Fatal> {
    match closed {
        WatchClosed::TooSlow { delivered } => Ok(Some(State::Listed { revision: delivered })),
        WatchClosed::Compacted { .. } => Ok(Some(State::Empty)),
        WatchClosed::Shutdown { .. } => Ok(None),
        WatchClosed::Fatal(fatal) => Err(fatal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_leader_the_store_must_not_be_older_than_the_last_enforced_revision() {
        for (revision, last_enforced, expected) in [
            (7, Some(7), true),
            (8, Some(7), true),
            (6, Some(7), false),
            (9, None, false),
            (0, Some(0), false),
            (0, Some(7), false),
        ] {
            let allowed = allows_enforcement(Revision(revision), last_enforced);
            assert_eq!(allowed, expected, "{revision} after {last_enforced:?}");
        }
    }

    #[test]
    fn slow_watch_resumes_and_compacted_watch_lists_again() {
        let resumed = state_after(WatchClosed::TooSlow { delivered: Revision(9) }).expect("continues");
        assert!(matches!(resumed, Some(State::Listed { revision: Revision(9) })));
        let compacted = WatchClosed::Compacted { delivered: Revision(9), compacted: Revision(20) };
        assert!(matches!(state_after(compacted).expect("continues"), Some(State::Empty)));
        assert!(state_after(WatchClosed::Shutdown { delivered: Revision(9) }).expect("ends").is_none());
    }
}
