//! The other members, and what waits to be sent to each of them.
//!
//! Raft's thread calls [`Peers::send`] and must not wait, so each lock is held for a short change only. If a queue is
//! full, messages are dropped. Raft repeats its own messages, and the sender of a lost request gets an error at once.
//!
//! An *incarnation* is the random number by which a process identifies itself in its *hello*, the first frame of a connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::connection_status::{OutboundState, PeerConnections};
use super::options::Removed;
use super::process::{Admission, Contact, Process};
use super::queue::{PushResult, Queue};
use super::snapshot_job::{SnapshotJob, SnapshotReports};
use super::wire::hello::{Hello, Purpose};
use super::wire::payload;
use crate::driver::handle::Raft;
use crate::message::{Incoming, IncomingPayload, Outgoing, Payload, ProposalId, Refusal};
use crate::panics::lock;

/// Upper limit for the other members and the replicas that follow this member: every host of a large cluster.
const PEERS_MAX: usize = 16_384;

/// Dropped requests that are answered at once: as many as one member may have in progress.
const DROPPED_REQUESTS_MAX: usize = 4_096;

/// All peers.
pub(crate) struct Peers {
    local: u64,
    peers: Mutex<BTreeMap<u64, Arc<Peer>>>,
    removed: Mutex<Removed>,
    snapshot_reports: Arc<SnapshotReports>,
    /// Notified when a peer was added, or when a connection from a peer has begun or ended.
    pub(crate) changed: Notify,
}

impl Peers {
    pub(crate) fn new(local: u64) -> Peers {
        Peers {
            local,
            peers: Mutex::default(),
            removed: Mutex::default(),
            snapshot_reports: Arc::default(),
            changed: Notify::new(),
        }
    }

    /// Sets the handle of raft, which starts after this was created.
    pub(crate) fn set_raft(&self, raft: Raft) {
        self.snapshot_reports.set_raft(raft);
    }

    /// Queues what raft sends. Never waits.
    pub(crate) fn send(&self, batch: Vec<Outgoing>) {
        for Outgoing { to, payload } in batch {
            match (self.get_or_add(to), payload) {
                (Some(peer), Payload::Snapshot { message, state }) => {
                    peer.queue_snapshot(SnapshotJob::new(to, message, state, self.snapshot_reports.clone()));
                }
                (Some(peer), payload) => peer.push(payload),
                (None, Payload::Snapshot { .. }) => self.snapshot_reports.failed(to),
                (None, _) => {}
            }
        }
    }

    /// Returns `None` for this member itself, for a removed member, and when there are [`PEERS_MAX`] peers.
    pub(crate) fn get_or_add(&self, member: u64) -> Option<Arc<Peer>> {
        let mut peers = lock(&self.peers);
        if let Some(peer) = peers.get(&member) {
            return Some(peer.clone());
        }
        let is_refused = member == self.local || member == 0 || lock(&self.removed).contains(&member);
        if is_refused || peers.len() >= PEERS_MAX {
            return None;
        }
        let peer = Arc::new(Peer::new(member));
        peers.insert(member, peer.clone());
        self.changed.notify_one();
        Some(peer)
    }

    /// Removes the peers that no connection uses, except `kept`.
    pub(crate) fn remove_unused(&self, kept: &BTreeSet<u64>) {
        lock(&self.peers).retain(|id, peer| kept.contains(id) || Arc::strong_count(peer) > 1);
    }

    /// These members are never added again.
    pub(crate) fn set_removed(&self, removed: Removed) {
        *lock(&self.removed) = removed;
    }

    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        lock(&self.peers).values().cloned().collect()
    }
}

/// One other member.
pub(crate) struct Peer {
    pub(crate) member: u64,
    outbox: Mutex<Outbox>,
    /// Notified when a payload was queued.
    pub(crate) queued: Notify,
    snapshot: Mutex<Option<SnapshotJob>>,
    /// Notified when a snapshot was queued.
    pub(crate) snapshot_queued: Notify,
    /// Notified when the peer has connected to this member, so that it is probably reachable now.
    pub(crate) peer_connected: Notify,
    /// Whether this node follows the peer as a replica.
    pub(crate) followed: watch::Sender<bool>,
    /// The process that counts as this member. There can be a second one after a restart, or if the disk was cloned.
    process: Mutex<Option<Process>>,
    /// The incarnation of that process; 0 before its first hello.
    incarnation: watch::Sender<u64>,
    /// The peer's clock at its last hello, in milliseconds since 1970, and when that was.
    clock: Mutex<Option<(u64, Instant)>>,
    /// Without the queue and the clock, which [`Peer::connections`] adds.
    connections: Mutex<PeerConnections>,
}

impl Peer {
    fn new(member: u64) -> Peer {
        Peer {
            member,
            outbox: Mutex::new(Outbox { queue: Queue::new(), dropped: Dropped::default() }),
            queued: Notify::new(),
            snapshot: Mutex::default(),
            snapshot_queued: Notify::new(),
            peer_connected: Notify::new(),
            followed: watch::Sender::new(false),
            incarnation: watch::Sender::new(0),
            process: Mutex::default(),
            clock: Mutex::default(),
            connections: Mutex::default(),
        }
    }

    /// Queues a payload, or drops it when there is no room.
    pub(crate) fn push(&self, payload: Payload) {
        let payloads = match payload {
            Payload::Message(message) => {
                payload::split_append(message).into_iter().map(Payload::Message).collect()
            }
            payload => vec![payload],
        };
        let dropped = {
            let mut outbox = lock(&self.outbox);
            payloads.into_iter().map(|payload| outbox.push(payload)).sum()
        };
        self.count_dropped(dropped);
        self.queued.notify_one();
    }

    /// Moves about `budget` bytes of payloads into `taken`, the most urgent first. Returns what was dropped since the
    /// last call.
    pub(crate) fn take(&self, budget: usize, taken: &mut Vec<Payload>) -> Dropped {
        let mut outbox = lock(&self.outbox);
        outbox.queue.take(budget, taken);
        std::mem::take(&mut outbox.dropped)
    }

    pub(crate) fn has_queued(&self) -> bool {
        !lock(&self.outbox).queue.is_empty()
    }

    /// Drops everything that is queued, because the peer cannot be reached.
    pub(crate) fn clear_queue(&self) -> Dropped {
        let mut outbox = lock(&self.outbox);
        let cleared = outbox.queue.clear();
        self.count_dropped(cleared.len());
        let mut dropped = std::mem::take(&mut outbox.dropped);
        dropped.requests.extend(cleared.iter().filter_map(payload::request_id));
        dropped
    }

    /// Replaces a snapshot that waits or is being sent, because it is of an older state.
    fn queue_snapshot(&self, job: SnapshotJob) {
        if let Some(before) = lock(&self.snapshot).replace(job) {
            before.replaced();
        }
        self.snapshot_queued.notify_one();
    }

    pub(crate) fn take_snapshot(&self) -> Option<SnapshotJob> {
        lock(&self.snapshot).take()
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        lock(&self.snapshot).is_some()
    }

    /// Decides whether the process that has sent a hello counts as this member. `is_replica` is the role of this node.
    pub(crate) fn admit(&self, hello: &Hello, address: &str, is_replica: bool) -> Admission {
        let PeerConnections { inbound, follows, .. } = self.connections();
        let is_connected = self.is_connected();
        let contact = if inbound || (is_connected && !is_replica) {
            Contact::Recent
        } else if follows || is_connected {
            Contact::Idle
        } else {
            Contact::None
        };

        let mut process = lock(&self.process);
        let known = process.get_or_insert_with(|| Process::new(hello, address));
        let is_probe = hello.purpose == Purpose::Probe;
        let admission = known.admit(Process::new(hello, address), contact, is_probe);
        if matches!(admission, Admission::Accepted | Admission::ReplacesCopy(_)) {
            *lock(&self.clock) = Some((hello.now_ms, Instant::now()));
            if hello.has_moved {
                self.update(|connections| connections.moved_to.clone_from(&hello.advertise));
            }
            // Only another incarnation wakes the callers of `replaced`.
            self.incarnation
                .send_if_modified(|before| std::mem::replace(before, hello.incarnation) != hello.incarnation);
        }
        admission
    }

    /// Returns when another process than the one with this incarnation counts as this member.
    pub(crate) async fn replaced(&self, incarnation: u64) {
        // The sender exists as long as `self`.
        let _ = self.incarnation.subscribe().wait_for(|current| *current != incarnation).await;
    }

    /// Changes what is reported about the connections.
    pub(crate) fn update(&self, change: impl FnOnce(&mut PeerConnections)) {
        change(&mut lock(&self.connections));
    }

    pub(crate) fn set_state(&self, state: OutboundState) {
        self.update(|connections| connections.outbound = state);
    }

    pub(crate) fn count_dropped(&self, payloads: usize) {
        self.update(|connections| connections.dropped += payloads as u64);
    }

    pub(crate) fn is_connected(&self) -> bool {
        matches!(lock(&self.connections).outbound, OutboundState::Connected { .. })
    }

    /// Whether both connections between two members of the raft group are open, and neither node still follows the other.
    pub(crate) fn is_connected_as_member(&self) -> bool {
        let PeerConnections { inbound, follows, .. } = self.connections();
        self.is_connected() && inbound && !follows && !*self.followed.borrow()
    }

    pub(crate) fn connections(&self) -> PeerConnections {
        let (queued, queued_bytes) = {
            let outbox = lock(&self.outbox);
            (outbox.queue.len(), outbox.queue.bytes())
        };
        let clock_ms = lock(&self.clock).map(|(then, at)| {
            then.saturating_add(u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX))
        });
        PeerConnections { queued, queued_bytes, clock_ms, ..lock(&self.connections).clone() }
    }
}

struct Outbox {
    queue: Queue<Payload>,
    dropped: Dropped,
}

impl Outbox {
    /// Queues a payload, and returns how many payloads were dropped.
    fn push(&mut self, payload: Payload) -> usize {
        match self.queue.push(payload::class(&payload), payload.bytes(), payload) {
            PushResult::Queued => return 0,
            PushResult::DroppedOldest => {}
            PushResult::Full(payload) => match payload::request_id(&payload) {
                Some(id) if self.dropped.requests.len() < DROPPED_REQUESTS_MAX => {
                    self.dropped.requests.push(id)
                }
                Some(_) => {}
                None => self.dropped.appends = true,
            },
        }
        1
    }
}

/// Payloads that were not sent to a peer, because its queue was full or the peer cannot be reached.
#[derive(Default)]
pub(crate) struct Dropped {
    pub(crate) appends: bool,
    /// At most [`DROPPED_REQUESTS_MAX`] of a full queue. The others end by their own timeout.
    requests: Vec<ProposalId>,
}

impl Dropped {
    /// Reports lost appends to raft, and answers lost requests in the name of the peer.
    pub(crate) fn report(self, raft: &Raft, peer: u64, refusal: &Refusal) {
        if self.appends {
            raft.unreachable(peer);
        }
        for id in self.requests {
            let payload = IncomingPayload::Refused { id, refusal: refusal.clone() };
            // If raft's queue is full, the request ends by its own timeout.
            let _ = raft.step(Incoming { from: peer, payload });
        }
    }
}
