//! Reads and writes resources in the replicated store. All other code writes them through the [`Registry`].
//!
//! A write usually takes one Raft round. Its conditions (the object's revision, the tier of a policy) are checked
//! against the state of this node, which may be old. The transaction compares them again, so an old state only causes a
//! retry.
//!
//! If the state of this node leads to an error, or to the result that nothing changes, no transaction follows. So the
//! node first waits until its state is up to date, and checks again.

use std::sync::Arc;
use std::time::Duration;

use appliance_cluster::faults;
use appliance_cluster::records::feature_level;
use appliance_consensus::Raft;
use appliance_resources::{AnyResource, Kind, ResourceKey, Status, Unknown};
use appliance_storage::{Author, Compare, Key, Op, Reader, Record, Reply, Revision};
use time::OffsetDateTime;
use time::macros::format_description;

use crate::error::{ApiError, expired, too_new, unavailable};
use crate::history::History;
use crate::open_trial::TrialClock;
use crate::options::Freshness;
use crate::policy_cache::cache::PolicyCache;
use crate::policy_cache::prepared::Prepared;
use crate::policy_cache::set_budget::SetBudget;
use crate::policy_cache::test_runs::TestRuns;
use crate::write::admission::{self, NewMetadata};
use crate::write::finalizers;
use crate::write::proposal::{Proposal, check_object_size};
use crate::write::test_check::TestCheck;
use crate::write::write_request::{Txn, WriteRequest};

/// The state that each attempt to change an object starts from. The first one uses the state of this node, which may be
/// old: if it finds an error or nothing to change, the next attempt decides.
pub(crate) const ATTEMPTS: [Freshness; 5] =
    [Freshness::Any, Freshness::Latest, Freshness::Latest, Freshness::Latest, Freshness::Latest];

/// Time limit for a read that waits for a revision that this node has not applied yet. Kubernetes has the same limit.
pub(crate) const NEWER_REVISION_WAIT: Duration = Duration::from_secs(3);

/// Access to the resources, for the API and for the node itself. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    raft: Raft,
    pub(crate) reader: Reader,
    /// It reads the reports of the nodes, which are only on the leader and always current.
    has_reports: bool,
    history: History,
    pub(crate) trial_clock: TrialClock,
    policy: PolicyCache,
    pub(crate) test_runs: TestRuns,
    pub(crate) set_budget: SetBudget,
    /// Held during each tested write, because only one of two concurrent ones could succeed.
    pub(crate) tested_writes: Arc<tokio::sync::Mutex<()>>,
    /// `None` for the writes of the node itself, which need neither the tests nor a trial.
    pub(crate) test_check: Option<TestCheck>,
}

/// An object and its record.
#[derive(Clone, Debug)]
pub struct Current {
    pub resource: AnyResource,
    pub record: Record,
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    pub key: Key,
    /// The stored object, or with a dry run the object that would be stored.
    pub value: Arc<[u8]>,
    /// Its revision. Zero if a dry run would have created it.
    pub revision: Revision,
    pub dry_run: bool,
}

impl Current {
    pub(crate) fn of(kind: Kind, record: Record) -> Result<Current, ApiError> {
        let unreadable = |why: String| Status::internal(format!("cannot read the stored {kind}: {why}"));
        let value = serde_json::from_slice(&record.value).map_err(|error| unreadable(error.to_string()))?;
        let resource =
            AnyResource::from_value(value, Unknown::Keep).map_err(|error| unreadable(error.to_string()))?;
        Ok(Current { resource, record })
    }
}

impl Registry {
    pub fn new(raft: Raft, reader: Reader) -> Registry {
        Registry {
            raft,
            history: History::new(reader.clone()),
            reader,
            has_reports: false,
            trial_clock: TrialClock::default(),
            policy: PolicyCache::default(),
            test_runs: TestRuns::default(),
            set_budget: SetBudget::default(),
            tested_writes: Arc::default(),
            test_check: None,
        }
    }

    /// A registry for the writes of a client, which must pass the PolicyTests and may need a trial.
    pub fn for_client(&self, check: &TestCheck) -> Registry {
        Registry { test_check: Some(check.clone()), ..self.clone() }
    }

    pub(crate) fn is_for_client(&self) -> bool {
        self.test_check.is_some()
    }

    /// The policy in the state of this node, prepared for the evaluator.
    pub async fn policy(&self) -> Result<Arc<Prepared>, ApiError> {
        self.policy.current(&self.reader).await
    }

    /// The task that keeps this policy prepared.
    pub async fn prepare_for_writes(self) {
        self.policy.prepare_for_writes(self.raft, self.reader).await;
    }

    /// A registry for the `NodeReport` objects that this leader has received.
    pub fn of_reports(&self, reports: Reader) -> Registry {
        Registry { reader: reports, has_reports: true, ..self.clone() }
    }

    /// The state of this node.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Reads one object of this node's state.
    pub fn current(&self, key: &ResourceKey) -> Result<Current, ApiError> {
        let record = self.reader.get(&Key::from(key.path()))?;
        Current::of(key.kind, record.ok_or_else(|| Status::not_found(key.kind, &key.name))?)
    }

    /// The past of the replicated store.
    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The age of the open trial, as this node has measured it.
    pub fn trial_clock(&self) -> &TrialClock {
        &self.trial_clock
    }

    /// Waits until the state of this node is recent enough.
    pub async fn wait_until_fresh(&self, freshness: Freshness) -> Result<(), ApiError> {
        match freshness {
            // A revision that does not exist here is that of another leader.
            Freshness::NotOlderThan(revision) | Freshness::Exact(revision)
                if self.has_reports && revision > self.reader.revision().0 =>
            {
                Err(expired(revision, self.reader.revision().0).into())
            }
            _ if self.has_reports => Ok(()),
            Freshness::Any => Ok(()),
            Freshness::Latest if faults::stale_read() => Ok(()),
            Freshness::Latest => self.catch_up().await,
            Freshness::NotOlderThan(revision) | Freshness::Exact(revision) => {
                self.wait_revision(Revision(revision)).await
            }
        }
    }

    /// Whether this node has not applied the revision yet.
    pub fn is_future(&self, revision: u64) -> bool {
        !self.has_reports && self.reader.revision().0 < revision
    }

    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        let index = self.raft.read_index().await?;
        Ok(self.reader.wait_applied(index).await.map_err(unavailable)?)
    }

    pub(crate) async fn wait_revision(&self, revision: Revision) -> Result<(), ApiError> {
        if self.reader.revision() >= revision {
            return Ok(());
        }
        // The leader may already have the revision. If no member has it, the wait ends with the time limit.
        let arrives = async {
            let mut changes = self.reader.watch(&Key::all(), self.reader.revision()).ok()?;
            while self.reader.revision() < revision {
                changes.next().await.ok()?;
            }
            Some(())
        };
        // If this node receives a snapshot, the watch ends early. The snapshot may contain the revision.
        let _ = tokio::time::timeout(NEWER_REVISION_WAIT, arrives).await;
        match self.reader.revision() {
            now if now >= revision => Ok(()),
            now => Err(too_new(revision.0, now.0).into()),
        }
    }

    pub async fn get(&self, key: &ResourceKey, freshness: Freshness) -> Result<Option<Record>, ApiError> {
        self.wait_until_fresh(freshness).await?;
        Ok(self.reader.get(&Key::from(key.path()))?)
    }

    /// Reads and decodes one object with its `resourceVersion`, for the node itself.
    pub async fn find(&self, key: &ResourceKey) -> Result<Option<AnyResource>, ApiError> {
        let Some(record) = self.get(key, Freshness::Latest).await? else { return Ok(None) };
        let version = record.mod_revision.to_string();
        let mut resource = Current::of(key.kind, record)?.resource;
        resource.meta_mut().resource_version = Some(version);
        Ok(Some(resource))
    }

    /// Stores a new object. Refuses it if the name exists.
    pub async fn create(
        &self,
        author: Author,
        resource: AnyResource,
        dry_run: bool,
    ) -> Result<Written, ApiError> {
        let resource = admission::create(resource, &new_metadata(author.time))?;
        let (kind, name) = (resource.kind(), resource.meta().name.clone());
        let required = admission::required_objects(&resource);
        let key = Key::from(resource.key().path());
        let value = encode_within_limit(&resource)?;
        if dry_run {
            self.wait_until_fresh(Freshness::Latest).await?;
            self.check_requirements(&resource, &required)?;
            if let Some(record) = self.reader.get(&key)? {
                return Err(already_exists(kind, &name, &record).into());
            }
            self.test_unstored(&[Op::Put { key: key.clone(), value: value.clone() }]).await?;
            return Ok(Written { key, value: value.into(), revision: Revision::ZERO, dry_run: true });
        }
        let mut write = self.write_request(author, &key);
        if let Err(error) = self.check_requirements(&resource, &required) {
            // The required object may exist, although this node has not applied its creation yet.
            self.wait_until_fresh(Freshness::Latest).await?;
            if self.check_requirements(&resource, &required).is_err() {
                return self.earlier_result_or(&mut write, error).await;
            }
        }
        let mut compare = vec![Compare::Absent { key: key.clone() }];
        compare.extend(all_exist(&required));
        let otherwise = vec![Op::Get { key: key.clone() }];
        match self.txn(&mut write, compare, vec![Op::Put { key, value }], otherwise).await? {
            Txn::Done(replies) => Written::of(replies),
            Txn::Failed(replies) => {
                let error = match replies.first() {
                    Some(Reply::Get { record: Some(record) }) => already_exists(kind, &name, record).into(),
                    // The name is free, so a required object was deleted.
                    _ => required.first().map_or_else(
                        || Status::conflict(kind, &name).into(),
                        |required| admission::missing_object(&resource, required),
                    ),
                };
                self.earlier_result_or(&mut write, error).await
            }
        }
    }

    /// Refuses a resource that some members cannot enforce, or that needs an object that does not exist on this node.
    pub(crate) fn check_requirements(
        &self,
        resource: &AnyResource,
        required: &[ResourceKey],
    ) -> Result<(), ApiError> {
        if let Some(why) = feature_level::missing_level(&self.reader, resource)? {
            return Err(Status::forbidden(resource.kind(), &resource.meta().name, &why).into());
        }
        for key in required {
            if self.reader.get(&Key::from(key.path()))?.is_none() {
                return Err(admission::missing_object(resource, key));
            }
        }
        Ok(())
    }

    pub(crate) fn write_request(&self, author: Author, key: &Key) -> WriteRequest<'_> {
        WriteRequest::new(&self.raft, &self.reader, author, key)
    }

    pub(crate) async fn txn(
        &self,
        write: &mut WriteRequest<'_>,
        compare: Vec<Compare>,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    ) -> Result<Txn, ApiError> {
        if let Some(replies) = faults::lost_write(&then, self.reader.revision()) {
            return Ok(Txn::Done(replies));
        }
        self.check_required_trial_of_ops(write.author(), &then)?;
        self.check_open_trial(write.author(), &then).await?;
        write.use_change_cause(&then);
        Ok(match self.propose_tested(write, Proposal { compare, then, otherwise: Some(otherwise) }).await? {
            Ok((_, replies)) => Txn::Done(replies),
            Err(replies) => Txn::Failed(replies),
        })
    }

    /// Does many operations if every compare holds. Returns their revision, or `None` if a compare failed.
    pub(crate) async fn bulk(
        &self,
        write: &mut WriteRequest<'_>,
        compare: Vec<Compare>,
        then: Vec<Op>,
    ) -> Result<Option<Revision>, ApiError> {
        let proposed = self.propose_tested(write, Proposal { compare, then, otherwise: None }).await?;
        Ok(proposed.ok().map(|(revision, _)| revision))
    }

    /// Returns `error`, unless an earlier attempt of the same request has made the change. Then returns its result.
    pub(crate) async fn earlier_result_or(
        &self,
        write: &mut WriteRequest<'_>,
        error: ApiError,
    ) -> Result<Written, ApiError> {
        match write.earlier().await? {
            Some(replies) => Written::of(replies),
            None => Err(error),
        }
    }
}

impl Written {
    /// The result of a transaction. A repeated update finds a deletion if the first one has removed the last finalizer.
    pub(crate) fn of(replies: Vec<Reply>) -> Result<Written, ApiError> {
        let record = replies.into_iter().next().and_then(|mut reply| reply.record_mut().cloned());
        let unexpected = || Status::internal("the store returned an unexpected reply to a write");
        Ok(Written::stored(record.ok_or_else(unexpected)?))
    }

    pub(crate) fn stored(record: Record) -> Written {
        let Record { key, value, mod_revision: revision, .. } = record;
        Written { key, value, revision, dry_run: false }
    }
}

/// The deleted object: the first reply of the transaction that deleted it, or that read it.
pub(crate) fn deleted_object(replies: Vec<Reply>) -> Option<Record> {
    match replies.into_iter().next() {
        Some(Reply::Delete { before: record } | Reply::Get { record }) => record,
        _ => None,
    }
}

/// The error for a name that another object has. Its deletion may have begun.
pub(crate) fn already_exists(kind: Kind, name: &str, record: &Record) -> Status {
    let mut status = Status::already_exists(kind, name);
    if finalizers::is_being_deleted(record) {
        status.message.insert_str(0, "object is being deleted: ");
    }
    status
}

/// Compares that fail if a required object does not exist.
pub(crate) fn all_exist(required: &[ResourceKey]) -> impl Iterator<Item = Compare> {
    required.iter().map(|key| Compare::Exists { key: Key::from(key.path()) })
}

/// The stored form: JSON without `resourceVersion`.
pub(crate) fn encode(resource: &AnyResource) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(resource).map_err(|error| Status::internal(error).into())
}

/// The stored form of an object that a client has changed.
pub(crate) fn encode_within_limit(resource: &AnyResource) -> Result<Vec<u8>, ApiError> {
    let value = encode(resource)?;
    check_object_size(resource, value.len())?;
    Ok(value)
}

/// The metadata of a new object, created at `millis`.
pub(crate) fn new_metadata(millis: u64) -> NewMetadata {
    NewMetadata { uid: uuid::Uuid::new_v4().to_string(), time: creation_time(millis) }
}

/// The time of a write as Kubernetes writes it, in whole seconds.
pub fn creation_time(millis: u64) -> String {
    const SECONDS: &[time::format_description::FormatItem<'_>] =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]Z");
    let seconds = i64::try_from(millis / 1_000).unwrap_or(0);
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    // Formatting cannot fail: every date has these parts.
    time.format(SECONDS).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creation_time_is_in_whole_seconds() {
        let new_metadata = new_metadata(1_767_225_600_999);
        assert_eq!(new_metadata.time, "2026-01-01T00:00:00Z");
        assert_eq!(new_metadata.uid.len(), 36);
    }
}
