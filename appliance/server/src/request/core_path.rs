//! Parses the paths of Kubernetes' built-in kinds, such as `/api/v1/nodes/web1`.

use http::Method;

use super::core_kind::CoreKind;
use crate::request::path::{RouteError, segment};

/// A request for objects of the core group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CoreTarget {
    pub(crate) kind: CoreKind,
    /// Absent for all namespaces, and for kinds without one.
    pub(crate) namespace: Option<String>,
    pub(crate) action: CoreAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CoreAction {
    Get(String),
    List,
    Watch,
    /// Any write. The handler refuses it, because these kinds are read-only.
    Write,
}

impl CoreAction {
    /// The verb in the metrics.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            CoreAction::Get(_) => "get",
            CoreAction::List => "list",
            CoreAction::Watch => "watch",
            CoreAction::Write => "write",
        }
    }
}

/// Parses the path after the version, for example after `/api/v1/`. `watch` is the query parameter.
pub(crate) fn parse(
    method: &Method,
    api_version: &str,
    path: &str,
    watch: bool,
) -> Result<CoreTarget, RouteError> {
    let segments: Vec<&str> = path.split('/').collect();
    let (namespace, plural, rest) = match segments[..] {
        ["namespaces", namespace, plural, ref rest @ ..] if plural != "status" && plural != "finalize" => {
            (Some(segment(namespace)?), plural, rest)
        }
        [plural, ref rest @ ..] => (None, plural, rest),
        [] => return Err(RouteError::NotFound),
    };

    let kind = CoreKind::from_plural(api_version, plural).ok_or(RouteError::NotFound)?;
    if (namespace.is_some() && !kind.namespaced())
        || (namespace.is_none() && kind.namespaced() && !rest.is_empty())
    {
        return Err(RouteError::NotFound);
    }

    let reads = method == Method::GET;
    let action = match rest {
        _ if !reads && rest.len() <= 2 => CoreAction::Write,
        [] if watch => CoreAction::Watch,
        [] => CoreAction::List,
        [name] => CoreAction::Get(segment(name)?),
        _ => return Err(RouteError::NotFound),
    };
    Ok(CoreTarget { kind, namespace, action })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::core_kind::CORE;

    fn check(method: &Method, path: &str, watch: bool) -> Option<String> {
        let CoreTarget { kind, namespace, action } = parse(method, CORE, path, watch).ok()?;
        Some(format!("{kind:?} {} {action:?}", namespace.as_deref().unwrap_or("-")))
    }

    #[test]
    fn paths_are_those_of_kubernetes() {
        for (method, path, watch, expected) in [
            (Method::GET, "nodes", false, Some("Node - List")),
            (Method::GET, "nodes", true, Some("Node - Watch")),
            (Method::GET, "nodes/n1", false, Some("Node - Get(\"n1\")")),
            (Method::PUT, "nodes/n1/status", false, Some("Node - Write")),
            (Method::GET, "namespaces/default", false, Some("Namespace - Get(\"default\")")),
            (Method::POST, "namespaces", false, Some("Namespace - Write")),
            (Method::PUT, "namespaces/a/finalize", false, Some("Namespace - Write")),
            (Method::GET, "pods", false, Some("Pod - List")),
            (Method::GET, "namespaces/a/pods", true, Some("Pod a Watch")),
            (Method::DELETE, "namespaces/a/pods/p", false, Some("Pod a Write")),
            (Method::GET, "namespaces/a/nodes", false, None),
            (Method::GET, "pods/p", false, None),
            (Method::GET, "secrets", false, None),
            (Method::GET, "networkpolicies", false, None),
            (Method::GET, "namespaces/a/secrets", false, None),
            (Method::POST, "namespaces/a/secrets", false, None),
            (Method::GET, "nodes/n1/proxy", false, None),
            (Method::GET, "", false, None),
        ] {
            assert_eq!(check(&method, path, watch).as_deref(), expected, "{method} {path}");
        }
    }
}
