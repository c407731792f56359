//! GET of a collection: the state at one revision. A watch from the list's `resourceVersion` returns every later
//! change once.

use appliance_resources::ResourceKey;
use http::StatusCode;

use super::page;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::Scope;
use crate::request::options::list_options;
use crate::response::answer;

pub(crate) async fn list(api: &Api, call: &Call<'_>, scope: &Scope) -> Answer {
    let options = list_options(scope.kind, call.query)?;
    let renderer = call.renderer()?;
    let page = page::read(&api.registry_of(scope.kind)?, scope, &options).await?;
    let body = renderer.list(scope.kind, &page.metadata, &page.records)?;
    let prefix = ResourceKey::prefix(scope.kind, scope.namespace.as_deref());
    api.warn_of_trial(&prefix, answer(StatusCode::OK, renderer.representation.format, body))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::harness::{Harness, Reply, endpoint, policy};

    fn names(reply: &Reply) -> Vec<Value> {
        reply.value()["items"]
            .as_array()
            .expect("items")
            .iter()
            .map(|item| item["metadata"]["name"].clone())
            .collect()
    }

    #[tokio::test]
    async fn lists_are_sorted_and_have_one_revision() {
        let api = Harness::start().await;
        assert_eq!(names(&api.get("hostendpoints").await), [] as [Value; 0]);
        for name in ["b", "a", "b.c"] {
            api.post("hostendpoints", endpoint(name)).await;
        }
        let list = api.get("hostendpoints?limit=500").await;
        assert_eq!(names(&list), ["a", "b", "b.c"]);
        assert_eq!(list.value()["kind"], "HostEndpointList");
        let newest = api.get("hostendpoints/b.c").await.version();
        assert_eq!(list.version(), newest);
    }

    #[tokio::test]
    async fn selectors_filter_lists() {
        let api = Harness::start().await;
        for name in ["a", "ab"] {
            api.post("hostendpoints", endpoint(name)).await;
        }
        api.post("globalnetworkpolicies", policy("p", "default")).await;
        for (query, expected) in [
            ("hostendpoints?fieldSelector=metadata.name%3Da", vec!["a"]),
            ("hostendpoints?fieldSelector=metadata.name!%3Da", vec!["ab"]),
            ("hostendpoints?labelSelector=app%3Dweb", vec!["a", "ab"]),
            ("hostendpoints?labelSelector=app%3Ddb", vec![]),
            ("globalnetworkpolicies?fieldSelector=spec.tier%3Ddefault", vec!["p"]),
            ("globalnetworkpolicies?fieldSelector=spec.tier%3Dother", vec![]),
        ] {
            assert_eq!(names(&api.get(query).await), expected, "{query}");
        }
    }

    #[tokio::test]
    async fn exact_version_is_read_from_the_history() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        let before = api.get("hostendpoints").await;
        api.post("hostendpoints", endpoint("b")).await;
        let path = format!("hostendpoints?resourceVersion={}&resourceVersionMatch=Exact", before.version());
        assert_eq!(api.get(&path).await.value(), before.value());
        api.post("hostendpoints", endpoint("c")).await;
        let compact = appliance_storage::Command::Compact { before: api.registry.reader().revision() };
        api.raft.propose(compact.encode()).await.expect("compacts");
        assert_eq!(api.get(&path).await.value()["reason"], "Expired");
    }

    #[tokio::test]
    async fn lists_support_tables_and_metadata() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io,application/json")];
        let table = api.send("GET", "hostendpoints", &table, "").await.value();
        assert_eq!(table["rows"][0]["cells"], json!(["a", "n1", "eth0"]));
        let metadata = [("accept", "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1")];
        let list = api.send("GET", "hostendpoints", &metadata, "").await.value();
        assert_eq!(list["kind"], "PartialObjectMetadataList");
        assert_eq!(list["items"][0].get("spec"), None);
        let html = api.send("GET", "hostendpoints", &[("accept", "text/html")], "").await;
        assert_eq!(
            html.summary(),
            "406 NotAcceptable: only the following media types are accepted: application/json, application/yaml"
        );
    }
}
