//! `POST /apis/appliance/v1/transactions`: writes and deletes many objects in one revision, or none of them.
//!
//! ```json
//! {"operations": [
//!     {"operation": "apply", "object": {"apiVersion": "projectcalico.org/v3", "kind": "Tier", "metadata": {"name": "ops"}}},
//!     {"operation": "delete", "object": {"apiVersion": "projectcalico.org/v3", "kind": "Tier", "metadata": {"name": "old"}}}
//! ]}
//! ```
//!
//! The operations are `create`, `replace`, `apply` (create or replace) and `delete`. A `uid` or `resourceVersion` in the
//! metadata is a precondition for an existing object. If operations are refused, the answer has a cause for each of them, up to a
//! limit. [`appliance_registry::warnings`] judges the state after all operations.

use std::collections::BTreeSet;

use appliance_protocol::OpenEnum;
use appliance_protocol::transaction::{OperationResult, Outcome, Transaction};
use appliance_registry::error::ApiError;
use appliance_registry::options::{DeleteOptions, FieldValidation, WriteOptions};
use appliance_registry::warnings;
use appliance_registry::write::admission;
use appliance_registry::write::incoming::{self, Decoded, Expected};
use appliance_registry::write::plan::Refused;
use appliance_registry::write::transaction::{Action, Change, Committed, Effect, Mode};
use appliance_resources::{
    InvalidField, Kind, Message, ObjectMeta, Reason, ResourceKey, Status, StatusCause, StatusDetails,
};
use appliance_storage::BULK_OPS_MAX;
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use super::revisions;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::{Scope, Verb};
use crate::response;

/// Limit for the body, which has up to [`BULK_OPS_MAX`] objects.
pub(crate) const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum number of refused operations in an answer.
const REFUSED_MAX: usize = 100;

/// Refuses callers that may write nothing, before their body is read.
pub(crate) fn authorise(call: &Call<'_>) -> Result<(), ApiError> {
    let may_write = |kind: &Kind| {
        call.authorise(Verb::Update, &Scope { kind: *kind, namespace: None, name: None }).is_ok()
    };
    match Kind::ALL.iter().any(may_write) {
        true => Ok(()),
        false => {
            let message = format!(
                "User {:?} cannot create transactions; this needs the role operator",
                call.caller.name()
            );
            Err(Status::forbidden_path(message).into())
        }
    }
}

pub(crate) async fn transact(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let mut options = call.write_options("TransactionOptions")?;
    // Refuse unknown fields, because a warning about one of many objects would be overlooked.
    if options.field_validation == FieldValidation::Warn {
        options.field_validation = FieldValidation::Strict;
    }

    let body = call.decode(body)?.ok_or_else(|| Status::bad_request("the body of the request is empty"))?;
    if let Some(duplicate) = body.duplicates.first() {
        return Err(Status::bad_request(format!("strict decoding error: {duplicate}")).into());
    }

    let changes = changes(call, &options, operations(body.value)?, &place)?;
    let committed = api.write(call, call.author_with_request_id()?).transact(&changes, &options).await;
    match committed {
        Ok(Committed { revision, effects, unstored }) => {
            let written = changes.iter().filter(|change| matches!(change.action, Action::Write { .. }));
            let written: Vec<ResourceKey> = written.map(|change| change.key.clone()).collect();
            let (reader, kept) = (api.registry.reader(), &api.for_warnings);
            let mut warnings = warnings::unprotected::after_write(reader, kept, revision, &unstored);
            warnings.extend(api.warnings_of_state(call, &unstored, &written));
            warnings.extend(warnings::notes(written.iter()));

            let results = changes.iter().zip(effects).map(|(change, effect)| result(change, effect));
            let answer = Transaction {
                kind: "Transaction".to_owned(),
                api_version: "appliance/v1".to_owned(),
                metadata: ObjectMeta {
                    resource_version: Some(revision.to_string()),
                    ..ObjectMeta::default()
                },
                results: results.collect(),
            };
            Ok(response::warn(response::json(StatusCode::OK, &answer), &warnings))
        }
        Err(Refused::Whole(error)) => Err(error),
        Err(Refused::Changes(errors)) => Err(refused(changes.len(), errors, &place)),
    }
}

/// Returns the path of an operation in the request, for example `operations[3].object`.
pub(crate) type Place<'a> = &'a (dyn Fn(usize) -> String + Sync);

fn place(index: usize) -> String {
    format!("operations[{index}].object")
}

fn result(change: &Change, effect: Effect) -> OperationResult {
    let effect = match effect {
        Effect::Created => Outcome::Created,
        Effect::Configured => Outcome::Configured,
        Effect::Unchanged => Outcome::Unchanged,
        Effect::Deleted => Outcome::Deleted,
        Effect::Deleting => Outcome::Deleting,
    };
    let ResourceKey { kind, namespace, name } = change.key.clone();
    OperationResult { kind: kind.name().to_owned(), namespace, name, result: OpenEnum::Known(effect) }
}

/// One answer for all refused operations. Its code is that of the first one.
pub(crate) fn refused(operations: usize, errors: Vec<(usize, ApiError)>, place: Place<'_>) -> ApiError {
    let count = errors.len();
    let first = errors.first().map(|(_, error)| error.status().clone()).unwrap_or_default();
    let mut status =
        first.context(format!("{count} of {operations} operations refused, nothing was changed: "));
    if status.reason == Some(Reason::Conflict) {
        // The reason alone would not say which of the objects has the conflict.
        status.failure_mut().why = Message::default();
    }

    let listed = || errors.iter().take(REFUSED_MAX);
    let causes = listed().flat_map(|(index, error)| causes(place(*index), error));
    let fields = listed().flat_map(|(index, error)| invalid_fields(place(*index), error.status()));
    status.details = Some(StatusDetails { causes: causes.collect(), ..StatusDetails::default() });
    status.failure_mut().invalid_fields = fields.collect();
    status.into()
}

/// The causes of one refused operation, with paths such as `operations[3].object.spec.order`.
fn causes(object: String, error: &ApiError) -> Vec<StatusCause> {
    let status = error.status();
    let fields = status.details.as_ref().map(|details| details.causes.as_slice()).unwrap_or_default();
    if fields.is_empty() {
        let reason = status.reason.map(|reason| format!("{reason:?}")).unwrap_or_default();
        return vec![StatusCause { reason, message: status.message.clone(), field: object }];
    }
    let cause =
        |cause: &StatusCause| StatusCause { field: format!("{object}.{}", cause.field), ..cause.clone() };
    fields.iter().map(cause).collect()
}

/// The causes of one refused operation in the typed form that `ctl` reads.
fn invalid_fields(object: String, status: &Status) -> Vec<InvalidField> {
    let cause = status.cause();
    let fields = status.failure.as_ref().map(|failure| failure.invalid_fields.clone()).unwrap_or_default();
    if fields.is_empty() {
        return vec![InvalidField { path: object, value: None, reason: status.text(), cause }];
    }

    let in_object =
        |field: InvalidField| InvalidField { path: format!("{object}.{}", field.path), cause, ..field };
    fields.into_iter().map(in_object).collect()
}

fn operations(body: Value) -> Result<Vec<Value>, ApiError> {
    let Value::Object(mut body) = body else {
        return Err(Status::bad_request("the body of the request is not an object").into());
    };
    let Some(Value::Array(operations)) = body.remove("operations") else {
        return Err(Status::bad_request("operations must be a list").into());
    };
    let (count, limit) = (operations.len(), BULK_OPS_MAX);
    if count == 0 || count > limit {
        let advice = if count > limit { "; write fewer at once" } else { "" };
        let message = format!("{count} operations; a transaction has 1 to {limit}{advice}");
        return Err(Status::bad_request(message).into());
    }
    Ok(operations)
}

/// Reads all operations, and checks that the caller may do them.
pub(crate) fn changes(
    call: &Call<'_>,
    options: &WriteOptions,
    operations: Vec<Value>,
    place: Place<'_>,
) -> Result<Vec<Change>, ApiError> {
    let count = operations.len();
    let (mut changes, mut errors) = (Vec::with_capacity(count), Vec::new());
    let mut keys = BTreeSet::new();
    for (index, operation) in operations.into_iter().enumerate() {
        match change(call, options, operation) {
            Ok(change) if !keys.insert(change.key.clone()) => {
                let message = format!("{} is in the transaction twice", change.key);
                errors.push((index, Status::bad_request(message).into()));
            }
            Ok(change) => changes.push(change),
            // The answer has only the first errors. The others are counted, without their causes.
            Err(_) if errors.len() >= REFUSED_MAX => errors.push((index, Status::default().into())),
            Err(error) => errors.push((index, error)),
        }
    }
    if errors.is_empty() { Ok(changes) } else { Err(refused(count, errors, place)) }
}

/// Parses one operation, and checks that the caller may do it.
fn change(call: &Call<'_>, options: &WriteOptions, operation: Value) -> Result<Change, ApiError> {
    let Value::Object(mut operation) = operation else {
        return Err(Status::bad_request("an operation must be an object").into());
    };
    let object = operation.remove("object").unwrap_or_default();
    let text = |field: &str| object.pointer(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (api_version, name, namespace) =
        (text("/apiVersion"), text("/metadata/name"), text("/metadata/namespace"));
    let kind = Kind::from_name(&text("/kind")).filter(|kind| kind.api_version() == api_version);
    let kind = kind.ok_or_else(|| {
        Status::bad_request(format!("no kind {:?} in version {api_version:?}", text("/kind")))
    })?;
    let scope = Scope {
        kind,
        namespace: Some(namespace).filter(|namespace| !namespace.is_empty()),
        name: Some(name).filter(|name| !name.is_empty()),
    };

    match kind {
        Kind::NodeReport => return Err(admission::node_reports_are_read_only(scope.name.as_deref())),
        Kind::Trial => return Err(Status::bad_request("a Trial cannot be part of a transaction").into()),
        Kind::Revision => return Err(revisions::read_only()),
        _ => {}
    }

    let (verb, write_mode) = match operation.get("operation").and_then(Value::as_str) {
        Some("create") => (Verb::Create, Some(Mode::Create)),
        Some("replace") => (Verb::Update, Some(Mode::Replace)),
        Some("apply") => (Verb::Update, Some(Mode::Apply)),
        Some("delete") => (Verb::Delete, None),
        _ => return Err(Status::bad_request("operation must be create, replace, apply or delete").into()),
    };
    call.authorise(verb, &scope)?;

    let (uid, version) = (text("/metadata/uid"), text("/metadata/resourceVersion"));
    let (key, action) = match write_mode {
        None => {
            let resource_version = match version.as_str() {
                "" => None,
                version => Some(
                    version.parse().map_err(|_| Status::bad_request("resourceVersion is not a number"))?,
                ),
            };
            let uid = Some(uid).filter(|uid| !uid.is_empty());
            (scope.key(), Action::Delete(DeleteOptions { dry_run: options.dry_run, uid, resource_version }))
        }
        Some(mode) => {
            let expected = Expected { kind, namespace: scope.namespace.as_deref(), name: None };
            let decoded = Decoded { value: object, duplicates: Vec::new() };
            let mut object = incoming::read(expected, decoded, options.field_validation)?;
            // A workload endpoint gets its name from its fields.
            object.resource.set_defaults();
            (object.resource.key(), Action::Write { object: Box::new(object), mode })
        }
    };
    Ok(Change { key, action })
}

#[cfg(test)]
mod tests {
    use appliance_cluster::access::role::Role;
    use serde_json::json;

    use super::*;
    use crate::harness::{Harness, Reply, endpoint, policy};

    const PATH: &str = "/apis/appliance/v1/transactions";

    fn operation(operation: &str, kind: &str, mut object: Value) -> Value {
        object["kind"] = kind.into();
        object["apiVersion"] = "projectcalico.org/v3".into();
        json!({"operation": operation, "object": object})
    }

    fn tier(name: &str) -> Value {
        json!({"metadata": {"name": name}})
    }

    async fn post(api: &Harness, operations: Vec<Value>) -> Reply {
        api.post(PATH, json!({ "operations": operations })).await
    }

    /// The effect on each object, separated by blanks.
    fn effects(reply: &Reply) -> String {
        let value = reply.value();
        let results = value["results"].as_array().unwrap_or_else(|| panic!("{}", reply.summary()));
        results.iter().map(|result| result["result"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[tokio::test]
    async fn tier_and_its_policies_are_written_and_deleted_together() {
        let api = Harness::start_upgraded().await;
        let written = post(
            &api,
            vec![
                operation("apply", "GlobalNetworkPolicy", policy("a", "ops")),
                operation("create", "Tier", tier("ops")),
                operation("apply", "HostEndpoint", endpoint("e")),
            ],
        )
        .await;
        assert_eq!(effects(&written), "created created created");
        for path in ["globalnetworkpolicies/a", "tiers/ops", "hostendpoints/e"] {
            assert_eq!(api.get(path).await.version(), written.version(), "{path} has the common revision");
        }
        let changed = post(
            &api,
            vec![
                operation("apply", "GlobalNetworkPolicy", policy("a", "ops")),
                operation(
                    "replace",
                    "HostEndpoint",
                    json!({"metadata": {"name": "e"}, "spec": {"node": "n2", "interfaceName": "eth0"}}),
                ),
            ],
        )
        .await;
        assert_eq!(effects(&changed), "unchanged configured");
        assert_eq!(api.get("globalnetworkpolicies/a").await.version(), written.version());

        let in_use = post(&api, vec![operation("delete", "Tier", tier("ops"))]).await;
        assert!(in_use.summary().contains("Cannot delete a non-empty tier"), "{}", in_use.summary());
        let deleted = post(
            &api,
            vec![
                operation("delete", "Tier", tier("ops")),
                operation("delete", "GlobalNetworkPolicy", tier("a")),
            ],
        )
        .await;
        assert_eq!(effects(&deleted), "deleted deleted");
        assert_eq!(api.get("tiers/ops").await.code, 404);
    }

    #[tokio::test]
    async fn one_refused_operation_refuses_all() {
        let api = Harness::start_upgraded().await;
        let before = api.get("tiers").await.version();
        let mut invalid = policy("a", "missing");
        let refused = post(
            &api,
            vec![
                operation("apply", "Tier", tier("new")),
                operation("apply", "GlobalNetworkPolicy", invalid.clone()),
                operation("create", "Tier", tier("default")),
                operation("delete", "HostEndpoint", tier("none")),
            ],
        )
        .await;
        assert_eq!(refused.code, 422);
        let causes = refused.value()["details"]["causes"].clone();
        let fields: Vec<&str> =
            causes.as_array().unwrap().iter().map(|cause| cause["field"].as_str().unwrap()).collect();
        assert_eq!(
            fields,
            ["operations[1].object.spec.tier", "operations[2].object", "operations[3].object"]
        );
        assert!(refused.summary().contains("3 of 4 operations refused, nothing was changed"));

        invalid["spec"]["bogus"] = 1.into();
        let unknown = post(&api, vec![operation("apply", "GlobalNetworkPolicy", invalid)]).await;
        assert!(unknown.summary().contains("unknown field \"spec.bogus\""), "{}", unknown.summary());
        let twice =
            post(&api, vec![operation("apply", "Tier", tier("a")), operation("delete", "Tier", tier("a"))]);
        assert!(twice.await.summary().contains("Tier(a) is in the transaction twice"));
        assert_eq!(api.get("tiers").await.version(), before, "nothing was written");
    }

    #[tokio::test]
    async fn versions_are_preconditions_and_a_dry_run_writes_nothing() {
        let api = Harness::start_upgraded().await;
        let created = api.post("hostendpoints", endpoint("e")).await;
        let mut old = endpoint("e");
        old["metadata"]["labels"] = json!({"a": "b"});
        old["metadata"]["resourceVersion"] = created.version().into();
        let write = |object: &Value| vec![operation("apply", "HostEndpoint", object.clone())];
        let dry = api.post(&format!("{PATH}?dryRun=All"), json!({"operations": write(&old)})).await;
        assert_eq!(effects(&dry), "configured");
        assert_eq!(api.get("hostendpoints/e").await.version(), created.version());
        assert_eq!(effects(&post(&api, write(&old)).await), "configured");
        assert_eq!(post(&api, write(&old)).await.code, 409, "the version is old now");
        let delete = vec![operation("delete", "HostEndpoint", old)];
        assert_eq!(post(&api, delete).await.code, 409);
    }

    #[tokio::test]
    async fn tier_stays_while_a_policy_waits_for_its_finalizers() {
        let api = Harness::start_upgraded().await;
        let mut held = policy("p", "ops");
        held["metadata"]["finalizers"] = json!(["example.com/a"]);
        let create =
            vec![operation("create", "Tier", tier("ops")), operation("create", "GlobalNetworkPolicy", held)];
        assert_eq!(effects(&post(&api, create).await), "created created");
        let delete = |names: &[(&str, &str)]| {
            names.iter().map(|(kind, name)| operation("delete", kind, tier(name))).collect::<Vec<_>>()
        };
        let refused = post(&api, delete(&[("Tier", "ops"), ("GlobalNetworkPolicy", "p")])).await;
        assert!(refused.summary().contains("Cannot delete a non-empty tier"), "{}", refused.summary());
        assert_eq!(effects(&post(&api, delete(&[("GlobalNetworkPolicy", "p")])).await), "deleting");
    }

    #[tokio::test]
    async fn repeated_request_has_the_first_result() {
        let api = Harness::start_upgraded().await;
        let body = json!({"operations": [operation("create", "Tier", tier("a"))]}).to_string();
        let id = [("appliance-request", "00112233445566778899aabbccddeeff")];
        let first = api.send("POST", PATH, &id, body.clone()).await;
        let again = api.send("POST", PATH, &id, body).await;
        assert_eq!((again.code, again.version()), (200, first.version()), "{}", again.summary());
    }

    #[tokio::test]
    async fn nodes_are_deleted_with_the_endpoints_in_the_transaction() {
        let api = Harness::start_upgraded().await;
        for name in ["n1", "n2", "n3"] {
            assert_eq!(api.post("nodes", tier(name)).await.code, 201);
        }
        assert_eq!(api.post("hostendpoints", endpoint("e")).await.code, 201);
        let nodes = |names: &[&str]| {
            names.iter().map(|name| operation("delete", "Node", tier(name))).collect::<Vec<_>>()
        };
        let refused = post(&api, nodes(&["n1", "n2", "n3"])).await;
        assert!(
            refused.summary().contains("delete HostEndpoint(e) in the same transaction"),
            "{}",
            refused.summary()
        );
        let mut all = nodes(&["n1", "n2", "n3"]);
        all.push(operation("delete", "HostEndpoint", tier("e")));
        all.push(operation("create", "Tier", tier("t")));
        assert_eq!(effects(&post(&api, all).await), "deleted deleted deleted deleted created");
    }

    #[tokio::test]
    async fn malformed_operations_are_refused() {
        let api = Harness::start_upgraded().await;
        for (body, expected) in [
            (r#"{"operations": [1]}"#.to_owned(), "an operation must be an object"),
            (r#"{"operations": [{}]}"#.to_owned(), "no kind"),
            (r#"{"operations": 1}"#.to_owned(), "operations must be a list"),
            (r#"{"operations": [], "operations": []}"#.to_owned(), "strict decoding error: "),
            (
                json!({"operations": [{"operation": "apply", "object":
                    {"apiVersion": "appliance/v1", "kind": "NodeReport", "metadata": {"name": "n1"}}}]})
                .to_string(),
                "NodeReports cannot be written",
            ),
        ] {
            let refused = api.send("POST", PATH, &[], body.clone()).await;
            assert!(refused.summary().contains(expected), "{body}: {}", refused.summary());
        }
    }

    #[tokio::test]
    async fn each_operation_needs_its_permission() {
        let api = Harness::start_upgraded().await;
        let operator = api.as_role("o", Role::Operator);
        assert_eq!(effects(&post(&operator, vec![operation("apply", "Tier", tier("a"))]).await), "created");
        let pool = json!({"metadata": {"name": "p"}, "spec": {"cidr": "10.0.0.0/16"}});
        let refused = post(&operator, vec![operation("apply", "IPPool", pool)]).await;
        assert_eq!(refused.code, 403, "{}", refused.summary());
        assert_eq!(
            post(&api.as_role("v", Role::Viewer), vec![operation("apply", "Tier", tier("a"))]).await.code,
            403
        );
    }

    #[tokio::test]
    async fn ten_thousand_objects_are_one_revision() {
        let api = Harness::start_upgraded().await;
        let create =
            |number| operation("apply", "GlobalNetworkPolicy", policy(&format!("p{number}"), "default"));
        let written = post(&api, (0..BULK_OPS_MAX).map(create).collect()).await;
        assert_eq!(written.code, 200, "{}", written.summary());
        let list = api.get("globalnetworkpolicies?limit=1").await;
        assert_eq!(list.value()["metadata"]["remainingItemCount"], BULK_OPS_MAX - 1);
        assert_eq!(list.version(), written.version());
        let too_many = post(&api, vec![json!({}); BULK_OPS_MAX + 1]).await;
        assert!(too_many.summary().contains("a transaction has 1 to 10000"), "{}", too_many.summary());
    }
}
