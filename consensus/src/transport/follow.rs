//! On a replica: connects to a member of the raft group, and follows it.
//!
//! The connection delivers everything in order, so nothing on it may be lost: if raft's queue is full, this side waits. When a
//! connection ends, the replica connects to another member, which continues after the last entry that the replica has.
//!
//! A replica that reaches no member of the group follows another replica for ten seconds, and so learns the new addresses of the group.
//!
//! Two terms come from other files. The *entry* is the address at which a replica that reaches no peer port connects to the API port of
//! some member. A *copy* is a second process with the same member id, as after a disk was cloned.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{
    backoff::{Backoff, random_fraction},
    connect::{Established, connect, connect_entry, reaches_any},
    connection::{Connection, ConnectionError, FrameReader},
    connection_status::OutboundState,
    incidents::Incident,
    outbound::write_queued,
    peers::Peer,
    shared::{Shared, Way},
    snapshot::receive::{ReceiveError, receive_file},
    wire::{
        frame::{FRAME_BYTES_MAX, Kind},
        hello::Purpose,
        payload::{self, Endpoints},
        rejection::Rejection,
    },
};
use crate::message::{Incoming, IncomingPayload, Refusal};
use crate::panics::lock;

/// The longest wait after a connection has ended. The wait is random, because a member that fails loses all its replicas at the
/// same moment.
const RECONNECT_MAX: Duration = Duration::from_secs(2);

/// The waits between two rounds of attempts that fail.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// A shorter connection counts as a failed attempt.
const SUCCESS_MIN: Duration = Duration::from_secs(5);

/// Nodes outside of the raft group that are tried in one round. The members that this replica knows may all have been
/// replaced by some of them.
const OTHERS_MAX: usize = 3;

/// A replica leaves a member that has had no leader for this time, because another one may have a leader. The time doubles while no
/// member has a leader. On a slow link, the first status of the raft group takes several seconds.
const LEADERLESS_MIN: Duration = Duration::from_secs(20);
const LEADERLESS_MAX: Duration = Duration::from_secs(5 * 60);

/// The interval in which a replica that follows a member in another site looks for one in its own site.
const SITE_INTERVAL: Duration = Duration::from_secs(60);

/// The waits between the attempts of a replica with a connection to its entry to reach a peer port.
const PEER_PORT_RETRY_MIN: Duration = Duration::from_secs(5);
const PEER_PORT_RETRY_MAX: Duration = Duration::from_secs(60 * 60);

/// Follows members as long as this node is a replica.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut roles = shared.raft.roles.clone();
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut leaderless = Leaderless { member: None, limit: Backoff::new(LEADERLESS_MIN, LEADERLESS_MAX) };
    while roles.wait_for(|roles| roles.is_replica).await.is_ok() {
        let start = Instant::now();
        follow_any(&shared, &mut leaderless).await;
        let wait = if start.elapsed() >= SUCCESS_MIN {
            backoff.reset();
            RECONNECT_MAX.mul_f64(random_fraction())
        } else {
            backoff.next(random_fraction())
        };

        // New keys and new addresses can end a rejection.
        let mut tls = shared.options.tls.clone();
        let mut learned = shared.options.learned.subscribe();
        tls.mark_unchanged();
        let pause = async {
            sleep(wait).await;
            tokio::select! {
                () = shared.rejection.pause() => {}
                Ok(()) = tls.changed() => {}
                Ok(()) = learned.changed() => {}
            }
        };
        tokio::select! {
            () = pause => {}
            () = shared.stopping() => return,
        }
    }
}

/// Follows the first member that accepts this replica, until the connection ends.
async fn follow_any(shared: &Shared, leaderless: &mut Leaderless) {
    let members = candidates(shared, leaderless.member.take());
    let connected = tokio::select! {
        connected = connect_any(shared, &members) => connected,
        () = shared.stopping() => None,
    };

    // This node may have entered the group meanwhile. Following would then drop what it has queued for the member.
    let is_replica = shared.raft.roles.borrow().is_replica;
    if is_replica && let Some((peer, established)) = connected {
        follow(shared, &peer, established, leaderless).await;
    }
}

/// Connects to the first of these members that accepts this replica, or else to the entry.
///
/// The peer ports come first, because all replicas may have joined at the same member, and should not all follow it. The entry comes first
/// only with a proxy, or if no peer port seems to be reachable.
async fn connect_any(shared: &Shared, members: &[u64]) -> Option<(Arc<Peer>, Established)> {
    let keepalive_seconds = u16::try_from(shared.options.replica_keepalive.as_secs()).unwrap_or(u16::MAX);
    let purpose = Purpose::Follow { keepalive_seconds };
    let entry = shared.options.entry.as_deref();
    if let Some(entry) = entry
        && (entry.has_proxy() || (shared.may_need_entry() && !reaches_any(shared, members).await))
    {
        let connected = connect_entry(shared, entry, purpose).await;
        if connected.is_some() {
            return connected;
        }
        // A replica that has last used its entry tries the peer ports only if one of them is reachable.
        if *lock(&shared.way) == Some(Way::Entry) && !reaches_any(shared, members).await {
            return None;
        }
    }

    let copy_suspicion = shared.suspects_copy.subscribe();
    for peer in members.iter().filter_map(|member| shared.peers.get_or_add(*member)) {
        if let Ok(established) = connect(shared, &peer, purpose).await {
            return Some((peer, established));
        }

        // This process was rejected as a copy. It must not try another member, which would accept it because it does not know the real
        // host.
        if copy_suspicion.has_changed().unwrap_or_default() {
            return None;
        }
    }
    connect_entry(shared, entry?, purpose).await
}

/// The nodes to try, in random order: first the members of the raft group in the same site, then its other members with `leaderless` as
/// the last, and then a few other nodes.
///
/// Two processes of one replica that know of each other use the same order. So they reach the same member, which rejects the copy.
fn candidates(shared: &Shared, leaderless: Option<u64>) -> Vec<u64> {
    let members = shared.raft.roles.borrow().group.clone();
    let mut nodes: BTreeSet<u64> = shared.addresses.borrow().keys().copied().collect();
    nodes.extend(shared.options.learned.borrow().keys());
    let mut nodes = Vec::from_iter(nodes);
    let same_site = shared.options.same_site.borrow().clone();
    let suspects_copy = *shared.suspects_copy.borrow();

    nodes.sort_by_cached_key(|id| {
        let order = match suspects_copy && members.contains(id) {
            true => id ^ shared.options.member,
            false => getrandom::u64().unwrap_or_default(),
        };
        // `false` sorts first.
        (!members.contains(id), leaderless == Some(*id), !same_site.contains(id), order)
    });

    let known = nodes.iter().filter(|id| members.contains(id)).count();
    nodes.truncate(known + OTHERS_MAX);
    nodes
}

/// Follows a member until the connection ends.
async fn follow(shared: &Shared, peer: &Peer, connected: Established, leaderless: &mut Leaderless) {
    let Established { mut connection, address, incarnation, mut advertise } = connected;
    shared.incidents.remove(&Incident::Superseded);
    connection.use_for_replica(shared.options.replica_keepalive);
    tracing::info!("following member {:016x} at {address}", peer.member);

    peer.followed.send_replace(true);
    // Requests from before this connection have failed already.
    peer.clear_queue().report(&shared.raft, peer.member, &Refusal::NoLeader);
    peer.set_state(OutboundState::Connected { address });
    shared.raft.until_queued(|raft| raft.set_source(Some(peer.member))).await;

    let reason = tokio::select! {
        reason = follow_until_end(shared, peer, &mut connection, leaderless) => reason,
        () = peer.replaced(incarnation) => "it has restarted".to_owned(),
        Ok(()) = advertise.changed() => "the address of this node has changed".to_owned(),
    };

    shared.raft.until_queued(|raft| raft.set_source(None)).await;
    peer.set_state(OutboundState::Connecting { failure: None });
    peer.followed.send_replace(false);
    tracing::info!(
        "the connection to member {:016x}, which this replica followed, ended: {reason}",
        peer.member
    );
}

/// Exchanges frames with the member, and returns why this replica stops following it.
async fn follow_until_end(
    shared: &Shared,
    peer: &Peer,
    connection: &mut Connection,
    leaderless: &mut Leaderless,
) -> String {
    let mut roles = shared.raft.roles.clone();
    let uses_entry = *lock(&shared.way) == Some(Way::Entry);
    let Connection { reader, writer } = connection;
    tokio::select! {
        result = receive(shared, peer, reader) => {
            let Err(error) = result;
            error.to_string()
        }
        ended = write_queued(shared, peer, writer) => ended.to_string(),
        () = leaderless.wait(shared) => {
            leaderless.member = Some(peer.member);
            "it has no leader".to_owned()
        }
        () = reachable_peer_port(shared, peer), if uses_entry => "its peer port is reachable".to_owned(),
        () = nearer_member(shared, peer.member), if !uses_entry => "a member in the same site is reachable".to_owned(),
        () = copy_elsewhere(shared, peer.member) => "a copy of this replica may follow another member".to_owned(),
        _ = roles.wait_for(|roles| !roles.is_replica) => "this node is in the raft group now".to_owned(),
    }
}

/// Makes a replica leave a member that has no leader.
struct Leaderless {
    /// The member that was last left for this reason. The next round tries it after the others.
    member: Option<u64>,
    /// How long the next member may be without a leader.
    limit: Backoff,
}

impl Leaderless {
    /// Returns when the followed member has had no leader for too long.
    async fn wait(&mut self, shared: &Shared) {
        let mut roles = shared.raft.roles.clone();
        loop {
            let limit = self.limit.next(random_fraction());
            if timeout(limit, roles.wait_for(|roles| roles.leader.is_some())).await.is_err() {
                return;
            }
            self.limit.reset();
            // An error means that raft has stopped. Then the connection ends as well.
            if roles.wait_for(|roles| roles.leader.is_none()).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Returns when the followed member is in another site, and one in the site of this node is reachable.
async fn nearer_member(shared: &Shared, followed: u64) {
    loop {
        sleep(SITE_INTERVAL.mul_f64(0.5 + random_fraction())).await;
        let near = shared.options.same_site.borrow().clone();
        if near.contains(&followed) {
            continue;
        }
        let members = shared.raft.roles.borrow().group.clone();
        for peer in near.intersection(&members).filter_map(|id| shared.peers.get_or_add(*id)) {
            if connect(shared, &peer, Purpose::Probe).await.is_ok() {
                return;
            }
        }
    }
}

/// Returns when this replica does not need its entry any more. Only then it can enter the raft group.
async fn reachable_peer_port(shared: &Shared, followed: &Peer) {
    if shared.options.entry.as_ref().is_some_and(|entry| entry.has_proxy()) {
        return std::future::pending().await;
    }
    let mut backoff = Backoff::new(PEER_PORT_RETRY_MIN, PEER_PORT_RETRY_MAX);
    loop {
        sleep(backoff.next(random_fraction())).await;
        if reaches_any(shared, &[followed.member]).await
            && connect(shared, followed, Purpose::Probe).await.is_ok()
        {
            return;
        }
    }
}

/// Returns when a copy of this replica is suspected, and the member at which both must meet is not the followed one.
async fn copy_elsewhere(shared: &Shared, followed: u64) {
    let mut suspected = shared.suspects_copy.subscribe();
    while suspected.changed().await.is_ok() {
        let meeting_member = candidates(shared, None).first().copied();
        if meeting_member != Some(followed) {
            return;
        }
    }
}

/// Passes to raft what the member sends.
async fn receive(shared: &Shared, peer: &Peer, reader: &mut FrameReader) -> Result<Infallible, ReceiveError> {
    let endpoints = Endpoints { from: peer.member, to: shared.options.member, follows: true };
    loop {
        let frame = reader.frame(FRAME_BYTES_MAX).await?;
        let payload = match frame.kind {
            Kind::Rejection => {
                let rejection = Rejection::read(&frame.body);
                shared.rejected(peer.member, &rejection).await;
                return Err(ConnectionError::Rejected(rejection).into());
            }
            Kind::Snapshot => {
                let message = payload::read_snapshot(&frame, endpoints).map_err(ConnectionError::from)?;
                let (state, bytes) = receive_file(shared, peer.member, &message, reader).await?;
                tracing::info!("received a snapshot of {bytes} bytes from member {:016x}", peer.member);
                IncomingPayload::Snapshot { message, state }
            }
            _ => payload::read(&frame, endpoints).map_err(ConnectionError::from)?,
        };
        peer.update(|connections| connections.received += 1);
        if let IncomingPayload::Question(question) = payload {
            shared.questions.receive(question);
            continue;
        }
        let incoming = Incoming { from: peer.member, payload };
        shared.raft.until_queued(|raft| raft.step(incoming.clone())).await;
    }
}
