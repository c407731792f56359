//! Makes the objects of the core group: a `Node` from each stored node, and a `Namespace` from each namespace in use.

use std::collections::BTreeMap;

use appliance_resources::compact::CollectMap;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Reader, Record, Revision, WatchClosed};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The namespace that always exists.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";

/// The core node of a stored node, as it was at `revision`. `None` if the stored one is not readable.
pub(crate) fn node(stored: &Record, revision: Revision) -> Option<Value> {
    let mut stored: Value = serde_json::from_slice(&stored.value).ok()?;
    let mut metadata = stored.get_mut("metadata")?.take();
    let name = metadata.get("name")?.clone();
    metadata["resourceVersion"] = revision.to_string().into();
    metadata["labels"]["kubernetes.io/hostname"] = name.clone();

    // Calico's programs read the addresses of a host from these annotations.
    for (field, annotation) in [
        ("/spec/bgp/ipv4Address", "projectcalico.org/IPv4Address"),
        ("/spec/bgp/ipv6Address", "projectcalico.org/IPv6Address"),
    ] {
        if let Some(address) = stored.pointer(field) {
            metadata["annotations"][annotation] = address.clone();
        }
    }

    let mut addresses = Vec::new();
    for address in stored.pointer("/spec/addresses").and_then(Value::as_array).into_iter().flatten() {
        let kind = if address["type"] == "ExternalIP" { "ExternalIP" } else { "InternalIP" };
        let ip = address["address"].as_str()?.split('/').next();
        addresses.push(json!({"type": kind, "address": ip}));
    }
    addresses.push(json!({"type": "Hostname", "address": name}));

    let ranges = stored.pointer("/status/podCIDRs").cloned();
    let spec = ranges.map_or_else(|| json!({}), |all| json!({"podCIDR": all[0], "podCIDRs": all}));
    Some(json!({"kind": "Node", "apiVersion": "v1", "metadata": metadata, "spec": spec,
        "status": {"addresses": addresses}}))
}

/// What all namespaces of a cluster have in common.
#[derive(Clone, Debug)]
pub(crate) struct NamespaceTemplate {
    cluster_id: String,
    /// The creation time of the cluster. A namespace has no time of its own.
    created: Value,
}

impl NamespaceTemplate {
    pub(crate) fn new(reader: &Reader, cluster_id: &str) -> NamespaceTemplate {
        let information = ResourceKey::global(Kind::ClusterInformation, "default");
        let record = reader.get(&Key::from(information.path())).ok().flatten();
        let stored: Option<Value> = record.and_then(|record| serde_json::from_slice(&record.value).ok());
        let created = stored.and_then(|stored| stored.pointer("/metadata/creationTimestamp").cloned());
        NamespaceTemplate { cluster_id: cluster_id.to_owned(), created: created.unwrap_or_default() }
    }

    pub(crate) fn object(&self, name: &str, revision: Revision) -> Value {
        json!({"kind": "Namespace", "apiVersion": "v1",
            "metadata": {"name": name, "uid": self.uid(name), "resourceVersion": revision.to_string(),
                "creationTimestamp": self.created, "labels": {"kubernetes.io/metadata.name": name}},
            "spec": {}, "status": {"phase": "Active"}})
    }

    /// Derives the uid of a namespace from its name and the cluster id, so that every member always returns the same one.
    fn uid(&self, name: &str) -> String {
        let hash = Sha256::digest(format!("{}/namespaces/{name}", self.cluster_id));
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&hash[..16]);
        uuid::Builder::from_custom_bytes(bytes).into_uuid().to_string()
    }
}

/// The namespaces in use, and the number of their objects.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsedNamespaces(BTreeMap<String, Usage>);

#[derive(Clone, Copy, Debug)]
struct Usage {
    objects: usize,
    /// The first revision of the oldest object.
    since: Revision,
}

impl UsedNamespaces {
    /// The namespaces in use at a revision.
    pub(crate) async fn at(reader: &Reader, revision: Revision) -> Result<UsedNamespaces, WatchClosed> {
        let mut used = UsedNamespaces::default();
        for kind in Kind::ALL.iter().filter(|kind| kind.namespaced()) {
            let prefix = Key::from(ResourceKey::prefix(*kind, None));
            for record in reader.list_at(&prefix, revision).await? {
                if let Some(namespace) = namespace_of(&record.key) {
                    used.add(namespace, record.create_revision);
                }
            }
        }
        Ok(used)
    }

    /// Counts a new object. Returns whether it is the first one in its namespace.
    pub(crate) fn add(&mut self, namespace: String, created: Revision) -> bool {
        let usage = self.0.entry(namespace).or_insert(Usage { objects: 0, since: created });
        usage.objects += 1;
        usage.since = usage.since.min(created);
        usage.objects == 1
    }

    /// Counts a deleted object. Returns whether it was the last one in its namespace.
    pub(crate) fn remove(&mut self, namespace: &str) -> bool {
        let Some(usage) = self.0.get_mut(namespace) else { return false };
        usage.objects -= 1;
        let was_last = usage.objects == 0;
        if was_last {
            self.0.remove(namespace);
        }
        was_last
    }

    /// All namespaces with their revisions, in the order of their names.
    pub(crate) fn all(&self) -> BTreeMap<&str, Revision> {
        let mut all: BTreeMap<&str, Revision> =
            self.0.iter().map(|(name, usage)| (name.as_str(), usage.since)).collect_map();
        all.insert(DEFAULT_NAMESPACE, Revision::FIRST);
        all
    }
}

/// The namespace of a resource; `None` for kinds without one, and for keys that are not resources.
pub(crate) fn namespace_of(key: &Key) -> Option<String> {
    ResourceKey::parse(key.as_str()?)?.namespace
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_has_the_fields_that_clients_read() {
        let stored = json!({"metadata": {"name": "n1", "uid": "u"}, "spec": {"bgp": {"ipv4Address": "192.0.2.1/24"},
            "addresses": [{"address": "192.0.2.1/24", "type": "CalicoNodeIP"}]}, "status": {"podCIDRs": ["10.0.0.0/24"]}});
        let record = Record {
            key: "k".into(),
            value: stored.to_string().into_bytes().into(),
            create_revision: Revision(2),
            mod_revision: Revision(3),
            version: 1,
        };
        let node = node(&record, Revision(3)).unwrap();
        assert_eq!(
            node["metadata"],
            json!({"name": "n1", "uid": "u", "resourceVersion": "3", "labels": {"kubernetes.io/hostname": "n1"},
                "annotations": {"projectcalico.org/IPv4Address": "192.0.2.1/24"}})
        );
        assert_eq!(node["spec"], json!({"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24"]}));
        assert_eq!(
            node["status"]["addresses"],
            json!([{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "Hostname", "address": "n1"}])
        );
    }

    #[test]
    fn uid_of_a_namespace_never_changes() {
        let template =
            |cluster: &str| NamespaceTemplate { cluster_id: cluster.to_owned(), created: Value::Null };
        let uid = |cluster: &str, name: &str| {
            template(cluster).object(name, Revision(1))["metadata"]["uid"].clone()
        };
        assert_eq!(uid("c1", "default"), uid("c1", "default"));
        assert_ne!(uid("c1", "default"), uid("c2", "default"));
        assert_ne!(uid("c1", "default"), uid("c1", "other"));
        assert!(uuid::Uuid::parse_str(uid("c1", "default").as_str().unwrap()).is_ok());
    }
}
