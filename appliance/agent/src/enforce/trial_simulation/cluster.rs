//! The cluster of the trial simulation, as one host sees it: the committed log, the link to the leader, and the part of the log that the
//! host has applied.
//!
//! Trial number N moves an endpoint to the interface `ethN`, so the kernel shows which trial it enforces.

use std::sync::Arc;
use std::time::Duration;

use appliance_resources::{Kind, ResourceKey, TrialPhase};
use appliance_storage::{Event, Key, Record, Revision};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::enforce::trial_events::LocalStore;

/// The node name of the simulated host.
pub(super) const NODE: &str = "here";
/// Upper limit for the trials of one schedule.
pub(super) const TRIALS_MAX: usize = 4;

/// The connection between the host and a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Link {
    #[default]
    Up,
    /// One revision arrives in each step.
    Slow,
    /// The other members continue without this host.
    Cut,
    /// The leader or a majority is lost, so nothing is committed.
    NoQuorum,
}

/// An operator's request to begin a trial.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    /// An ended trial with this name is deleted first.
    pub(super) name: &'static str,
    pub(super) duration: Duration,
    /// The year on the wall clock of the member that accepts the request. That clock can be wrong.
    pub(super) year: u16,
}

pub(super) struct Trial {
    pub(super) request: Request,
    pub(super) phase: TrialPhase,
    /// When the trial got this phase.
    pub(super) since: Instant,
}

#[derive(Default)]
pub(super) struct Cluster {
    /// The events of each revision.
    pub(super) log: Vec<Vec<Arc<Event>>>,
    pub(super) trials: Vec<Trial>,
    pub(super) link: Link,
    /// The number of revisions in the store of the host.
    pub(super) applied: usize,
    /// The number of revisions that the host has received in a snapshot. It has no events for them.
    pub(super) compacted: usize,
}

impl Cluster {
    /// Begins a trial. If another trial is still open, that one expires first.
    pub(super) fn begin(&mut self, request: Request) {
        if self.link == Link::NoQuorum || self.trials.len() == TRIALS_MAX {
            return;
        }
        self.end(TrialPhase::Expired);
        let key = key(Kind::Trial, request.name);
        if self.record(&key, self.log.len()).is_some() {
            self.commit(vec![(key, None)]);
        }
        self.trials.push(Trial { request, phase: TrialPhase::Open, since: Instant::now() });
        self.commit_trial();
    }

    /// Ends the open trial. The leader can do so at any time, because its clock is not that of the host.
    pub(super) fn end(&mut self, phase: TrialPhase) {
        let open = self.trials.last_mut().filter(|trial| trial.phase == TrialPhase::Open);
        if let Some(trial) = open.filter(|_| self.link != Link::NoQuorum) {
            (trial.phase, trial.since) = (phase, Instant::now());
            self.commit_trial();
        }
    }

    /// Creates or deletes an endpoint that is part of no trial.
    pub(super) fn write_other(&mut self) {
        let key = key(Kind::HostEndpoint, "other");
        let value = self.record(&key, self.log.len()).is_none().then(|| endpoint("other", "other"));
        if self.link != Link::NoQuorum {
            self.commit(vec![(key, value)]);
        }
    }

    /// Brings committed revisions to the host.
    pub(super) fn deliver(&mut self) {
        match self.link {
            Link::Up => self.applied = self.log.len(),
            Link::Slow => self.applied = self.log.len().min(self.applied + 1),
            Link::Cut | Link::NoQuorum => {}
        }
    }

    /// The endpoints in the store of the host.
    pub(super) fn list(&self) -> Vec<Record> {
        let record = |name| self.record(&key(Kind::HostEndpoint, name), self.applied);
        ["other", "tried"].into_iter().filter_map(record).collect()
    }

    /// Writes the newest trial with its current phase. A confirmation also stores the endpoint of the trial.
    fn commit_trial(&mut self) {
        let number = self.trials.len() - 1;
        let Trial { request: Request { name, duration, year }, phase, .. } = self.trials[number];
        let put = endpoint("tried", &format!("eth{number}"));
        let trial = format!(
            r#"{{"metadata":{{"name":"{name}"}},"spec":{{"duration":"{duration:?}","put":[{put}]}},
            "status":{{"phase":"{phase:?}","startedAt":"{year}-01-01T00:00:00Z"}}}}"#
        );
        let mut writes = vec![(key(Kind::Trial, name), Some(trial))];
        if phase == TrialPhase::Confirmed {
            writes.push((key(Kind::HostEndpoint, "tried"), Some(put)));
        }
        self.commit(writes);
    }

    /// Adds one revision to the log. The value `None` deletes its key.
    fn commit(&mut self, writes: Vec<(Key, Option<String>)>) {
        let revision = Revision(self.log.len() as u64 + 1);
        let event = |(key, value): (Key, Option<String>)| {
            let before = self.record(&key, self.log.len());
            let after = value.map(|value| Record {
                key: key.clone(),
                value: value.into_bytes().into(),
                create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
                mod_revision: revision,
                version: 1,
            });
            Arc::new(Event { revision, key, before, after })
        };
        let events = writes.into_iter().map(event).collect();
        self.log.push(events);
    }

    /// The record with this key as it was at `revision`.
    fn record(&self, key: &Key, revision: usize) -> Option<Record> {
        self.log[..revision].iter().flatten().rfind(|event| event.key == *key)?.after.clone()
    }
}

impl LocalStore for watch::Receiver<Cluster> {
    fn get(&self, key: &Key) -> Option<Record> {
        let cluster = self.borrow();
        cluster.record(key, cluster.applied)
    }

    async fn wait_until_current(mut self) -> Option<Revision> {
        let has_leader = |cluster: &Cluster| matches!(cluster.link, Link::Up | Link::Slow);
        let committed = self.wait_for(has_leader).await.ok()?.log.len();
        let applied = self.wait_for(|cluster| cluster.applied >= committed).await.ok()?.applied;
        Some(Revision(applied as u64))
    }
}

fn key(kind: Kind, name: &str) -> Key {
    Key::from(ResourceKey::global(kind, name).path())
}

fn endpoint(name: &str, interface: &str) -> String {
    format!(
        r#"{{"apiVersion":"projectcalico.org/v3","kind":"HostEndpoint","metadata":{{"name":"{name}"}},
        "spec":{{"node":"{NODE}","interfaceName":"{interface}"}}}}"#
    )
}
