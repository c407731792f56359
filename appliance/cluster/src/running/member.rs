//! This node's part in Raft: the store, the log, the connections to peers, and the tasks that need all of them.
//!
//! ```text
//!   store ─► raft ⇄ transport ⇄ peers
//!              │        ▲ addresses, removed members
//!              ▼        │
//!           records ─► peer directory
//! ```
//!
//! The start waits for no other member: a node without peers enforces and serves its own copy. A removed member has no
//! transport, because its old log would disturb elections.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use appliance_consensus::transport::{
    self, NodeQuestion, Options, Restrictions, TransportHandle, TransportStatus,
};
use appliance_consensus::{
    Config as RaftConfig, LogFiles, Origin, Outgoing, Raft, Sender, StartError, WalError,
};
use appliance_resources::meta::ban_key;
use appliance_resources::packet::always_open::NODE_PRIORITY;
use appliance_storage::{OpenError, Reader, Store, StoreOptions};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use crate::access::restricted_writes;
use crate::data_dir::node_identity::NodeIdentity;
use crate::data_dir::{DataDir, layout};
use crate::members::cluster_handle::ClusterHandle;
use crate::members::{leader_cleanup, raft_group};
use crate::peers::entry::Entry;
use crate::peers::own_addresses::OwnAddresses;
use crate::peers::peer_directory::{
    LocalMember, PeerDirectory, Peers, PublishedPeers, RaftGroup, RemovedMembers, send_if_changed,
};
use crate::pki::keyring::Keyring;
use crate::records::MemberId;
use crate::running::{incidents, member_sources, own_record, renewal_task};
use crate::status::node_reports::{self, NodeReports};
use crate::tasks::{Lifetime, Tasks};

/// Before the next attempt when the queue of Raft is full.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(100);

/// Questions of other members that may wait for their answer.
const QUESTIONS_WAITING_MAX: usize = 64;

/// The settings of Raft that an operator can change.
#[derive(Clone, Debug)]
pub struct RaftSettings {
    /// The interval of the leader's heartbeats. An election starts after ten missed ones.
    pub heartbeat_interval: Duration,
    /// How long a voter may be unreachable before a learner replaces it. `None`: never replace.
    pub replace_lost_voters_after: Option<Duration>,
    /// Log entries between two checkpoints of the store. `None`: the default.
    pub checkpoint_entries: Option<u64>,
    /// Log entries to keep before a checkpoint. `None`: the default.
    pub retained_entries: Option<u64>,
}

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error(
        "{path}: the Raft log is missing; put the directory back, restore the data directory from a backup, or move the \
         whole data directory away to form a new cluster"
    )]
    LogMissing { path: PathBuf },
    #[error("the store could not be opened: {0}")]
    Store(#[from] OpenError),
    #[error("a thread panicked while it opened the store or the Raft log")]
    Thread,
    #[error("{0}")]
    Raft(#[from] StartError),
}

impl MemberError {
    /// Whether the data of this member is lost or damaged, so that a copy from the other members would help.
    pub fn is_data_loss(&self) -> bool {
        match self {
            MemberError::LogMissing { .. } => true,
            // An error of the operating system, such as a full disk, is not damage: a new copy would fail in the same way.
            MemberError::Raft(error) => matches!(
                error,
                StartError::LogCompacted { .. }
                    | StartError::LogBehindState { .. }
                    | StartError::LogBehindCommit { .. }
                    | StartError::Wal(WalError::Open { .. } | WalError::Read { .. })
            ),
            // The store repairs itself, or Raft reports one of the errors above.
            MemberError::Store(_) | MemberError::Thread => false,
        }
    }
}

/// An open store and log, before Raft runs.
pub struct OpenMember {
    store: Store,
    log: LogFiles,
    raft: RaftConfig,
}

impl OpenMember {
    /// Opens both concurrently. This may take long after a power failure. With `saves_memory`, the store has small caches.
    pub async fn open(
        settings: &RaftSettings,
        data_dir: &DataDir,
        identity: &NodeIdentity,
        saves_memory: bool,
    ) -> Result<OpenMember, MemberError> {
        let log = data_dir.join(layout::WAL);
        if identity.has_log && !log.is_dir() {
            return Err(MemberError::LogMissing { path: log });
        }

        let (path, cluster) = (data_dir.join(layout::STORE), Some(identity.store_cluster()));
        let options = if saves_memory { StoreOptions::with_small_caches() } else { StoreOptions::default() };
        let store = spawn_blocking(move || {
            let store = Store::open(
                &path,
                StoreOptions {
                    cluster,
                    is_cached: |key| !ban_key::has_owner(key.as_bytes()),
                    is_short_lived: |key, value| ban_key::is_timed_ban(key.as_bytes(), value),
                    ..options
                },
            )?;
            if let Some(repair) = store.repair() {
                tracing::warn!("the store was damaged and is being rebuilt: {repair:?}");
            }
            Ok(store)
        });

        let raft = raft_config(settings, identity, data_dir.path());
        let log_config = raft.clone();
        let log = spawn_blocking(move || LogFiles::open(&log_config));

        let (store, log) = tokio::join!(store, log);
        let store: Store = store.unwrap_or(Err(MemberError::Thread))?;
        let log = log.map_err(|_| MemberError::Thread)??;
        Ok(OpenMember { store, log, raft })
    }

    pub fn reader(&self) -> Reader {
        self.store.reader()
    }
}

pub struct MemberOptions<'a> {
    pub data_dir: &'a DataDir,
    pub identity: &'a NodeIdentity,
    pub addresses: OwnAddresses,
    /// The site of this host, or empty.
    pub site: String,
    /// The ports on which this node listens.
    pub ports: BTreeSet<u16>,
    pub is_restricted: bool,
    /// Whether the member ran first on other hardware.
    pub has_moved: bool,
    pub keyring: &'a Keyring,
    /// The keepalive interval of this node while it is a replica.
    pub replica_keepalive: Duration,
    /// Stores the reports of the nodes.
    pub reports: NodeReports,
    /// For connections of peers. `None` if this host needs no peer port, or another program has it.
    pub listener: Option<TcpListener>,
}

/// A running member.
pub struct Member {
    pub raft: Raft,
    /// Reads the state that this member has applied.
    pub reader: Reader,
    pub directory: PeerDirectory,
    /// The questions of other members, until the task that answers them takes them.
    pub questions: Option<mpsc::Receiver<NodeQuestion>>,
    local: LocalMember,
    /// `None` for a removed member.
    transport: Option<TransportHandle>,
}

impl Member {
    /// Starts the peer directory, the transport and Raft.
    pub async fn start(
        open: OpenMember,
        options: MemberOptions<'_>,
        tasks: &mut Tasks,
    ) -> Result<Member, MemberError> {
        let MemberOptions { data_dir, identity, reports, .. } = options;
        let OpenMember { store, log, raft: raft_config } = open;
        let reader = store.reader();

        let local = LocalMember {
            id: identity.member_id,
            cluster: identity.cluster_id.clone(),
            addresses: options.addresses,
            site: options.site,
            ports: options.ports,
            restricted: options.is_restricted,
            data_dir: data_dir.path().to_owned(),
        };
        let directory = PeerDirectory::start(local.clone(), reader.clone(), tasks);

        let origin = if identity.joined.is_some() { Origin::Join } else { Origin::NewCluster };
        let (report_sender, report_receiver) = mpsc::channel(node_reports::WAITING_MAX);
        let (question_sender, question_receiver) = mpsc::channel(QUESTIONS_WAITING_MAX);
        let (sender, transport) = match identity.removed {
            true => (discard_messages(), None),
            false => {
                let options = Options {
                    member: identity.member_id.0,
                    cluster: identity.cluster_number(),
                    incarnation: MemberId::random().0,
                    has_moved: options.has_moved,
                    learned: directory.published.learned.clone(),
                    advertise: local.addresses.peer(),
                    incoming_dir: local.data_dir.join(layout::INCOMING),
                    tls: options.keyring.peer_tls(),
                    socket_priority: NODE_PRIORITY,
                    replica_keepalive: options.replica_keepalive,
                    same_site: directory.published.same_site.subscribe(),
                    report: reports.sent(),
                    reports: report_sender,
                    questions: question_sender,
                    entry: Entry::load(data_dir.path(), identity)
                        .map(|entry| Arc::new(entry) as Arc<dyn transport::Entry>),
                    restrictions: restrictions(&directory, reader.clone()),
                };
                let (sender, transport) = transport::new(options);
                (sender, Some(transport))
            }
        };

        // Start Raft, and then let the transport serve it.
        #[cfg(debug_assertions)]
        let store = crate::running::divergence::DivergingStore::new(store, data_dir.path());
        let raft = spawn_blocking(move || {
            appliance_consensus::start_with_log(log, raft_config, store, origin, sender)
        });
        let raft = raft.await.map_err(|_| MemberError::Thread)??;
        let transport = transport.map(|transport| {
            transport.serve(
                raft.clone(),
                options.listener,
                directory.published.addresses.subscribe(),
                directory.published.removed.subscribe(),
            )
        });

        let peers = directory.published.peers.subscribe();
        // Reports and questions come from the transport, which a removed member lacks.
        let (lifetime, questions) = match &transport {
            Some(transport) => {
                tasks.spawn("peer connections", transport.ended());
                (Lifetime::Endless, Some(question_receiver))
            }
            None => (Lifetime::Finite, None),
        };
        tasks.spawn_with(
            "node reports",
            lifetime,
            reports.run(report_receiver, reader.clone(), peers, raft.roles()),
        );
        tasks.spawn("Raft roles", publish_group(raft.clone(), directory.published.group.clone()));
        Ok(Member { raft, reader, local, directory, questions, transport })
    }

    /// Starts the tasks that write to the cluster's records. A removed member cannot write.
    pub fn start_tasks(&self, cluster: &ClusterHandle, tasks: &mut Tasks) {
        if self.transport.is_none() {
            return;
        }
        let PublishedPeers { peers, awaits_members, always_open, .. } = &self.directory.published;
        let addresses = self.local.addresses.clone();
        tasks.spawn("member record", own_record::run(cluster.clone(), addresses, always_open.subscribe()));
        tasks.spawn("incidents", incidents::run(cluster.clone()));
        tasks.spawn("leader cleanup", leader_cleanup::run(cluster.clone()));
        if !cluster.restricted {
            let clock = cluster.silence_clock.clone();
            tasks.spawn("silence clock", clock.run(cluster.records.clone(), cluster.node_name.clone()));
        }
        tasks.spawn("Raft group", raft_group::run(cluster.clone()));
        tasks.spawn("demoted members", report_demoted(self.raft.clone(), peers.subscribe()));
        tasks.spawn("certificate renewal", renewal_task::run(cluster.clone()));
        if !cluster.restricted {
            let sources = member_sources::run(cluster.clone(), peers.subscribe(), awaits_members.clone());
            tasks.spawn("member sources", sources);
        }
    }

    /// Whether this node has started as a restricted host.
    pub fn is_restricted(&self) -> bool {
        self.local.restricted
    }

    /// The connections to the other members.
    pub fn transport_status(&self) -> TransportStatus {
        self.transport.as_ref().map(TransportHandle::status).unwrap_or_default()
    }

    /// Waits until the cluster removes this member: a peer or a record may report it first.
    pub async fn removed(&self) {
        let Some(transport) = &self.transport else { return std::future::pending().await };
        let transport = transport.status();
        let id = self.local.id.0;

        tokio::select! {
            () = transport.removal_reported() => {}
            () = wait_for(self.directory.published.removed.subscribe(), |removed: &RemovedMembers| removed.contains(&id)) => {}
        }
    }

    /// Stops Raft, which may transfer leadership, and then the connections.
    pub async fn stop(self) {
        self.raft.stop().await;
        if let Some(transport) = self.transport {
            transport.stop().await;
        }
    }
}

fn restrictions(directory: &PeerDirectory, reader: Reader) -> Restrictions {
    Restrictions {
        nodes: directory.published.restricted.subscribe(),
        rebuild_command: Arc::new(move |node, command| {
            restricted_writes::rebuild(&reader, MemberId(node), command)
        }),
    }
}

/// Publishes the Raft group when it changes.
async fn publish_group(raft: Raft, published: watch::Sender<RaftGroup>) {
    let mut roles = raft.roles();
    loop {
        let group = {
            let roles = roles.borrow_and_update();
            RaftGroup {
                members: roles.group.clone(),
                // A new replica does not know the group yet, and needs all addresses.
                follows_member: roles.source.is_some() && !roles.group.is_empty(),
            }
        };
        send_if_changed(&published, group);
        if roles.changed().await.is_err() {
            return;
        }
    }
}

/// Informs Raft which learners it must not promote, now and after every change.
async fn report_demoted(raft: Raft, mut peers: watch::Receiver<Peers>) {
    loop {
        let demoted: BTreeSet<u64> = peers.borrow_and_update().demoted.iter().map(|id| id.0).collect();
        while raft.set_demoted(demoted.clone()).is_err() {
            tokio::time::sleep(QUEUE_FULL_PAUSE).await;
        }
        if peers.changed().await.is_err() {
            return;
        }
    }
}

/// Waits forever if the sender is gone.
async fn wait_for<T>(mut values: watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if values.wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn raft_config(settings: &RaftSettings, identity: &NodeIdentity, data_dir: &Path) -> RaftConfig {
    let defaults = RaftConfig::new(identity.member_id.0, data_dir);
    let tick = settings.heartbeat_interval;
    RaftConfig {
        cluster: identity.log_cluster(),
        tick,
        removed: identity.removed,
        replace_after_ticks: settings.replace_lost_voters_after.map(|after| ticks(after, tick)),
        checkpoint_entries: settings.checkpoint_entries.unwrap_or(defaults.checkpoint_entries),
        retained_entries: settings.retained_entries.unwrap_or(defaults.retained_entries),
        ..defaults
    }
}

fn ticks(time: Duration, tick: Duration) -> u32 {
    u32::try_from(time.as_nanos() / tick.as_nanos().max(1)).unwrap_or(u32::MAX).max(1)
}

/// The sender for the Raft messages of a removed member, which has no transport.
fn discard_messages() -> Sender {
    Box::new(|messages: Vec<Outgoing>| {
        tracing::trace!("this member is removed: {} messages are not sent", messages.len());
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_log_is_data_loss_and_full_disk_is_not() {
        let error = |wal| MemberError::Raft(StartError::Wal(wal));
        let dir = || PathBuf::from("wal");
        assert!(error(WalError::Open { dir: dir(), reason: "wrong checksum".to_owned() }).is_data_loss());
        assert!(!error(WalError::System { dir: dir(), reason: "no space left".to_owned() }).is_data_loss());
        assert!(!MemberError::Thread.is_data_loss());
    }

    #[test]
    fn duration_is_rounded_to_at_least_one_tick() {
        assert_eq!(ticks(Duration::from_secs(600), Duration::from_millis(100)), 6_000);
        assert_eq!(ticks(Duration::from_millis(1), Duration::from_secs(1)), 1);
    }
}
