//! A running node: waits for a reason to end, then stops all parts in the reverse order of their start.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use appliance_agent::enforce::enforcer::{Enforcer, EnforcerError};
use appliance_cluster::data_dir::DataDir;
use appliance_cluster::data_dir::node_identity::{self, NodeIdentity};
use appliance_cluster::join::switch::JoinSettings;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::recovery::{lost_identity, readmission, reseed};
use appliance_cluster::running::member::Member;
use appliance_cluster::tasks::{TaskFailure, Tasks};
use appliance_consensus::StopReason;
use appliance_registry::registry::Registry;
use appliance_resources::AnyResource;
use appliance_server::api::{Api, ApiOptions};
use appliance_server::enforcement::last_report;
use appliance_server::listen::connection::Responder;
use appliance_server::listen::tls_listener::TlsListener;
use appliance_server::listen::unix_listener::SocketListener;
use appliance_server::load::Load;
use appliance_server::metrics::Metrics;
use appliance_server::metrics::gauges::NodeGauges;
use sd_notify::NotifyState;
use tokio_util::sync::CancellationToken;

use crate::node::signals::Signals;
use crate::node::systemd;
use crate::version::COMMIT;

/// When Raft stops, a task may notice the closed store first. Raft reports the reason within this time.
const RAFT_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What happens after a node has stopped without an error.
pub(crate) enum Ending {
    /// The process exits.
    Stop,
    /// The node starts again, in the same process.
    Restart,
}

/// An error that ends the node. No caller distinguishes them.
pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// All parts of the node.
pub(crate) struct RunningNode {
    pub(crate) member: Member,
    pub(crate) enforcer: Enforcer,
    pub(crate) servers: ApiServers,
    pub(crate) tasks: Tasks,
    pub(crate) cluster: ClusterHandle,
    pub(crate) identity: NodeIdentity,
    /// Dropped last, because it holds the lock of the data directory.
    pub(crate) data_dir: DataDir,
}

impl RunningNode {
    /// Runs until a signal, an error, or a request to restart.
    pub(crate) async fn run(mut self, signals: &mut Signals) -> Result<Ending, BoxError> {
        let result = tokio::select! {
            signal = signals.next() => {
                tracing::info!("{signal}: stopping; the kernel keeps its rules; a second signal exits at once");
                Ok(Ending::Stop)
            }
            reason = self.member.raft.stopped() => self.raft_stopped(reason),
            error = self.enforcer.ended() => self.enforcer_ended(error).await,
            was_away = readmission::was_away_at(self.member.removed(), &self.member.raft) => self.removed(was_away),
            reason = self.cluster.restart.requested() => Ok(restart(reason)),
            failure = self.tasks.failed() => self.task_failed(failure).await,
            failure = self.servers.listeners.failed() => self.task_failed(failure).await,
        };
        // A restart keeps the process. After STOPPING, systemd would kill it, because it does not exit.
        if matches!(result, Ok(Ending::Restart)) {
            self.stop(false).await;
            return result;
        }

        systemd::notify(NotifyState::Stopping);
        let is_requested = matches!(result, Ok(Ending::Stop));
        tokio::select! {
            () = self.stop(is_requested) => result,
            never = signals.exit_on_next() => match never {},
        }
    }

    /// If the data of this member differs from that of the others, the next start replaces it. Other reasons are
    /// errors.
    fn raft_stopped(&self, reason: StopReason) -> Result<Ending, BoxError> {
        let StopReason::Diverged { detail } = &reason else {
            return Err(format!("Raft has stopped: {reason}; the kernel keeps its rules").into());
        };
        tracing::error!(
            "the data of this member differs from that of the others: {detail}; a new copy is fetched from the other members"
        );
        reseed::request(self.data_dir.path(), detail)?;
        Ok(Ending::Restart)
    }

    /// Decides how the node ends after its enforcer has ended. If Raft has stopped too, that is the real cause.
    async fn enforcer_ended(&self, error: EnforcerError) -> Result<Ending, BoxError> {
        match tokio::time::timeout(RAFT_STOP_TIMEOUT, self.member.raft.stopped()).await {
            Ok(reason) => self.raft_stopped(reason),
            Err(_) => Err(error.into()),
        }
    }

    /// A task also returns when Raft or the enforcer has ended, or after it has requested a restart. Then that cause decides how
    /// the node ends: a member whose data differs must fetch a new copy, and not exit.
    async fn task_failed(&mut self, failure: TaskFailure) -> Result<Ending, BoxError> {
        let wait = match failure {
            TaskFailure::Returned { .. } => RAFT_STOP_TIMEOUT,
            TaskFailure::Panicked { .. } => Duration::ZERO,
        };
        tokio::select! {
            biased;
            reason = self.member.raft.stopped() => self.raft_stopped(reason),
            error = self.enforcer.ended() => self.enforcer_ended(error).await,
            reason = self.cluster.restart.requested() => Ok(restart(reason)),
            () = tokio::time::sleep(wait) => Err(format!("{failure}; the kernel keeps its rules").into()),
        }
    }

    fn removed(&self, was_away: bool) -> Result<Ending, BoxError> {
        tracing::warn!(
            "the cluster has removed this member; the node restarts, and keeps enforcing its last rules"
        );
        if was_away {
            readmission::note_removal(self.data_dir.path(), self.identity.member_id)?;
        }
        node_identity::save(self.data_dir.path(), &self.identity.clone().into_removed())?;
        Ok(Ending::Restart)
    }

    /// Stops all parts. `is_requested` says that a signal has asked for the stop. The host may then stay away for long, so its last report
    /// must reach the cluster first.
    async fn stop(self, is_requested: bool) {
        self.servers.stop().await;

        if is_requested {
            last_report::wait_until_received(&self.cluster, self.enforcer.report()).await;
        }
        drop(self.tasks);
        if is_requested {
            last_report::store_if_leader(&self.cluster, self.enforcer.report()).await;
        }

        lost_identity::repair(&self.cluster, &self.identity);
        self.enforcer.stop().await;
        self.member.stop().await;
        tracing::info!("stopped");
    }
}

fn restart(reason: &str) -> Ending {
    tracing::warn!("restarting: {reason}; the kernel keeps its rules");
    Ending::Restart
}

/// The API on the Unix socket and on the network.
pub(crate) struct ApiServers {
    shutdown: CancellationToken,
    listeners: Tasks,
}

impl ApiServers {
    /// Accepts connections, including those that have waited since the listeners were bound.
    pub(crate) fn start(
        socket: SocketListener,
        network: Option<TlsListener>,
        registry: &Registry,
        cluster: ClusterHandle,
        enforcer: &Enforcer,
        join: JoinSettings,
        default_objects: Vec<AnyResource>,
    ) -> ApiServers {
        let shutdown = CancellationToken::new();
        let load = Arc::new(Load::default());
        let gauges = NodeGauges {
            cluster: cluster.clone(),
            history: registry.history().clone(),
            report: enforcer.report(),
            packets: enforcer.traffic.packets.clone(),
            drop_problems: enforcer.traffic.drop_problems.clone(),
            dns: enforcer.dns.clone(),
            load: load.clone(),
            start: SystemTime::now(),
        };
        let tls = cluster.keyring.api_tls();
        let options = ApiOptions {
            node_name: cluster.node_name.clone(),
            report: enforcer.report(),
            traffic: enforcer.traffic.clone(),
            dns: enforcer.dns.clone(),
            guard_files: enforcer.files.clone(),
            commit: COMMIT,
            join,
            default_objects,
            cluster,
            metrics: Metrics::new(COMMIT, Some(gauges)),
            load,
            trial: enforcer.trial.clone(),
            shutdown: shutdown.clone(),
        };
        let api = Responder::Api(Api::new(registry.clone(), options));
        let mut listeners = Tasks::default();
        listeners.spawn("API socket", socket.serve(api.clone(), shutdown.clone()));
        if let Some(network) = network {
            listeners.spawn("API port", network.serve(tls, api, shutdown.clone()));
        }
        ApiServers { shutdown, listeners }
    }

    /// Stops both at the same time. Each waits a moment for its clients.
    async fn stop(self) {
        self.shutdown.cancel();
        self.listeners.join().await;
    }
}
