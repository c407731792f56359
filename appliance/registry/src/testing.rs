//! For tests: the registry of a cluster with one member and the default objects.

use std::sync::Arc;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::author;
use appliance_cluster::testing::{TestMember, upgrade};
use appliance_consensus::Raft;
use appliance_resources::expiry::Time;
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown};
use appliance_storage::{Author, Command, Op, Reader, Store, StoreOptions};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::registry::Registry;
use crate::write::Write;

pub struct TestRegistry {
    pub registry: Registry,
    pub raft: Raft,
    pub cluster: ClusterHandle,
    /// The data directory, which is deleted when the last clone is dropped.
    pub dir: Arc<TempDir>,
}

impl TestRegistry {
    pub async fn start() -> TestRegistry {
        let node = TestRegistry::of(TestMember::start().await);
        node.put("Tier", "default", json!({"order": 1_000_000, "defaultAction": "Deny"})).await;
        node.put("Profile", "projectcalico-default-allow", json!({})).await;
        node.put("ClusterInformation", "default", json!({})).await;
        node
    }

    /// Like `start`, but the cluster has the highest feature level.
    pub async fn start_upgraded() -> TestRegistry {
        let node = TestRegistry::start().await;
        upgrade(&node.cluster).await;
        node
    }

    /// The registry of this member, without the default objects.
    pub fn of(TestMember { raft, cluster, dir }: TestMember) -> TestRegistry {
        let registry = Registry::new(raft.clone(), cluster.records.reader().clone());
        TestRegistry { registry, raft, cluster, dir }
    }

    /// Creates or replaces an object of Calico, as root.
    pub async fn put(&self, kind: &str, name: &str, spec: Value) {
        let object = json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name}, "spec": spec});
        self.put_object(object).await;
    }

    /// Creates or replaces an object of any kind, as root.
    pub async fn put_object(&self, object: Value) {
        let resource = AnyResource::from_value(object, Unknown::Refuse).expect("decodes");
        let (name, source) = ("root".to_owned(), "unix:0".to_owned());
        let author = Author { name, source, ..author::node("n1", "default objects") };
        Write::by_node(&self.registry, author).put(resource).await.expect("is written");
    }
}

/// A store whose content changes while its revision stays the same. It begins with one write, and `replace_by` restores the snapshot of
/// another store, which has a different write at that revision.
pub struct TwoHistories {
    store: Store,
    dir: TempDir,
}

impl TwoHistories {
    pub fn begin_with(op: Op) -> TwoHistories {
        TwoHistories::with_entry(1, op)
    }

    pub fn reader(&self) -> Reader {
        self.store.reader()
    }

    pub fn replace_by(&mut self, op: Op) {
        let other = TwoHistories::with_entry(2, op);
        let file = other.dir.path().join("copy");

        other.store.snapshot().expect("a snapshot").save(&file).expect("is saved");
        self.store.restore_from(&file).expect("is restored");
    }

    fn with_entry(index: u64, op: Op) -> TwoHistories {
        let dir = tempfile::tempdir().expect("a directory");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(dir.path(), options).expect("opens");

        let write = Command::Txn {
            author: Author::default(),
            compare: Vec::new(),
            then: vec![op],
            otherwise: Vec::new(),
        };
        store.apply(&[(index, Some(write))]).expect("is applied");
        TwoHistories { store, dir }
    }
}

/// An object whose name is also its label `role`.
pub fn with_role(kind: &str, name: &str, spec: &Value) -> Value {
    let metadata = json!({"name": name, "labels": {"role": name}});
    json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": metadata, "spec": spec})
}

/// A policy that is expensive to evaluate: rule N selects everything but the role `sN`, so it matches all network sets but one.
pub fn costly_policy(kind: &str, rules: usize) -> Value {
    let rule = |number| json!({"action": "Deny", "source": {"selector": format!("role != 's{number}'")}});
    with_role(kind, "p", &json!({"ingress": Vec::from_iter((0..rules).map(rule))}))
}

/// The operation that bans the address 100.64.0.0 plus `number` until `end`.
pub fn put_ban(number: u32, end: Time) -> Op {
    let address = std::net::Ipv4Addr::from_bits(0x6440_0000 + number);
    let key = ResourceKey::global(Kind::GlobalNetworkSet, format!("block-{address}.abe067-jail"));
    let metadata = json!({"name": key.name, "labels": {"appliance/block": "true"}, "annotations": {"appliance/expires": end.to_string()}});
    let object = json!({"apiVersion": key.kind.api_version(), "kind": key.kind.name(), "metadata": metadata, "spec": {"nets": [address]}});
    Op::Put { key: key.path().into(), value: object.to_string().into_bytes() }
}
