//! The built-in kinds of Kubernetes that this API serves, read-only. Nodes and namespaces are derived from the store. The other kinds are
//! always empty, and exist because Calico's programs list them.

use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::response::columns::age;
use crate::response::representation::Described;

/// A kind of Kubernetes, most of them of the core group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoreKind {
    Namespace,
    Node,
    /// There are none. Calico's programs list them, and need an answer.
    Pod,
    /// There are none, like pods.
    Service,
    /// There are none, like pods.
    ServiceAccount,
    /// There are none, like pods.
    EndpointSlice,
    /// There are none, like pods.
    NetworkPolicy,
}

/// The common start of the paths of a group, and its version.
pub(crate) const ROOTS: [(&str, &str); 3] = [
    ("/api/v1/", CORE),
    ("/apis/discovery.k8s.io/v1/", "discovery.k8s.io/v1"),
    ("/apis/networking.k8s.io/v1/", "networking.k8s.io/v1"),
];

/// The version of the core group.
pub(crate) const CORE: &str = "v1";

/// Extracts the value of one table column from an object.
type CellOf = fn(&Value) -> Value;

impl CoreKind {
    /// The kinds of the core group. Discovery has no others: `kubectl get networkpolicies` is for those of Calico.
    pub(crate) const CORE: [CoreKind; 5] =
        [CoreKind::Namespace, CoreKind::Node, CoreKind::Pod, CoreKind::Service, CoreKind::ServiceAccount];

    const OTHERS: [CoreKind; 2] = [CoreKind::EndpointSlice, CoreKind::NetworkPolicy];

    /// The name in URLs.
    pub(crate) fn plural(self) -> &'static str {
        match self {
            CoreKind::Namespace => "namespaces",
            CoreKind::Node => "nodes",
            CoreKind::Pod => "pods",
            CoreKind::Service => "services",
            CoreKind::ServiceAccount => "serviceaccounts",
            CoreKind::EndpointSlice => "endpointslices",
            CoreKind::NetworkPolicy => "networkpolicies",
        }
    }

    pub(crate) fn from_plural(api_version: &str, plural: &str) -> Option<CoreKind> {
        let mut kinds = CoreKind::CORE.into_iter().chain(CoreKind::OTHERS);
        kinds.find(|kind| kind.api_version() == api_version && kind.plural() == plural)
    }

    pub(crate) fn short_names(self) -> &'static [&'static str] {
        match self {
            CoreKind::Namespace => &["ns"],
            CoreKind::Node => &["no"],
            CoreKind::Pod => &["po"],
            CoreKind::Service => &["svc"],
            CoreKind::ServiceAccount => &["sa"],
            CoreKind::EndpointSlice | CoreKind::NetworkPolicy => &[],
        }
    }

    pub(crate) fn namespaced(self) -> bool {
        !matches!(self, CoreKind::Namespace | CoreKind::Node)
    }

    /// The error message for an attempt to write this kind.
    pub(crate) fn refusal(self) -> String {
        let why = match self {
            CoreKind::Namespace => "a namespace exists while an object uses it",
            CoreKind::Node => {
                "they are made from the nodes of projectcalico.org/v3, so change nodes.projectcalico.org"
            }
            CoreKind::NetworkPolicy => "this cluster has none; use the policies of projectcalico.org/v3",
            _ => "this cluster has none",
        };
        format!("{} of {} are read-only: {why}", self.plural(), self.group())
    }

    /// The column between the name and the age, and its cell.
    fn column(self) -> Option<(&'static str, CellOf)> {
        match self {
            CoreKind::Namespace => Some(("Status", |namespace| namespace["status"]["phase"].clone())),
            CoreKind::Node => Some(("Internal-IP", internal_ip)),
            _ => None,
        }
    }

    fn group(self) -> &'static str {
        self.api_version().split_once('/').map_or("the core group", |(group, _)| group)
    }
}

fn internal_ip(node: &Value) -> Value {
    let mut addresses = node["status"]["addresses"].as_array().into_iter().flatten();
    let internal = addresses.find(|address| address["type"] == "InternalIP");
    internal.map_or(Value::Null, |address| address["address"].clone())
}

impl Described for CoreKind {
    fn name(self) -> &'static str {
        match self {
            CoreKind::Namespace => "Namespace",
            CoreKind::Node => "Node",
            CoreKind::Pod => "Pod",
            CoreKind::Service => "Service",
            CoreKind::ServiceAccount => "ServiceAccount",
            CoreKind::EndpointSlice => "EndpointSlice",
            CoreKind::NetworkPolicy => "NetworkPolicy",
        }
    }

    fn api_version(self) -> &'static str {
        match self {
            CoreKind::EndpointSlice => ROOTS[1].1,
            CoreKind::NetworkPolicy => ROOTS[2].1,
            _ => CORE,
        }
    }

    fn column_definitions(self) -> Value {
        let column = |name: &str, format: &str| json!({"name": name, "type": "string", "format": format, "description": "", "priority": 0});
        let own = self.column().map(|(name, _)| column(name, ""));
        std::iter::once(column("Name", "name")).chain(own).chain([column("Age", "")]).collect()
    }

    fn cells(self, object: &Value, now: OffsetDateTime) -> Value {
        let name = object["metadata"]["name"].clone();
        let own = self.column().map(|(_, cell)| cell(object));
        std::iter::once(name).chain(own).chain([age(object, now)]).collect()
    }
}
