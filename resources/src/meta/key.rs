//! The key of an object: its kind, namespace and name, and its path in the store.
//!
//! The paths are those of Calico in etcd, so that data can move in both directions.

use crate::{
    kinds::{
        definition::{APPLIANCE, CALICO},
        trial::TrialDeletion,
    },
    meta::kind::Kind,
};

/// The key of an object.
///
/// `namespace` is `Some` for namespaced kinds only.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceKey {
    /// The kind.
    pub kind: Kind,
    /// The namespace, if the kind is namespaced.
    pub namespace: Option<String>,
    /// The name.
    pub name: String,
}

impl ResourceKey {
    /// Whether it has the kind and the name of a [ban](crate::blocks::ban).
    pub fn names_ban(&self) -> bool {
        self.kind == Kind::GlobalNetworkSet && crate::blocks::ban::net_in_name(&self.name).is_some()
    }

    /// The object that a trial deletes. `None` if its kind is unknown.
    pub fn of_deletion(deletion: &TrialDeletion) -> Option<ResourceKey> {
        let kind = Kind::from_name(&deletion.kind)?;
        let namespace = deletion.namespace.clone().filter(|namespace| !namespace.is_empty());
        let namespace = namespace.or_else(|| kind.namespaced().then(|| "default".to_owned()));
        Some(ResourceKey { kind, namespace, name: deletion.name.clone() })
    }

    /// The key of an object without a namespace.
    pub fn global(kind: Kind, name: impl Into<String>) -> ResourceKey {
        ResourceKey { kind, namespace: None, name: name.into() }
    }

    /// The key of an object in a namespace.
    pub fn namespaced(kind: Kind, namespace: impl Into<String>, name: impl Into<String>) -> ResourceKey {
        ResourceKey { kind, namespace: Some(namespace.into()), name: name.into() }
    }

    /// `namespace/name`, or only the name for kinds without a namespace.
    pub fn full_name(&self) -> String {
        match &self.namespace {
            Some(namespace) => format!("{namespace}/{}", self.name),
            None => self.name.clone(),
        }
    }

    /// The path of the object in the store.
    pub fn path(&self) -> String {
        path(self.kind, self.namespace.as_deref(), &self.name)
    }

    /// The common prefix of all objects of a kind, or of a kind in a namespace. It ends with `/`.
    pub fn prefix(kind: Kind, namespace: Option<&str>) -> String {
        path(kind, namespace, "")
    }

    /// Parses a path of the store. `None` if it is not the path of an object.
    pub fn parse(path: &str) -> Option<ResourceKey> {
        let rest = [&CALICO, &APPLIANCE].iter().find_map(|group| path.strip_prefix(group.store_prefix))?;
        let mut parts = rest.split('/');
        let plural = parts.next()?;
        let kind = Kind::ALL.iter().copied().find(|kind| kind.plural() == plural)?;
        let namespace = if kind.namespaced() { Some(parts.next()?.to_owned()) } else { None };
        let key = ResourceKey { kind, namespace, name: parts.next()?.to_owned() };
        let whole = parts.next().is_none() && !key.name.is_empty() && key.namespace.as_deref() != Some("");
        (whole && key.path() == path).then_some(key)
    }
}

/// The path of an object in the store. It uses `concat`, which allocates only once, because each write needs many paths.
fn path(kind: Kind, namespace: Option<&str>, name: &str) -> String {
    let (root, plural) = (kind.info().group.store_prefix, kind.plural());
    match namespace {
        Some(namespace) => [root, plural, "/", namespace, "/", name].concat(),
        None => [root, plural, "/", name].concat(),
    }
}

/// `Kind(name)` or `Kind(namespace/name)`, as in the messages of calicoctl.
impl std::fmt::Display for ResourceKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(formatter, "{}({namespace}/{})", self.kind, self.name),
            None => write!(formatter, "{}({})", self.kind, self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_calico() {
        let key = ResourceKey::global(Kind::HostEndpoint, "h1-eth0");
        assert_eq!(key.path(), "/calico/resources/v3/projectcalico.org/hostendpoints/h1-eth0");
        let key = ResourceKey::namespaced(Kind::WorkloadEndpoint, "default", "w1");
        assert_eq!(key.path(), "/calico/resources/v3/projectcalico.org/workloadendpoints/default/w1");
        assert_eq!(key.to_string(), "WorkloadEndpoint(default/w1)");
        let key = ResourceKey::global(Kind::NodeReport, "n1");
        assert_eq!(key.path(), "/appliance/resources/v1/appliance/nodereports/n1");
    }

    #[test]
    fn key_parses_from_its_path() {
        for kind in Kind::ALL {
            let key = ResourceKey {
                kind: *kind,
                namespace: kind.namespaced().then(|| "ns".to_owned()),
                name: "a.b-c_D".to_owned(),
            };
            assert_eq!(ResourceKey::parse(&key.path()), Some(key));
        }
    }

    #[test]
    fn other_paths_are_no_objects() {
        for path in [
            "",
            "/calico/resources/v3/projectcalico.org/hostendpoints/",
            "/calico/resources/v3/projectcalico.org/hostendpoints/a/b",
            "/calico/resources/v3/projectcalico.org/workloadendpoints/a",
            "/calico/resources/v3/projectcalico.org/workloadendpoints//a",
            "/calico/resources/v3/projectcalico.org/nodereports/a",
            "/appliance/resources/v1/appliance/hostendpoints/a",
            "/calico/ipam/v2/config",
        ] {
            assert_eq!(ResourceKey::parse(path), None, "{path}");
        }
    }
}
