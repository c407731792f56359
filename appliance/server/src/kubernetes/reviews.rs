//! Kubernetes' self subject reviews, behind `kubectl auth can-i` and `kubectl auth whoami`: what the caller may do, and who the caller is.
//!
//! They use the same permissions as the authorisation of requests.

use appliance_cluster::access::role::Role;
use appliance_registry::error::ApiError;
use appliance_resources::{Kind, Status};
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};

use super::core_v1;
use crate::api::Answer;
use crate::auth::permissions::{self, NODE_KINDS, NODE_VERBS, operator_kinds};
use crate::call::Call;
use crate::request::core_kind::{CORE, CoreKind};
use crate::request::decode::media_type;
use crate::request::{Review, Scope, Verb, protobuf};
use crate::response;

pub(crate) fn review(call: &Call<'_>, review: Review, body: &Bytes) -> Answer {
    let Some(role) = call.caller.role() else { return Err(Status::unauthorized().into()) };
    let request = decode(call, body)?;
    let spec = request.get("spec").cloned().unwrap_or_else(|| json!({}));
    let (group, kind, status) = match review {
        Review::Access => ("authorization.k8s.io/v1", "SelfSubjectAccessReview", access(role, &spec)?),
        Review::Rules => ("authorization.k8s.io/v1", "SelfSubjectRulesReview", rules(role)),
        Review::Identity => ("authentication.k8s.io/v1", "SelfSubjectReview", user_info(call, role)),
    };
    Ok(response::json(
        StatusCode::CREATED,
        &json!({"kind": kind, "apiVersion": group, "metadata": {"creationTimestamp": null}, "spec": spec,
            "status": status}),
    ))
}

fn decode(call: &Call<'_>, body: &Bytes) -> Result<Value, ApiError> {
    if media_type(call.content_type()) == "application/vnd.kubernetes.protobuf" {
        return protobuf::review(body).map_err(|error| Status::bad_request(error.to_string()).into());
    }
    Ok(call.decode(body)?.map_or_else(|| json!({}), |decoded| decoded.value))
}

fn access(role: &Role, spec: &Value) -> Result<Value, ApiError> {
    let allowed = match (spec.get("resourceAttributes"), spec.get("nonResourceAttributes")) {
        (Some(attributes), _) => resource_access(role, attributes),
        (None, Some(attributes)) => path_access(role, attributes["path"].as_str().unwrap_or("")),
        (None, None) => {
            let message =
                "spec: exactly one of nonResourceAttributes or resourceAttributes must be specified";
            return Err(Status::bad_request(message).into());
        }
    };
    let reason = match allowed {
        true => format!("role {}", role.group()),
        false => format!("role {} does not allow it", role.group()),
    };
    Ok(json!({"allowed": allowed, "reason": reason}))
}

/// Whether the role may use the verb on the resource in `attributes`. Wildcards and kinds that are not served need an administrator.
fn resource_access(role: &Role, attributes: &Value) -> bool {
    let text = |field: &str| attributes[field].as_str().unwrap_or("");
    let is_core_group = text("group").is_empty();
    if is_core_group && let Some(kind) = CoreKind::from_plural(CORE, text("resource")) {
        let name = Some(text("name")).filter(|name| !name.is_empty());
        let verb = Verb::from_name(text("verb"));
        return verb.is_some_and(|verb| core_v1::allows(role, verb, kind, name));
    }
    let kind = Kind::from_plural(text("group"), text("resource"));
    match (kind, Verb::from_name(text("verb")), text("subresource")) {
        (Some(kind), Some(verb), part)
            if part.is_empty() || (part == "status" && kind.info().has_status_path) =>
        {
            let name = Some(text("name").to_owned()).filter(|name| !name.is_empty());
            // kubectl sends its namespace also for kinds without one. No role depends on a namespace.
            permissions::allows(role, verb, &Scope { kind, namespace: None, name })
        }
        _ => *role == Role::Admin,
    }
}

/// The paths without resources. Every authenticated client may read them, and those below `/apis/`.
const OPEN_PATHS: [&str; 7] = ["/healthz", "/livez", "/readyz", "/metrics", "/version", "/api", "/apis"];

fn path_access(role: &Role, path: &str) -> bool {
    *role == Role::Admin || OPEN_PATHS.contains(&path.trim_end_matches('/')) || path.starts_with("/apis/")
}

/// Everything the role may do, as `kubectl auth can-i --list` prints it.
fn rules(role: &Role) -> Value {
    // Makes one rule for each API group of the kinds. Without `names`, the rule is for all objects.
    let rule = |verbs: &[Verb], kinds: &[Kind], names: &[&str]| {
        let verbs: Vec<&str> = verbs.iter().map(|verb| verb.name()).collect();
        let kinds_of = |group: &str| -> Vec<&str> {
            kinds.iter().filter(|kind| kind.group() == group).map(|kind| kind.plural()).collect()
        };
        let rules = crate::request::GROUPS.into_iter().map(|group| (group, kinds_of(group)));
        rules
            .filter(|(_, resources)| !resources.is_empty())
            .map(|(group, resources)| {
                json!({"verbs": verbs, "apiGroups": [group], "resources": resources, "resourceNames": names})
            })
            .collect::<Vec<Value>>()
    };
    let reading = [Verb::Get, Verb::List, Verb::Watch];
    let core = json!({"verbs": reading.map(Verb::name), "apiGroups": [""],
        "resources": CoreKind::CORE.map(CoreKind::plural), "resourceNames": []});
    let resource_rules = match role {
        Role::Admin => {
            vec![json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "resourceNames": []})]
        }
        Role::Operator => {
            let sources = rule(&[Verb::Delete], &[Kind::ListSource], &[]);
            [rule(&Verb::ALL, &operator_kinds(), &[]), rule(&reading, Kind::ALL, &[]), sources, vec![core]]
                .concat()
        }
        Role::Viewer => [rule(&reading, Kind::ALL, &[]), vec![core]].concat(),
        Role::Node(name) => rule(&NODE_VERBS, &NODE_KINDS, &[name]),
        Role::Restricted(_) => rule(&reading, &[Kind::NodeReport], &[]),
    };
    let paths = if *role == Role::Admin { vec!["*"] } else { [&OPEN_PATHS[..], &["/apis/*"]].concat() };
    json!({"resourceRules": resource_rules, "incomplete": false,
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": paths}]})
}

fn user_info(call: &Call<'_>, role: &Role) -> Value {
    json!({"userInfo": {"username": call.caller.name(), "groups": [role.group(), "system:authenticated"]}})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Harness;

    fn check(role: &Role, attributes: Value) -> bool {
        access(role, &json!({ "resourceAttributes": attributes })).unwrap()["allowed"] == true
    }

    #[test]
    fn access_review_agrees_with_authorisation() {
        let tiers = |verb: &str| {
            json!({"namespace": "default", "verb": verb, "group": "projectcalico.org",
            "resource": "tiers"})
        };
        assert!(check(&Role::Operator, tiers("create")));
        assert!(check(&Role::Viewer, tiers("list")));
        let nodes = |verb: &str| json!({"verb": verb, "group": "", "resource": "nodes"});
        assert!(check(&Role::Viewer, nodes("watch")) && !check(&Role::Admin, nodes("delete")));
        assert!(!check(&Role::Viewer, tiers("delete")));
        assert!(check(&Role::Admin, json!({"verb": "*", "group": "*", "resource": "*"})));
        assert!(!check(&Role::Operator, json!({"verb": "*", "group": "*", "resource": "*"})));
        let own = json!({"verb": "update", "group": "appliance", "resource": "nodereports", "name": "n1"});
        assert!(check(&Role::Node("n1".into()), own.clone()));
        assert!(!check(&Role::Node("n2".into()), own));
    }

    #[test]
    fn access_review_without_attributes_is_refused() {
        assert_eq!(access(&Role::Viewer, &json!({})).unwrap_err().status().code, 400);
    }

    #[test]
    fn rules_review_lists_the_permissions_of_the_role() {
        let rules = rules(&Role::Node("n1".into()));
        assert_eq!(rules["resourceRules"][0]["resourceNames"], json!(["n1"]));
        assert_eq!(rules["resourceRules"][1]["resources"], json!(["nodereports"]));
        assert_eq!(super::rules(&Role::Admin)["resourceRules"][0]["verbs"], json!(["*"]));
    }

    #[tokio::test]
    async fn reviews_are_served_to_every_role() {
        let api = Harness::start().await;
        let viewer = api.as_role("vera", Role::Viewer);
        let who = viewer.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await;
        assert_eq!((who.code, &who.value()["status"]["userInfo"]["username"]), (201, &json!("vera")));
        let question = json!({"spec": {"resourceAttributes": {"verb": "delete", "group": "projectcalico.org",
            "resource": "tiers"}}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        assert_eq!(viewer.post(path, question.clone()).await.value()["status"]["allowed"], false);
        assert_eq!(api.post(path, question).await.value()["status"]["allowed"], true);
        let refused = viewer.delete("tiers/default", json!({})).await;
        assert_eq!(refused.code, 403);
        let acting = viewer.send("GET", "tiers", &[("impersonate-user", "root")], "").await;
        assert_eq!(acting.code, 403);
    }
}
