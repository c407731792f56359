//! The Kubernetes API of a node: resources over HTTP, for `kubectl` and every client library.
//!
//! [`router`] authenticates and authorises a request and calls the file of its verb: [`get`], [`list`], [`watch`],
//! [`create`], [`replace`], [`patch`], [`delete`] or [`delete_collection`].
//!
//! [`core_v1`] shows nodes and namespaces as objects of Kubernetes.
//!
//! * Reads return the latest state that any client has seen, or with `resourceVersion=0` the state of this node, which
//!   needs no quorum.
//! * Everything that can refuse a write is checked before it ([`options`], [`accept`], [`incoming`], [`admission`]).
//!   Then [`registry`] writes in one raft round and compares in the transaction that the checks still hold.
//! * 503 means that nothing was done, 504 that the write may still take effect. Clients can repeat a write safely if
//!   it has a request id ([`write_request`]).
//! * Without authentication a client gets the probes and can ask to join. Every other path is answered with 401,
//!   whether it exists or not.

pub(crate) mod accept;
pub(crate) mod admission;
mod apply;
pub(crate) mod body;
pub(crate) mod call;
mod change_cause;
mod columns;
mod compression;
mod continue_token;
pub(crate) mod core_v1;
mod create;
mod decode;
mod delete;
mod delete_collection;
mod discovery;
mod document;
pub(crate) mod error;
mod get;
#[cfg(test)]
pub(crate) mod harness;
mod health;
mod impact;
pub(crate) mod incoming;
pub(crate) mod leader_proxy;
mod list;
pub(crate) mod load;
mod object_write;
mod openapi;
pub(crate) mod options;
mod page;
mod patch;
pub(crate) mod path;
mod proposal;
mod protobuf;
mod queries;
pub(crate) mod registry;
pub(crate) mod registry_options;
mod replace;
mod representation;
pub(crate) mod request;
pub(crate) mod respond;
mod reviews;
mod revisions;
mod router;
mod selection;
pub(crate) mod stored;
mod test_check;
mod test_run;
mod trace;
mod transaction;
mod trials;
mod warnings;
mod watch;
mod write_request;

use std::sync::Arc;

use appliance_resources::{Kind, NodeReportStatus, ResourceKey, Status};
use appliance_storage::Op;
use http::StatusCode;
use tokio_util::sync::CancellationToken;

use self::body::ApiBody;
use self::error::ApiError;
use self::load::Load;
use self::registry::{Registry, Written};
use self::representation::{Renderer, Stored};
use crate::join::service::JoinService;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::{feature_level, lost_nodes};
use crate::node::metrics::Metrics;
use crate::trials::in_force::TrialInForce;

/// The result of a handler.
pub(crate) type Answer = Result<http::Response<ApiBody>, ApiError>;

/// What the API needs from its node.
pub(crate) struct ApiOptions {
    /// Sent with every response: one address may lead to several nodes.
    pub(crate) node_name: String,
    /// The commit that the binary was built from.
    pub(crate) commit: &'static str,
    /// For the requests below `/cluster/`.
    pub(crate) cluster: ClusterHandle,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) load: Arc<Load>,
    /// The trial that this host enforces.
    pub(crate) trial: tokio::sync::watch::Receiver<Option<Arc<TrialInForce>>>,
    /// What this host enforces.
    pub(crate) report: tokio::sync::watch::Receiver<NodeReportStatus>,
    /// Ends the watches.
    pub(crate) shutdown: CancellationToken,
}

/// The API of one node. Its method `respond` is in [`router`].
pub(crate) struct Api {
    pub(crate) registry: Registry,
    pub(crate) options: ApiOptions,
    pub(crate) join_service: JoinService,
}

impl Api {
    pub(crate) fn new(registry: Registry, options: ApiOptions) -> Arc<Api> {
        Arc::new(Api { registry, join_service: JoinService::new(&options.cluster), options })
    }

    /// Where objects of this kind are read.
    fn registry_of(&self, kind: Kind) -> Result<Registry, ApiError> {
        if kind != Kind::NodeReport || !self.has_live_reports()? {
            return Ok(self.registry.clone());
        }
        lost_nodes::mark(self.cluster());
        let reports = &self.cluster().reports;
        // Without a leader, this node shows its own report and those that it has received as an earlier leader.
        let objects = reports.reader(self.registry.reader()).map_err(Status::internal)?;
        Ok(self.registry.of_reports(objects))
    }

    /// The response to a write: the new state of the object, and warnings. The caller creates `renderer` before the write, because
    /// a client that gets an error assumes that nothing was written.
    ///
    /// Only a new object gets the note that its kind has no effect on packets: Calico's programs change some of these objects all
    /// the time, and log each warning.
    fn write_response(
        &self,
        call: &call::Call<'_>,
        renderer: &Renderer,
        code: StatusCode,
        written: Written,
        mut warnings: Vec<String>,
    ) -> Answer {
        let Written { key, value, revision, dry_run } = written;
        let unreadable = || Status::internal(format!("{key} is not the key of an object"));
        let object = key.as_str().and_then(ResourceKey::parse).ok_or_else(unreadable)?;
        let body = renderer.object(Stored { kind: object.kind, value: &value, revision })?;
        let unstored: Vec<Op> = dry_run.then(|| Op::Put { key, value: value.to_vec() }).into_iter().collect();
        let written = [object];
        let reader = self.registry.reader();
        warnings.extend(warnings::unprotected::after_write(reader, revision, &unstored));
        warnings.extend(warnings::after_write(reader, &unstored, &written, &self.ssh_ports(call)));
        if code == StatusCode::CREATED {
            warnings.extend(warnings::notes(written.iter()));
        }
        Ok(respond::warn(respond::answer(code, renderer.representation.format, body), &warnings))
    }

    fn ssh_ports(&self, call: &call::Call<'_>) -> warnings::SshPorts<'_> {
        warnings::SshPorts { node: &self.options.node_name, ports: call.ssh_ports() }
    }

    /// Whether the nodes send their reports to the leader. Older versions write them to the store.
    fn has_live_reports(&self) -> Result<bool, ApiError> {
        let level = feature_level::of_cluster(self.registry.reader()).map_err(Status::internal)?;
        Ok(level >= feature_level::REPLICAS)
    }

    /// This node's part of the cluster.
    pub(crate) fn cluster(&self) -> &ClusterHandle {
        &self.options.cluster
    }
}
