//! Discovery: the served groups, versions and kinds, plain and aggregated, and `/version`.
//!
//! It contains only groups whose kinds can be listed: kubectl reports an error at every command for a group that it cannot
//! read.

use appliance_cluster::VERSION;
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_protocol::queries::impact::{ImpactRequest, SeverRequest};
use appliance_protocol::queries::rule_usage::RuleUsageRequest;
use appliance_protocol::queries::test_run::TestRunRequest;
use appliance_protocol::queries::trace::TraceRequest;
use appliance_protocol::queries::traffic::{SuggestionRequest, TrafficRequest};
use appliance_resources::Kind;
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::document;
use crate::api::Answer;
use crate::call::Call;
use crate::request::core_kind::CoreKind;
use crate::request::{GROUPS, STATUS_VERBS, Verb, version_of};
use crate::response;
use crate::response::accept::{self, Aggregated};
use crate::response::body::ApiBody;
use crate::response::representation::Described as _;

/// The Kubernetes API level that clients may expect. Our own version follows it.
const KUBERNETES_MAJOR: &str = "1";
const KUBERNETES_MINOR: &str = "33";

/// `GET /version`
pub(crate) fn version(commit: &str) -> Answer {
    let git_version = format!("v{KUBERNETES_MAJOR}.{KUBERNETES_MINOR}.0-appliance.{VERSION}");
    let platform = format!("linux/{}", go_architecture(std::env::consts::ARCH));
    Ok(response::json(
        StatusCode::OK,
        &json!({"major": KUBERNETES_MAJOR, "minor": KUBERNETES_MINOR, "gitVersion": git_version,
            "gitCommit": commit, "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z", "goVersion": "",
            "compiler": "rustc", "platform": platform}),
    ))
}

/// The architecture by its name in Go, which clients expect.
fn go_architecture(rust: &str) -> &str {
    match rust {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// `GET /api`: the versions of the core group. kubectl uses aggregated discovery only if both `/api` and `/apis` support it.
pub(crate) fn core_versions(call: &Call<'_>) -> Answer {
    Ok(match accept::discovery(call.accept()) {
        Some(form) => aggregated(call, form, vec![aggregated_core_group()]),
        None => response::json(
            StatusCode::OK,
            &json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []}),
        ),
    })
}

/// The verbs of the core group, which is read-only.
const CORE_VERBS: [&str; 3] = ["get", "list", "watch"];

/// `GET /api/v1`
pub(crate) fn core_resources() -> Answer {
    let resources = CoreKind::CORE.map(|kind| {
        json!({"name": kind.plural(), "singularName": kind.name().to_lowercase(),
            "namespaced": kind.namespaced(), "kind": kind.name(), "verbs": CORE_VERBS,
            "shortNames": kind.short_names()})
    });
    let list = json!({"kind": "APIResourceList", "groupVersion": "v1", "resources": resources});
    Ok(response::json(StatusCode::OK, &list))
}

fn aggregated_core_group() -> Value {
    let resources = CoreKind::CORE.map(|kind| {
        json!({"resource": kind.plural(), "singularResource": kind.name().to_lowercase(),
            "scope": if kind.namespaced() { "Namespaced" } else { "Cluster" },
            "responseKind": {"group": "", "version": "v1", "kind": kind.name()},
            "verbs": CORE_VERBS, "shortNames": kind.short_names()})
    });
    json!({"metadata": {"name": "", "creationTimestamp": null},
        "versions": [{"version": "v1", "freshness": "Current", "resources": resources}]})
}

/// `GET /apis`
pub(crate) fn groups(call: &Call<'_>) -> Answer {
    Ok(match accept::discovery(call.accept()) {
        Some(form) => aggregated(call, form, GROUPS.into_iter().map(aggregated_group).collect()),
        None => {
            let groups: Vec<Value> = GROUPS.into_iter().map(group_value).collect();
            response::json(
                StatusCode::OK,
                &json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}),
            )
        }
    })
}

/// `GET /apis/<group>`
pub(crate) fn group(group: &str) -> Answer {
    let mut value = group_value(group);
    value["kind"] = "APIGroup".into();
    value["apiVersion"] = "v1".into();
    Ok(response::json(StatusCode::OK, &value))
}

/// `GET /apis/<group>/<version>`
pub(crate) fn resources(group: &str) -> Answer {
    let objects = kinds(group).map(|kind| {
        json!({"name": kind.plural(), "singularName": kind.singular(), "namespaced": kind.namespaced(),
            "group": kind.group(), "version": kind.version(), "kind": kind.name(), "verbs": verbs(),
            "shortNames": kind.short_names(), "categories": categories()})
    });
    let statuses = kinds(group).filter(|kind| kind.info().has_status_path).map(|kind| {
        json!({"name": format!("{}/status", kind.plural()), "singularName": "", "namespaced": false,
            "group": kind.group(), "version": kind.version(), "kind": kind.name(),
            "verbs": STATUS_VERBS.map(Verb::name)})
    });
    let mut resources: Vec<Value> = objects.chain(statuses).collect();
    resources.extend(queries(group).iter().map(|(kind, plural)| {
        json!({"name": plural, "singularName": kind.to_lowercase(), "namespaced": false, "group": group,
            "version": version_of(group), "kind": kind, "verbs": ["create"]})
    }));
    let group_version = format!("{group}/{}", version_of(group));
    Ok(response::json(
        StatusCode::OK,
        &json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version,
            "resources": resources}),
    ))
}

/// The kinds that can only be created, with their plurals. `kubectl create` finds them here.
fn queries(group: &str) -> &'static [(&'static str, &'static str)] {
    if group == "appliance" {
        &[
            (TraceRequest::KIND, TraceRequest::PLURAL),
            (TestRunRequest::KIND, TestRunRequest::PLURAL),
            (ImpactRequest::KIND, ImpactRequest::PLURAL),
            (SeverRequest::KIND, SeverRequest::PLURAL),
            (ExposureRequest::KIND, ExposureRequest::PLURAL),
            (TrafficRequest::KIND, TrafficRequest::PLURAL),
            (SuggestionRequest::KIND, SuggestionRequest::PLURAL),
            (RuleUsageRequest::KIND, RuleUsageRequest::PLURAL),
            ("Command", "commands"),
        ]
    } else {
        &[]
    }
}

fn kinds(group: &str) -> impl Iterator<Item = Kind> {
    Kind::ALL.iter().copied().filter(move |kind| kind.group() == group)
}

fn verbs() -> Vec<&'static str> {
    Verb::ALL.into_iter().map(Verb::name).collect()
}

/// The names for which `kubectl get` lists all kinds.
fn categories() -> [&'static str; 2] {
    ["all", "calico"]
}

fn group_value(group: &str) -> Value {
    let version =
        json!({"groupVersion": format!("{group}/{}", version_of(group)), "version": version_of(group)});
    json!({"name": group, "versions": [version], "preferredVersion": version})
}

fn aggregated_group(group: &str) -> Value {
    let mut resources: Vec<Value> = kinds(group)
        .map(|kind| {
            let response = json!({"group": kind.group(), "version": kind.version(), "kind": kind.name()});
            let mut resource = json!({"resource": kind.plural(), "singularResource": kind.singular(),
                "scope": if kind.namespaced() { "Namespaced" } else { "Cluster" },
                "responseKind": response,
                "verbs": verbs(), "shortNames": kind.short_names(), "categories": categories()});
            if kind.info().has_status_path {
                resource["subresources"] = json!([{"subresource": "status", "responseKind": response,
                    "verbs": STATUS_VERBS.map(Verb::name)}]);
            }
            resource
        })
        .collect();
    resources.extend(queries(group).iter().map(|(kind, plural)| {
        json!({"resource": plural, "singularResource": kind.to_lowercase(), "scope": "Cluster",
            "responseKind": {"group": group, "version": version_of(group), "kind": kind}, "verbs": ["create"]})
    }));
    json!({"metadata": {"name": group, "creationTimestamp": null},
        "versions": [{"version": version_of(group), "freshness": "Current", "resources": resources}]})
}

fn aggregated(call: &Call<'_>, form: Aggregated, items: Vec<Value>) -> Response<ApiBody> {
    let (version, content_type) = match form {
        Aggregated::V2 => ("v2", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
        Aggregated::V2Beta1 => {
            ("v2beta1", "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList")
        }
    };
    let document = json!({"kind": "APIGroupDiscoveryList",
        "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {}, "items": items});
    document::respond(call, content_type, "public", document.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::harness::Harness;

    #[tokio::test]
    async fn discovery_lists_every_kind() {
        let api = Harness::start().await;
        let resources = api.get("/apis/projectcalico.org/v3").await.value();
        let found = |name: &str| -> Value {
            let resources = resources["resources"].as_array().expect("resources");
            resources.iter().find(|resource| resource["name"] == name).cloned().expect("is there")
        };
        assert_eq!(found("hostendpoints")["shortNames"], json!(["hep", "heps"]));
        assert_eq!(found("workloadendpoints")["namespaced"], true);
        assert_eq!(found("tiers")["verbs"].as_array().map(Vec::len), Some(8));
        assert_eq!(found("tiers/status")["verbs"], json!(["get", "patch", "update"]));
        let own_group = api.get("/apis/appliance/v1").await.value();
        assert_eq!(own_group["resources"][0]["kind"], "NodeReport");
        assert_eq!(api.get("/apis").await.value()["groups"][0]["name"], "projectcalico.org");
        assert_eq!(api.get("/apis/appliance").await.value()["kind"], "APIGroup");
        assert_eq!(api.get("/api").await.value()["versions"], json!(["v1"]));
        assert_eq!(api.get("/api/v1").await.value()["resources"][1]["name"], "nodes");
    }

    #[tokio::test]
    async fn aggregated_discovery_supports_etags() {
        let api = Harness::start().await;
        let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        for path in ["/api", "/apis"] {
            let reply = api.send("GET", path, &[("accept", accept)], "").await;
            assert_eq!(reply.value()["kind"], "APIGroupDiscoveryList");
            assert_eq!(
                reply.headers["content-type"],
                "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
            );
            let tag = reply.headers["etag"].to_str().expect("a tag").to_owned();
            let again = api.send("GET", path, &[("accept", accept), ("if-none-match", &tag)], "").await;
            assert_eq!((again.code, again.body.len()), (304, 0));
        }
    }

    #[tokio::test]
    async fn version_is_a_kubernetes_version() {
        let api = Harness::start().await;
        for path in ["/version", "/version/"] {
            let version = api.get(path).await.value();
            assert_eq!(version["gitVersion"], format!("v1.33.0-appliance.{}", appliance_cluster::VERSION));
            assert_eq!(version.as_object().map(serde_json::Map::len), Some(9));
        }
    }
}
