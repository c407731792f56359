//! The state that all handlers of a node share.

use std::net::IpAddr;
use std::sync::Arc;

use appliance_agent::traffic::Traffic;
use appliance_agent::trials::in_force::TrialInForce;
use appliance_cluster::access::caller::Caller;
use appliance_cluster::access::role::Role;
use appliance_cluster::join::service::JoinService;
use appliance_cluster::join::switch::JoinSettings;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::lost_nodes;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_registry::warnings;
use appliance_registry::write::{Write, Written};
use appliance_resources::{AnyResource, Kind, Message, NodeReportStatus, ResourceKey, Status};
use appliance_storage::{Author, Op};
use http::StatusCode;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::auth::catch_up::CatchUp;
use crate::call::Call;
use crate::load::Load;
use crate::metrics::Metrics;
use crate::request::{Scope, Verb};
use crate::response;
use crate::response::body::ApiBody;
use crate::response::representation::{Renderer, Stored};

/// The result of a handler.
pub(crate) type Answer = Result<http::Response<ApiBody>, ApiError>;

/// What the API needs from its node.
pub struct ApiOptions {
    /// The name of this node. Every response carries it, because one address may lead to several nodes.
    pub node_name: String,
    /// The commit that the binary was built from.
    pub commit: &'static str,
    /// For the requests below `/cluster/`.
    pub cluster: ClusterHandle,
    /// For a join of this node to another cluster.
    pub join: JoinSettings,
    /// The objects of a new cluster, which such a join may delete.
    pub default_objects: Vec<AnyResource>,
    pub metrics: Arc<Metrics>,
    pub load: Arc<Load>,
    /// The trial that this host enforces.
    pub trial: tokio::sync::watch::Receiver<Option<Arc<TrialInForce>>>,
    /// What this host enforces.
    pub report: tokio::sync::watch::Receiver<NodeReportStatus>,
    /// The traffic that this host has recorded.
    pub traffic: Traffic,
    /// What this host knows about DNS names.
    pub dns: appliance_agent::dns_names::Names,
    /// The files in which the history guard saves the rules that this host has enforced last.
    pub guard_files: appliance_agent::enforce::guard_files::GuardFiles,
    /// Ends the watches.
    pub shutdown: CancellationToken,
}

/// The API of one node. Its method `respond` is in [`crate::router`].
pub struct Api {
    pub registry: Registry,
    pub options: ApiOptions,
    pub(crate) catch_up: CatchUp,
    pub(crate) for_warnings: warnings::Kept,
    pub(crate) join_service: JoinService<Registry>,
    /// Whether this node has joined another cluster and is about to restart. The lock is held during the join.
    pub(crate) has_switched: Mutex<bool>,
}

impl Api {
    pub fn new(registry: Registry, options: ApiOptions) -> Arc<Api> {
        Arc::new(Api {
            catch_up: CatchUp::default(),
            for_warnings: warnings::Kept::default(),
            join_service: JoinService::new(&options.cluster, registry.clone()),
            registry,
            has_switched: Mutex::default(),
            options,
        })
    }

    /// Prepares a write on behalf of the request's client, with its addresses and its right to change Nodes.
    pub(crate) fn write<'a>(&'a self, call: &'a Call<'_>, author: Author) -> Write<'a> {
        let addresses = call.client_addresses(self.outside_address(call.caller));
        let write = Write::by_client(&self.registry, author, &call.tests, addresses);
        let nodes = Scope { kind: Kind::Node, namespace: None, name: None };
        if call.authorise(Verb::Update, &nodes).is_ok() { write } else { write.without_nodes() }
    }

    /// The address of a client that is neither a member nor on the host of one.
    fn outside_address(&self, caller: &Caller) -> Option<IpAddr> {
        let is_member = caller.is_local || matches!(caller.role(), Some(Role::Node(_) | Role::Restricted(_)));
        let address = caller.address.parse::<IpAddr>().ok()?;
        let is_inside = is_member
            || address.is_loopback()
            || self.cluster().always_open.borrow().sources.contains(&address);
        if is_inside { None } else { Some(address) }
    }

    /// Whether the ClusterAccess lets a client use its connection. If it cannot be read, a client from outside is not admitted.
    pub(crate) fn admits(&self, caller: &Caller) -> bool {
        self.outside_address(caller).is_none_or(|address| self.registry.admits(address).unwrap_or(false))
    }

    /// The registry from which objects of this kind are read. NodeReports are not in the store, so they have their own.
    pub(crate) fn registry_of(&self, kind: Kind) -> Result<Registry, ApiError> {
        if kind != Kind::NodeReport {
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
    pub(crate) fn write_response(
        &self,
        call: &Call<'_>,
        renderer: &Renderer,
        code: StatusCode,
        written: Written,
        mut warnings: Vec<Message>,
    ) -> Answer {
        let Written { key, value, revision, dry_run, is_unchanged } = written;
        let unreadable = || Status::internal(format!("{key} is not the key of an object"));
        let object = key.as_str().and_then(ResourceKey::parse).ok_or_else(unreadable)?;
        let body = renderer.object(Stored { kind: object.kind, value: &value, revision })?;
        let unstored = if dry_run { vec![Op::Put { key, value: value.to_vec() }] } else { Vec::new() };
        let reader = self.registry.reader();
        if is_unchanged {
            warnings.extend(warnings::overridden_by_trial(reader, &object));
        } else if matches!(object.kind, Kind::HostEndpoint | Kind::Node) {
            warnings.extend(warnings::unprotected::after_write(
                reader,
                &self.for_warnings,
                revision,
                &unstored,
            ));
        }
        let written = [object];
        let mut of_state = self.warnings_of_state(call, &unstored, &written);
        if code == StatusCode::CREATED {
            of_state.extend(warnings::notes(written.iter()));
        }
        let response = response::answer(code, renderer.representation.format, body);
        Ok(response::warn_of_state(response::warn(response, &warnings), &of_state))
    }

    /// The warnings about the state after a write of objects. `unstored` has the changes of a dry run.
    pub(crate) fn warnings_of_state(
        &self,
        call: &Call<'_>,
        unstored: &[Op],
        written: &[ResourceKey],
    ) -> Vec<Message> {
        let reader = self.registry.reader();
        let kept = &self.for_warnings;

        let mut all = warnings::after_write(reader, kept, unstored, written, &self.ssh_ports(call));
        if call.ctl_version().is_none() {
            all.extend(warnings::overridden_rules(reader, kept, unstored, written).iter().map(Message::from));
        }
        all
    }

    pub(crate) fn ssh_ports(&self, call: &Call<'_>) -> warnings::SshPorts<'_> {
        warnings::SshPorts { node: &self.options.node_name, ports: call.ssh_ports() }
    }

    /// This node's part of the cluster.
    pub fn cluster(&self) -> &ClusterHandle {
        &self.options.cluster
    }

    /// Whether this host keeps its last rules instead of enforcing those of the store.
    pub(crate) fn keeps_last_rules(&self) -> bool {
        self.options.report.borrow().lost_changes.is_some()
    }
}
