//! Admission, as in Kubernetes: turns the resource that a client has sent into the object to store. It sets defaults and the metadata that
//! the server owns, validates the object, and refuses changes of built-in objects.
//!
//! The checks here see only one object. [`required_objects`] names the other objects that must exist. The registry looks for them, and
//! makes their existence a condition of the transaction.

use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::kinds::tier;
use appliance_resources::nat;
use appliance_resources::{
    AnyResource, Cause, FailureCause, FieldError, FieldErrors, Kind, OwnerReference, ResourceKey, Status,
    Unknown,
};
use serde_json::Value;
use time::OffsetDateTime;
use time::macros::format_description;

use crate::error::ApiError;
use crate::selection::is_label_key;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Update,
    Delete,
}

/// Metadata of a new object that clients cannot choose.
#[derive(Clone, Debug)]
pub(crate) struct NewMetadata {
    pub(crate) uid: String,
    /// RFC 3339, UTC, whole seconds.
    pub(crate) time: String,
}

/// Refuses operations on objects that every cluster needs. Calico's clients search for these texts.
pub(crate) fn protect(kind: Kind, name: &str, operation: Operation) -> Result<(), ApiError> {
    match (kind, operation) {
        (Kind::Tier, Operation::Delete) if tier::built_in_values(name).is_some() => {
            Err(Status::forbidden(kind, name, format!("The built-in tier {name} cannot be deleted")).into())
        }
        (Kind::Profile, Operation::Update | Operation::Delete) if name == DEFAULT_ALLOW_PROFILE => {
            let past = if operation == Operation::Update { "updated" } else { "deleted" };
            let why = format!(
                "operation {operation:?} is not supported on {name}: The profile \"{name}\" is a default provided by Calico and cannot be {past}"
            );
            Err(Status::forbidden(kind, name, why).with_cause(FailureCause::Unsupported).into())
        }
        _ => Ok(()),
    }
}

/// The error for a tier that still has policies.
pub(crate) fn tier_in_use(name: &str) -> ApiError {
    let why = format!("operation delete is not supported on {name}: Cannot delete a non-empty tier");
    Status::forbidden(Kind::Tier, name, why).with_cause(FailureCause::Unsupported).into()
}

/// The error for a write to a NodeReport.
pub fn node_reports_are_read_only(name: Option<&str>) -> ApiError {
    let why = "each node reports its own state; NodeReports cannot be written";
    Status::forbidden(Kind::NodeReport, name.unwrap_or_default(), why).into()
}

/// Turns the resource of a client into a new object.
pub(crate) fn create(resource: AnyResource, new_metadata: &NewMetadata) -> Result<AnyResource, ApiError> {
    let mut resource = keep_status(resource, None)?;
    let meta = resource.meta_mut();
    if meta.resource_version.take().is_some_and(|version| !version.is_empty()) {
        let message = "resourceVersion should not be set on objects to be created";
        return Err(Status::bad_request(message).into());
    }

    meta.deletion_timestamp = None;
    meta.deletion_grace_period_seconds = None;
    meta.uid = Some(new_metadata.uid.clone());
    meta.creation_timestamp = Some(new_metadata.time.clone());
    meta.generation = Some(1);
    check(&mut resource, None)?;
    Ok(resource)
}

/// Calculates the next state of an object from the resource of a client and the stored object.
pub type Update = fn(AnyResource, &AnyResource) -> Result<AnyResource, ApiError>;

/// Turns the resource of a client into the next state of an object. It may equal the old one.
pub fn update(resource: AnyResource, old: &AnyResource) -> Result<AnyResource, ApiError> {
    check_uid(&resource, old)?;
    let mut resource = keep_status(resource, Some(old))?;
    if let (AnyResource::HostEndpoint(new), AnyResource::HostEndpoint(old)) = (&mut resource, old) {
        appliance_resources::protection::keep_migration(new, old);
    }

    let meta = resource.meta_mut();
    meta.resource_version = None;
    meta.uid = old.meta().uid.clone();
    meta.creation_timestamp = old.meta().creation_timestamp.clone();
    meta.generation = old.meta().generation;
    meta.deletion_timestamp = old.meta().deletion_timestamp.clone();
    meta.deletion_grace_period_seconds = old.meta().deletion_grace_period_seconds;

    check(&mut resource, Some(old))?;
    refuse_new_finalizers(&resource, old)?;
    if differs_outside_metadata(&resource, old) {
        let generation = resource.meta().generation.unwrap_or(0).saturating_add(1);
        resource.meta_mut().generation = Some(generation);
    }
    Ok(resource)
}

/// Takes over only the status of the resource that a client sent.
pub fn update_status(resource: AnyResource, old: &AnyResource) -> Result<AnyResource, ApiError> {
    check_uid(&resource, old)?;
    with_status(old.clone(), resource.to_value().get("status"))
}

/// Refuses the resource if it is another object with the same name. Clients of Calico search for the text.
pub fn check_uid(resource: &AnyResource, old: &AnyResource) -> Result<(), ApiError> {
    let sent = resource.meta().uid.as_ref().filter(|uid| !uid.is_empty());
    match (sent, &old.meta().uid) {
        (Some(sent), Some(stored)) if sent != stored => {
            let why =
                format!("Precondition failed: UID in precondition: {sent}, UID in object meta: {stored}");
            Err(Status::conflict_because(old.kind(), &old.meta().name, &why).into())
        }
        _ => Ok(()),
    }
}

/// Keeps the status of the stored object if the status has a path of its own, or if only the server writes it.
fn keep_status(resource: AnyResource, old: Option<&AnyResource>) -> Result<AnyResource, ApiError> {
    if !resource.kind().info().has_status_path && resource.kind() != Kind::Trial {
        return Ok(resource);
    }
    with_status(resource, old.map(AnyResource::to_value).as_ref().and_then(|old| old.get("status")))
}

/// Keeps the status of the stored object if the new one has none.
pub(crate) fn keep_omitted_status(resource: AnyResource, old: &AnyResource) -> Result<AnyResource, ApiError> {
    // Most kinds have no status, and a transaction can have thousands of objects.
    if !old.kind().has_field("status") || resource.to_value().get("status").is_some() {
        return Ok(resource);
    }
    with_status(resource, old.to_value().get("status"))
}

fn with_status(resource: AnyResource, status: Option<&Value>) -> Result<AnyResource, ApiError> {
    let mut value = resource.to_value();
    if value.get("status") == status {
        return Ok(resource);
    }
    value["status"] = status.cloned().unwrap_or_default();
    AnyResource::from_value(value, Unknown::Keep).map_err(|error| Status::internal(error).into())
}

/// Sets defaults, then checks every rule that concerns this object alone.
fn check(resource: &mut AnyResource, old: Option<&AnyResource>) -> Result<(), ApiError> {
    resource.set_defaults();
    let mut errors = resource.validate_write(old).err().unwrap_or_default();
    check_derived(resource, &mut errors);
    check_finalizers(&resource.meta().finalizers, &mut errors);
    check_owners(&resource.meta().owner_references, &mut errors);
    if errors.is_empty() {
        return Ok(());
    }
    Err(Status::invalid(resource.kind(), &resource.meta().name, &errors).into())
}

/// Validates the policy that the hosts derive from a NatPolicy, because an invalid policy would close them.
fn check_derived(resource: &AnyResource, errors: &mut FieldErrors) {
    let Some(key) = nat::admission::key(&resource.key()) else { return };
    let Some(policy) = nat::admission::policy(resource, &key) else { return };

    if let Err(invalid) = policy.validate() {
        let reason = format!("the policy that allows its connections would be invalid: {invalid}");
        errors.0.push(FieldError { path: "spec".to_owned(), value: None, reason, cause: Cause::Invalid });
    }
}

/// Finalizers are label keys, as in Kubernetes.
fn check_finalizers(finalizers: &[String], errors: &mut FieldErrors) {
    for (index, finalizer) in finalizers.iter().enumerate() {
        if !is_label_key(finalizer) {
            errors.0.push(FieldError {
                path: format!("metadata.finalizers[{index}]"),
                value: Some(finalizer.clone().into()),
                reason: "must be a name with an optional prefix, for example example.com/backup".to_owned(),
                cause: Cause::Invalid,
            });
        }
    }
}

fn check_owners(owners: &[OwnerReference], errors: &mut FieldErrors) {
    let mut add = |path, reason: &str, cause| {
        errors.0.push(FieldError { path, value: None, reason: reason.to_owned(), cause });
    };
    for (index, owner) in owners.iter().enumerate() {
        let fields = [
            ("apiVersion", &owner.api_version),
            ("kind", &owner.kind),
            ("name", &owner.name),
            ("uid", &owner.uid),
        ];
        for (field, _) in fields.into_iter().filter(|(_, value)| value.is_empty()) {
            let path = format!("metadata.ownerReferences[{index}].{field}");
            add(path, "must not be empty", Cause::Required);
        }
    }
    if owners.iter().filter(|owner| owner.controller == Some(true)).count() > 1 {
        let reason = "only one reference can have controller set to true";
        add("metadata.ownerReferences".to_owned(), reason, Cause::Invalid);
    }
}

/// An object that is being deleted gets no new finalizers, so that its deletion ends.
fn refuse_new_finalizers(resource: &AnyResource, old: &AnyResource) -> Result<(), ApiError> {
    let is_new = |finalizer: &&String| !old.meta().finalizers.contains(finalizer);
    let new: Vec<&str> = resource.meta().finalizers.iter().filter(is_new).map(String::as_str).collect();
    if old.meta().deletion_timestamp.is_none() || new.is_empty() {
        return Ok(());
    }
    let errors = FieldErrors(vec![FieldError {
        path: "metadata.finalizers".to_owned(),
        value: None,
        reason: format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers: {}",
            new.join(", ")
        ),
        cause: Cause::Forbidden,
    }]);
    Err(Status::invalid(resource.kind(), &resource.meta().name, &errors).into())
}

/// Whether the change increments `metadata.generation`: changes of metadata and status do not.
fn differs_outside_metadata(new: &AnyResource, old: &AnyResource) -> bool {
    new.meta().unknown_fields != old.meta().unknown_fields || new.to_value()["spec"] != old.to_value()["spec"]
}

/// The objects without which this one cannot be written.
pub(crate) fn required_objects(resource: &AnyResource) -> Vec<ResourceKey> {
    resource.tier().map(|tier| ResourceKey::global(Kind::Tier, tier)).into_iter().collect()
}

/// The error for a required object that does not exist. Only tiers are required.
pub(crate) fn missing_object(resource: &AnyResource, required: &ResourceKey) -> ApiError {
    let errors = FieldErrors(vec![FieldError {
        path: "spec.tier".to_owned(),
        value: Some(required.name.clone().into()),
        reason: format!("resource does not exist: {required}"),
        cause: Cause::Invalid,
    }]);
    Status::invalid(resource.kind(), &resource.meta().name, &errors)
        .with_cause(FailureCause::MissingTier)
        .into()
}

/// Copies the fields that only a newer version knows from the stored object into its update, because a client that does not know a field
/// does not send it back. Refuses the write if a field cannot be kept.
pub fn keep_unknown_fields(resource: &mut AnyResource, stored: &AnyResource) -> Result<(), ApiError> {
    let reason = "a newer version wrote this field into a list entry that you changed, and this member cannot keep it: \
                  send the change to a member of the newer version, or as a patch";
    let lost = resource.restore_unknown_fields(stored);
    if lost.is_empty() {
        return Ok(());
    }
    let error = |path| FieldError { path, value: None, reason: reason.to_owned(), cause: Cause::Forbidden };
    let errors = FieldErrors(lost.into_iter().map(error).collect());
    Err(Status::invalid(resource.kind(), &resource.meta().name, &errors).into())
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

    use serde_json::json;

    use super::*;

    fn tier(value: serde_json::Value) -> AnyResource {
        let mut object =
            json!({"kind": "Tier", "apiVersion": "projectcalico.org/v3", "metadata": {"name": "t"}});
        for (field, value) in value.as_object().unwrap() {
            match field.as_str() {
                "spec" => object["spec"] = value.clone(),
                field => object["metadata"][field] = value.clone(),
            }
        }
        AnyResource::from_value(object, appliance_resources::Unknown::Refuse).unwrap()
    }

    fn new_metadata() -> NewMetadata {
        NewMetadata { uid: "u-1".to_owned(), time: "2026-01-01T00:00:00Z".to_owned() }
    }

    #[test]
    fn server_sets_the_metadata_of_a_new_object() {
        let sent = tier(json!({"uid": "mine", "creationTimestamp": "1999-01-01T00:00:00Z", "generation": 9}));
        let made = create(sent, &new_metadata()).unwrap();
        assert_eq!(made.meta().uid.as_deref(), Some("u-1"));
        assert_eq!(made.meta().creation_timestamp.as_deref(), Some("2026-01-01T00:00:00Z"));
        assert_eq!(made.meta().generation, Some(1));
    }

    #[test]
    fn new_object_with_a_version_or_an_invalid_reference_is_refused() {
        let refused = create(tier(json!({"resourceVersion": "5"})), &new_metadata()).unwrap_err();
        assert_eq!(refused.status().code, 400);
        assert_eq!(refused.status().message, "resourceVersion should not be set on objects to be created");
        for (metadata, field) in [
            (json!({"finalizers": ["a/b", "a b"]}), "metadata.finalizers[1]"),
            (
                json!({"ownerReferences": [{"apiVersion": "v1", "kind": "K", "name": "n"}]}),
                "metadata.ownerReferences[0].uid",
            ),
        ] {
            let refused = create(tier(metadata), &new_metadata()).unwrap_err();
            let causes = &refused.status().details.as_ref().unwrap().causes;
            assert_eq!((refused.status().code, causes[0].field.as_str()), (422, field));
        }
    }

    #[test]
    fn generation_counts_changes_of_the_spec() {
        let old = create(tier(json!({"spec": {"order": 1}})), &new_metadata()).unwrap();
        let relabelled = update(tier(json!({"labels": {"a": "b"}, "spec": {"order": 1}})), &old).unwrap();
        assert_eq!(relabelled.meta().generation, Some(1));
        assert_ne!(relabelled, old);
        let reordered = update(tier(json!({"spec": {"order": 2}})), &old).unwrap();
        assert_eq!(reordered.meta().generation, Some(2));
        let same =
            update(tier(json!({"spec": {"order": 1}, "uid": "u-1", "resourceVersion": "7"})), &old).unwrap();
        assert_eq!(same, old);
    }

    #[test]
    fn update_with_another_uid_is_refused() {
        let old = create(tier(json!({})), &new_metadata()).unwrap();
        let refused = update(tier(json!({"uid": "u-2"})), &old).unwrap_err();
        assert_eq!(refused.status().code, 409);
    }

    #[test]
    fn system_objects_are_protected() {
        use Operation::{Delete, Update};
        for (kind, name, operation, refused) in [
            (Kind::Tier, "default", Delete, true),
            (Kind::Tier, "kube-baseline", Delete, true),
            (Kind::Tier, "mine", Delete, false),
            (Kind::Tier, "default", Update, false),
            (Kind::Profile, DEFAULT_ALLOW_PROFILE, Update, true),
            (Kind::Profile, DEFAULT_ALLOW_PROFILE, Delete, true),
            (Kind::Profile, "web", Delete, false),
            (Kind::ClusterInformation, "default", Update, false),
            (Kind::ClusterInformation, "default", Delete, false),
        ] {
            assert_eq!(protect(kind, name, operation).is_err(), refused, "{operation:?} {kind:?} {name}");
        }
    }

    #[test]
    fn policy_requires_its_tier() {
        let policy = json!({"kind": "GlobalNetworkPolicy", "apiVersion": "projectcalico.org/v3",
            "metadata": {"name": "p"}, "spec": {"tier": "ops"}});
        let policy = AnyResource::from_value(policy, appliance_resources::Unknown::Refuse).unwrap();
        let required = required_objects(&policy);
        assert_eq!(required, [ResourceKey::global(Kind::Tier, "ops")]);
        let refused = missing_object(&policy, &required[0]);
        assert_eq!(
            refused.status().message,
            "GlobalNetworkPolicy.projectcalico.org \"p\" is invalid: spec.tier: Invalid value: \"ops\": resource does not exist: Tier(ops)"
        );
    }

    #[test]
    fn creation_time_is_in_whole_seconds() {
        let metadata = super::new_metadata(1_767_225_600_999);
        assert_eq!(metadata.time, "2026-01-01T00:00:00Z");
        assert_eq!(metadata.uid.len(), 36);
    }
}
