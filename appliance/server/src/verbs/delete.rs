//! DELETE of one object, with its dependents. An object with finalizers stays until they are removed.

use appliance_protocol::header::DELETED_WITHIN_HEADER;
use appliance_registry::error::ApiError;
use appliance_registry::options::DeleteOptions;
use appliance_registry::warnings::unprotected;
use appliance_registry::write::deletion::{Deleted, uid_of};
use appliance_registry::write::dependents::dependents;
use appliance_registry::write::finalizers;
use appliance_resources::{Kind, Message, ResourceKey, Status};
use appliance_storage::{Op, Record};
use bytes::Bytes;
use http::StatusCode;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::Scope;
use crate::request::options::delete_options;
use crate::response::representation::Stored;
use crate::response::{answer, json, warn};

pub(crate) async fn delete(api: &Api, call: &Call<'_>, scope: &Scope, body: &Bytes) -> Answer {
    let options = delete_options(call.query, call.decode(body)?.map(|body| body.value))?;
    let renderer = call.renderer()?;
    let key = scope.key();
    let opened = opened_by(api, &key);
    let first = api.registry.reader().revision().next();

    match remove(api, call, &key, &options).await? {
        Deleted::Removed(record) => {
            let status = Status::success(key.kind, &key.name, uid_of(&record.value).as_deref());
            let mut response = warn(json(StatusCode::OK, &status), &opened);
            if call.ctl_version().is_some() && !options.dry_run {
                // A Status names no revision, so tell `ctl` the range of revisions in which the deletion lies.
                for revision in [first, api.registry.reader().revision()] {
                    response.headers_mut().append(DELETED_WITHIN_HEADER, revision.0.into());
                }
            }
            Ok(response)
        }
        Deleted::Waiting(record) => {
            let body = renderer.object(Stored::of(key.kind, &record))?;
            let response = answer(StatusCode::OK, renderer.representation.format, body);
            Ok(warn(response, &[waits(&key, &record)]))
        }
    }
}

/// The warnings about the endpoints that are deleted together with a Node.
pub(crate) fn opened_by(api: &Api, key: &ResourceKey) -> Vec<Message> {
    let reader = api.registry.reader();
    let Some(cascade) = (key.kind == Kind::Node).then(|| dependents(reader, key).ok()).flatten() else {
        return Vec::new();
    };
    let deletions: Vec<Op> =
        cascade.dependents.iter().map(|record| Op::Delete { key: record.key.clone() }).collect();
    unprotected::without(reader, &api.for_warnings, &deletions, &cascade.dependents)
}

/// Warns that the object still exists, because it waits for its finalizers.
fn waits(key: &ResourceKey, record: &Record) -> String {
    let finalizers = finalizers::awaited(record).join(", ");
    format!("{key} is not deleted yet, and stays in force until its finalizers are removed: {finalizers}")
}

/// Deletes one object. Also used for each object of a delete collection.
pub(crate) async fn remove(
    api: &Api,
    call: &Call<'_>,
    key: &ResourceKey,
    options: &DeleteOptions,
) -> Result<Deleted, ApiError> {
    api.write(call, call.author_with_request_id()?).delete(key, options).await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use appliance_registry::write::Write;
    use appliance_resources::Kind;
    use appliance_storage::{Key, Op, Reader};
    use serde_json::json;
    use tokio::runtime::Handle;

    use super::*;
    use crate::harness::{Harness, endpoint, policy};

    #[tokio::test]
    async fn response_to_a_delete_has_the_uid() {
        let api = Harness::start().await;
        let uid = api.post("hostendpoints", endpoint("a")).await.value()["metadata"]["uid"].clone();
        let deleted = api.delete("hostendpoints/a", json!({"propagationPolicy": "Background"})).await;
        assert_eq!(deleted.code, 200);
        assert_eq!(deleted.value()["status"], "Success");
        assert_eq!(
            deleted.value()["details"],
            json!({"name": "a", "group": "projectcalico.org", "kind": "hostendpoints", "uid": uid})
        );
        assert_eq!(api.get("hostendpoints/a").await.code, 404);
        assert_eq!(api.delete("hostendpoints/a", json!({})).await.code, 404);
    }

    #[tokio::test]
    async fn dry_run_deletes_nothing() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        assert_eq!(api.delete("hostendpoints/a", json!({"dryRun": ["All"]})).await.code, 200);
        assert_eq!(api.send("DELETE", "hostendpoints/a?dryRun=All", &[], "").await.code, 200);
        assert_eq!(api.get("hostendpoints/a").await.code, 200);
    }

    #[tokio::test]
    async fn delete_with_failed_preconditions_is_a_conflict() {
        let api = Harness::start().await;
        let created = api.post("hostendpoints", endpoint("a")).await;
        for wrong in [json!({"uid": "another"}), json!({"resourceVersion": "1"})] {
            let refused = api.delete("hostendpoints/a", json!({ "preconditions": wrong })).await;
            assert_eq!(refused.value()["reason"], "Conflict");
        }
        let right = json!({"uid": created.value()["metadata"]["uid"], "resourceVersion": created.version()});
        assert_eq!(api.delete("hostendpoints/a", json!({ "preconditions": right })).await.code, 200);
    }

    #[tokio::test]
    async fn only_empty_tiers_can_be_deleted() {
        let api = Harness::start().await;
        api.post("tiers", json!({"metadata": {"name": "ops"}, "spec": {"order": 5}})).await;
        api.post("globalnetworkpolicies", policy("p", "ops")).await;
        assert_eq!(
            api.delete("tiers/ops", json!({})).await.summary(),
            "403 Forbidden: tiers.projectcalico.org \"ops\" is forbidden: operation delete is not supported on ops: Cannot delete a non-empty tier"
        );
        api.delete("globalnetworkpolicies/p", json!({})).await;
        assert_eq!(api.delete("tiers/ops", json!({})).await.code, 200);
        assert_eq!(
            api.delete("tiers/default", json!({})).await.summary(),
            "403 Forbidden: tiers.projectcalico.org \"default\" is forbidden: The built-in tier default cannot be deleted"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn tier_is_kept_if_a_policy_is_created_concurrently() {
        let api = Harness::start().await;
        api.post("tiers", json!({"metadata": {"name": "ops"}, "spec": {"order": 5}})).await;
        let key = ResourceKey::global(Kind::Tier, "ops");
        let calls = AtomicUsize::new(0);
        let concurrent = |reader: &Reader| {
            let cascade = dependents(reader, &key);
            if calls.fetch_add(1, Relaxed) == 0 {
                let created = api.post("globalnetworkpolicies", policy("p", "ops"));
                let created = tokio::task::block_in_place(|| Handle::current().block_on(created));
                assert_eq!(created.code, 201);
                assert!(cascade.is_ok(), "the policy did not exist yet");
            }
            cascade
        };
        let author = appliance_cluster::records::author::node("n1", "test");
        let deleted = Write::by_node(&api.registry, author)
            .delete_with(&key, &DeleteOptions::default(), concurrent)
            .await;
        assert!(
            deleted.is_err() && calls.load(Relaxed) == 2,
            "the second attempt finds the change: {deleted:?}"
        );
        assert_eq!(api.get("tiers/ops").await.code, 200);

        api.delete("globalnetworkpolicies/p", json!({})).await;
        assert_eq!(api.delete("tiers/ops", json!({})).await.code, 200, "a deleted policy does not count");
        assert_eq!(api.post("globalnetworkpolicies", policy("p", "ops")).await.code, 422);
    }

    #[tokio::test]
    async fn node_is_deleted_with_its_endpoints() {
        let api = Harness::start().await;
        api.post("nodes", json!({"metadata": {"name": "n1"}})).await;
        api.post("hostendpoints", endpoint("own")).await;
        let mut other = endpoint("other");
        other["spec"]["node"] = "n2".into();
        api.post("hostendpoints", other).await;
        assert_eq!(api.delete("nodes/n1", json!({})).await.code, 200);
        assert_eq!(api.get("hostendpoints/own").await.code, 404);
        assert_eq!(api.get("hostendpoints/other").await.code, 200);
    }

    /// Creates a node with more endpoints than one transaction can delete, by their number and by their size.
    async fn create_large_node(api: &Harness) {
        assert_eq!(api.post("nodes", json!({"metadata": {"name": "n1"}})).await.code, 201);
        let mut template = endpoint("e");
        template["metadata"]["annotations"] = json!({"note": "x".repeat(1_200)});
        assert_eq!(api.post("hostendpoints", template).await.code, 201);
        let key = |name: &str| Key::from(ResourceKey::global(Kind::HostEndpoint, name).path());
        let stored = api.registry.reader().get(&key("e")).expect("read").expect("stored").value;
        for thousand in 0..3 {
            let put = |number| Op::Put { key: key(&format!("e{thousand}-{number}")), value: stored.to_vec() };
            let author = appliance_cluster::records::author::node("n1", "test");
            let written = api.cluster.records.txn(author, Vec::new(), (0..1_000).map(put).collect()).await;
            written.expect("written");
        }
    }

    #[tokio::test]
    async fn node_with_thousands_of_endpoints_is_deleted() {
        let api = Harness::start().await;
        let count = async || api.get("hostendpoints").await.value()["items"].as_array().map(Vec::len);
        create_large_node(&api).await;
        let request = [("appliance-request", "00112233445566778899aabbccddeeff")];
        let deleted = api.send("DELETE", "nodes/n1", &request, "").await;
        assert_eq!(deleted.code, 200, "{}", deleted.summary());
        assert_eq!((api.get("nodes/n1").await.code, count().await), (404, Some(0)));

        let repeated = api.send("DELETE", "nodes/n1", &request, "").await;
        assert_eq!((repeated.code, repeated.value()), (200, deleted.value()));
        create_large_node(&api).await;
        let repeated = api.send("DELETE", "nodes/n1", &request, "").await;
        assert_eq!((repeated.code, repeated.value()), (200, deleted.value()));
        assert_eq!((api.get("nodes/n1").await.code, count().await), (200, Some(3_001)), "the new node stays");
        assert_eq!(api.delete("nodes/n1", json!({})).await.code, 200);
        assert_eq!(count().await, Some(0));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn endpoint_that_moves_to_another_node_concurrently_is_kept() {
        let api = Harness::start().await;
        api.post("nodes", json!({"metadata": {"name": "n1"}})).await;
        api.post("hostendpoints", endpoint("stays")).await;
        api.post("hostendpoints", endpoint("moves")).await;
        let key = ResourceKey::global(Kind::Node, "n1");
        let calls = AtomicUsize::new(0);
        let concurrent = |reader: &Reader| {
            let cascade = dependents(reader, &key);
            if calls.fetch_add(1, Relaxed) == 0 {
                let moved = api.merge("hostendpoints/moves", json!({"spec": {"node": "n2"}}));
                let moved = tokio::task::block_in_place(|| Handle::current().block_on(moved));
                assert_eq!(moved.code, 200, "{}", moved.summary());
            }
            cascade
        };
        let author = appliance_cluster::records::author::node("n1", "test");
        let deleted = Write::by_node(&api.registry, author)
            .delete_with(&key, &DeleteOptions::default(), concurrent)
            .await;
        assert!(
            deleted.is_ok() && calls.load(Relaxed) == 2,
            "the second attempt finds the change: {deleted:?}"
        );
        assert_eq!(api.get("nodes/n1").await.code, 404);
        assert_eq!(api.get("hostendpoints/stays").await.code, 404);
        assert_eq!(api.get("hostendpoints/moves").await.value()["spec"]["node"], "n2");
    }
}
