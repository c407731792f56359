//! Writes of `Trial` objects. A trial is a change that the hosts enforce at once, and that reverts unless it is confirmed in time. Creating
//! the object begins the trial, and setting `spec.decision` ends it.
//!
//! Each object of a trial passes the checks of a transaction ([`super::transaction`]), and the caller needs the permission to write it.
//! [`conditions`] protects operators from the confirmation of a change that has locked them out.

pub(crate) mod conditions;
pub(crate) mod hosts;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_cluster::records::record_store::Versioned;
use appliance_registry::error::ApiError;
use appliance_registry::open_trial;
use appliance_registry::options::{FieldValidation, WriteOptions};
use appliance_registry::write::Written;
use appliance_registry::write::plan::Refused;
use appliance_registry::write::transaction::Change;
use appliance_resources::name_list::first_names;
use appliance_resources::{AnyResource, Kind, Message, ResourceKey, Status, Trial, TrialDecision, TrialSpec};
use appliance_storage::{Author, Revision};
use serde_json::json;
use tokio::time::timeout;

use self::hosts::Hosts;
use super::transaction;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;
use crate::response::body::ApiBody;

/// Objects or hosts that a message names before it counts the others.
const MESSAGE_ITEMS_MAX: usize = 3;

/// How long the answer to a new trial waits for the dataplane of this host. It needs less than a second.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);

impl Api {
    /// Checks and stores a new trial. The hosts begin to enforce it.
    pub(crate) async fn start_trial(
        &self,
        call: &Call<'_>,
        author: Author,
        trial: Trial,
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        // An invalid trial must not be reported as an invalid object in it.
        AnyResource::from(trial.clone())
            .validate_write(None)
            .map_err(|errors| Status::invalid(Kind::Trial, &trial.metadata.name, &errors))?;

        let (name, put_count) = (trial.metadata.name.clone(), trial.spec.put.len());
        let changes = changes(call, options, &trial.spec)?;
        check_kinds(&changes)?;
        let absent = if options.dry_run { BTreeSet::new() } else { hosts::absent(self.cluster()).await? };
        match self.write(call, author).start_trial(trial, &changes, &absent, options).await {
            Ok(written) => {
                if !written.dry_run {
                    self.wait_in_force(&name, written.revision).await;
                }
                Ok(written)
            }
            Err(Refused::Whole(error)) => Err(error),
            Err(Refused::Changes(errors)) => {
                Err(transaction::refused(changes.len(), errors, &|index| place(put_count, index)))
            }
        }
    }

    /// Warns a client that reads stored objects if the hosts enforce others now. `path` is the key of an object, or the prefix of a
    /// list.
    pub(crate) fn warn_of_trial(&self, path: &str, response: http::Response<ApiBody>) -> Answer {
        let Some(open) = open_trial::read(self.registry.reader())? else { return Ok(response) };
        let is_read = |key: &&String| *key == path || (path.ends_with('/') && key.starts_with(path));
        let changed: Vec<ResourceKey> =
            open.value.objects.keys().filter(is_read).filter_map(|key| ResourceKey::parse(key)).collect();
        let Some(named) = first_of(&changed) else { return Ok(response) };
        if self.registry.trial_clock().time_left(&open).is_zero() {
            return Ok(response);
        }
        let name = &open.value.name;
        let warning = format!("this is the stored policy; trial {name} is open, and changes {named}");
        Ok(response::warn(response, &[Message::from(warning).about(&changed[0], "")]))
    }

    /// Waits until this host enforces a trial, so that the next connection of the client can confirm it.
    pub(crate) async fn wait_in_force(&self, trial: &str, created: Revision) {
        let mut here = self.options.trial.clone();
        let in_force = here.wait_for(|here| here.as_ref().is_some_and(|here| here.is(trial, created)));
        // A timeout is not an error here, because a host that does not enforce the trial refuses the confirmation later.
        drop(timeout(BEGIN_TIMEOUT, in_force).await);
    }

    /// Ends the open trial. `next` is its object with the decision.
    pub(crate) async fn decide_trial(
        &self,
        call: &Call<'_>,
        author: Author,
        mut next: Versioned<Trial>,
        decision: TrialDecision,
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        let name = &next.value.metadata.name;
        let open = open_trial::read(self.registry.reader())?.filter(|open| open.value.name == *name);
        let open = open.ok_or_else(|| self.registry.already_ended(name))?;
        if decision == TrialDecision::Abort {
            let written = self.write(call, author).decide_trial(next, &[], options).await?;
            if let Ok(hosts) = Hosts::ask(self.cluster(), &open).await {
                call.warnings
                    .add(hosts.warning("may enforce the change until the time of the trial is over"));
            }
            return Ok(written);
        }
        next.value.status.reason = conditions::check(self, call, &next.value, &open).await?;
        let changes = changes(call, options, &next.value.spec)?;
        self.write(call, author).decide_trial(next, &changes, options).await
    }
}

/// Reads the objects of a trial, and checks that the caller may write them.
fn changes(call: &Call<'_>, options: &WriteOptions, spec: &TrialSpec) -> Result<Vec<Change>, ApiError> {
    let put = spec.put.iter().map(|object| json!({"operation": "apply", "object": object}));
    let delete = spec.delete.iter().map(|deletion| {
        let (api_version, namespace) =
            ResourceKey::of_deletion(deletion).map(|key| (key.kind.api_version(), key.namespace)).unzip();
        json!({"operation": "delete", "object": {"apiVersion": api_version, "kind": deletion.kind,
            "metadata": {"name": deletion.name, "namespace": namespace}}})
    });
    // Refuse unknown fields, because a warning about one of many objects would be overlooked.
    let options = WriteOptions { field_validation: FieldValidation::Strict, ..options.clone() };
    let place = |index| place(spec.put.len(), index);
    transaction::changes(call, &options, put.chain(delete).collect(), &place)
}

/// Refuses the kinds that a trial cannot change. This applies only to the client's objects, and not to the Nodes that the registry can add.
fn check_kinds(changes: &[Change]) -> Result<(), ApiError> {
    // PolicyTests are allowed, because a change of policy may pass only together with its new tests.
    let may_change = |kind: Kind| Kind::POLICY.contains(&kind) || kind == Kind::PolicyTest;
    if let Some(other) = changes.iter().find(|change| !may_change(change.key.kind)) {
        let names = Kind::POLICY.map(Kind::name).join(", ");
        let message = format!(
            "a trial cannot change {}, so write this object before the trial; it can change the kinds {names} and PolicyTest",
            other.key
        );
        return Err(Status::bad_request(message).into());
    }
    Ok(())
}

/// `a, b, c and 2 more`. `None` if there are no items.
fn first_of(items: &[impl ToString]) -> Option<String> {
    (!items.is_empty()).then(|| first_names(items.iter().map(ToString::to_string), MESSAGE_ITEMS_MAX))
}

/// The path of the change with this index. The `put_count` objects of `spec.put` come first, and then those of `spec.delete`.
fn place(put_count: usize, index: usize) -> String {
    match index.checked_sub(put_count) {
        None => format!("spec.put[{index}]"),
        Some(index) => format!("spec.delete[{index}]"),
    }
}
