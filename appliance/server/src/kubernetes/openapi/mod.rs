//! OpenAPI documents: the fields of each kind, and the options of each request. `kubectl` needs them to write and to explain
//! objects.
//!
//! Old versions of `kubectl` read version 2 in [`protobuf`], newer ones version 3 in JSON. Both have the same definitions, which
//! `appliance_resources` generates from the fields of the kinds, and the same [`operations`].

mod command;
pub(crate) mod operations;
pub(crate) mod protobuf;

use appliance_cluster::VERSION;
use appliance_resources::{Kind, definition, kubectl};
use http::StatusCode;
use serde_json::{Map, Value, json};

use self::operations::{Version, paths};
use super::document;
use crate::api::Answer;
use crate::call::Call;
use crate::request::{GROUPS, version_of};
use crate::response;

/// The media type of version 2 in protobuf, in `Accept` and in `Content-Type`.
const PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The client must ask each time whether the document has changed.
const REVALIDATE: &str = "public, no-cache";

/// The URL contains a hash of the document, so it never changes.
const FOREVER: &str = "public, max-age=31536000, immutable";

/// `GET /openapi/v2`
pub(crate) fn v2(call: &Call<'_>) -> Answer {
    let kinds = || Kind::ALL.iter().copied();
    let mut definitions = definitions(kinds());
    definitions.values_mut().for_each(kubectl::declare_on_as_boolean);

    let mut document = json!({"swagger": "2.0", "info": info(), "paths": paths(Version::V2, kinds()),
        "definitions": definitions});
    command::add(Version::V2, &mut document);
    let wants_protobuf = call.accept().is_some_and(|accept| accept.contains(PROTOBUF_ACCEPT));
    Ok(match wants_protobuf {
        true => document::respond(call, PROTOBUF, REVALIDATE, protobuf::encode(&document)),
        false => document::respond(call, "application/json", REVALIDATE, document.to_string().into_bytes()),
    })
}

/// `GET /openapi/v3`: the URL of the document of each group.
pub(crate) fn v3_index() -> Answer {
    let path = |group: &str| {
        let path = format!("apis/{group}/{}", version_of(group));
        let hash = document::tag(&v3_document(group));
        (path.clone(), json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}")}))
    };
    let paths: Map<String, Value> = GROUPS.into_iter().map(path).collect();
    Ok(response::json(StatusCode::OK, &json!({ "paths": paths })))
}

/// `GET /openapi/v3/apis/<group>/<version>`
pub(crate) fn v3(call: &Call<'_>, group: &str) -> Answer {
    let cache_control = if call.query.contains("hash=") { FOREVER } else { REVALIDATE };
    Ok(document::respond(call, "application/json", cache_control, v3_document(group)))
}

fn v3_document(group: &str) -> Vec<u8> {
    let kinds = || Kind::ALL.iter().copied().filter(|kind| kind.group() == group);
    let mut document = json!({"openapi": "3.0.0", "info": info(), "paths": paths(Version::V3, kinds()),
        "components": {"schemas": definitions(kinds())}});
    if group == command::GROUP {
        command::add(Version::V3, &mut document);
    }
    document.to_string().into_bytes()
}

fn info() -> Value {
    json!({"title": "appliance", "version": format!("v{VERSION}")})
}

fn definitions(kinds: impl Iterator<Item = Kind>) -> Map<String, Value> {
    kinds.map(|kind| (definition_name(kind), definition(kind))).collect()
}

/// The group in reverse order, the version and the kind, as in Kubernetes: `org.projectcalico.v3.HostEndpoint`.
fn definition_name(kind: Kind) -> String {
    let group: Vec<&str> = kind.group().rsplit('.').collect();
    format!("{}.{}.{kind}", group.join("."), kind.version())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Harness;

    #[tokio::test]
    async fn index_leads_to_a_document_that_never_changes() {
        let api = Harness::start().await;
        let index = api.get("/openapi/v3").await.value();
        let url = index["paths"]["apis/projectcalico.org/v3"]["serverRelativeURL"].as_str().expect("a URL");
        let reply = api.get(url).await;
        assert_eq!(reply.headers["cache-control"], FOREVER);
        let document = reply.value();
        let endpoint = &document["components"]["schemas"]["org.projectcalico.v3.HostEndpoint"];
        assert!(endpoint["properties"]["spec"]["properties"]["interfaceName"]["description"].is_string());
        let patch = &document["paths"]["/apis/projectcalico.org/v3/hostendpoints/{name}"]["patch"];
        assert_eq!(patch["x-kubernetes-group-version-kind"]["kind"], "HostEndpoint");
        let parameters = patch["parameters"].as_array().expect("parameters");
        assert!(parameters.iter().any(|parameter| parameter["name"] == "fieldValidation"));
    }

    #[tokio::test]
    async fn version_2_is_served_in_protobuf_and_json() {
        let api = Harness::start().await;
        let json = api.get("/openapi/v2").await;
        assert_eq!(json.value()["swagger"], "2.0");
        let accept = [("accept", PROTOBUF_ACCEPT)];
        let protobuf = api.send("GET", "/openapi/v2", &accept, "").await;
        assert_eq!(protobuf.headers["content-type"], PROTOBUF);
        assert!(protobuf.body.starts_with(b"\x0a\x032.0"), "the first field is the version");
        let tag = protobuf.headers["etag"].to_str().expect("a tag").to_owned();
        let again = api.send("GET", "/openapi/v2", &[accept[0], ("if-none-match", &tag)], "").await;
        assert_eq!((again.code, again.body.len()), (304, 0));
    }
}
