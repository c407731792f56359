//! DELETE of a collection, or of its selected objects. Each object is deleted in its own transaction. The first error
//! ends the request.

use appliance_registry::options::DeleteOptions;
use appliance_registry::write::commit::after_deleting;
use appliance_registry::write::deletion::Deleted;
use appliance_resources::ResourceKey;
use appliance_storage::Record;
use bytes::Bytes;
use http::StatusCode;

use super::delete::{opened_by, remove};
use super::page;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::Scope;
use crate::request::options::{delete_options, list_options};
use crate::response::{answer, warn};

pub(crate) async fn delete_collection(api: &Api, call: &Call<'_>, scope: &Scope, body: &Bytes) -> Answer {
    let options = delete_options(call.query, call.decode(body)?.map(|body| body.value))?;
    let list = list_options(scope.kind, call.query)?;
    let renderer = call.renderer()?;

    let page = page::read(&api.registry, scope, &list).await?;
    let mut deleted: Vec<Record> = Vec::with_capacity(page.records.len());
    let mut opened = Vec::new();
    for record in page.records {
        let Some(key) = record.key.as_str().and_then(ResourceKey::parse) else { continue };
        // The version is a precondition: an object that has changed may not match the selectors any more.
        let resource_version = options.resource_version.or(Some(record.mod_revision.0));
        let options = DeleteOptions { resource_version, ..options.clone() };
        opened.extend(opened_by(api, &key));
        match remove(api, call, &key, &options).await {
            Ok(Deleted::Removed(object) | Deleted::Waiting(object)) => deleted.push(object),
            Err(error) if error.is_not_found() => {}
            Err(error) if options.dry_run => return Err(error),
            Err(error) => return Err(after_deleting(deleted.len(), error)),
        }
    }

    let body = renderer.list(scope.kind, &page.metadata, &deleted)?;
    Ok(warn(answer(StatusCode::OK, renderer.representation.format, body), &opened))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::harness::{Harness, endpoint};

    #[tokio::test]
    async fn only_selected_objects_are_deleted() {
        let api = Harness::start().await;
        for name in ["a", "b"] {
            api.post("hostendpoints", endpoint(name)).await;
        }
        let mut other = endpoint("c");
        other["metadata"]["labels"] = json!({"app": "db"});
        api.post("hostendpoints", other).await;
        let deleted = api.send("DELETE", "hostendpoints?labelSelector=app%3Dweb", &[], "").await;
        assert_eq!(deleted.code, 200);
        assert_eq!(deleted.value()["items"].as_array().map(Vec::len), Some(2));
        let left = api.get("hostendpoints").await.value();
        assert_eq!(left["items"][0]["metadata"]["name"], "c");
        assert_eq!(left["items"].as_array().map(Vec::len), Some(1));
    }

    #[tokio::test]
    async fn preconditions_concern_every_object() {
        let api = Harness::start().await;
        let a = api.post("hostendpoints", endpoint("a")).await;
        api.post("hostendpoints", endpoint("b")).await;
        let delete = async |preconditions: serde_json::Value, query: &str| {
            api.delete(&format!("hostendpoints{query}"), json!({ "preconditions": preconditions })).await.code
        };
        assert_eq!(delete(json!({"uid": "another"}), "").await, 409);
        assert_eq!(delete(json!({"resourceVersion": "1"}), "").await, 409);
        assert_eq!(api.get("hostendpoints").await.value()["items"].as_array().map(Vec::len), Some(2));
        let right = json!({"uid": a.value()["metadata"]["uid"], "resourceVersion": a.version()});
        assert_eq!(delete(right, "?fieldSelector=metadata.name%3Da").await, 200);
        assert_eq!(
            (api.get("hostendpoints/a").await.code, api.get("hostendpoints/b").await.code),
            (404, 200)
        );
    }

    /// 503 would mean that nothing was done.
    #[tokio::test(flavor = "multi_thread")]
    async fn partial_deletion_is_a_timeout() {
        let api = Harness::start().await;
        for number in 0..200 {
            api.post("hostendpoints", endpoint(&format!("e{number:03}"))).await;
        }

        // Both futures are in one task, so the deletion cannot finish while the other one stalls.
        let before = api.registry.reader().revision();
        let deleting = api.send("DELETE", "hostendpoints", &[], "");
        let stopping = async {
            while api.registry.reader().revision() == before {
                tokio::task::yield_now().await;
            }
            api.raft.stop().await;
        };
        let (refused, ()) = tokio::join!(deleting, stopping);
        assert_eq!(
            (refused.code, &refused.value()["reason"]),
            (504, &json!("Timeout")),
            "{}",
            refused.summary()
        );
        assert!(refused.summary().contains("objects were deleted, then"), "{}", refused.summary());
        assert!(!refused.headers.contains_key("retry-after"));
    }

    #[tokio::test]
    async fn protected_object_ends_the_deletion() {
        let api = Harness::start().await;
        assert_eq!(api.send("DELETE", "tiers", &[], "").await.code, 403);
        assert_eq!(api.get("tiers/default").await.code, 200);
    }
}
