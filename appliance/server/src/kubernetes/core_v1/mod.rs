//! `/api/v1`: the nodes and namespaces of the cluster as objects of Kubernetes, read only.
//!
//! `kubectl get nodes`, calicoctl and Felix read them. The objects are not stored: [`objects`] makes them from the resources of
//! `projectcalico.org/v3`. Pods and some other kinds are empty lists, which Calico's programs expect.

pub(crate) mod objects;
pub(crate) mod view;

use appliance_cluster::access::role::Role;
use appliance_registry::error::{ApiError, expired};
use appliance_registry::options::Freshness;
use appliance_registry::selection::Selection;
use appliance_resources::{Kind, Reason, Status, StatusDetails};
use http::StatusCode;

use self::objects::{NamespaceTemplate, UsedNamespaces};
use self::view::CoreView;
use crate::api::{Answer, Api};
use crate::auth::permissions;
use crate::call::Call;
use crate::request::core_kind::CoreKind;
use crate::request::core_path::{CoreAction, CoreTarget};
use crate::request::options::{get_options, list_options, watch_options};
use crate::request::{Scope, Verb};
use crate::response::answer;
use crate::verbs::watch;

pub(crate) async fn respond(api: &Api, call: &Call<'_>, target: &CoreTarget) -> Answer {
    let CoreTarget { kind, action, .. } = target;
    let (verb, name) = match action {
        CoreAction::Get(name) => (Verb::Get, Some(name.as_str())),
        CoreAction::List => (Verb::List, None),
        CoreAction::Watch => (Verb::Watch, None),
        CoreAction::Write => {
            return Err(ApiError::new(405, Some(Reason::MethodNotAllowed), kind.refusal()));
        }
    };
    authorise(call, verb, target, name)?;
    let query = without_field_selector(*kind, call.query);
    match name {
        Some(name) => get(api, call, *kind, name).await,
        None if verb == Verb::List => list(api, call, *kind, &query).await,
        None => {
            let options = watch_options(Kind::Node, &query)?;
            let view = view(api, call, *kind, options.selection.clone())?;
            watch::stream(api, call, api.registry.clone(), options, view).await
        }
    }
}

async fn get(api: &Api, call: &Call<'_>, kind: CoreKind, name: &str) -> Answer {
    let only_this = format!("metadata.name={name}");
    let selection = Selection::parse(Kind::Node, "", &only_this).map_err(Status::bad_request)?;
    api.registry.wait_until_fresh(get_options(call.query)?).await?;
    let mut view = view(api, call, kind, selection)?;
    let (_, objects) = view.objects(api.registry.reader()).await?;
    let object = objects.into_iter().next().ok_or_else(|| not_found(kind, name))?;
    let body = view.renderer.value(kind, object);
    Ok(answer(StatusCode::OK, view.renderer.representation.format, body))
}

/// Lists a core kind. The response always has all objects, so `limit` has no effect.
async fn list(api: &Api, call: &Call<'_>, kind: CoreKind, query: &str) -> Answer {
    let options = list_options(Kind::Node, query)?;
    if options.next.is_some() {
        let message = "continue key is not valid: this list has one page";
        return Err(Status::bad_request(message).into());
    }
    api.registry.wait_until_fresh(options.freshness).await?;
    let mut view = view(api, call, kind, options.selection)?;
    let (revision, objects) = view.objects(api.registry.reader()).await?;
    if let Freshness::Exact(wanted) = options.freshness
        && wanted != revision.0
    {
        return Err(expired(wanted, revision.0).into());
    }
    let body = view.renderer.values(kind, &revision.into(), objects);
    Ok(answer(StatusCode::OK, view.renderer.representation.format, body))
}

fn view(api: &Api, call: &Call<'_>, kind: CoreKind, selection: Selection) -> Result<CoreView, ApiError> {
    let template = NamespaceTemplate::new(api.registry.reader(), &api.cluster().cluster_id);
    let renderer = call.renderer()?;
    Ok(CoreView { kind, selection, renderer, template, used: UsedNamespaces::default() })
}

/// Clients select pods by fields such as `spec.nodeName`. There are no pods, so the selector does not matter.
fn without_field_selector(kind: CoreKind, query: &str) -> String {
    if matches!(kind, CoreKind::Node | CoreKind::Namespace) {
        return query.to_owned();
    }
    let others = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name != "fieldSelector");
    form_urlencoded::Serializer::new(String::new()).extend_pairs(others).finish()
}

/// Whether a role may read objects of the core group. They contain what the stored nodes contain.
pub(crate) fn allows(role: &Role, verb: Verb, kind: CoreKind, name: Option<&str>) -> bool {
    let name = name.filter(|_| kind == CoreKind::Node).map(str::to_owned);
    verb.reads() && permissions::allows(role, verb, &Scope { kind: Kind::Node, namespace: None, name })
}

fn authorise(call: &Call<'_>, verb: Verb, target: &CoreTarget, name: Option<&str>) -> Result<(), ApiError> {
    if call.caller.role().is_some_and(|role| allows(role, verb, target.kind, name)) {
        return Ok(());
    }
    let (plural, user) = (target.kind.plural(), call.caller.name());
    let why = format!("User {user:?} cannot {} resource {plural:?} in API group \"\"", verb.name());
    Err(ApiError::new(403, Some(Reason::Forbidden), format!("{plural} is forbidden: {why}")))
}

fn not_found(kind: CoreKind, name: &str) -> Status {
    let plural = kind.plural();
    let details =
        StatusDetails { name: name.to_owned(), kind: plural.to_owned(), ..StatusDetails::default() };
    Status {
        details: Some(details),
        ..Status::failure(404, Reason::NotFound, format!("{plural} \"{name}\" not found"))
    }
}

#[cfg(test)]
mod tests {
    use appliance_cluster::access::role::Role;
    use serde_json::{Value, json};

    use crate::harness::{Harness, Reply};

    const TABLE: [(&str, &str); 1] = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];

    fn names(list: &Value) -> Vec<&str> {
        let items = list["items"].as_array().expect("items").iter();
        items.map(|item| item["metadata"]["name"].as_str().expect("a name")).collect()
    }

    fn workload() -> Value {
        json!({"metadata": {"name": "n1-k8s-w-eth0"}, "spec": {"node": "n1", "orchestrator": "k8s", "pod": "w",
            "endpoint": "eth0", "interfaceName": "cali1"}})
    }

    async fn create(api: &Harness, path: &str, body: Value) -> Reply {
        let created = api.post(path, body).await;
        assert_eq!(created.code, 201, "{}", created.summary());
        created
    }

    #[tokio::test]
    async fn nodes_are_made_from_the_stored_nodes() {
        let api = Harness::start().await;
        assert_eq!(api.get("/api/v1/nodes").await.value()["items"], json!([]));
        let spec = json!({"addresses": [{"address": "192.0.2.1", "type": "InternalIP"}]});
        let stored = create(&api, "nodes", json!({"metadata": {"name": "n1"}, "spec": spec})).await;
        let list =
            api.get("/api/v1/nodes?limit=500&resourceVersion=0&resourceVersionMatch=NotOlderThan").await;
        assert_eq!((names(&list.value()), list.version()), (vec!["n1"], stored.version()));
        assert_eq!(list.value()["kind"], "NodeList");
        let node = api.get("/api/v1/nodes/n1").await;
        assert_eq!((&node.value()["kind"], node.version()), (&json!("Node"), stored.version()));
        assert_eq!(node.value()["metadata"]["uid"], stored.value()["metadata"]["uid"]);
        let table = api.send("GET", "/api/v1/nodes", &TABLE, "").await.value();
        assert_eq!(table["rows"][0]["cells"][1], "192.0.2.1");
        api.merge("nodes/n1", json!({"spec": {"addresses": null}})).await;
        let table = api.send("GET", "/api/v1/nodes", &TABLE, "").await.value();
        assert_eq!(table["rows"][0]["cells"][1], Value::Null, "not the name of the host");
        assert_eq!(api.get("/api/v1/nodes/n2").await.summary(), "404 NotFound: nodes \"n2\" not found");
    }

    #[tokio::test]
    async fn nodes_can_be_watched() {
        let api = Harness::start().await;
        let mut events = api.watch("/api/v1/nodes?watch=1&allowWatchBookmarks=true").await;
        let created = create(&api, "nodes", json!({"metadata": {"name": "n1"}})).await.version();
        assert_eq!(events.summary().await, format!("ADDED n1@{created}"));
        let labelled = api.merge("nodes/n1", json!({"metadata": {"labels": {"rack": "r1"}}})).await.version();
        let event = events.next().await.expect("an event");
        assert_eq!((&event["type"], &event["object"]["kind"]), (&json!("MODIFIED"), &json!("Node")));
        let mut rack = api.watch("/api/v1/nodes?watch=1&labelSelector=rack%3Dr1").await;
        assert_eq!(rack.summary().await, format!("ADDED n1@{labelled}"));
        api.delete("nodes/n1", json!({})).await;
        for events in [&mut events, &mut rack] {
            let event = events.summary().await;
            assert!(event.starts_with("DELETED n1@"), "{event}");
        }
    }

    #[tokio::test]
    async fn namespaces_exist_while_objects_use_them() {
        let api = Harness::start().await;
        let list = api.get("/api/v1/namespaces").await;
        assert_eq!(names(&list.value()), ["default"]);
        let default = api.get("/api/v1/namespaces/default").await.value();
        assert_eq!(list.value()["items"][0], default);
        let query = format!("watch=1&resourceVersion={}", list.version());
        let mut events = api.watch(&format!("/api/v1/namespaces?{query}")).await;

        let first = create(&api, "namespaces/shop/workloadendpoints", workload()).await;
        create(&api, "namespaces/default/workloadendpoints", workload()).await;
        assert_eq!(events.summary().await, format!("ADDED shop@{}", first.version()));
        assert_eq!(names(&api.get("/api/v1/namespaces").await.value()), ["default", "shop"]);
        assert_eq!(api.get("/api/v1/namespaces/shop").await.version(), first.version());
        let mut late =
            api.watch(&format!("/api/v1/namespaces?watch=1&resourceVersion={}", first.version())).await;

        api.delete("namespaces/default/workloadendpoints/n1-k8s-w-eth0", json!({})).await;
        api.delete("namespaces/shop/workloadendpoints/n1-k8s-w-eth0", json!({})).await;
        let gone = api.get("/api/v1/namespaces").await;
        for events in [&mut events, &mut late] {
            assert_eq!(events.summary().await, format!("DELETED shop@{}", gone.version()));
        }
        assert_eq!(names(&gone.value()), ["default"]);
        assert_eq!(api.get("/api/v1/namespaces/default").await.value(), default, "it never changes");
    }

    #[tokio::test]
    async fn other_lists_are_empty() {
        let api = Harness::start().await;
        for path in [
            "/api/v1/pods",
            "/api/v1/services",
            "/api/v1/serviceaccounts",
            "/api/v1/namespaces/default/pods",
            "/apis/discovery.k8s.io/v1/endpointslices",
            "/apis/networking.k8s.io/v1/networkpolicies",
        ] {
            let list = api.get(&format!("{path}?fieldSelector=spec.nodeName%3Dn1")).await;
            assert_eq!((list.code, &list.value()["items"]), (200, &json!([])), "{path}");
            assert_ne!(list.version(), "0");
            let query = format!(
                "watch=1&allowWatchBookmarks=true&timeoutSeconds=1&resourceVersion={}",
                list.version()
            );
            let mut events = api.watch(&format!("{path}?{query}")).await;

            // The clock jumps to the end of the watch.
            tokio::time::pause();
            assert_eq!(events.summary().await, format!("BOOKMARK @{}", list.version()));
            tokio::time::resume();
        }
    }

    #[tokio::test]
    async fn writes_are_refused_with_a_reason() {
        let api = Harness::start().await;
        let refused = api.post("/api/v1/namespaces", json!({"metadata": {"name": "x"}})).await;
        assert_eq!(
            refused.summary(),
            "405 MethodNotAllowed: namespaces of the core group are read-only: a namespace exists while an object uses it"
        );
        let policies = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
        assert_eq!(
            api.post(policies, json!({})).await.summary(),
            "405 MethodNotAllowed: networkpolicies of networking.k8s.io are read-only: this cluster has none; use the policies of projectcalico.org/v3"
        );
        for (method, path) in
            [("PUT", "nodes/n1/status"), ("PATCH", "nodes/n1"), ("DELETE", "namespaces/default/pods")]
        {
            assert_eq!(api.send(method, &format!("/api/v1/{path}"), &[], "").await.code, 405, "{path}");
        }
    }

    /// Felix repeats a list for ever after a 403, and continues without the kind after a 404.
    #[tokio::test]
    async fn unknown_paths_are_not_found_for_every_role() {
        let api = Harness::start().await;
        for role in [Role::Viewer, Role::Operator, Role::Node("n1".into())] {
            let client = api.as_role("felix", role.clone());
            for path in [
                "/api/v1/secrets",
                "/api/v1/namespaces/default/configmaps",
                "/api/v2/nodes",
                "/apis/networking.k8s.io/v1/ingresses",
                "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies",
                "/apis/projectcalico.org/v3/bananas",
                "/apis/crd.projectcalico.org/v1/felixconfigurations",
            ] {
                for method in ["GET", "POST", "DELETE"] {
                    assert_eq!(
                        client.send(method, path, &[], "").await.code,
                        404,
                        "{role:?} {method} {path}"
                    );
                }
            }
        }
        let node = api.as_role("system:node:n1", Role::Node("n1".into()));
        assert_eq!(node.get("/api/v1/nodes").await.code, 403);
        assert_eq!(node.get("/api/v1/nodes/n1").await.code, 404, "its own node does not exist yet");
        assert_eq!(api.as_role("vera", Role::Viewer).get("/api/v1/nodes").await.code, 200);
    }
}
