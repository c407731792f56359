//! Runs the transport: starts its tasks, restarts those that panic, and stops them.
//!
//! [`TransportHandle`] owns the running transport. [`TransportStatus`] is the handle that other crates clone, to read the state of the
//! connections and to send questions and probes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinHandle,
    time::{Instant, interval, timeout},
};
use tokio_rustls::StartHandshake;

use super::{
    accept::{self, Client},
    connect::connect,
    connection_status::PeerConnections,
    follow,
    incidents::Incident,
    options::Removed,
    outbound,
    peers::Peer,
    pending::PendingConnection,
    questions::Delivery,
    reports,
    shared::{Shared, Way},
    snapshot,
    wire::hello::Purpose,
};
use crate::{panics::lock, status::Roles};

/// Interval of the search for tasks that have panicked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// After this time, a change of the members is applied on every member that has contact with the others.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for sending the queued payloads when the transport stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The running transport. It stops when this is dropped.
pub struct TransportHandle {
    pub(super) shared: Arc<Shared>,
    stop: watch::Sender<bool>,
    supervisor: JoinHandle<()>,
    /// The channel closes when the supervisor ends, also by a panic.
    running: watch::Receiver<()>,
}

/// Reports the connections to the other members. The default has none.
#[derive(Clone, Default)]
pub struct TransportStatus {
    shared: Option<Arc<Shared>>,
}

impl TransportStatus {
    /// The connections to and from each peer.
    pub fn connections(&self) -> BTreeMap<u64, PeerConnections> {
        let peers = self.shared.iter().flat_map(|shared| shared.peers.all());
        peers.map(|peer| (peer.member, peer.connections())).collect()
    }

    /// On the leader: the members to which each node is connected, by their reports.
    pub fn report_senders(&self) -> BTreeMap<u64, BTreeSet<u64>> {
        self.shared.as_ref().map(|shared| lock(&shared.report_senders).clone()).unwrap_or_default()
    }

    /// The failures of the last seconds that need an operator.
    pub fn incidents(&self) -> Vec<Incident> {
        self.shared.as_ref().map(|shared| shared.incidents.recent()).unwrap_or_default()
    }

    /// Waits until a peer reports that this member was removed from the cluster.
    pub async fn removal_reported(&self) {
        let Some(shared) = &self.shared else { return std::future::pending().await };

        // The sender exists as long as `self`.
        let _ = shared.removal_reported.subscribe().wait_for(|removed| *removed).await;
    }

    /// Waits while the cluster rejects this node, for a time that grows with the duration of the rejection. A task that connects to
    /// other members calls this between its attempts.
    pub async fn pause_if_rejected(&self) {
        if let Some(shared) = &self.shared {
            shared.rejection.pause().await;
        }
    }

    /// Whether this node reaches the cluster by its [`super::Entry`], and not at the addresses of the members.
    pub fn uses_entry(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| *lock(&shared.way) == Some(Way::Entry))
    }

    /// Serves a client of the API port that has offered [`super::ALPN`], with all checks of the peer port.
    pub async fn serve(
        self,
        started: StartHandshake<TcpStream>,
        address: SocketAddr,
        pending: PendingConnection,
    ) {
        let Some(shared) = &self.shared else { return };
        tokio::select! {
            () = accept::serve(shared, Client::AtApiPort(Box::new(started)), address, pending) => {}
            () = shared.stopping() => {}
        }
    }

    /// Adds an incident that the caller has noticed.
    pub fn add_incident(&self, incident: Incident) {
        if let Some(shared) = &self.shared {
            shared.incidents.add(incident);
        }
    }

    /// A second process may run as this member. If it is a replica, both go to the same member, which rejects the copy.
    pub fn suspect_copy(&self) {
        if let Some(shared) = &self.shared {
            shared.suspects_copy.send_modify(|suspects| *suspects = true);
        }
    }

    /// Adds an address at which a member may be found.
    pub fn add_address(&self, member: u64, address: String) {
        let Some(shared) = &self.shared else { return };
        if shared.addresses_of(member).contains(&address) {
            return;
        }
        shared.options.learned.send_modify(|learned| drop(learned.insert(member, vec![address])));
    }

    /// Asks every node, and returns the answers by node. Ends when the nodes in `expected` have answered, or after the time limit.
    /// Only a member of the raft group can ask.
    pub async fn ask_all(
        &self,
        question: Vec<u8>,
        delivery: Delivery,
        expected: &BTreeSet<u64>,
        time_limit: Duration,
    ) -> BTreeMap<u64, Vec<u8>> {
        match &self.shared {
            Some(shared) => shared.questions.ask_all(question, delivery, expected, time_limit).await,
            None => BTreeMap::new(),
        }
    }

    /// Connects to another node and returns the time until it has answered, or `None` if it does not answer.
    pub async fn probe(&self, member: u64) -> Option<Duration> {
        let shared = self.shared.as_ref()?;
        let peer = shared.peers.get_or_add(member)?;
        let start = Instant::now();
        connect(shared, &peer, Purpose::Probe).await.ok()?;
        Some(start.elapsed())
    }
}

impl TransportHandle {
    pub(crate) fn start(
        shared: Arc<Shared>,
        stop: watch::Sender<bool>,
        listener: Option<TcpListener>,
    ) -> TransportHandle {
        let (sender, running) = watch::channel(());
        let supervisor = tokio::spawn(supervise(shared.clone(), listener, sender));
        TransportHandle { shared, stop, supervisor, running }
    }

    /// Waits until the transport has ended. Before [`TransportHandle::stop`], that is a failure.
    pub fn ended(&self) -> impl Future<Output = ()> + use<> {
        let mut running = self.running.clone();
        async move { while running.changed().await.is_ok() {} }
    }

    /// Returns a handle that reads the state of the connections.
    pub fn status(&self) -> TransportStatus {
        TransportStatus { shared: Some(self.shared.clone()) }
    }

    /// Sends what is queued, for at most a second, and closes all connections.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        // An error means that the task has panicked, so it has ended too.
        let _ = self.supervisor.await;
    }
}

async fn supervise(shared: Arc<Shared>, listener: Option<TcpListener>, _running: watch::Sender<()>) {
    let accepting =
        listener.map(|listener| tokio::spawn(accept::run(shared.clone(), listener, accept::PENDING_LIMITS)));
    let mut removed = shared.removed.clone();
    let mut roles = shared.raft.roles.clone();
    let mut following = None;
    let mut reporting = None;
    let mut tasks = PeerTasks::default();
    let mut check = interval(CHECK_INTERVAL);

    // The task that accepts connections cannot be restarted, because the listener ends with it.
    while !accepting.as_ref().is_some_and(JoinHandle::is_finished) {
        keep_running(&mut following, follow::run(shared.clone()));
        keep_running(&mut reporting, reports::run(shared.clone()));
        let removed_members = removed.borrow_and_update().clone();
        let members = group_members(&roles.borrow_and_update());
        tasks.update(&shared, &members, &removed_members);
        if roles.borrow().leader.is_some() {
            shared.rejection.clear();
        }
        tokio::select! {
            Ok(()) = removed.changed() => {}
            Ok(()) = roles.changed() => {}
            () = shared.peers.changed.notified() => {}
            _ = check.tick() => {}
            () = shared.stopping() => break,
        }
    }

    tasks.stop().await;
    if let Some(following) = following {
        let _ = timeout(STOP_TIMEOUT, following).await;
    }
    if let Some(accepting) = accepting
        && timeout(STOP_TIMEOUT, accepting).await.is_err()
    {
        tracing::debug!("some connections did not close in time");
    }
}

/// The members of the raft group, if this node is one of them.
fn group_members(roles: &Roles) -> BTreeSet<u64> {
    if roles.is_replica { BTreeSet::new() } else { roles.group.clone() }
}

/// The nodes that have connected as members of the raft group, and that this node therefore sends to.
///
/// The change that added them, or this node, may not be applied here yet. So an unknown node counts too, but only for `CHANGE_TIMEOUT`.
/// Otherwise two nodes that have left the group would keep their connections because of each other.
fn connected_members(shared: &Shared) -> BTreeSet<u64> {
    let known = shared.raft.roles.borrow().group.clone();
    let accepted = lock(&shared.accepted);
    let is_member = |id: &u64| {
        let counts_at_age = |age| known.is_empty() || known.contains(id) || age < CHANGE_TIMEOUT;
        accepted.raft_age(*id).is_some_and(counts_at_age)
    };
    shared.peers.all().iter().map(|peer| peer.member).filter(is_member).collect()
}

/// The tasks that send to each peer.
#[derive(Default)]
struct PeerTasks {
    tasks: BTreeMap<u64, Tasks>,
}

#[derive(Default)]
struct Tasks {
    outbound: Option<JoinHandle<()>>,
    snapshots: Option<JoinHandle<()>>,
}

impl PeerTasks {
    /// Starts the tasks for the other members of the raft group, and stops those for all other nodes.
    fn update(&mut self, shared: &Arc<Shared>, members: &BTreeSet<u64>, removed: &Removed) {
        shared.peers.set_removed(removed.clone());
        let mut receivers = connected_members(shared);
        receivers.extend(members);
        receivers.retain(|id| !removed.contains(id));
        let peers: Vec<Arc<Peer>> = receivers.iter().filter_map(|id| shared.peers.get_or_add(*id)).collect();
        self.tasks.retain(|id, _| peers.iter().any(|peer| peer.member == *id));
        for peer in peers {
            let tasks = self.tasks.entry(peer.member).or_default();
            keep_running(&mut tasks.outbound, outbound::run(shared.clone(), peer.clone()));
            keep_running(&mut tasks.snapshots, snapshot::send::run(shared.clone(), peer));
        }
        shared.peers.remove_unused(&receivers);
    }

    /// Gives the peers' connections time to send what is queued.
    async fn stop(mut self) {
        let _ = timeout(STOP_TIMEOUT, async {
            for task in self.tasks.values_mut().filter_map(|tasks| tasks.outbound.as_mut()) {
                let _ = task.await;
            }
        })
        .await;
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in [&self.outbound, &self.snapshots].into_iter().flatten() {
            task.abort();
        }
    }
}

/// Starts the task if it does not run: because it is new, or because it has panicked.
fn keep_running(task: &mut Option<JoinHandle<()>>, run: impl Future<Output = ()> + Send + 'static) {
    if task.as_ref().is_none_or(JoinHandle::is_finished) {
        *task = Some(tokio::spawn(run));
    }
}
