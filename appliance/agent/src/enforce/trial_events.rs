//! Finds out from the events of the store which trials begin and end, for the dataplane.
//!
//! Only a trial that begins while this node watches the store is passed on. After a start, a join or a snapshot, the node enforces the
//! stored policy. A trial also waits until the node has applied everything that is committed, because it may have ended already.

use std::sync::Arc;
use std::time::Duration;

use appliance_consensus::{Raft, ReadError};
use appliance_dataplane::trial::{Trial, TrialChange};
use appliance_registry::stored;
use appliance_resources::{Kind, ResourceKey, Trial as TrialObject, TrialPhase, TrialSpec};
use appliance_storage::{Event, Key, Reader, Record, Revision};
use serde_json::Value;
use tokio::task::{JoinHandle, JoinSet};

/// Pause between two requests for the leader's commit index.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// This node's copy of the store. The simulation of trials has its own.
pub(crate) trait LocalStore: Clone + 'static {
    fn get(&self, key: &Key) -> Option<Record>;
    /// Waits until this node has applied what is committed now, and returns its revision. `None` if the node stops.
    fn wait_until_current(self) -> impl Future<Output = Option<Revision>> + Send;
}

/// A trial that waits until this node is up to date.
struct Waiting {
    trial: Trial,
    /// Whether the node is up to date. False if this took longer than the trial.
    caught_up: JoinHandle<bool>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.caught_up.abort();
    }
}

pub(crate) struct TrialEvents<S = (Raft, Reader)> {
    store: S,
    /// Trials up to this revision are skipped.
    skip_until: Revision,
    /// After a start without a leader, the task that waits until the node has caught up, and returns the value for `skip_until`.
    first_contact: JoinSet<Option<Revision>>,
    waiting: Option<Waiting>,
    /// The name of the trial that the dataplane has, and the revision that created it.
    running: Option<(String, Revision)>,
}

/// Whether a key is that of a trial.
fn is_trial(key: &Key) -> bool {
    key.starts_with(&Key::from(ResourceKey::prefix(Kind::Trial, None)))
}

impl<S: LocalStore> TrialEvents<S> {
    pub(crate) fn new(store: S) -> TrialEvents<S> {
        TrialEvents {
            store,
            skip_until: Revision::ZERO,
            first_contact: JoinSet::new(),
            waiting: None,
            running: None,
        }
    }

    /// Skips all trials until the node has caught up. After a crash, it can receive a trial again that it has enforced before.
    pub(crate) fn on_start_without_leader(&mut self) {
        self.skip_until = Revision(u64::MAX);
        self.first_contact.spawn(self.store.clone().wait_until_current());
    }

    /// Returns the end of the running trial, if the store shows that it has ended. A list of the whole policy never begins a trial.
    pub(crate) fn on_list(&mut self) -> Vec<TrialChange> {
        self.waiting = None;
        let Some((name, created)) = self.running.clone() else { return Vec::new() };
        self.on_phase(&name, self.stored_phase(&name, created)).into_iter().collect()
    }

    /// The ends of trials in these events. A trial that begins in them waits for [`TrialEvents::next_start`].
    pub(crate) fn on_events(&mut self, events: &[Arc<Event>]) -> Vec<TrialChange> {
        let mut changes = Vec::new();
        for event in events.iter().filter(|event| is_trial(&event.key)) {
            let Some(ResourceKey { name, .. }) = event.key.as_str().and_then(ResourceKey::parse) else {
                continue;
            };
            match phase(event.after.as_ref()) {
                Some(TrialPhase::Open) if event.before.is_none() => self.on_start(event.after.as_ref()),
                phase => changes.extend(self.on_phase(&name, phase)),
            }
        }
        changes
    }

    /// Lets a new trial wait until this node is up to date.
    fn on_start(&mut self, record: Option<&Record>) {
        // After a start without a leader, all trials are skipped until the node has caught up. From then on, only the earlier ones are.
        if let Some(Ok(Some(revision))) = self.first_contact.try_join_next() {
            self.skip_until = revision;
        }
        let Some(record) = record.filter(|record| record.create_revision > self.skip_until) else { return };
        let trial = match read(record) {
            Ok(trial) => trial,
            Err(error) => {
                tracing::warn!("this host cannot try a change, and keeps the stored policy: {error}");
                return;
            }
        };

        let wait = self.store.clone().wait_until_current();
        let in_time = tokio::time::timeout(trial.duration, wait);
        let caught_up = tokio::spawn(async { matches!(in_time.await, Ok(Some(_))) });
        self.waiting = Some(Waiting { trial, caught_up });
    }

    /// Handles the new phase of a trial, and returns its end if it is the running one. The phase `None` stands for a deleted trial.
    fn on_phase(&mut self, name: &str, phase: Option<TrialPhase>) -> Option<TrialChange> {
        if phase == Some(TrialPhase::Open) {
            return None;
        }

        // The trial has ended. Forget it if it still waits, and report its end only if the dataplane has it.
        self.waiting.take_if(|waiting| waiting.trial.name == name);
        let (name, _) = self.running.take_if(|(running, _)| running == name)?;
        Some(match phase {
            Some(TrialPhase::Confirmed) => TrialChange::Confirmed { name },
            _ => TrialChange::Ended { name },
        })
    }

    /// Waits until a trial can begin. Cancel safe.
    pub(crate) async fn next_start(&mut self) -> TrialChange {
        loop {
            let Some(waiting) = &mut self.waiting else { return std::future::pending().await };
            let caught_up = (&mut waiting.caught_up).await.unwrap_or(false);
            let Some(waiting) = self.waiting.take() else { continue };
            let trial = waiting.trial.clone();
            let created = Revision(trial.revision);

            // The event about its end may not have been read yet.
            if caught_up && self.stored_phase(&trial.name, created) == Some(TrialPhase::Open) {
                self.running = Some((trial.name.clone(), created));
                return TrialChange::Started(Box::new(trial));
            }
        }
    }

    /// The phase of a trial in the store. `None` if it was deleted, also if a later trial has its name.
    fn stored_phase(&self, name: &str, created: Revision) -> Option<TrialPhase> {
        let record = self.store.get(&Key::from(ResourceKey::global(Kind::Trial, name).path()));
        phase(record.as_ref().filter(|record| record.create_revision == created))
    }
}

impl LocalStore for (Raft, Reader) {
    fn get(&self, key: &Key) -> Option<Record> {
        self.1.get(key).ok().flatten()
    }

    async fn wait_until_current(self) -> Option<Revision> {
        let (raft, reader) = self;
        loop {
            match raft.read_index().await {
                Ok(index) => return reader.wait_applied(index).await.ok().map(|()| reader.revision()),
                Err(ReadError::Stopped) => return None,
                Err(ReadError::NoLeader | ReadError::Busy | ReadError::Removed) => {
                    tokio::time::sleep(CATCH_UP_PAUSE).await;
                }
            }
        }
    }
}

/// The phase of a stored trial. `None` if there is none, or if this version cannot read it.
fn phase(record: Option<&Record>) -> Option<TrialPhase> {
    let trial: TrialObject = serde_json::from_slice(&record?.value).ok()?;
    trial.status.phase
}

/// Reads a trial. Its objects get the same defaults as stored ones.
fn read(record: &Record) -> Result<Trial, String> {
    let trial: TrialObject = serde_json::from_slice(&record.value).map_err(|error| error.to_string())?;
    let TrialSpec { put, delete, .. } = &trial.spec;
    let put = put.iter().map(|object| stored::decode_unstored(Value::Object(object.clone())));
    let delete = delete.iter().map(|deletion| {
        ResourceKey::of_deletion(deletion).ok_or_else(|| format!("unknown kind {}", deletion.kind))
    });
    Ok(Trial {
        put: put.collect::<Result<_, _>>()?,
        delete: delete.collect::<Result<_, String>>()?,
        duration: trial.spec.duration(),
        name: trial.metadata.name,
        revision: record.create_revision.0,
    })
}

#[cfg(test)]
mod tests {
    use appliance_registry::testing::TestRegistry;
    use serde_json::json;

    use super::*;

    fn record(name: &str, phase: &str) -> Record {
        let put = json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": "p"}});
        let trial = json!({"metadata": {"name": name}, "spec": {"duration": "1h", "put": [put],
            "delete": [{"kind": "Tier", "name": "t"}]}, "status": {"phase": phase}});
        Record {
            key: Key::from(ResourceKey::global(Kind::Trial, name).path()),
            value: trial.to_string().into_bytes().into(),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
        }
    }

    fn event(before: Option<Record>, after: Option<Record>) -> Arc<Event> {
        let key = before.as_ref().or(after.as_ref()).map(|record| record.key.clone()).expect("a record");
        Arc::new(Event { revision: Revision(3), key, before, after })
    }

    async fn store(local: &TestRegistry, record: Record) -> Record {
        let put = appliance_storage::Op::Put { key: record.key.clone(), value: record.value.to_vec() };
        let author = appliance_cluster::records::author::node("n1", "test");
        local.cluster.records.txn(author, Vec::new(), vec![put]).await.expect("written");
        local.registry.reader().get(&record.key).expect("read").expect("stored")
    }

    fn events(local: &TestRegistry) -> TrialEvents {
        TrialEvents::new((local.raft.clone(), local.registry.reader().clone()))
    }

    #[tokio::test]
    async fn live_trial_begins_with_the_defaults_of_stored_objects_and_ends() {
        let local = TestRegistry::start().await;
        for (end, expected) in [
            (Some("Confirmed"), TrialChange::Confirmed { name: "a".to_owned() }),
            (Some("Expired"), TrialChange::Ended { name: "a".to_owned() }),
            (None, TrialChange::Ended { name: "a".to_owned() }),
        ] {
            let mut events = events(&local);
            let open = store(&local, record("a", "Open")).await;
            assert_eq!(events.on_events(&[event(None, Some(open))]), []);
            let TrialChange::Started(trial) = events.next_start().await else { panic!("the trial begins") };
            assert_eq!(trial.put[0].to_value()["spec"]["tier"], "default");
            assert_eq!(trial.delete, [ResourceKey::global(Kind::Tier, "t")]);
            let end = event(Some(record("a", "Open")), end.map(|phase| record("a", phase)));
            assert_eq!(events.on_events(std::slice::from_ref(&end)), [expected]);
            assert_eq!(events.on_events(&[end]), [], "only once");
        }
    }

    #[tokio::test]
    async fn trial_that_has_ended_does_not_begin() {
        let local = TestRegistry::start().await;
        let started = event(None, Some(store(&local, record("a", "Open")).await));
        let ended = event(Some(record("a", "Open")), Some(record("a", "Aborted")));
        let mut events = events(&local);
        assert_eq!(events.on_events(&[started.clone(), ended]), []);
        assert!(events.waiting.is_none(), "both events were in one batch");

        // The store has the end already, but its event has not been read.
        store(&local, record("a", "Confirmed")).await;
        assert_eq!(events.on_events(&[started]), []);
        let start = tokio::time::timeout(Duration::from_millis(50), events.next_start()).await;
        assert!(start.is_err(), "{start:?}");
    }

    #[tokio::test]
    async fn list_ends_a_trial_but_begins_none() {
        let local = TestRegistry::start().await;
        let open = store(&local, record("a", "Open")).await;
        let mut events = events(&local);
        assert_eq!(events.on_list(), []);
        assert!(events.waiting.is_none());
        events.running = Some(("a".to_owned(), open.create_revision));
        assert_eq!(events.on_list(), [], "it is still open");
        store(&local, record("a", "Confirmed")).await;
        assert_eq!(events.on_list(), [TrialChange::Confirmed { name: "a".to_owned() }]);
    }
}
