//! Begins a trial, and ends it by a confirmation or an abort.
//!
//! The start of a trial stores only a Trial object, which contains the tried objects, and the [`OpenTrial`] record. The hosts enforce the
//! tried objects from there. A confirmation writes these objects in the revision that ends the trial. It is refused if one of them has
//! changed since the trial began, so a write that this node accepted before it knew the trial is not lost.

use std::collections::BTreeSet;

use appliance_cluster::records::record_store::{self, Versioned};
use appliance_cluster::records::{OPEN_TRIAL, Other};
use appliance_planner::plan::manifest;
use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_resources::{
    AnyResource, Kind, Message, ResourceKey, Status, Trial, TrialDecision, TrialPhase, TrialStatus,
};
use appliance_storage::{AUTHOR_FIELD_BYTES_MAX, Author, Compare, Key, Op, Revision};

use super::admission::{self, creation_time, new_metadata};
use super::plan::{Purpose, Refused, WritePlan};
use super::transaction::{Action, Change, Effect};
use super::write_request::read_version;
use super::{Outcome, Write, Written, trial_expiry};
use crate::error::ApiError;
use crate::open_trial::{self, OpenTrial};
use crate::options::{Freshness, WriteOptions};

/// Upper limit for the ended trials that stay in the store, where the operator can read them.
const ENDED_KEPT: usize = 20;

/// The size of the ended trials that stay. Each has a copy of its objects.
const ENDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What the [`OpenTrial`] says about hosts.
pub(super) struct TrialHosts {
    pub(super) absent: BTreeSet<String>,
    pub(super) protects: Option<BTreeSet<String>>,
}

impl Write<'_> {
    /// Stores a new trial. `changes` are its objects, which must be acceptable now. `absent` are the hosts that do not answer.
    pub async fn start_trial(
        &self,
        trial: Trial,
        changes: &[Change],
        absent: &BTreeSet<String>,
        options: &WriteOptions,
    ) -> Result<Written, Refused> {
        let trial = opened(trial, &self.author)?;
        let object = ResourceKey::global(Kind::Trial, &trial.metadata.name);
        let key = Key::from(object.path());

        // No condition of the write notices that the PolicyTests ran on an old policy, so catch up first. A dry run always does that.
        if !options.dry_run {
            self.registry.wait_until_fresh(Freshness::Latest).await?;
        }
        let hosts = TrialHosts { absent: absent.clone(), protects: None };
        let plan = || self.plan_start(&trial, changes, &hosts, options);
        Ok(match self.run(Some(&object), options.dry_run, plan).await? {
            Outcome::Unstored { planned, .. } => Written {
                key,
                value: planned.into(),
                revision: Revision::ZERO,
                dry_run: true,
                is_unchanged: false,
            },
            Outcome::Committed { revision, .. } => self.written_at(&key, revision)?,
        })
    }

    /// The plan that stores a trial, and the stored form of the Trial. Refuses the trial if another one is open, or if its objects could
    /// not be written at present. The plan does not write these objects.
    pub(super) fn plan_start(
        &self,
        trial: &Trial,
        changes: &[Change],
        hosts: &TrialHosts,
        options: &WriteOptions,
    ) -> Result<(WritePlan, Vec<u8>), Refused> {
        let (name, reader) = (&trial.metadata.name, self.registry.reader());
        let resource = AnyResource::from(trial.clone());
        let mut plan = WritePlan::default();
        let value = plan.put(reader, &resource, None)?;
        self.refuse_second_trial(name)?;
        if reader.get(&Key::from(resource.key().path()))?.is_some() {
            return Err(Status::already_exists(Kind::Trial, name).into());
        }

        // Plan the objects as if they were written, to check them. Only the conditions of that plan are committed.
        let (tried, effects) = self.plan_changes(changes, options)?;

        // New labels of an endpoint can select other settings for its Node. The hosts must try the settings that they will have after the
        // confirmation, so such Nodes become part of the trial.
        let nodes = tried.nodes_with_other_settings(reader)?;
        if !nodes.is_empty() {
            let (mut trial, mut changes) = (trial.clone(), changes.to_vec());
            for node in nodes.into_iter().map(manifest) {
                trial.spec.put.extend(node.to_value().as_object().cloned());
                changes.push(Change::apply(node));
            }
            AnyResource::from(trial.clone())
                .validate()
                .map_err(|errors| Status::invalid(Kind::Trial, name, &errors))?;
            return self.plan_start(&trial, &changes, hosts, options);
        }

        if let Some(index) = effects.iter().position(|effect| *effect == Effect::Deleting) {
            let key = &changes[index].key;
            let why = "a trial cannot delete an object that has finalizers: remove them first";
            return Err(Refused::Changes(vec![(
                index,
                Status::conflict_because(key.kind, &key.name, why).into(),
            )]));
        }
        if tried.ops.is_empty() {
            let why = "nothing differs from the stored objects, so there is nothing to try";
            return Err(Status::conflict_because(Kind::Trial, name, why).into());
        }

        // The record of the trial has the present revision of each object, which the confirmation compares.
        let revisions = tried.compare.iter().filter_map(|compare| match compare {
            Compare::ModRevision { key, equals } if tried.changed.contains_key(key) => {
                Some((key.as_str()?.to_owned(), equals.0))
            }
            _ => None,
        });
        let open = OpenTrial {
            name: name.clone(),
            started_by: trial.status.started_by.clone(),
            duration_ms: u64::try_from(trial.spec.duration().as_millis()).unwrap_or(u64::MAX),
            objects: revisions.collect_map(),
            absent: hosts.absent.clone(),
            protects: hosts.protects.clone(),
            leaves_nodes: !self.labels_nodes,
            other: Other::new(),
        };

        plan.compare
            .extend(tried.compare.into_iter().chain([Compare::Absent { key: Key::from(OPEN_TRIAL) }]));
        plan.ops.push(record_store::put(Key::from(OPEN_TRIAL), &open)?);
        plan.ops.extend(self.surplus_trials()?.into_iter().map(|key| Op::Delete { key }));
        plan.purpose = Purpose::StartTrial(tried.ops);
        Ok((plan, value))
    }

    /// Refuses the trial `next` while another one is open. A trial whose time is over does not count, because the guard ends it.
    fn refuse_second_trial(&self, next: &str) -> Result<(), ApiError> {
        let Some(open) = open_trial::read(self.registry.reader())? else { return Ok(()) };
        let left = self.registry.trial_clock().time_left(&open);
        if left.is_zero() {
            return Ok(());
        }
        let (OpenTrial { name, started_by, .. }, left) = (&open.value, left.as_secs() + 1);
        let why = format!(
            "trial {name} of {started_by} is open, and ends within {left} s; only one trial can be open at a time, so wait or abort it"
        );
        Err(Status::conflict_because(Kind::Trial, next, &why).into())
    }

    /// The oldest trials, if there are more than [`ENDED_KEPT`] with the next one, or if they exceed [`ENDED_BYTES_MAX`].
    fn surplus_trials(&self) -> Result<Vec<Key>, ApiError> {
        let (_, mut trials) =
            self.registry.reader().list(&Key::from(ResourceKey::prefix(Kind::Trial, None)))?;
        trials.compact_sort_by_key(|trial| std::cmp::Reverse(trial.create_revision));

        // Keep the newest trials that fit, and leave room for the next one.
        let (mut kept, mut bytes) = (0, 0);
        for trial in trials.iter().take(ENDED_KEPT - 1) {
            bytes += trial.value.len();
            if bytes > ENDED_BYTES_MAX {
                break;
            }
            kept += 1;
        }
        Ok(trials.drain(kept..).rev().map(|trial| trial.key).collect())
    }

    /// Ends the open trial by the decision in `next`, its new state. `changes` are the objects that a confirmation writes.
    pub async fn decide_trial(
        mut self,
        mut next: Versioned<Trial>,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        next.value.status.phase = Some(match next.value.spec.decision {
            Some(TrialDecision::Confirm) => TrialPhase::Confirmed,
            _ => TrialPhase::Aborted,
        });
        next.value.status.ended_by.clone_from(&self.author.name);

        if open_trial::read(self.registry.reader())?.is_some_and(|open| open.value.leaves_nodes) {
            self = self.without_nodes();
        }
        self.author = self.with_reason_of_start(self.author.clone())?;

        let object = ResourceKey::global(Kind::Trial, &next.value.metadata.name);
        let plan = || {
            let open =
                open_trial::read(self.registry.reader())?.filter(|open| open.value.name == object.name);
            let open = open.ok_or_else(|| self.registry.already_ended(&object.name))?;
            let mut plan = trial_expiry::ending(&open, next.clone(), self.author.time)?;
            if !changes.is_empty() {
                let confirmed = self.plan_confirmation(&open, changes, options)?;
                plan.compare.extend(confirmed.compare);
                plan.ops.extend(confirmed.ops);
            }
            Ok((plan, ()))
        };

        let dry_run = false;
        let (Outcome::Committed { revision, .. } | Outcome::Unstored { revision, .. }) =
            self.run(Some(&object), dry_run, plan).await.map_err(Refused::into_first)?;
        self.written_at(&next.key, revision)
    }

    /// The writes of a confirmation. Refuses it if the objects, or those that they need, have changed since the beginning.
    fn plan_confirmation(
        &self,
        open: &Versioned<OpenTrial>,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<WritePlan, ApiError> {
        let reader = self.registry.reader();
        for (path, revision) in &open.value.objects {
            let key = Key::from(path);
            if reader.get(&key)?.map_or(0, |record| record.mod_revision.0) != *revision {
                return Err(self.changed_since(open, &key));
            }
        }

        let refusal = match self.plan_changes(changes, options) {
            Ok((plan, _)) => {
                let Some(node) = plan.nodes_with_other_settings(reader)?.pop() else { return Ok(plan) };
                let why = format!(
                    "the new labels of {} select settings that it has not tried: abort the trial, and start it again",
                    node.key()
                );
                return Err(Status::conflict_because(Kind::Trial, &open.value.name, &why).into());
            }
            Err(refused) => refused.into_first(),
        };

        // The objects could be written when the trial began. If one that they need was deleted since, name the user who did that.
        for needed in changes.iter().flat_map(Change::required_objects) {
            let key = Key::from(needed.path());
            if reader.get(&key)?.is_none() && changes.iter().all(|change| change.key != needed) {
                return Err(self.changed_since(open, &key));
            }
        }

        let why = Message::from("the objects cannot be written any more, because others have changed: ")
            .then(refusal.status().text());
        Err(Status::conflict_because(Kind::Trial, &open.value.name, &why).into())
    }

    /// Adds the reason for the trial, and the user who started it, to the author of the decision. The history of the objects shows only the
    /// revision of the decision.
    fn with_reason_of_start(&self, mut author: Author) -> Result<Author, ApiError> {
        let Some(open) = open_trial::read(self.registry.reader())? else { return Ok(author) };
        let Some(start) = self.registry.reader().author(open.revision)? else { return Ok(author) };

        let mut parts = distinct_reasons(&start.reason, &author.reason);
        if start.name != author.name {
            parts.push(format!("trial of {}", start.name));
        }

        let reason = parts.join("; ");
        if reason.len() <= AUTHOR_FIELD_BYTES_MAX {
            author.reason = reason;
        }
        Ok(author)
    }

    /// The error for an object that another client has changed since the beginning of the trial.
    fn changed_since(&self, open: &Versioned<OpenTrial>, key: &Key) -> ApiError {
        let object =
            key.as_str().and_then(ResourceKey::parse).map_or_else(|| key.to_string(), |key| key.to_string());
        let writer = match self.first_change(key, open.revision) {
            Some((revision, author)) => format!("{} in revision {revision}", author.name),
            None => "another client".to_owned(),
        };
        let why = format!(
            "{object} was changed by {writer}, after the trial had begun: abort the trial, and start it again"
        );
        Status::conflict_because(Kind::Trial, &open.value.name, &why).into()
    }

    /// The first change of a key after a revision, with its author.
    fn first_change(&self, key: &Key, after: Revision) -> Option<(Revision, Author)> {
        let reader = self.registry.reader();
        let mut later = (after.0 + 1..=reader.revision().0)
            .filter_map(|revision| Some((Revision(revision), reader.outline(Revision(revision)).ok()??)));
        let (revision, outline) =
            later.find(|(_, outline)| outline.changes.iter().any(|change| change.key == *key))?;
        Some((revision, outline.author))
    }

    /// The result of a write, with the value that the key had at this revision.
    fn written_at(&self, key: &Key, revision: Revision) -> Result<Written, ApiError> {
        read_version(self.registry.reader(), key, revision).map(Written::stored)
    }
}

/// The reasons for the beginning and for the decision of a trial. A decision often repeats the first one, or some of its clauses.
fn distinct_reasons(start: &str, decision: &str) -> Vec<String> {
    let is_repeated = decision.split("; ").all(|clause| start.split("; ").any(|known| known == clause));
    let reasons = [start, if is_repeated { "" } else { decision }];

    reasons.into_iter().filter(|reason| !reason.is_empty()).map(str::to_owned).collect()
}

/// Admits a new Trial, and gives it the status of an open one.
pub(super) fn opened(trial: Trial, author: &Author) -> Result<Trial, ApiError> {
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

#[test]
fn reason_of_a_decision_is_dropped_only_if_it_is_repeated() {
    assert_eq!(distinct_reasons("ticket 12", "ticket 1"), ["ticket 12", "ticket 1"]);
    assert_eq!(distinct_reasons("ticket 12; urgent", "urgent"), ["ticket 12; urgent"]);
    assert_eq!(distinct_reasons("", "urgent"), ["urgent"]);
}
