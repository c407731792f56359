//! POST to a collection: creates an object. One transaction checks that the name is free and writes the object.

use appliance_registry::error::ApiError;
use appliance_registry::options::WriteOptions;
use appliance_registry::write::incoming::{self, Expected};
use appliance_registry::write::{Written, write_request};
use appliance_resources::{AnyResource, Status, kubectl};
use appliance_storage::Author;
use bytes::Bytes;
use http::StatusCode;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::{Scope, Verb};

pub(crate) async fn create(api: &Api, call: &Call<'_>, scope: &Scope, body: &Bytes) -> Answer {
    let options = call.write_options("CreateOptions")?;
    let renderer = call.renderer()?;
    let expected = Expected { kind: scope.kind, namespace: scope.namespace.as_deref(), name: None };
    let body = call.decode(body)?.ok_or_else(|| Status::bad_request("the body of the request is empty"))?;

    let manifest = kubectl::last_applied(scope.kind, &body.value);
    let mut incoming = incoming::read(expected, body, options.field_validation)?;
    if let Some(manifest) = &manifest {
        incoming.check_source(manifest);
    }
    let (resource, warnings) = incoming.accept(None)?;

    let name = Some(resource.meta().name.clone()).filter(|name| !name.is_empty());
    // The URL has no name, so the permission for this object could not be checked before.
    call.authorise(Verb::Create, &Scope { name, ..scope.clone() })?;
    let written = store(api, call, resource, &options).await?;
    api.write_response(call, &renderer, StatusCode::CREATED, written, warnings)
}

/// How many names are tried for an object with `generateName`.
const GENERATE_ATTEMPTS: usize = 8;

/// Writes the object. If it has `generateName` and no name, the name gets a random suffix.
async fn store(
    api: &Api,
    call: &Call<'_>,
    mut resource: AnyResource,
    options: &WriteOptions,
) -> Result<Written, ApiError> {
    let author = call.author_with_request_id()?;
    let base = resource.meta_mut().generate_name.take().filter(|base| !base.is_empty());
    let Some(base) = base.filter(|_| resource.meta().name.is_empty()) else {
        return api.create(call, author, resource, options).await;
    };
    for attempt in 0..GENERATE_ATTEMPTS {
        resource.meta_mut().name = generate_name(&base, name_bytes(&author, attempt)?);
        match api.create(call, author.clone(), resource.clone(), options).await {
            Err(error) if error.is_already_exists() => {}
            result => return result,
        }
    }
    let status = Status::already_exists(resource.kind(), &resource.meta().name);
    Err(status.then(", the server was not able to generate a unique name for the object").into())
}

/// The longest prefix of a generated name, so that the whole name fits into a label.
const GENERATED_BASE_CHARS_MAX: usize = 58;

/// No vowels, so that no words appear, and no characters that look alike.
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Random bytes for a generated name. A repeated request gets the same bytes, which are derived from its id.
pub(crate) fn name_bytes(author: &Author, attempt: usize) -> Result<[u8; 5], ApiError> {
    let mut bytes = [0; 5];
    match author.request {
        Some(id) => bytes.copy_from_slice(&write_request::derived_bytes(id, attempt)[..5]),
        None => getrandom::fill(&mut bytes)
            .map_err(|error| Status::internal(format!("cannot generate random bytes: {error}")))?,
    }
    Ok(bytes)
}

pub(crate) fn generate_name(base: &str, bytes: [u8; 5]) -> String {
    let letter = |byte: u8| char::from(SUFFIX_ALPHABET[usize::from(byte) % SUFFIX_ALPHABET.len()]);
    base.chars().take(GENERATED_BASE_CHARS_MAX).chain(bytes.map(letter)).collect()
}

#[cfg(test)]
mod tests {
    use appliance_cluster::access::role::Role;
    use serde_json::json;

    use super::*;
    use crate::harness::{Harness, endpoint, policy};

    #[test]
    fn generated_name_has_a_maximum_length() {
        let name = generate_name("web-", [0, 1, 2, 26, 27]);
        assert_eq!(name, "web-bcd9b");
        assert_eq!(generate_name(&"x".repeat(100), [255; 5]).len(), 63);
    }

    #[tokio::test]
    async fn response_to_a_create_is_the_stored_object() {
        let api = Harness::start().await;
        let created = api.post("hostendpoints", endpoint("a")).await;
        assert_eq!(created.code, 201);
        let value = created.value();
        assert_eq!(value["kind"], "HostEndpoint");
        assert_eq!(value["metadata"]["generation"], 1);
        assert_eq!(value["metadata"]["uid"].as_str().map(str::len), Some(36));
        assert_eq!(api.get("hostendpoints/a").await.value(), value);
    }

    #[tokio::test]
    async fn create_errors_have_the_messages_of_kubernetes() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("taken")).await;
        let mut versioned = endpoint("v");
        versioned["metadata"]["resourceVersion"] = "5".into();
        for (path, body, expected) in [
            (
                "hostendpoints",
                endpoint("taken"),
                "409 AlreadyExists: hostendpoints.projectcalico.org \"taken\" already exists",
            ),
            (
                "hostendpoints",
                versioned,
                "400 BadRequest: resourceVersion should not be set on objects to be created",
            ),
            (
                "globalnetworkpolicies",
                policy("p", "nowhere"),
                "422 Invalid: GlobalNetworkPolicy.projectcalico.org \"p\" is invalid: spec.tier: Invalid value: \"nowhere\": resource does not exist: Tier(nowhere)",
            ),
            (
                "profiles",
                json!({"metadata": {"name": "projectcalico-default-allow"}}),
                "409 AlreadyExists: profiles.projectcalico.org \"projectcalico-default-allow\" already exists",
            ),
            ("bananas", json!({}), "404 NotFound: the server could not find the requested resource"),
        ] {
            assert_eq!(api.post(path, body).await.summary(), expected);
        }
        let empty = api.send("POST", "hostendpoints", &[], "").await;
        assert_eq!(empty.summary(), "400 BadRequest: the body of the request is empty");
        let cbor = api.send("POST", "tiers", &[("content-type", "application/cbor")], "x").await;
        assert_eq!(cbor.code, 415);
        let large = vec![b' '; crate::response::body::BODY_BYTES_MAX + 1];
        assert_eq!(api.send("POST", "tiers", &[], large).await.code, 413);
    }

    #[tokio::test]
    async fn each_invalid_field_is_a_cause() {
        let api = Harness::start().await;
        let refused = api.post("hostendpoints", json!({"metadata": {"name": "x"}, "spec": {}})).await;
        assert_eq!(refused.code, 422, "{}", refused.summary());
        let causes = refused.value()["details"]["causes"].clone();
        assert!(causes.as_array().is_some_and(|causes| !causes.is_empty()), "{causes}");
    }

    #[tokio::test]
    async fn dry_run_creates_nothing() {
        let api = Harness::start().await;
        let dry = api.post("hostendpoints?dryRun=All", endpoint("a")).await;
        assert_eq!(dry.code, 201);
        assert_eq!(dry.value()["metadata"].get("resourceVersion"), None);
        assert_eq!(dry.value()["metadata"]["generation"], 1);
        assert_eq!(api.get("hostendpoints/a").await.code, 404);
        api.post("hostendpoints", endpoint("a")).await;
        assert_eq!(api.post("hostendpoints?dryRun=All", endpoint("a")).await.code, 409);
    }

    #[tokio::test]
    async fn field_validation_decides_about_unknown_fields() {
        let api = Harness::start().await;
        let mut object = endpoint("a");
        object["spec"]["bogus"] = 1.into();
        let strict = api.post("hostendpoints?fieldValidation=Strict", object.clone()).await;
        assert_eq!(
            strict.summary(),
            "400 BadRequest: HostEndpoint in version \"v3\" cannot be handled as a HostEndpoint: strict decoding error: unknown field \"spec.bogus\""
        );
        let warned = api.post("hostendpoints", object.clone()).await;
        assert_eq!(warned.headers["warning"], "299 - \"unknown field \\\"spec.bogus\\\"\"");
        assert_eq!(warned.value()["spec"].get("bogus"), None);
        object["metadata"]["name"] = "b".into();
        object["spec"]["interfaceName"] = "eth1".into();
        let ignored = api.post("hostendpoints?fieldValidation=Ignore", object).await;
        assert_eq!((ignored.code, ignored.headers.get("warning")), (201, None));
    }

    #[tokio::test]
    async fn only_the_creation_of_an_object_without_effect_causes_a_warning() {
        let api = Harness::start().await;
        let pool = json!({"metadata": {"name": "p"}, "spec": {"cidr": "10.65.0.0/16"}});
        let created = api.post("ippools", pool).await;
        let warning = created.headers["warning"].to_str().unwrap();
        assert!(warning.contains("IPPool objects are stored, but have no effect on packets"), "{warning}");
        let changed = api.merge("ippools/p", json!({"spec": {"disabled": true}})).await;
        assert_eq!((changed.code, changed.headers.get("warning")), (200, None));
        let moved = api.merge("ippools/p", json!({"spec": {"cidr": "10.66.0.0/16"}})).await.summary();
        assert!(moved.contains("CIDR cannot be changed"), "{moved}");
    }

    #[tokio::test]
    async fn yaml_is_accepted_and_returned() {
        let api = Harness::start().await;
        let yaml = "metadata:\n  name: y\nspec:\n  nets: [192.0.2.0/24]\n";
        let headers = [("content-type", "application/yaml"), ("accept", "application/yaml")];
        let reply = api.send("POST", "globalnetworksets", &headers, yaml).await;
        assert_eq!((reply.code, reply.headers["content-type"].as_bytes()), (201, &b"application/yaml"[..]));
        let text = std::str::from_utf8(&reply.body).unwrap();
        assert!(text.contains("192.0.2.0/24"), "{text}");
    }

    #[tokio::test]
    async fn generated_names_are_unique() {
        let api = Harness::start().await;
        let mut body = endpoint("");
        body["metadata"]["generateName"] = "web-".into();
        let (first, second) =
            (api.post("hostendpoints", body.clone()).await, api.post("hostendpoints", body).await);
        assert_eq!((first.code, second.code), (201, 201), "{}", first.summary());
        assert_ne!(first.value()["metadata"]["name"], second.value()["metadata"]["name"]);
    }

    #[tokio::test]
    async fn revision_has_its_author() {
        let api = Harness::start().await;
        let reason = [("appliance-reason", "ticket 42")];
        let created = api.send("POST", "hostendpoints", &reason, endpoint("a").to_string()).await;
        let revision = appliance_storage::Revision(created.version().parse().unwrap());
        let author = api.registry.reader().author(revision).unwrap().expect("an author");
        assert_eq!(
            (author.name.as_str(), author.source.as_str()),
            ("root", "unix:0 host=n1 origin=0000000000000001")
        );
        assert_eq!(author.reason, "ticket 42");
        assert!(author.time > 0);
        let long = "x".repeat(2_000);
        let refused = api.send("POST", "tiers", &[("appliance-reason", &long)], json!({}).to_string()).await;
        assert_eq!(refused.code, 400);
    }

    /// An error after the write would tell the client that nothing was written.
    #[tokio::test]
    async fn unsupported_accept_header_is_refused_before_the_write() {
        let api = Harness::start().await;
        let created = api.post("hostendpoints", endpoint("a")).await;
        let send = async |method: &str, path: &str, kind: &str, body: serde_json::Value| {
            api.send(method, path, &[("accept", "text/html"), ("content-type", kind)], body.to_string())
                .await
                .code
        };
        let mut changed = created.value();
        changed["spec"]["interfaceName"] = "eth1".into();
        let patch = json!({"spec": {"interfaceName": "eth2"}});
        assert_eq!(send("POST", "hostendpoints", "application/json", endpoint("b")).await, 406);
        assert_eq!(send("PUT", "hostendpoints/a", "application/json", changed).await, 406);
        assert_eq!(send("PATCH", "hostendpoints/a", "application/merge-patch+json", patch).await, 406);
        assert_eq!(send("DELETE", "hostendpoints", "application/json", json!({})).await, 406);
        assert_eq!(api.get("hostendpoints").await.version(), created.version());
    }

    #[tokio::test]
    async fn node_creates_only_its_own_node_object() {
        let api = Harness::start().await;
        let node = api.as_role("system:node:n1", Role::Node("n1".into()));
        assert_eq!(node.post("nodes", json!({"metadata": {"name": "n1"}})).await.code, 201);
        assert_eq!(
            node.post("nodes", json!({"metadata": {"name": "n2"}})).await.summary(),
            "403 Forbidden: nodes.projectcalico.org \"n2\" is forbidden: User \"system:node:n1\" cannot create resource \"nodes\" in API group \"projectcalico.org\" at the cluster scope; this needs the role admin"
        );
    }

    #[tokio::test]
    async fn one_of_many_concurrent_creates_succeeds() {
        let api = Harness::start().await;
        let requests = (0..8).map(|_| api.post("hostendpoints", endpoint("a")));
        let mut codes: Vec<u16> =
            futures_util::future::join_all(requests).await.iter().map(|reply| reply.code).collect();
        codes.sort_unstable();
        assert_eq!(codes, [201, 409, 409, 409, 409, 409, 409, 409]);
    }
}
