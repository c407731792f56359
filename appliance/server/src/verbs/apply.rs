//! Server-side apply: PATCH with the fields that a client wants an object to have. Creates the object if it does not exist.
//!
//! [`appliance_resources::server_side_apply`] calculates the new object and the owners of its fields.

use appliance_registry::error::ApiError;
use appliance_registry::options::WriteOptions;
use appliance_registry::registry::Current;
use appliance_registry::write::admission::{self, creation_time};
use appliance_registry::write::incoming::{self, Expected};
use appliance_resources::server_side_apply::{self, Applied, Writer};
use appliance_resources::{AnyResource, Status, Unknown};
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::options::apply_options;
use crate::request::{Scope, Verb, decode};

/// The media type of the patch. JSON is also YAML.
pub(crate) const MEDIA_TYPE: &str = "application/apply-patch+yaml";

pub(crate) async fn apply(api: &Api, call: &Call<'_>, scope: &Scope, body: &Bytes) -> Answer {
    let options = apply_options(call.query)?;
    let renderer = call.renderer()?;
    let key = scope.key();
    let author = call.author_with_request_id()?;
    let time = creation_time(author.time);
    let writer = Writer { manager: &options.manager, time: &time };

    let body = decode::yaml(body)?;
    if body.value.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil").into());
    }
    let expected =
        Expected { kind: scope.kind, namespace: scope.namespace.as_deref(), name: Some(&key.name) };
    let (wanted, warnings) = incoming::read(expected, body, options.field_validation)?.accept(None)?;
    let mut wanted = wanted.to_value();
    if let Some(fields) = wanted.as_object_mut().filter(|_| scope.kind.info().has_status_path) {
        fields.remove("status");
    }

    let plan = |current: &Current| {
        let Applied { object, managed } = merge(scope, Some(&current.resource), &wanted, writer, &options)?;
        let mut resource = admission::update(decode_merged(object)?, &current.resource)?;
        resource.meta_mut().managed_fields = managed;
        Ok(resource)
    };
    let updated = api.update(call, author.clone(), &key, &options, plan).await;
    let (code, written) = match updated {
        Err(error) if error.is_not_found() => {
            call.authorise(Verb::Create, scope)?;
            let Applied { object, managed } = merge(scope, None, &wanted, writer, &options)?;
            let mut resource = decode_merged(object)?;
            resource.meta_mut().managed_fields = managed;
            (StatusCode::CREATED, api.create(call, author, resource, &options).await?)
        }
        updated => (StatusCode::OK, updated?),
    };
    api.write_response(call, &renderer, code, written, warnings)
}

fn merge(
    scope: &Scope,
    current: Option<&AnyResource>,
    wanted: &Value,
    writer: Writer<'_>,
    options: &WriteOptions,
) -> Result<Applied, ApiError> {
    let applied = server_side_apply::apply(scope.kind, current, wanted, writer, options.force);
    applied.map_err(|conflicts| {
        let conflicts: Vec<(String, String)> =
            conflicts.into_iter().map(|conflict| (conflict.manager, conflict.field)).collect();
        Status::apply_conflict(scope.kind, scope.name.as_deref().unwrap_or_default(), &conflicts).into()
    })
}

/// Decodes the merged object. A failure is an internal error, because both inputs of the merge had valid types.
fn decode_merged(object: Value) -> Result<AnyResource, ApiError> {
    AnyResource::from_value(object, Unknown::Keep).map_err(|error| Status::internal(error).into())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::MEDIA_TYPE;
    use crate::harness::{Harness, Reply, endpoint};

    async fn apply(api: &Harness, query: &str, body: &Value) -> Reply {
        let path = format!("hostendpoints/a?{query}");
        api.send("PATCH", &path, &[("content-type", MEDIA_TYPE)], body.to_string()).await
    }

    #[tokio::test]
    async fn apply_creates_an_object_and_changes_only_its_fields() {
        let api = Harness::start().await;
        let body = endpoint("a");
        let created = apply(&api, "fieldManager=m", &body).await;
        assert_eq!(created.code, 201, "{}", created.summary());
        assert_eq!(created.value()["metadata"]["managedFields"][0]["manager"], "m");
        let again = apply(&api, "fieldManager=m", &body).await;
        assert_eq!((again.code, again.version()), (200, created.version()), "nothing changes");

        let labels = json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint",
            "metadata": {"name": "a", "labels": {"team": "x"}}});
        let labelled = apply(&api, "fieldManager=other", &labels).await;
        assert_eq!(labelled.code, 200, "{}", labelled.summary());
        assert_eq!(labelled.value()["spec"], created.value()["spec"]);
        assert_eq!(labelled.value()["metadata"]["labels"]["team"], "x");
    }

    #[tokio::test]
    async fn conflict_names_the_program_and_the_field() {
        let api = Harness::start().await;
        let mut body = endpoint("a");
        assert_eq!(apply(&api, "fieldManager=m", &body).await.code, 201);
        body["spec"]["interfaceName"] = "eth7".into();
        let refused = apply(&api, "fieldManager=other", &body).await;
        assert_eq!(
            refused.summary(),
            "409 Conflict: Apply failed with 1 conflict: conflict with \"m\": .spec.interfaceName"
        );
        assert_eq!(refused.value()["details"]["causes"][0]["reason"], "FieldManagerConflict");
        let forced = apply(&api, "fieldManager=other&force=true", &body).await;
        assert_eq!(forced.value()["spec"]["interfaceName"], "eth7");

        // A change in another way takes over the field, too.
        let changed =
            api.merge("hostendpoints/a?fieldManager=editor", json!({"spec": {"interfaceName": "eth8"}}));
        assert_eq!(changed.await.code, 200);
        let refused = apply(&api, "fieldManager=other", &body).await.summary();
        assert!(refused.contains("conflict with \"editor\": .spec.interfaceName"), "{refused}");
    }

    #[tokio::test]
    async fn invalid_apply_is_refused() {
        let api = Harness::start().await;
        let without_manager = apply(&api, "", &endpoint("a")).await.summary();
        assert!(
            without_manager.starts_with("422") && without_manager.contains("fieldManager"),
            "{without_manager}"
        );
        let mut body = endpoint("a");
        body["spec"]["bogus"] = 1.into();
        assert_eq!(apply(&api, "fieldManager=m&fieldValidation=Strict", &body).await.code, 400);
        body["metadata"]["managedFields"] = json!([]);
        assert_eq!(apply(&api, "fieldManager=m", &body).await.code, 400);
        assert_eq!(
            apply(&api, "fieldManager=m", &endpoint("b")).await.code,
            400,
            "the name is not that of the URL"
        );
    }
}
