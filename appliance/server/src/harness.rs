//! For tests: the API over a real store and a real log in a temporary directory, and a client that calls it without a
//! network.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use appliance_agent::enforce::guard_files::GuardFiles;
use appliance_agent::trials::in_force::TrialInForce;
use appliance_cluster::access::caller::{Anchor, Caller, Identity, Proof};
use appliance_cluster::access::role::Role;
use appliance_cluster::join::switch::JoinSettings;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::testing::TestMember;
use appliance_consensus::Raft;
use appliance_registry::registry::Registry;
use appliance_registry::testing::TestRegistry;
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Value, json};
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::api::{Api, ApiOptions};
use crate::auth::authenticate::caller_of_connection;
use crate::load::Load;
use crate::metrics::Metrics;
use crate::response::body::ApiBody;

pub struct Harness {
    pub api: Arc<Api>,
    pub registry: Registry,
    pub raft: Raft,
    pub load: Arc<Load>,
    pub shutdown: CancellationToken,
    pub cluster: ClusterHandle,
    /// The trial that the host enforces.
    pub in_force: watch::Sender<Option<Arc<TrialInForce>>>,
    caller: Caller,
    _dir: Arc<TempDir>,
}

/// A whole response.
pub struct Reply {
    pub code: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Reply {
    pub fn value(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| {
            panic!("{error} in {} {:?}", self.code, String::from_utf8_lossy(&self.body))
        })
    }

    /// `409 AlreadyExists: message`, or `201` alone.
    pub fn summary(&self) -> String {
        let value = self.value();
        match value["reason"].as_str() {
            Some(reason) => format!("{} {reason}: {}", self.code, value["message"].as_str().unwrap_or("")),
            None => self.code.to_string(),
        }
    }

    pub fn version(&self) -> String {
        self.value()["metadata"]["resourceVersion"].as_str().expect("a version").to_owned()
    }
}

/// The events of a watch.
pub struct Events {
    body: ApiBody,
    buffered: Vec<u8>,
}

impl Events {
    /// The next event; `None` when the stream has ended.
    pub async fn next(&mut self) -> Option<Value> {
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
    pub async fn summary(&mut self) -> String {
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
    pub async fn start() -> Harness {
        Harness::new(TestRegistry::start().await)
    }

    /// A node of a cluster that has the highest feature level.
    pub async fn start_upgraded() -> Harness {
        Harness::new(TestRegistry::start_upgraded().await)
    }

    /// The only member of a cluster that was restored from a snapshot.
    pub async fn restored(snapshot: &Path) -> Harness {
        Harness::new(TestRegistry::of(TestMember::restored(snapshot).await))
    }

    /// A node that has started as a restricted host.
    pub async fn restricted() -> Harness {
        let mut registry = TestRegistry::start_upgraded().await;
        registry.cluster.restricted = true;
        Harness::new(registry)
    }

    /// A node that was removed from its cluster, with an empty store.
    pub async fn removed() -> Harness {
        Harness::new(TestRegistry::of(TestMember::removed().await))
    }

    /// Another API over the same store, whose socket is on this host.
    pub fn at_host(&self, name: &str) -> Harness {
        Harness::named(name, self.registry.clone(), self.cluster.clone(), self._dir.clone())
    }

    fn new(TestRegistry { registry, cluster, dir, .. }: TestRegistry) -> Harness {
        Harness::named("n1", registry, cluster, dir)
    }

    fn named(name: &str, registry: Registry, cluster: ClusterHandle, dir: Arc<TempDir>) -> Harness {
        let raft = registry.raft().clone();
        let (shutdown, load) = (CancellationToken::new(), Arc::new(Load::default()));
        let (in_force, trial) = watch::channel(None);
        let options = ApiOptions {
            node_name: name.to_owned(),
            cluster: cluster.clone(),
            join: JoinSettings {
                addresses: OwnAddresses::new(Vec::new(), 6443, 2380),
                node_name: None,
                join: None,
                proxy: None,
                replica_only: false,
            },
            default_objects: Vec::new(),
            commit: "test",
            metrics: Metrics::new("test", None),
            load: load.clone(),
            trial,
            report: watch::channel(Default::default()).1,
            traffic: appliance_agent::traffic::Traffic::off("records no traffic"),
            dns: Default::default(),
            guard_files: GuardFiles::new(&cluster.data_dir, &cluster.data_dir, "false".as_ref()),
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
            _dir: dir,
        }
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The same API, called by another user.
    pub fn as_role(&self, name: &str, role: Role) -> Harness {
        self.with_identity(Identity::User { name: name.to_owned(), role })
    }

    /// The same API, called without credentials.
    pub fn anonymous(&self) -> Harness {
        self.with_identity(Identity::Anonymous)
    }

    fn with_identity(&self, identity: Identity) -> Harness {
        self.with_caller(caller(identity, "192.0.2.1"))
    }

    /// The same API, called with a certificate that expires at `ends`.
    pub fn with_expiry(&self, ends: OffsetDateTime) -> Harness {
        self.with_caller(Caller {
            proof: Proof::Certificate { ends, anchor: Anchor::FIRST, role: None },
            ..self.caller.clone()
        })
    }

    /// The same API, called with the certificate of this member (its URI).
    pub fn with_member(&self, member: String) -> Harness {
        self.with_caller(Caller { member: Some(member), ..self.caller.clone() })
    }

    /// The same API, called with a certificate in PEM.
    pub fn with_certificate(&self, pem: &Value) -> Harness {
        let der =
            CertificateDer::from_pem_slice(pem.as_str().expect("a certificate").as_bytes()).expect("PEM");
        self.with_caller(caller_of_connection(Some(&[der]), "192.0.2.1".to_owned(), Instant::now()))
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
    pub async fn send(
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

    pub async fn respond(&self, request: Request<Full<Bytes>>) -> http::Response<ApiBody> {
        self.api.respond(self.caller.clone(), request, || {}).await
    }

    pub async fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[], Bytes::new()).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Reply {
        self.send("POST", path, &[], body.to_string()).await
    }

    pub async fn put(&self, path: &str, body: Value) -> Reply {
        self.send("PUT", path, &[], body.to_string()).await
    }

    pub async fn merge(&self, path: &str, body: Value) -> Reply {
        self.send("PATCH", path, &[("content-type", "application/merge-patch+json")], body.to_string()).await
    }

    pub async fn delete(&self, path: &str, body: Value) -> Reply {
        self.send("DELETE", path, &[], body.to_string()).await
    }

    /// Opens a watch.
    pub async fn watch(&self, path: &str) -> Events {
        self.watch_with(path, &[]).await
    }

    pub async fn watch_with(&self, path: &str, headers: &[(&str, &str)]) -> Events {
        let response = self.open("GET", path, headers, Bytes::new()).await;
        assert_eq!(response.status(), 200, "{path}");
        Events { body: response.into_body(), buffered: Vec::new() }
    }
}

/// A client whose connection was accepted now.
fn caller(identity: Identity, address: &str) -> Caller {
    let (address, connected) = (address.to_owned(), Instant::now());
    let is_local = address.starts_with("unix");
    Caller {
        identity,
        address,
        member: None,
        proof: Proof::Connection,
        provenance: Default::default(),
        connected,
        is_local,
    }
}

/// Saves a request as a seed for the fuzz target, if the environment variable `FUZZ_SEEDS` names a directory.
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
pub fn endpoint(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {"node": "n1", "interfaceName": "eth0"}})
}

/// A valid policy.
pub fn policy(name: &str, tier: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"tier": tier, "order": 10, "selector": "all()",
        "ingress": [{"action": "Allow"}], "types": ["Ingress"]}})
}
