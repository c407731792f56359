//! PUT of one object or of its status. The `resourceVersion` in the body is required and is compared in the transaction. A body without
//! a change writes nothing.

use appliance_registry::error::ApiError;
use appliance_registry::registry::Current;
use appliance_registry::write::admission::{self, keep_unknown_fields};
use appliance_registry::write::incoming::{self, Expected};
use appliance_resources::{AnyResource, Cause, FieldError, FieldErrors, Status};
use bytes::Bytes;
use http::StatusCode;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::Scope;

pub(crate) async fn replace(
    api: &Api,
    call: &Call<'_>,
    scope: &Scope,
    body: &Bytes,
    update: admission::Update,
) -> Answer {
    let options = call.write_options("UpdateOptions")?;
    let renderer = call.renderer()?;
    let key = scope.key();

    let expected =
        Expected { kind: scope.kind, namespace: scope.namespace.as_deref(), name: Some(&key.name) };
    let body = call.decode(body)?.ok_or_else(|| Status::bad_request("the body of the request is empty"))?;
    let incoming = incoming::read(expected, body, options.field_validation)?;

    let mut warnings = Vec::new();
    let plan = |current: &Current| {
        admission::check_uid(&incoming.resource, &current.resource)?;
        check_version(&incoming.resource, current)?;
        let (mut resource, new_warnings) = incoming.clone().accept(Some(&current.resource))?;
        warnings = new_warnings;
        keep_unknown_fields(&mut resource, &current.resource)?;
        update(resource, &current.resource)
    };
    let written = api.update(call, call.author_with_request_id()?, &key, &options, plan).await?;
    api.write_response(call, &renderer, StatusCode::OK, written, warnings)
}

/// Refuses a body without the current version.
fn check_version(resource: &AnyResource, current: &Current) -> Result<(), ApiError> {
    let (kind, name) = (resource.kind(), &resource.meta().name);
    match resource.meta().resource_version.as_deref() {
        None | Some("") => {
            let errors = FieldErrors(vec![FieldError {
                path: "metadata.resourceVersion".to_owned(),
                value: Some(0.into()),
                reason: "must be specified for an update".to_owned(),
                cause: Cause::Invalid,
            }]);
            Err(Status::invalid(kind, name, &errors).into())
        }
        Some(version) if version == current.record.mod_revision.to_string() => Ok(()),
        Some(_) => Err(Status::conflict(kind, name).into()),
    }
}

#[cfg(test)]
mod tests {
    use appliance_cluster::records::author;
    use appliance_storage::{Key, Op};
    use serde_json::{Value, json};

    use crate::harness::{Harness, endpoint, policy};

    #[tokio::test]
    async fn stale_replace_is_a_conflict() {
        let api = Harness::start().await;
        let mut object = api.post("hostendpoints", endpoint("a")).await.value();
        object["spec"]["interfaceName"] = "eth1".into();
        let replaced = api.put("hostendpoints/a", object.clone()).await;
        assert_eq!(replaced.code, 200, "{}", replaced.summary());
        assert_eq!(replaced.value()["metadata"]["generation"], 2);
        assert_eq!(replaced.value()["metadata"]["uid"], object["metadata"]["uid"]);
        assert_eq!(
            api.put("hostendpoints/a", object).await.summary(),
            "409 Conflict: Operation cannot be fulfilled on hostendpoints.projectcalico.org \"a\": the object has been modified; please apply your changes to the latest version and try again"
        );
    }

    #[tokio::test]
    async fn replace_without_a_change_writes_nothing() {
        let api = Harness::start().await;
        let created = api.post("hostendpoints", endpoint("a")).await;
        let replaced = api.put("hostendpoints/a", created.value()).await;
        assert_eq!(replaced.code, 200);
        assert_eq!(replaced.value(), created.value());
        assert_eq!(api.get("hostendpoints").await.version(), created.version());
    }

    #[tokio::test]
    async fn replace_errors_have_the_messages_of_kubernetes() {
        let api = Harness::start().await;
        let created = api.post("hostendpoints", endpoint("a")).await.value();
        let mut other_uid = created.clone();
        other_uid["metadata"]["uid"] = "another".into();
        for (path, body, expected) in [
            (
                "hostendpoints/a",
                endpoint("a"),
                "422 Invalid: HostEndpoint.projectcalico.org \"a\" is invalid: metadata.resourceVersion: Invalid value: 0: must be specified for an update",
            ),
            (
                "hostendpoints/b",
                endpoint("b"),
                "404 NotFound: hostendpoints.projectcalico.org \"b\" not found",
            ),
            (
                "hostendpoints/b",
                endpoint("a"),
                "400 BadRequest: the name of the object (a) does not match the name on the URL (b)",
            ),
            (
                "profiles/projectcalico-default-allow",
                json!({"metadata": {"name": "projectcalico-default-allow"}}),
                "403 Forbidden: profiles.projectcalico.org \"projectcalico-default-allow\" is forbidden: operation Update is not supported on projectcalico-default-allow: The profile \"projectcalico-default-allow\" is a default provided by Calico and cannot be updated",
            ),
        ] {
            assert_eq!(api.put(path, body).await.summary(), expected);
        }
        assert_eq!(api.put("hostendpoints/a", other_uid).await.code, 409);
    }

    const STRICT: &str = "globalnetworkpolicies/p?fieldValidation=Strict";

    /// Stores a policy with fields of a newer version. Returns the policy and its rules.
    async fn newer_policy(api: &Harness) -> (Value, Value) {
        let rules = json!([{"action": "Deny", "newMatch": 1}, {"action": "Allow"}]);
        let mut object = api.post("globalnetworkpolicies", policy("p", "default")).await.value();
        object["metadata"].as_object_mut().expect("metadata").remove("resourceVersion");
        (object["spec"]["ingress"], object["newField"]) = (rules.clone(), json!({"a": 1}));
        let key = Key::from("/calico/resources/v3/projectcalico.org/globalnetworkpolicies/p");
        let put = Op::Put { key, value: object.to_string().into_bytes() };
        api.cluster.records.txn(author::node("n1", "test"), Vec::new(), vec![put]).await.expect("written");
        (api.get("globalnetworkpolicies/p").await.value(), rules)
    }

    #[tokio::test]
    async fn fields_of_a_newer_version_survive_every_write() {
        let api = Harness::start().await;
        let (stored, rules) = newer_policy(&api).await;
        assert_eq!((&stored["spec"]["ingress"], &stored["newField"]), (&rules, &json!({"a": 1})));

        let labelled = api.merge(STRICT, json!({"metadata": {"labels": {"a": "b"}}})).await;
        assert_eq!(labelled.value()["spec"]["ingress"], rules, "{}", labelled.summary());

        // One client sends back what it has read, another one does not know the fields.
        let mut object = labelled.value();
        object["spec"]["order"] = 7.into();
        let raw = api.put(STRICT, object).await;
        assert_eq!((raw.code, &raw.value()["spec"]["ingress"]), (200, &rules), "{}", raw.summary());
        let mut object = raw.value();
        object.as_object_mut().expect("an object").remove("newField");
        object["spec"]["ingress"] = json!([{"action": "Allow"}, {"action": "Deny"}]);
        let typed = api.put(STRICT, object.clone()).await;
        let moved = json!([{"action": "Allow"}, {"action": "Deny", "newMatch": 1}]);
        assert_eq!((typed.code, &typed.value()["spec"]["ingress"]), (200, &moved), "{}", typed.summary());
        assert_eq!(typed.value()["newField"], json!({"a": 1}));

        object = typed.value();
        object["spec"]["ingress"] = json!([{"action": "Allow"}, {"action": "Deny", "protocol": "TCP"}]);
        let refused = api.put(STRICT, object.clone()).await;
        assert!(refused.summary().contains("spec.ingress[1].newMatch"), "{}", refused.summary());
        object["spec"]["ingress"] = json!([{"action": "Allow", "bogus": 1}]);
        let refused = api.put(STRICT, object).await;
        assert!(
            refused.summary().contains(r#"unknown field "spec.ingress[0].bogus""#),
            "{}",
            refused.summary()
        );

        let removed = api.merge(STRICT, json!({"newField": null})).await;
        assert_eq!(removed.value().get("newField"), None, "a patch can remove an unknown field");
    }

    #[tokio::test]
    async fn dry_run_replaces_nothing() {
        let api = Harness::start().await;
        let created = api.post("hostendpoints", endpoint("a")).await;
        let mut object = created.value();
        object["spec"]["interfaceName"] = "eth1".into();
        let dry = api.put("hostendpoints/a?dryRun=All", object).await;
        assert_eq!((dry.code, &dry.value()["spec"]["interfaceName"]), (200, &json!("eth1")));
        assert_eq!(api.get("hostendpoints/a").await.value(), created.value());
    }
}
