//! Creates, updates and deletes single objects, for all commands that write.
//!
//! An update is a compare-and-swap against the stored object. It is repeated if another client changed the object
//! meanwhile, unless the manifest has a `resourceVersion`.

use std::time::Duration;

use appliance_resources::kinds::tier;
use appliance_resources::{FailureCause, InvalidField, Kind, Message, OBJECT_BYTES_MAX, ResourceKey};
use serde_json::Value;

use crate::client::Client;
use crate::client::api_path::object_path;
use crate::client::route::Permit;
use crate::error::refusal::Refusal;
use crate::error::{ClientError, refusal};
use crate::exit::CommandError;
use crate::manifest::Manifest;
use crate::object;
use crate::output::summary::Effect;

/// Attempts for an update without a `resourceVersion`.
const UPDATE_ATTEMPTS_MAX: u32 = 5;
/// Pause after the first attempt. It grows with each further one.
const UPDATE_PAUSE: Duration = Duration::from_millis(100);

/// The effect of a write, and its revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) effect: Effect,
    /// 0 if the node did not return it, and for dry runs.
    pub(crate) revision: u64,
}

impl Written {
    /// An effect without a revision: nothing was written.
    pub(crate) fn local(effect: Effect) -> Written {
        Written { effect, revision: 0 }
    }

    /// Adds the effect to the outcome of the command.
    pub(crate) fn noted(self, client: &Client, target: &ResourceKey) -> Written {
        client.outcome().of_object(target, self.effect, self.revision);
        self
    }
}

/// Why an object was not written.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// An error about this object.
    Refused(Refusal),
    /// The node is not reachable, so the command ends.
    Unreachable(ClientError),
}

impl WriteError {
    /// The error that ends a command about one object. The message for a refused change begins with `introduction`.
    pub(crate) fn into_command_error(self, introduction: impl Into<Message>) -> CommandError {
        match self {
            WriteError::Refused(refusal) => {
                CommandError { cause: refusal.cause, message: refusal.calicoctl_wording() }
                    .context(introduction)
            }
            WriteError::Unreachable(error) => error.into(),
        }
    }
}

/// Computes the new object from the stored one. It is called again if another client changed the object meanwhile.
pub(crate) type Edit<'a> = &'a (dyn Fn(&Value) -> Result<Value, String> + Sync);

/// Writes objects, or lets the node check them in a dry run.
pub(crate) struct Writer<'a> {
    client: &'a Client,
    permit: &'a dyn Permit,
}

impl<'a> Writer<'a> {
    /// Creates a writer. A client dry run does not use one.
    pub(crate) fn new(client: &'a Client, permit: &'a dyn Permit) -> Writer<'a> {
        Writer { client, permit }
    }

    /// Creates an object. With `skip`, an existing object is kept without an error.
    pub(crate) async fn create(&self, manifest: &Manifest, skip: bool) -> Result<Written, WriteError> {
        check_create(manifest).map_err(WriteError::Refused)?;
        check_allowed("create", &manifest.target).map_err(WriteError::Refused)?;
        match self.post(&manifest.target, &manifest.object).await {
            Err(error) if skip && error.is_already_exists() => Ok(Written::local(Effect::Skipped)),
            result => result.map_err(|error| write_error("create", &manifest.target, error)),
        }
    }

    /// Creates an object, or replaces it if it exists. A `resourceVersion` in the manifest is ignored for a new object.
    pub(crate) async fn apply(&self, manifest: &Manifest) -> Result<Written, WriteError> {
        check_name(manifest).map_err(WriteError::Refused)?;
        let target = &manifest.target;
        check_allowed("apply", target).map_err(WriteError::Refused)?;
        match self.client.get(&object_path(target)).await {
            Ok(stored) => self.replace_from(manifest, "apply", Some(stored)).await,
            Err(error) if error.is_not_found(target) => {
                let mut object = manifest.object.clone();
                object::take_version(&mut object);
                match self.post(target, &object).await {
                    // Another client created the object between the two requests.
                    Err(error) if error.is_already_exists() => {
                        self.replace_from(manifest, "apply", None).await
                    }
                    result => result.map_err(|error| write_error("apply", target, error)),
                }
            }
            Err(error) => Err(write_error("apply", target, error)),
        }
    }

    /// Replaces an object that exists.
    pub(crate) async fn replace(&self, manifest: &Manifest) -> Result<Written, WriteError> {
        check_name(manifest).map_err(WriteError::Refused)?;
        check_allowed("replace", &manifest.target).map_err(WriteError::Refused)?;
        self.replace_from(manifest, "replace", None).await
    }

    /// Replaces an object by a manifest. `stored` is the object, if the caller has just read it.
    async fn replace_from(
        &self,
        manifest: &Manifest,
        verb: &str,
        stored: Option<Value>,
    ) -> Result<Written, WriteError> {
        let mut wanted = manifest.object.clone();
        let version = object::take_version(&mut wanted);
        let change = |stored: &Value| Ok(object::merge_into_stored(stored, &wanted));
        self.compare_and_swap(verb, &manifest.target, version.as_deref(), stored, &change).await
    }

    /// Reads an object, changes it and writes it back.
    pub(crate) async fn change(
        &self,
        verb: &str,
        target: &ResourceKey,
        change: Edit<'_>,
    ) -> Result<Written, WriteError> {
        let (required, stored) = (None, None);
        self.compare_and_swap(verb, target, required, stored, change).await
    }

    /// Changes an object if it has the `required` version. `stored` is the object, if the caller has just read it.
    async fn compare_and_swap(
        &self,
        verb: &str,
        target: &ResourceKey,
        required: Option<&str>,
        mut stored: Option<Value>,
        change: Edit<'_>,
    ) -> Result<Written, WriteError> {
        for attempt in 1..=UPDATE_ATTEMPTS_MAX {
            let before = match stored.take() {
                Some(stored) => stored,
                None => self
                    .client
                    .get(&object_path(target))
                    .await
                    .map_err(|error| write_error(verb, target, error))?,
            };
            let version = object::version(&before).to_string();
            if required.is_some_and(|required| required != version) {
                return Err(WriteError::Refused(Refusal::conflict(target, "")));
            }

            let mut object = change(&before).map_err(|cause| WriteError::Refused(cause.into()))?;
            // A patch can contain the version that it was made for. It must not be overwritten.
            let own_version = object::version(&object);
            let has_own_version = !own_version.is_empty() && own_version != version;
            if !has_own_version {
                object::set_version(&mut object, &version);
            }

            let can_retry = required.is_none() && !has_own_version;
            match self.client.replace(self.permit, target, &object).await {
                Ok(after) => return Ok(self.updated(&before, &after).noted(self.client, target)),
                Err(error) if error.is_conflict() && can_retry => {
                    tracing::info!(%target, attempt, "another client changed the object, trying again");
                    tokio::time::sleep(UPDATE_PAUSE * attempt).await;
                }
                Err(error) => return Err(write_error(verb, target, error)),
            }
        }
        let details = format!(" was changed by other clients during all {UPDATE_ATTEMPTS_MAX} attempts");
        Err(WriteError::Refused(Refusal::conflict(target, &details)))
    }

    /// Deletes an object, in the given version if there is one. With `skip`, a missing object is not an error.
    pub(crate) async fn delete(
        &self,
        target: &ResourceKey,
        version: Option<&str>,
        skip: bool,
    ) -> Result<Written, WriteError> {
        check_allowed("delete", target).map_err(WriteError::Refused)?;
        match self.client.delete(self.permit, target, version).await {
            Ok(answer) => Ok(Written { effect: Effect::Deleted, revision: self.revision(&answer) }
                .noted(self.client, target)),
            Err(error) if skip && error.is_not_found(target) => Ok(Written::local(Effect::Skipped)),
            Err(error) => Err(write_error("delete", target, error)),
        }
    }

    async fn post(&self, target: &ResourceKey, object: &Value) -> Result<Written, ClientError> {
        let created = self.client.create(self.permit, target, object).await?;
        Ok(Written { effect: Effect::Created, revision: self.revision(&created) }.noted(self.client, target))
    }

    /// The result of an update. A node returns an unchanged object with its old version.
    fn updated(&self, before: &Value, after: &Value) -> Written {
        let same = if self.permit.is_dry_run() {
            object::without_volatile_fields(before.clone()) == object::without_volatile_fields(after.clone())
        } else {
            object::version(before) == object::version(after)
        };
        let effect = if same { Effect::Unchanged } else { Effect::Configured };
        Written { effect, revision: self.revision(after) }
    }

    fn revision(&self, object: &Value) -> u64 {
        if self.permit.is_dry_run() { 0 } else { object::version(object).parse().unwrap_or(0) }
    }
}

/// Checks a manifest without a node.
pub(crate) fn check_offline(manifest: &Manifest) -> Result<(), Refusal> {
    check_name(manifest)?;
    let mut resource = manifest.resource.clone();
    resource.set_defaults();
    resource.validate_write(None)?;
    let bytes = serde_json::to_vec(&resource).map_or(0, |json| json.len());
    if bytes > OBJECT_BYTES_MAX && resource.kind() != Kind::Trial {
        let cause = format!(
            "limit is {OBJECT_BYTES_MAX} bytes for an object, it has {bytes}; divide it into several objects"
        );
        return Err(cause.into());
    }
    Ok(())
}

/// Checks a manifest before `create`, as calicoctl does.
pub(crate) fn check_create(manifest: &Manifest) -> Result<(), Refusal> {
    check_name(manifest)?;
    match object::version(&manifest.object) {
        "" => Ok(()),
        version => {
            Err(invalid("metadata.resourceVersion", version, "field must not be set for a Create request"))
        }
    }
}

/// Checks a manifest before a transaction, as the other commands do before each request.
pub(crate) fn check_before_transaction(verb: &str, manifest: &Manifest) -> Result<(), Refusal> {
    if verb == "create" {
        check_create(manifest)?
    } else {
        check_name(manifest)?
    }
    check_allowed(verb, &manifest.target)
}

/// Refuses an object without a name.
pub(crate) fn check_name(manifest: &Manifest) -> Result<(), Refusal> {
    if !manifest.target.name.is_empty() {
        return Ok(());
    }
    // A manifest with a generated name could not be applied a second time.
    let generated = manifest.resource.meta().generate_name.as_deref().unwrap_or_default();
    let why = if generated.is_empty() { "" } else { " (GenerateName is not supported)" };
    Err(invalid("metadata.name", "", &format!("field must be set for a Create request{why}")))
}

fn invalid(path: &str, value: &str, reason: &str) -> Refusal {
    let cause = FailureCause::Other;
    let field =
        InvalidField { path: path.to_owned(), value: Some(value.to_owned()), reason: reason.into(), cause };
    Refusal::of_fields(cause, vec![field])
}

/// Refuses what calicoctl refuses, with its messages. Nodes allow changes of ClusterInformation, because Calico's programs
/// write it when they start.
pub(crate) fn check_allowed(verb: &str, target: &ResourceKey) -> Result<(), Refusal> {
    let name = &target.name;
    let why = match (target.kind, verb) {
        (Kind::ClusterInformation, "create") => {
            "operation create or apply is not supported on ClusterInformation"
        }
        (Kind::ClusterInformation, "apply") => {
            "operation apply is not supported on ClusterInformation: resource is readonly"
        }
        (Kind::ClusterInformation, "replace") => {
            "operation apply or replace is not supported on ClusterInformation"
        }
        (Kind::ClusterInformation, _) => "operation delete is not supported on ClusterInformation",
        (Kind::Tier, "delete") if tier::built_in_values(name).is_some() => {
            return Err(
                format!("operation Delete is not supported on {name}: Cannot delete {name} tier").into()
            );
        }
        _ => return Ok(()),
    };
    Err(why.to_string().into())
}

fn write_error(verb: &str, target: &ResourceKey, error: ClientError) -> WriteError {
    if error.is_connection() {
        WriteError::Unreachable(error)
    } else {
        WriteError::Refused(refusal(verb, target, &error))
    }
}
