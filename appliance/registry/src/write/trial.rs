//! Trials in the store: begins and ends them, and refuses writes to their objects meanwhile.
//!
//! A confirmation writes the objects in the revision that ends the trial. It compares the revisions that the objects had when the
//! trial began. So a write that this node accepted before it knew the trial is not lost.

use std::collections::BTreeSet;

use appliance_cluster::records::record_store::{self, Versioned};
use appliance_cluster::records::{OPEN_TRIAL, Other};
use appliance_resources::{
    AnyResource, Kind, ResourceKey, Status, Trial, TrialDecision, TrialPhase, TrialStatus,
};
use appliance_storage::{AUTHOR_FIELD_BYTES_MAX, Author, Compare, Key, Op, Revision};

use super::transaction::{Action, Change, Effect, Plan, Refused};
use crate::error::ApiError;
use crate::open_trial::{self, OpenTrial};
use crate::options::{Freshness, WriteOptions};
use crate::registry::{
    Current, NEWER_REVISION_WAIT, Registry, Written, creation_time, encode, encode_within_limit, new_metadata,
};
use crate::write::admission;
use crate::write::write_request::{WriteRequest, read_version};

/// Ended trials that stay in the store, for the operator.
const ENDED_KEPT: usize = 20;

/// The size of the ended trials that stay. Each has a copy of its objects.
const ENDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Attempts while other clients write the same objects.
const TRIAL_ATTEMPTS: usize = 4;

/// Upper limit for the pause that a client of a blocked write is asked for. `kubectl` repeats a request ten times.
const RETRY_SECONDS_MAX: u64 = 10;

impl Registry {
    /// The name of the open trial, unless its time is over.
    pub fn open_trial_name(&self) -> Result<Option<String>, ApiError> {
        let open = open_trial::read(&self.reader)?;
        Ok(open.filter(|open| !self.trial_clock.time_left(open).is_zero()).map(|open| open.value.name))
    }

    /// Refuses to write the objects of the open trial. If its time is over, the trial is ended first, so that it blocks nothing.
    pub async fn check_open_trial(&self, author: &Author, ops: &[Op]) -> Result<(), ApiError> {
        let Some(trial) = open_trial::read(&self.reader)? else { return Ok(()) };
        let Some(key) = ops.iter().map(Op::key).find(|key| trial.value.changes(key)) else { return Ok(()) };
        let left = self.trial_clock.time_left(&trial);
        if left.is_zero() {
            // This is rare, and must not make the future of each write larger.
            return Box::pin(self.expire_trial(author, &trial)).await;
        }
        let left = left.as_secs() + 1;
        let OpenTrial { name, started_by, .. } = &trial.value;
        let why = format!(
            "it is part of trial {name} of {started_by}, which ends within {left} s; to write it at once, abort the trial"
        );
        let seconds = u32::try_from(left.min(RETRY_SECONDS_MAX)).unwrap_or(1);
        match key.as_str().and_then(ResourceKey::parse) {
            Some(key) => Err(Status::too_many_requests(key.kind, &key.name, &why, seconds).into()),
            None => Ok(()),
        }
    }

    /// Stores a new trial. `changes` are its objects, which must be acceptable now. `absent` are the hosts that do not answer.
    pub async fn start_trial(
        &self,
        author: Author,
        trial: Trial,
        changes: &[Change],
        absent: &BTreeSet<String>,
        options: &WriteOptions,
    ) -> Result<Written, Refused> {
        let trial = opened(trial, &author)?;
        let resource = AnyResource::from(trial.clone());
        let key = Key::from(resource.key().path());
        let mut write = self.write_request(author.clone(), &key);
        for _ in 0..TRIAL_ATTEMPTS {
            self.wait_until_fresh(Freshness::Latest).await?;
            let plan = match self.plan_start(&author, &resource, changes, options).await {
                Ok(plan) => plan,
                Err(Refused::Whole(error)) if error.is_temporary() => return Err(error.into()),
                // A repeated request can be refused because of its own first effect.
                Err(refused) if !options.dry_run => match write.earlier_result().await? {
                    Some((revision, _)) => return Ok(self.written_at(&key, revision)?),
                    None => return Err(refused),
                },
                Err(refused) => return Err(refused),
            };
            let value = encode_within_limit(&resource)?;
            if options.dry_run {
                return Ok(Written { key, value: value.into(), revision: Revision::ZERO, dry_run: true });
            }
            write.use_change_cause(&[Op::Put { key: key.clone(), value: value.clone() }]);
            let (compare, ops) = self.first_revision(&trial, value, changes, absent, plan)?;
            if let Some(revision) = self.bulk(&mut write, compare, ops).await? {
                return Ok(self.written_at(&key, revision)?);
            }
        }
        Err(ApiError::from(Status::conflict(Kind::Trial, &trial.metadata.name)).into())
    }

    /// Checks that there is no other trial, and that the objects could be written now.
    async fn plan_start(
        &self,
        author: &Author,
        trial: &AnyResource,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<Plan, Refused> {
        self.check_requirements(trial, &[])?;
        let name = &trial.meta().name;
        self.end_earlier_trial(author, name, options.dry_run).await?;
        if self.reader.get(&Key::from(trial.key().path())).map_err(ApiError::from)?.is_some() {
            return Err(ApiError::from(Status::already_exists(Kind::Trial, name)).into());
        }
        let plan = self.plan(changes, author, &options.manager)?;
        if let Some(index) = plan.effects.iter().position(|effect| *effect == Effect::Deleting) {
            let key = &changes[index].key;
            let why = "a trial cannot delete an object that has finalizers: remove them first";
            return Err(Refused::Changes(vec![(
                index,
                Status::conflict_because(key.kind, &key.name, why).into(),
            )]));
        }
        if plan.ops.is_empty() {
            let why = "nothing differs from the stored objects, so there is nothing to try";
            return Err(ApiError::from(Status::conflict_because(Kind::Trial, name, why)).into());
        }
        self.test_unstored(&plan.ops).await?;
        Ok(plan)
    }

    /// Refuses a second trial. If the time of the first one is over, it is ended.
    async fn end_earlier_trial(&self, author: &Author, next: &str, dry_run: bool) -> Result<(), ApiError> {
        let Some(open) = open_trial::read(&self.reader)? else { return Ok(()) };
        let left = self.trial_clock.time_left(&open);
        match left.is_zero() {
            true if dry_run => return Ok(()),
            true => return self.expire_trial(author, &open).await,
            false => {}
        }
        let (OpenTrial { name, started_by, .. }, left) = (&open.value, left.as_secs() + 1);
        let why = format!(
            "trial {name} of {started_by} is open, and ends within {left} s; only one trial can be open at a time, so wait or abort it"
        );
        Err(Status::conflict_because(Kind::Trial, next, &why).into())
    }

    /// The conditions and operations that begin a trial. The objects of the plan are not written.
    fn first_revision(
        &self,
        trial: &Trial,
        value: Vec<u8>,
        changes: &[Change],
        absent: &BTreeSet<String>,
        plan: Plan,
    ) -> Result<(Vec<Compare>, Vec<Op>), ApiError> {
        let changed: BTreeSet<String> = changes.iter().map(|change| change.key.path()).collect();
        let revisions = plan.compare.iter().filter_map(|compare| match compare {
            Compare::ModRevision { key, equals } => Some((key.as_str()?.to_owned(), equals.0)),
            _ => None,
        });
        let open = OpenTrial {
            name: trial.metadata.name.clone(),
            started_by: trial.status.started_by.clone(),
            duration_ms: u64::try_from(trial.spec.duration().as_millis()).unwrap_or(u64::MAX),
            objects: revisions.filter(|(key, _)| changed.contains(key)).collect(),
            absent: absent.clone(),
            other: Other::new(),
        };
        let (key, record) = (open.object(), Key::from(OPEN_TRIAL));
        let mut compare = plan.compare;
        compare.extend([Compare::Absent { key: record.clone() }, Compare::Absent { key: key.clone() }]);
        let mut ops = vec![Op::Put { key, value }, record_store::put(record, &open)?];
        ops.extend(self.surplus_trials()?.into_iter().map(|key| Op::Delete { key }));
        Ok((compare, ops))
    }

    /// The oldest trials, if there are more than [`ENDED_KEPT`] with the next one, or if they exceed [`ENDED_BYTES_MAX`].
    fn surplus_trials(&self) -> Result<Vec<Key>, ApiError> {
        let (_, mut trials) = self.reader.list(&Key::from(ResourceKey::prefix(Kind::Trial, None)))?;
        trials.sort_by_key(|trial| std::cmp::Reverse(trial.create_revision));
        let mut bytes = 0;
        let kept = trials.iter().take(ENDED_KEPT - 1).take_while(|trial| {
            bytes += trial.value.len();
            bytes <= ENDED_BYTES_MAX
        });
        let kept = kept.count();
        Ok(trials.drain(kept..).rev().map(|trial| trial.key).collect())
    }

    /// Ends the open trial by the decision in `next`, its new state. `changes` are the objects that a confirmation writes.
    pub async fn decide_trial(
        &self,
        author: Author,
        mut next: Versioned<Trial>,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        let (name, key) = (next.value.metadata.name.clone(), next.key.clone());
        next.value.status.phase = Some(match next.value.spec.decision {
            Some(TrialDecision::Confirm) => TrialPhase::Confirmed,
            _ => TrialPhase::Aborted,
        });
        next.value.status.ended_by.clone_from(&author.name);
        let author = self.with_reason_of_start(author)?;
        let mut write = self.write_request(author.clone(), &key);
        for _ in 0..TRIAL_ATTEMPTS {
            let Some(open) = open_trial::read(&self.reader)?.filter(|open| open.value.name == name) else {
                return match write.earlier_result().await? {
                    Some((revision, _)) => self.written_at(&key, revision),
                    None => Err(self.already_ended(&name)),
                };
            };
            let plan = match changes {
                [] => Plan::default(),
                changes => self.plan_confirmation(&author, &open, changes, options).await?,
            };
            if let Some(revision) = self.end_trial(&mut write, &open, next.clone(), plan).await? {
                return self.written_at(&key, revision);
            }
            self.wait_until_fresh(Freshness::Latest).await?;
        }
        Err(Status::conflict(Kind::Trial, &name).into())
    }

    /// Adds the reason and the user of the beginning of the trial, because the history of its objects has only the decision.
    fn with_reason_of_start(&self, mut author: Author) -> Result<Author, ApiError> {
        let Some(open) = open_trial::read(&self.reader)? else { return Ok(author) };
        let Some(start) = self.reader.author(open.revision)? else { return Ok(author) };
        let own = Some(author.reason.clone()).filter(|reason| !start.reason.contains(reason));
        let other_user = (start.name != author.name).then(|| format!("trial of {}", start.name));
        let parts =
            [Some(start.reason), own, other_user].into_iter().flatten().filter(|part| !part.is_empty());
        let reason = parts.collect::<Vec<_>>().join("; ");
        if reason.len() <= AUTHOR_FIELD_BYTES_MAX {
            author.reason = reason;
        }
        Ok(author)
    }

    /// Marks a trial as expired. If another client has ended it meanwhile, nothing changes.
    pub async fn expire_trial(&self, author: &Author, open: &Versioned<OpenTrial>) -> Result<(), ApiError> {
        let author = Author { request: None, ..author.clone() };
        let current = self.current(&ResourceKey::global(Kind::Trial, &open.value.name));
        let mut write = self.write_request(author, &open.key);
        let Ok(Current { resource: AnyResource::Trial(mut trial), record }) = current else {
            // Without its object, the trial cannot be shown. It must still not block other clients.
            self.bulk(&mut write, vec![open.unchanged()], vec![Op::Delete { key: open.key.clone() }]).await?;
            return Ok(());
        };
        trial.status.phase = Some(TrialPhase::Expired);
        trial.status.reason = "there was no decision in time".to_owned();
        let trial = Versioned { value: trial, key: record.key, revision: record.mod_revision };
        self.end_trial(&mut write, open, trial, Plan::default()).await.map(drop)
    }

    /// Writes the last state of a trial together with a plan, in one revision. `None`: a condition was not met.
    async fn end_trial(
        &self,
        write: &mut WriteRequest<'_>,
        open: &Versioned<OpenTrial>,
        mut trial: Versioned<Trial>,
        plan: Plan,
    ) -> Result<Option<Revision>, ApiError> {
        let mut compare = plan.compare;
        compare.extend([open.unchanged(), trial.unchanged()]);
        trial.value.status.ended_at = creation_time(write.author().time);
        let put = Op::Put { key: trial.key, value: encode(&trial.value.into())? };
        let mut ops = vec![put, Op::Delete { key: open.key.clone() }];
        ops.extend(plan.ops);
        self.bulk(write, compare, ops).await
    }

    /// Calculates the writes of a confirmation. Refuses it if the objects, or those that they need, have changed since the beginning.
    async fn plan_confirmation(
        &self,
        author: &Author,
        open: &Versioned<OpenTrial>,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<Plan, ApiError> {
        for (path, revision) in &open.value.objects {
            let key = Key::from(path);
            if self.reader.get(&key)?.map_or(0, |record| record.mod_revision.0) != *revision {
                return Err(self.changed_since(open, &key).await);
            }
        }
        let refused = match self.plan(changes, author, &options.manager) {
            Ok(plan) => return Ok(plan),
            Err(refused) => refused,
        };
        for key in changes.iter().flat_map(Change::required_objects) {
            let key = Key::from(key.path());
            if self.reader.get(&key)?.is_none()
                && !changes.iter().any(|change| Key::from(change.key.path()) == key)
            {
                return Err(self.changed_since(open, &key).await);
            }
        }
        let why = match &refused {
            Refused::Whole(error) => error.to_string(),
            Refused::Changes(errors) => {
                errors.first().map_or_else(String::new, |(_, error)| error.to_string())
            }
        };
        let why = format!("the objects cannot be written any more, because others have changed: {why}");
        Err(Status::conflict_because(Kind::Trial, &open.value.name, &why).into())
    }

    /// The error for an object that another client has changed since the beginning of the trial.
    async fn changed_since(&self, open: &Versioned<OpenTrial>, key: &Key) -> ApiError {
        let object =
            key.as_str().and_then(ResourceKey::parse).map_or_else(|| key.to_string(), |key| key.to_string());
        let writer = match self.first_change(key, open.revision).await {
            Some((revision, author)) => format!("{} in revision {revision}", author.name),
            None => "another client".to_owned(),
        };
        let why = format!(
            "{object} was changed by {writer}, after the trial had begun: abort the trial, and start it again"
        );
        Status::conflict_because(Kind::Trial, &open.value.name, &why).into()
    }

    /// The first change of a key after a revision, with its author.
    async fn first_change(&self, key: &Key, after: Revision) -> Option<(Revision, Author)> {
        let mut history = self.reader.watch(key, after).ok()?;
        // The watch also returns events of other keys that begin with `key`.
        while let Ok(Ok(events)) = tokio::time::timeout(NEWER_REVISION_WAIT, history.next()).await {
            if let Some(event) = events.iter().find(|event| event.key == *key) {
                return Some((event.revision, self.reader.author(event.revision).ok()??));
            }
        }
        None
    }

    /// The error for a decision about a trial that is not open.
    pub fn already_ended(&self, name: &str) -> ApiError {
        let ended = self.current(&ResourceKey::global(Kind::Trial, name)).ok().and_then(|current| {
            match current.resource {
                AnyResource::Trial(trial) => trial.status.phase,
                _ => None,
            }
        });
        let phase = ended.map_or_else(|| "deleted".to_owned(), |phase| format!("{phase:?}"));
        let why = format!("the trial has ended ({phase}); to try the change again, create a new trial");
        Status::conflict_because(Kind::Trial, name, &why).into()
    }

    /// The result of a write, with the value that the key had at this revision.
    fn written_at(&self, key: &Key, revision: Revision) -> Result<Written, ApiError> {
        read_version(&self.reader, key, revision).map(Written::stored)
    }
}

/// The first state of a trial.
fn opened(trial: Trial, author: &Author) -> Result<Trial, ApiError> {
    let AnyResource::Trial(mut trial) = admission::create(trial.into(), &new_metadata(author.time))? else {
        return Err(Status::internal("a trial became another kind").into());
    };
    trial.status = TrialStatus {
        phase: Some(TrialPhase::Open),
        started_by: author.name.clone(),
        started_at: creation_time(author.time),
        ..TrialStatus::default()
    };
    Ok(trial)
}

impl Change {
    /// The objects without which this change is not possible.
    fn required_objects(&self) -> Vec<ResourceKey> {
        match &self.action {
            Action::Write { object, .. } => admission::required_objects(&object.resource),
            Action::Delete(_) => Vec::new(),
        }
    }
}
