//! Runs a command such as `allow` through the write pipeline.
//!
//! The planner turns the command into an [`ObjectPlan`], the objects that must change. This file turns that into a [`WritePlan`], the
//! operations for the store, with the condition that each object which the planner has read is unchanged. If that condition fails, the
//! pipeline plans again.

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::records::OPEN_TRIAL;
use appliance_planner::facts::Facts;
use appliance_planner::plan::{ObjectPlan, Operation};
use appliance_planner::request::Request;
use appliance_resources::kinds::trial::Named;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{Kind, Message, ObjectMeta, Reason, ResourceKey, Trial, TrialDeletion, Writers};
use appliance_storage::{Compare, Key, Op, Revision};

use super::plan::{Purpose, Refused, WritePlan};
use super::transaction::{Action, Change};
use super::trial::TrialHosts;
use super::{Outcome, Write, trial, trial_expiry};
use crate::error::ApiError;
use crate::options::{DeleteOptions, WriteOptions};
use crate::parallel::off_runtime;
use crate::planner_source::StoreSource;
use crate::{expired_protection, open_trial};

/// Upper limit for the refused objects that an error names.
const REFUSED_OBJECTS_MAX: usize = 100;

/// How often a refused command is planned again because of concurrent writes.
const RETRIES_MAX: usize = 2;

pub struct Command<'a> {
    pub request: &'a Request,
    pub facts: &'a Facts,
    /// With a trial, the changes are tried instead of stored.
    pub trial: Option<&'a NewTrial>,
    /// Checks that the client may make a change itself, so that no command gives a role more rights.
    pub authorise: &'a (dyn Fn(&Change) -> Result<(), ApiError> + Sync),
}

/// A trial without its objects.
pub struct NewTrial {
    pub name: String,
    pub duration: String,
    pub named: Named,
    /// The hosts that do not answer.
    pub absent: BTreeSet<String>,
}

/// The result of a command.
pub struct Done {
    /// `None` if an earlier request with the same id has made the change.
    pub plan: Option<ObjectPlan>,
    /// The revision of the change, or else the one that was read.
    pub revision: Revision,
    /// The changes of a dry run or a trial.
    pub unstored: Vec<Op>,
}

impl Write<'_> {
    pub async fn command(&self, command: &Command<'_>, options: &WriteOptions) -> Result<Done, ApiError> {
        // If the time of the open trial is over, end it first. That records its expired protections, which these commands must see.
        if let Some(open) = open_trial::read(self.registry.reader())?
            && self.registry.trial_clock().time_left(&open).is_zero()
            && matches!(command.request, Request::Protect(_) | Request::Unprotect(_) | Request::Sync(_))
            && !options.dry_run
        {
            trial_expiry::expire(self.registry, &self.author, &open).await?;
        }

        // A trial does not store the operations that it tries, so each attempt notes them here for the result.
        let mut unstored = Vec::new();
        let plan = || {
            let (plan, object_plan) = off_runtime(|| self.plan_with_retries(command, options))?;
            unstored = match &plan.purpose {
                Purpose::StartTrial(tried) => tried.clone(),
                _ => Vec::new(),
            };
            Ok((plan, object_plan))
        };

        let outcome = self.run(None, options.dry_run, plan).await;
        Ok(match outcome.map_err(|refused| with_line(refused.into_first(), command.request))? {
            Outcome::Unstored { planned: object_plan, ops, revision } => {
                unstored.extend(ops);
                Done { plan: Some(object_plan), revision, unstored }
            }
            Outcome::Committed { planned: object_plan, revision, .. } => {
                Done { plan: object_plan, revision, unstored }
            }
        })
    }

    /// Plans a command, and plans it again if it was refused while another write arrived. Such a refusal may come from a mix of two states,
    /// and unlike a write, it has no condition that the store could check.
    fn plan_with_retries(
        &self,
        command: &Command<'_>,
        options: &WriteOptions,
    ) -> Result<(WritePlan, ObjectPlan), ApiError> {
        for _ in 0..RETRIES_MAX {
            let before = self.registry.reader().revision();
            let result = self.plan_command(command, options);
            if result.is_ok() || self.registry.reader().revision() == before {
                return result;
            }
        }
        self.plan_command(command, options)
    }

    fn plan_command(
        &self,
        command: &Command<'_>,
        options: &WriteOptions,
    ) -> Result<(WritePlan, ObjectPlan), ApiError> {
        let source = StoreSource::new(self.registry)?;
        let object_plan = command.request.plan(&source, command.facts)?;
        let changes = changes(&object_plan);

        // Check the changes that need an administrator first, so that a refusal names the highest role that the command needs.
        let of_administrators =
            changes.iter().filter(|change| change.key.kind.info().writers != Writers::Operators);
        of_administrators.chain(&changes).try_for_each(command.authorise)?;

        // Plan the start of a trial if the command has one and changes something, or else a direct write.
        let plan = match command.trial {
            Some(new) if !changes.is_empty() => {
                let trial = trial::opened(new.with(&changes), &self.author)?;
                let protects = protected_hosts(command.facts, &object_plan).cloned().collect();
                let hosts = TrialHosts { absent: new.absent.clone(), protects: Some(protects) };
                self.plan_start(&trial, &changes, &hosts, options).map(|(plan, _)| plan)
            }
            _ => self.plan_changes(&changes, options).map(|(plan, _)| plan),
        };
        let mut plan = plan.map_err(|refused| describe(refused, &changes))?;

        // A download that has passed its checks needs no trial. One that a user has accepted in spite of them is an ordinary change.
        let is_checked_download = matches!(command.request, Request::Refresh(list) if !list.is_accepted);
        if command.trial.is_none() && is_checked_download {
            plan.purpose = Purpose::Refresh;
        }

        add_conditions(&mut plan, &object_plan, &source);
        self.forget_expired_trials(command, &object_plan, &mut plan);
        Ok((plan, object_plan))
    }

    /// Deletes the record of an expired `protect` trial for each host that the command decides about. `status` names that trial until the
    /// next such decision, even one that changes no object.
    fn forget_expired_trials(&self, command: &Command<'_>, object_plan: &ObjectPlan, plan: &mut WritePlan) {
        let hosts: Vec<&String> = match command.request {
            Request::Unprotect(hosts) => hosts.iter().collect(),
            _ => protected_hosts(command.facts, object_plan).collect(),
        };
        for host in hosts {
            let key = expired_protection::key(host);
            if self.registry.reader().contains(&key)
                && (command.authorise)(&deletion(endpoint_key(host))).is_ok()
            {
                plan.ops.push(Op::Delete { key });
            }
        }
    }
}

/// The members whose endpoints a `protect` or a `sync` writes or confirms.
fn protected_hosts<'a>(facts: &'a Facts, object_plan: &'a ObjectPlan) -> impl Iterator<Item = &'a String> {
    facts.hosts.keys().filter(|host| {
        matches!(object_plan.operation(&endpoint_key(host)), Some(Operation::Put(_) | Operation::Keep(_)))
    })
}

/// Adds the line of a rules file to a refusal. A guard names the network set that it refuses, but the author of the file knows only its
/// lines.
fn with_line(error: ApiError, request: &Request) -> ApiError {
    let Request::Sync(file) = request else { return error };
    let status = error.status();
    let Some(line) = status.details.as_ref().and_then(|details| file.line_of_set(&details.name)) else {
        return error;
    };

    status.clone().with_message(status.why()).on_line(line).into()
}

impl NewTrial {
    /// The Trial object that tries these changes.
    fn with(&self, changes: &[Change]) -> Trial {
        let mut trial = Trial { metadata: ObjectMeta::named(&self.name), ..Trial::default() };
        trial.spec.duration.clone_from(&self.duration);
        self.named.annotate(&mut trial.metadata);

        for Change { key, action } in changes {
            let ResourceKey { kind, namespace, name } = key.clone();
            match action {
                Action::Write { object, .. } => {
                    trial.spec.put.extend(object.resource.to_value().as_object().cloned())
                }
                Action::Delete(_) => {
                    trial.spec.delete.push(TrialDeletion { kind: kind.name().to_owned(), namespace, name })
                }
            }
        }
        trial
    }
}

/// The writes and deletions of the planner, as the changes of a transaction.
pub(super) fn changes(object_plan: &ObjectPlan) -> Vec<Change> {
    let mut changes = Vec::new();
    for step in object_plan.steps() {
        match &step.operation {
            Operation::Put(object) => changes.push(Change::apply(object.clone())),
            Operation::Delete => changes.push(deletion(step.key.clone())),
            Operation::Keep(_) | Operation::Read => {}
        }
    }
    changes
}

fn deletion(key: ResourceKey) -> Change {
    Change { key, action: Action::Delete(DeleteOptions::default()) }
}

/// Marks a plan as one of the planner. It commits only if the open trial, and each object that the planner has read, are unchanged.
pub(super) fn add_conditions(plan: &mut WritePlan, object_plan: &ObjectPlan, source: &StoreSource<'_>) {
    plan.is_planned = true;
    plan.compare.push(Compare::ModRevision { key: Key::from(OPEN_TRIAL), equals: source.trial_revision });

    // The pipeline has read the changed objects too. If it has found the same revision, its condition is enough. A second one would halve
    // the number of objects that fit into a write.
    let mut compared = BTreeMap::new();
    for condition in &plan.compare {
        if let Compare::ModRevision { key, equals } = condition {
            compared.insert(key.clone(), *equals);
        }
    }

    for step in object_plan.steps() {
        let key = Key::from(step.key.path());
        let equals = Revision(step.version);
        if compared.get(&key) != Some(&equals) {
            plan.compare.push(Compare::ModRevision { key: key.clone(), equals });
        }
        plan.relies_on.push(key);
    }
    if object_plan.depends_on_endpoints {
        let prefix = Key::from(ResourceKey::prefix(Kind::HostEndpoint, None));
        plan.add_condition(Compare::NoneNewer { prefix, than: source.revision });
    }
}

/// The error for a refused command. The client has sent no list of objects, so the error names the objects instead of their positions.
pub(super) fn describe(refused: Refused, changes: &[Change]) -> ApiError {
    let errors = match refused {
        Refused::Whole(error) => return error,
        Refused::Changes(errors) => errors,
    };
    let mut message = Message::from(format!(
        "nothing was changed, because {} of {} resources were refused:",
        errors.len(),
        changes.len()
    ));
    for (index, error) in errors.iter().take(REFUSED_OBJECTS_MAX) {
        // A trial can have Nodes after the changes of the command.
        let object = changes.get(*index).map_or(Kind::Node.to_string(), |change| change.key.to_string());
        message = message.then(format!("\n  {object}: ")).then(error.status().text());
    }
    ApiError::new(422, Some(Reason::Invalid), message)
}

#[cfg(test)]
mod tests {
    use appliance_cluster::records::author;
    use appliance_planner::request::Defaults;
    use appliance_resources::expiry::Time;
    use serde_json::json;

    use super::*;
    use crate::testing::TestRegistry;

    #[tokio::test]
    async fn each_rule_needs_only_one_condition() {
        let node = TestRegistry::start_upgraded().await;
        let write = Write::by_node(&node.registry, author::node("n1", ""));
        let now = Time(2_000_000_000);
        let conditions = |ports: &[&str]| {
            let spec = serde_json::from_value(json!({"allow": {"ports": ports, "to": ["all"]}})).unwrap();
            let request = &Request::parse(&spec, Defaults { host: None, now }).unwrap();
            let command = Command { request, facts: &Facts::at(now), trial: None, authorise: &|_| Ok(()) };
            write.plan_command(&command, &WriteOptions::default()).unwrap().0.compare.len()
        };

        assert_eq!(conditions(&["81/tcp", "83/tcp", "85/tcp"]), conditions(&["81/tcp"]) + 2);
    }
}
