//! Parses the method, path and query of a request into a `Target`, by which the router chooses the handler.
//!
//! `cluster_route` parses the paths below `/cluster/`, and `core_path` those of Kubernetes' built-in kinds. The handlers use `options` for
//! the query parameters and `decode` for the body.

pub(crate) mod cluster_route;
pub(crate) mod continue_token;
pub(crate) mod core_kind;
pub(crate) mod core_path;
pub(crate) mod decode;
pub(crate) mod options;
pub(crate) mod path;
pub(crate) mod protobuf;

use appliance_protocol::flags::is_true;
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_protocol::queries::impact::{ImpactRequest, SeverRequest};
use appliance_protocol::queries::rule_usage::RuleUsageRequest;
use appliance_protocol::queries::test_run::TestRunRequest;
use appliance_protocol::queries::trace::TraceRequest;
use appliance_protocol::queries::traffic::{SuggestionRequest, TrafficRequest};
use appliance_protocol::queries::{QueryKind, identity};
use appliance_protocol::{command, transaction};
use appliance_resources::{Kind, ResourceKey};
use http::Method;

use self::cluster_route::ClusterTarget;
use self::core_kind::ROOTS;
use self::core_path::CoreTarget;
use self::path::{RouteError, segment};

/// A verb, by its name in Kubernetes permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl Verb {
    /// In the order of discovery documents.
    pub(crate) const ALL: [Verb; 8] = [
        Verb::Create,
        Verb::Delete,
        Verb::DeleteCollection,
        Verb::Get,
        Verb::List,
        Verb::Patch,
        Verb::Update,
        Verb::Watch,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Patch => "patch",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Verb> {
        Verb::ALL.into_iter().find(|verb| verb.name() == name)
    }

    pub(crate) fn reads(self) -> bool {
        matches!(self, Verb::Get | Verb::List | Verb::Watch)
    }
}

/// A health check of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Healthz,
    Livez,
    Readyz,
}

/// A review of the caller itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Review {
    /// Whether the caller may do something.
    Access,
    /// All that the caller may do.
    Rules,
    /// Who the caller is.
    Identity,
}

/// One object or a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) kind: Kind,
    /// Absent for cluster-scoped kinds, and for all namespaces.
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
}

impl Scope {
    /// The key of the object. The key of a collection has no name.
    pub(crate) fn key(&self) -> ResourceKey {
        ResourceKey {
            kind: self.kind,
            namespace: self.namespace.clone(),
            name: self.name.clone().unwrap_or_default(),
        }
    }
}

/// What a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Probe(Probe),
    Metrics,
    Version,
    /// `/api`: the versions of the core group.
    CoreVersions,
    /// `/api/v1`
    CoreResources,
    /// `/api/v1/…`, and some kinds of other groups of Kubernetes.
    Core(CoreTarget),
    /// `/apis`
    Groups,
    /// `/apis/<group>`
    Group(&'static str),
    /// `/apis/<group>/<version>`
    GroupVersion(&'static str),
    /// `/openapi/v2`
    OpenApiV2,
    /// `/openapi/v3`
    OpenApiV3,
    /// `/openapi/v3/apis/<group>/<version>`
    OpenApiV3Group(&'static str),
    Review(Review),
    /// `/apis/appliance/v1/transactions`
    Transaction,
    /// `/apis/appliance/v1/commands`
    Command,
    /// `/apis/appliance/v1/traces`
    Trace,
    /// `/apis/appliance/v1/testruns`
    TestRun,
    /// `/apis/appliance/v1/impacts`
    Impact,
    /// `/apis/appliance/v1/exposures`
    Exposure,
    /// `/apis/appliance/v1/traffics`
    Traffic,
    /// `/apis/appliance/v1/suggestions`
    Suggestion,
    /// `/apis/appliance/v1/ruleusages`
    RuleUsage,
    /// `/apis/appliance/v1/severs`
    Sever,
    /// `/cluster/…`
    Cluster(ClusterTarget),
    Resource(Verb, Scope),
    /// `…/<plural>/<name>/status`
    ObjectStatus(Verb, Scope),
}

/// The served groups, the preferred one first.
pub(crate) const GROUPS: [&str; 2] = ["projectcalico.org", "appliance"];

/// Paths without a kind, and the method that each accepts.
static FIXED: [(&str, Target, Method); 24] = [
    ("/healthz", Target::Probe(Probe::Healthz), Method::GET),
    ("/livez", Target::Probe(Probe::Livez), Method::GET),
    ("/readyz", Target::Probe(Probe::Readyz), Method::GET),
    ("/metrics", Target::Metrics, Method::GET),
    ("/version", Target::Version, Method::GET),
    ("/api", Target::CoreVersions, Method::GET),
    ("/api/v1", Target::CoreResources, Method::GET),
    ("/apis", Target::Groups, Method::GET),
    ("/openapi/v2", Target::OpenApiV2, Method::GET),
    ("/openapi/v3", Target::OpenApiV3, Method::GET),
    ("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", Target::Review(Review::Access), Method::POST),
    ("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", Target::Review(Review::Rules), Method::POST),
    (identity::PATH, Target::Review(Review::Identity), Method::POST),
    (transaction::PATH, Target::Transaction, Method::POST),
    (TraceRequest::PATH, Target::Trace, Method::POST),
    (TestRunRequest::PATH, Target::TestRun, Method::POST),
    (ImpactRequest::PATH, Target::Impact, Method::POST),
    (ExposureRequest::PATH, Target::Exposure, Method::POST),
    (TrafficRequest::PATH, Target::Traffic, Method::POST),
    (SuggestionRequest::PATH, Target::Suggestion, Method::POST),
    (RuleUsageRequest::PATH, Target::RuleUsage, Method::POST),
    (command::PATH, Target::Command, Method::POST),
    (SeverRequest::PATH, Target::Sever, Method::POST),
    // `kubectl auth whoami` 1.27 uses the beta version.
    (
        "/apis/authentication.k8s.io/v1beta1/selfsubjectreviews",
        Target::Review(Review::Identity),
        Method::POST,
    ),
];

/// Parses a request. HEAD is handled as GET.
pub(crate) fn parse(method: &Method, path: &str, query: &str) -> Result<Target, RouteError> {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let path = path.strip_suffix('/').unwrap_or(path);
    if let Some((_, target, allowed)) = FIXED.iter().find(|(fixed, ..)| *fixed == path) {
        return if allowed == method { Ok(target.clone()) } else { Err(RouteError::MethodNotAllowed) };
    }

    if let Some(rest) = path.strip_prefix(cluster_route::ROOT) {
        return cluster_route::parse(method, rest).map(Target::Cluster);
    }
    for (root, api_version) in ROOTS {
        if let Some(rest) = path.strip_prefix(root) {
            return core_path::parse(method, api_version, rest, is_watch(query)).map(Target::Core);
        }
    }
    if let Some(rest) = path.strip_prefix("/openapi/v3/apis/") {
        let (group, version) = rest.split_once('/').ok_or(RouteError::NotFound)?;
        return get_only(method, Target::OpenApiV3Group(served_version(group, version)?));
    }

    let rest = path.strip_prefix("/apis/").ok_or(RouteError::NotFound)?;
    let segments: Vec<&str> = rest.split('/').collect();
    match segments[..] {
        [group] => get_only(method, Target::Group(served_group(group)?)),
        [group, version] => get_only(method, Target::GroupVersion(served_version(group, version)?)),
        [group, version, plural, ref rest @ ..] => {
            served_version(group, version)?;
            resource(method, group, plural, rest, query)
        }
        [] => Err(RouteError::NotFound),
    }
}

fn get_only(method: &Method, target: Target) -> Result<Target, RouteError> {
    if method == Method::GET { Ok(target) } else { Err(RouteError::MethodNotAllowed) }
}

fn served_group(group: &str) -> Result<&'static str, RouteError> {
    GROUPS.into_iter().find(|served| *served == group).ok_or(RouteError::NotFound)
}

fn served_version(group: &str, version: &str) -> Result<&'static str, RouteError> {
    let group = served_group(group)?;
    if version_of(group) == version { Ok(group) } else { Err(RouteError::NotFound) }
}

/// The version of a group. Each group has one.
pub(crate) fn version_of(group: &str) -> &'static str {
    Kind::ALL.iter().find(|kind| kind.group() == group).map_or("", |kind| kind.version())
}

/// `<plural>[/<name>[/status]]` or `namespaces/<namespace>/<plural>[/<name>]`.
fn resource(
    method: &Method,
    group: &str,
    first: &str,
    rest: &[&str],
    query: &str,
) -> Result<Target, RouteError> {
    let (namespace, plural, name) = match (first, rest) {
        ("namespaces", [namespace, plural]) => (Some(*namespace), *plural, None),
        ("namespaces", [namespace, plural, name]) => (Some(*namespace), *plural, Some(*name)),
        (plural, []) => (None, plural, None),
        (plural, [name]) => (None, plural, Some(*name)),
        (plural, [name, "status"]) => return status(method, group, plural, name),
        _ => return Err(RouteError::NotFound),
    };

    let kind = Kind::from_plural(group, plural).ok_or(RouteError::NotFound)?;
    let all_namespaces = kind.namespaced() && namespace.is_none();
    let has_needless_namespace = !kind.namespaced() && namespace.is_some();
    let object_lacks_namespace = all_namespaces && name.is_some();
    if has_needless_namespace || object_lacks_namespace {
        return Err(RouteError::NotFound);
    }

    let verb = verb(method, name.is_some(), query).ok_or(RouteError::MethodNotAllowed)?;
    if all_namespaces && matches!(verb, Verb::Create | Verb::DeleteCollection) {
        return Err(RouteError::MethodNotAllowed);
    }
    let scope =
        Scope { kind, namespace: namespace.map(segment).transpose()?, name: name.map(segment).transpose()? };
    Ok(Target::Resource(verb, scope))
}

/// The verbs for the status of an object.
pub(crate) const STATUS_VERBS: [Verb; 3] = [Verb::Get, Verb::Patch, Verb::Update];

fn status(method: &Method, group: &str, plural: &str, name: &str) -> Result<Target, RouteError> {
    let kind = Kind::from_plural(group, plural).filter(|kind| kind.info().has_status_path);
    let kind = kind.ok_or(RouteError::NotFound)?;
    let (named, query) = (true, "");
    let verb = verb(method, named, query).filter(|verb| STATUS_VERBS.contains(verb));
    let scope = Scope { kind, namespace: None, name: Some(segment(name)?) };
    Ok(Target::ObjectStatus(verb.ok_or(RouteError::MethodNotAllowed)?, scope))
}

fn verb(method: &Method, named: bool, query: &str) -> Option<Verb> {
    match (method.as_str(), named) {
        ("GET", true) => Some(Verb::Get),
        ("GET", false) if is_watch(query) => Some(Verb::Watch),
        ("GET", false) => Some(Verb::List),
        ("POST", false) => Some(Verb::Create),
        ("PUT", true) => Some(Verb::Update),
        ("PATCH", true) => Some(Verb::Patch),
        ("DELETE", true) => Some(Verb::Delete),
        ("DELETE", false) => Some(Verb::DeleteCollection),
        _ => None,
    }
}

fn is_watch(query: &str) -> bool {
    form_urlencoded::parse(query.as_bytes()).any(|(key, value)| key == "watch" && is_true(&value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: &str, path: &str, query: &str) -> Result<String, RouteError> {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        parse(&method, path, query).map(|target| match target {
            Target::Resource(verb, scope) => format!(
                "{} {} {}/{}",
                verb.name(),
                scope.kind.name(),
                scope.namespace.as_deref().unwrap_or("-"),
                scope.name.as_deref().unwrap_or("-")
            ),
            other => format!("{other:?}"),
        })
    }

    #[test]
    fn resource_paths_are_parsed() {
        let p = "/apis/projectcalico.org/v3";
        for (method, path, query, expected) in [
            ("GET", format!("{p}/hostendpoints"), "", "list HostEndpoint -/-"),
            ("GET", format!("{p}/hostendpoints/"), "watch=1", "watch HostEndpoint -/-"),
            ("GET", format!("{p}/hostendpoints"), "watch=false", "list HostEndpoint -/-"),
            ("GET", format!("{p}/hostendpoints"), "&limit=500", "list HostEndpoint -/-"),
            ("GET", format!("{p}/hostendpoints/a%2Db"), "", "get HostEndpoint -/a-b"),
            ("HEAD", format!("{p}/tiers/default"), "", "get Tier -/default"),
            ("POST", format!("{p}/tiers"), "", "create Tier -/-"),
            ("PUT", format!("{p}/tiers/x"), "", "update Tier -/x"),
            ("PATCH", format!("{p}/tiers/x"), "", "patch Tier -/x"),
            ("DELETE", format!("{p}/tiers/x"), "", "delete Tier -/x"),
            ("DELETE", format!("{p}/tiers"), "", "deletecollection Tier -/-"),
            ("GET", format!("{p}/workloadendpoints"), "", "list WorkloadEndpoint -/-"),
            ("GET", format!("{p}/namespaces/n/workloadendpoints/w"), "", "get WorkloadEndpoint n/w"),
            ("GET", "/apis/appliance/v1/nodereports/n".into(), "", "get NodeReport -/n"),
        ] {
            assert_eq!(check(method, &path, query).as_deref(), Ok(expected), "{method} {path}?{query}");
        }
    }

    #[test]
    fn unknown_paths_and_wrong_methods_are_refused() {
        use RouteError::{MethodNotAllowed, NotFound};
        let p = "/apis/projectcalico.org/v3";
        for (method, path, expected) in [
            ("GET", "/".to_owned(), NotFound),
            ("GET", "/openapi/v1".into(), NotFound),
            ("GET", "/openapi/v3/apis/apps/v1".into(), NotFound),
            ("GET", "/apis/projectcalico.org/v1".into(), NotFound),
            ("GET", "/apis/appliance/v1/hostendpoints".into(), NotFound),
            ("GET", format!("{p}/bananas"), NotFound),
            ("GET", format!("{p}/hostendpoints/x/status"), NotFound),
            ("GET", format!("{p}/tiers/x/scale"), NotFound),
            ("DELETE", format!("{p}/tiers/x/status"), MethodNotAllowed),
            ("GET", format!("{p}/namespaces/n/tiers"), NotFound),
            ("GET", format!("{p}/workloadendpoints/w"), NotFound),
            ("GET", format!("{p}/tiers/a%2Fb"), NotFound),
            ("GET", format!("{p}/tiers/%ff"), NotFound),
            ("POST", format!("{p}/workloadendpoints"), MethodNotAllowed),
            ("POST", format!("{p}/tiers/x"), MethodNotAllowed),
            ("PUT", format!("{p}/tiers"), MethodNotAllowed),
            ("POST", "/healthz".into(), MethodNotAllowed),
            ("OPTIONS", format!("{p}/tiers"), MethodNotAllowed),
        ] {
            assert_eq!(check(method, &path, ""), Err(expected), "{method} {path}");
        }
    }

    #[test]
    fn trailing_slash_is_accepted() {
        for path in ["/version/", "/version", "/healthz/", "/apis/", "/api"] {
            assert!(check("GET", path, "").is_ok(), "{path}");
        }
        assert_eq!(
            check("GET", "/apis/projectcalico.org/v3/", ""),
            Ok(r#"GroupVersion("projectcalico.org")"#.into())
        );
    }
}
