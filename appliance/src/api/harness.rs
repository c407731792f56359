//! For tests: the API over a real store and a real log in a temporary directory, and a client that calls it without a
//! network.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_consensus::Raft;
use appliance_resources::{AnyResource, Unknown};
use appliance_storage::{Store, StoreOptions};
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::body::ApiBody;
use super::load::Load;
use super::registry::Registry;
use super::{Api, ApiOptions};
use crate::auth::caller::{Caller, Identity, Proof};
use crate::auth::role::Role;
use crate::members::alarms::Alarms;
use crate::members::author;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::node_reports::NodeReports;
use crate::members::record_store::RecordStore;
use crate::members::records::MemberId;
use crate::node::metrics::Metrics;
use crate::node::restart::Restart;
use crate::pki::keyring::{Keyring, KeyringOptions};
use crate::pki::node_keys::NodeSubject;
use crate::trials::in_force::TrialInForce;

const CLUSTER: &str = "00000000000000000000000000000001";

pub(crate) struct Harness {
    pub(crate) api: Arc<Api>,
    pub(crate) registry: Registry,
    pub(crate) raft: Raft,
    pub(crate) load: Arc<Load>,
    pub(crate) shutdown: CancellationToken,
    pub(crate) cluster: ClusterHandle,
    /// The trial that the host enforces.
    pub(crate) in_force: watch::Sender<Option<Arc<TrialInForce>>>,
    caller: Caller,
    _dir: Arc<TempDir>,
}

/// A whole response.
pub(crate) struct Reply {
    pub(crate) code: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Reply {
    pub(crate) fn value(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| {
            panic!("{error} in {} {:?}", self.code, String::from_utf8_lossy(&self.body))
        })
    }

    /// `409 AlreadyExists: message`, or `201` alone.
    pub(crate) fn summary(&self) -> String {
        let value = self.value();
        match value["reason"].as_str() {
            Some(reason) => format!("{} {reason}: {}", self.code, value["message"].as_str().unwrap_or("")),
            None => self.code.to_string(),
        }
    }

    pub(crate) fn version(&self) -> String {
        self.value()["metadata"]["resourceVersion"].as_str().expect("a version").to_owned()
    }
}

/// The events of a watch.
pub(crate) struct Events {
    body: ApiBody,
    buffered: Vec<u8>,
}

impl Events {
    /// The next event; `None` when the stream has ended.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.buffered.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffered.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).expect("an event is a JSON line"));
            }
            let frame = self.body.frame().await?.expect("frames do not fail");
            self.buffered.extend_from_slice(frame.data_ref().expect("data"));
        }
    }

    /// The next event as `TYPE name@revision`, or `end`.
    pub(crate) async fn summary(&mut self) -> String {
        let Some(event) = self.next().await else { return "end".to_owned() };
        let (object, metadata) = (&event["object"], &event["object"]["metadata"]);
        let about = metadata["name"].as_str().or(object["reason"].as_str()).unwrap_or("");
        let kind = event["type"].as_str().expect("a type");
        match metadata["resourceVersion"].as_str() {
            Some(version) => format!("{kind} {about}@{version}"),
            None => format!("{kind} {about}"),
        }
    }
}

impl Harness {
    pub(crate) async fn start() -> Harness {
        let harness = Harness::new(false);
        let author = || author::node("n1", "default objects");
        harness
            .cluster
            .keyring
            .store_new_authority(&harness.cluster.records, author)
            .await
            .expect("the authority is stored");
        harness.create_default_objects().await;
        harness
    }

    /// A node of a cluster that has the highest feature level.
    pub(crate) async fn start_upgraded() -> Harness {
        let harness = Harness::start().await;
        let raised = harness.send("POST", "/cluster/feature-level", &[], "").await;
        assert_eq!(raised.code, 200, "{}", raised.summary());
        harness
    }

    /// A node that was removed from its cluster, with an empty store.
    pub(crate) async fn removed() -> Harness {
        let harness = Harness::new(true);
        harness.raft.wait_status(|status| status.removed).await.expect("raft runs");
        harness
    }

    fn new(removed: bool) -> Harness {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let store = Store::open(&dir.path().join("store"), options).expect("the store opens");
        let reader = store.reader();
        let options = KeyringOptions {
            data_dir: dir.path(),
            cluster_id: CLUSTER,
            subject: NodeSubject::new(1, 1, "n1", &[]),
            formed: false,
            joined: false,
            server: "https://127.0.0.1:6443".to_owned(),
        };
        let keyring = Keyring::open(options, None, OffsetDateTime::now_utc()).expect("keys");
        let config =
            appliance_consensus::Config { removed, ..appliance_consensus::Config::new(1, dir.path()) };
        let raft = appliance_consensus::start(
            config,
            store,
            appliance_consensus::Origin::NewCluster,
            Box::new(drop),
        )
        .expect("raft starts");
        let shutdown = CancellationToken::new();
        let load = Arc::new(Load::default());
        let keyring = Arc::new(keyring);
        let cluster = ClusterHandle {
            records: RecordStore::new(raft.clone(), reader.clone()),
            keyring,
            alarms: Alarms::default(),
            transport: appliance_consensus::transport::TransportStatus::default(),
            cluster_id: CLUSTER.to_owned(),
            member: MemberId(1),
            node_name: "n1".to_owned(),
            restart: Restart::default(),
            tick: Duration::from_millis(100),
            replace_after: None,
            replica_only: false,
            site: String::new(),
            hardware: String::new(),
            recovered_from: None,
            reports: NodeReports::new(dir.path(), MemberId(1)),
            removed,
            data_dir: dir.path().to_owned(),
        };
        let (in_force, trial) = watch::channel(None);
        let registry = Registry::new(raft.clone(), reader);
        let options = ApiOptions {
            node_name: "n1".to_owned(),
            cluster: cluster.clone(),
            commit: "test",
            metrics: Metrics::new("test", None),
            load: load.clone(),
            trial,
            report: watch::channel(Default::default()).1,
            shutdown: shutdown.clone(),
        };
        let identity = Identity::User { name: "root".to_owned(), role: Role::Admin };
        Harness {
            api: Api::new(registry.clone(), options),
            registry,
            raft,
            load,
            shutdown,
            cluster,
            caller: caller(identity, "unix:0"),
            in_force,
            _dir: Arc::new(dir),
        }
    }

    async fn create_default_objects(&self) {
        for object in [
            json!({"kind": "Tier", "metadata": {"name": "default"},
                "spec": {"order": 1_000_000, "defaultAction": "Deny"}}),
            json!({"kind": "Profile", "metadata": {"name": "projectcalico-default-allow"}}),
            json!({"kind": "ClusterInformation", "metadata": {"name": "default"}}),
        ] {
            let mut object = object;
            object["apiVersion"] = "projectcalico.org/v3".into();
            let resource = AnyResource::from_value(object, Unknown::Refuse).expect("decodes");
            let author = self.caller.author("default objects", OffsetDateTime::now_utc());
            self.registry.create(author, resource, false).await.expect("is created");
        }
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The same API, called by another user.
    pub(crate) fn as_role(&self, name: &str, role: Role) -> Harness {
        self.with_identity(Identity::User { name: name.to_owned(), role })
    }

    /// The same API, called without credentials.
    pub(crate) fn anonymous(&self) -> Harness {
        self.with_identity(Identity::Anonymous)
    }

    fn with_identity(&self, identity: Identity) -> Harness {
        self.with_caller(caller(identity, "192.0.2.1"))
    }

    /// The same API, called with a certificate that expires at `ends`.
    pub(crate) fn with_expiry(&self, ends: OffsetDateTime) -> Harness {
        self.with_caller(Caller { proof: Proof::Certificate { ends }, ..self.caller.clone() })
    }

    /// The same API, called with the certificate of this member (its URI).
    pub(crate) fn with_member(&self, member: String) -> Harness {
        self.with_caller(Caller { member: Some(member), ..self.caller.clone() })
    }

    fn with_caller(&self, caller: Caller) -> Harness {
        Harness {
            api: self.api.clone(),
            registry: self.registry.clone(),
            raft: self.raft.clone(),
            load: self.load.clone(),
            shutdown: self.shutdown.clone(),
            cluster: self.cluster.clone(),
            in_force: self.in_force.clone(),
            caller,
            _dir: self._dir.clone(),
        }
    }

    /// Sends a request. A path without a leading `/` is below `projectcalico.org/v3`.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Reply {
        let (head, body) = self.open(method, path, headers, body.into()).await.into_parts();
        let body = body.collect().await.expect("bodies do not fail").to_bytes();
        Reply { code: head.status.as_u16(), headers: head.headers, body }
    }

    async fn open(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> http::Response<ApiBody> {
        let path = match path.starts_with('/') {
            true => path.to_owned(),
            false => format!("/apis/projectcalico.org/v3/{path}"),
        };
        record(method, &path, headers, &body);
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.respond(request.body(Full::new(body)).expect("a request")).await
    }

    pub(crate) async fn respond(&self, request: Request<Full<Bytes>>) -> http::Response<ApiBody> {
        self.api.respond(self.caller.clone(), request, || {}).await
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[], Bytes::new()).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Reply {
        self.send("POST", path, &[], body.to_string()).await
    }

    pub(crate) async fn put(&self, path: &str, body: Value) -> Reply {
        self.send("PUT", path, &[], body.to_string()).await
    }

    pub(crate) async fn merge(&self, path: &str, body: Value) -> Reply {
        self.send("PATCH", path, &[("content-type", "application/merge-patch+json")], body.to_string()).await
    }

    pub(crate) async fn delete(&self, path: &str, body: Value) -> Reply {
        self.send("DELETE", path, &[], body.to_string()).await
    }

    /// Opens a watch.
    pub(crate) async fn watch(&self, path: &str) -> Events {
        self.watch_with(path, &[]).await
    }

    pub(crate) async fn watch_with(&self, path: &str, headers: &[(&str, &str)]) -> Events {
        let response = self.open("GET", path, headers, Bytes::new()).await;
        assert_eq!(response.status(), 200, "{path}");
        Events { body: response.into_body(), buffered: Vec::new() }
    }
}

/// A client whose connection was accepted now.
fn caller(identity: Identity, address: &str) -> Caller {
    let (address, connected) = (address.to_owned(), Instant::now());
    let is_local = address.starts_with("unix");
    Caller { identity, address, member: None, proof: Proof::Connection, connected, is_local }
}

/// With the variable `FUZZ_SEEDS`, the requests of all tests become the first inputs of the fuzz target. It is a directory.
fn record(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) {
    const BODY_BYTES_MAX: usize = 4096;
    let Some(directory) = std::env::var_os("FUZZ_SEEDS").filter(|_| body.len() <= BODY_BYTES_MAX) else {
        return;
    };
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
    let request = [format!("{method} {path}\n{headers}\n").as_bytes(), body].concat();
    let mut hasher = DefaultHasher::new();
    request.hash(&mut hasher);
    let file = Path::new(&directory).join(format!("{:016x}", hasher.finish()));
    std::fs::write(file, request).expect("FUZZ_SEEDS is a directory");
}

/// A valid host endpoint.
pub(crate) fn endpoint(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {"node": "n1", "interfaceName": "eth0"}})
}

/// A valid policy.
pub(crate) fn policy(name: &str, tier: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"tier": tier, "order": 10, "selector": "all()",
        "ingress": [{"action": "Allow"}], "types": ["Ingress"]}})
}
