//! The settings and the state that all tasks of the transport share, and the steps that both sides of a connection need: building and
//! handling a hello, finding the addresses of a member, and passing payloads to raft.
//!
//! The *hello* is the first frame of each side, in which it identifies itself. A *copy* is a second process with the same member id, as
//! after a disk was cloned.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{SystemTime, UNIX_EPOCH},
};

use tokio::{
    sync::{Notify, Semaphore, watch},
    time::Instant,
};

use super::{
    accepted::AcceptedConnections,
    certificate::ClusterMember,
    incidents::{Incident, Incidents},
    log_dedup::LogDedup,
    options::{Addresses, Options, Removed},
    peers::{Peer, Peers},
    process::Admission,
    questions::Questions,
    rejected::RejectionBackoff,
    report_queue::ReportQueue,
    restricted::WriteCharges,
    wire::{
        hello::{Hello, Purpose},
        payload,
        rejection::Rejection,
    },
};
use crate::{
    driver::handle::Raft,
    message::{Incoming, IncomingPayload, Payload, Refusal},
    panics::lock,
};

/// A larger difference between the clocks is logged, because certificates and tokens expire by the clock.
const CLOCK_OFFSET_WARN_MS: u64 = 10_000;

/// Snapshots that are sent to replicas at once.
const REPLICA_SNAPSHOTS_MAX: usize = 16;

/// For each node, the members through which its reports arrive.
pub(crate) type ReportSenders = BTreeMap<u64, BTreeSet<u64>>;

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) addresses: watch::Receiver<Addresses>,
    pub(crate) removed: watch::Receiver<Removed>,
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<Peers>,
    pub(crate) accepted: Mutex<AcceptedConnections>,
    /// Snapshots that are sent to replicas at once. Each one has a thread and up to a megabyte of buffers.
    pub(crate) replica_snapshots: Semaphore,
    /// True once a peer has reported that this member was removed from the cluster.
    pub(crate) removal_reported: watch::Sender<bool>,
    pub(crate) questions: Arc<Questions>,
    /// The reports that this node sends towards the leader.
    pub(crate) report_queue: Mutex<ReportQueue>,
    /// Notified when a replica has sent a report.
    pub(crate) report_added: Notify,
    /// On the leader: the members to which each node is connected, by their reports. There can be two, because a member notices only later
    /// that its replica follows another one.
    pub(crate) report_senders: Mutex<ReportSenders>,
    /// The rate limits for the writes of restricted nodes.
    pub(crate) write_charges: WriteCharges,
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) log_dedup: LogDedup,
    pub(crate) incidents: Incidents,
    /// Slows down the attempts to connect while the cluster rejects this node.
    pub(crate) rejection: RejectionBackoff,
    /// Whether a second process may run as this replica. Each new sign of it notifies the receivers.
    pub(crate) suspects_copy: watch::Sender<bool>,
    /// How this node has last reached a member. `None` before the first connection that it has opened.
    pub(crate) way: Mutex<Option<Way>>,
    started: Instant,
}

/// How this node has reached a member last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    PeerPort,
    /// At the API port, through the address in `Options::entry`.
    Entry,
}

impl Shared {
    pub(crate) fn new(
        options: Options,
        peers: Arc<Peers>,
        raft: Raft,
        addresses: watch::Receiver<Addresses>,
        removed: watch::Receiver<Removed>,
        stop: watch::Receiver<bool>,
    ) -> Shared {
        let questions = Questions {
            member: options.member,
            peers: peers.clone(),
            roles: raft.roles.clone(),
            asked: options.questions.clone(),
            open: Mutex::default(),
        };
        Shared {
            questions: Arc::new(questions),
            options,
            addresses,
            removed,
            raft,
            peers,
            accepted: Mutex::default(),
            replica_snapshots: Semaphore::new(REPLICA_SNAPSHOTS_MAX),
            removal_reported: watch::Sender::new(false),
            report_queue: Mutex::default(),
            report_added: Notify::new(),
            report_senders: Mutex::default(),
            write_charges: Mutex::default(),
            stop,
            log_dedup: LogDedup::default(),
            incidents: Incidents::default(),
            rejection: RejectionBackoff::default(),
            suspects_copy: watch::Sender::new(false),
            way: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// This member.
    pub(crate) fn local(&self) -> ClusterMember {
        ClusterMember { cluster: self.options.cluster, id: self.options.member }
    }

    /// Whether the caller of this crate has restricted a node. Its certificate may restrict it too.
    pub(crate) fn is_restricted(&self, node: u64) -> bool {
        self.options.restrictions.nodes.borrow().contains(&node)
    }

    /// Whether this node is a replica that is not known to reach a peer port.
    pub(crate) fn may_need_entry(&self) -> bool {
        self.options.entry.is_some()
            && self.raft.roles.borrow().is_replica
            && *lock(&self.way) != Some(Way::PeerPort)
    }

    /// The hello for a member.
    pub(crate) fn hello(&self, to: u64, purpose: Purpose) -> Hello {
        Hello {
            purpose,
            cluster: self.options.cluster,
            from: self.options.member,
            to,
            incarnation: self.options.incarnation,
            advertise: self.options.advertise.borrow().clone(),
            now_ms: now_ms(),
            has_moved: self.options.has_moved,
            running_ms: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            sockets: None,
        }
    }

    /// Stores what the process at `address` reports about itself. Rejects that process if another one counts as the peer.
    pub(crate) fn received_hello(&self, peer: &Peer, hello: Hello, address: &str) -> Result<(), Rejection> {
        let is_replica = self.raft.roles.borrow().is_replica;
        let add_copy = |address| self.incidents.add(Incident::Copy { member: peer.member, address });
        match peer.admit(&hello, address, is_replica) {
            Admission::Accepted => {}
            Admission::ReplacesCopy(address) => add_copy(address),
            Admission::Later => return Err(Rejection::Busy),
            Admission::Copy => {
                add_copy(address.to_owned());
                return Err(Rejection::Superseded);
            }
        }

        let offset_ms = i64::try_from(i128::from(hello.now_ms) - i128::from(now_ms())).unwrap_or(i64::MAX);
        self.log_clock_offset(peer.member, offset_ms);
        self.learn_addresses(hello);
        Ok(())
    }

    /// Stores the addresses that a member of the raft group advertises in its hello.
    fn learn_addresses(&self, Hello { from, purpose, advertise, .. }: Hello) {
        let group = self.raft.roles.borrow().group.clone();
        // The change that has added a member may not be applied here yet.
        if purpose != Purpose::Raft && !group.contains(&from) {
            return;
        }
        self.options.learned.send_if_modified(|learned| {
            let is_new = learned.get(&from) != Some(&advertise);
            if is_new {
                learned.retain(|member, _| group.is_empty() || group.contains(member));
                learned.insert(from, advertise);
            }
            is_new
        });
    }

    /// The addresses to try: those in the member's record first, then the learned ones. A restricted node has none, because it
    /// must not become the source of a log.
    pub(crate) fn addresses_of(&self, member: u64) -> Vec<String> {
        if self.is_restricted(member) {
            return Vec::new();
        }
        let mut addresses = self.addresses.borrow().get(&member).cloned().unwrap_or_default();
        for address in self.options.learned.borrow().get(&member).into_iter().flatten() {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    fn log_clock_offset(&self, member: u64, offset_ms: i64) {
        let subject = format!("clock of {member:016x}");
        if offset_ms.unsigned_abs() <= CLOCK_OFFSET_WARN_MS {
            return self.log_dedup.clear(&subject);
        }
        let seconds = offset_ms / 1_000;
        // Compared in minutes, so that a clock that drifts is not logged each time.
        if self.log_dedup.is_new(&subject, &format!("{} minutes", seconds / 60)) {
            tracing::warn!(
                "the clock of member {member:016x} differs from the local clock by {seconds} seconds; set both by NTP, \
                 or certificates will seem expired or not yet valid"
            );
        }
    }

    /// Passes a payload of a peer to raft. If raft's queue is full, a request is answered, and a raft message is lost.
    pub(crate) fn pass_to_raft(&self, peer: &Peer, payload: IncomingPayload) {
        peer.update(|connections| connections.received += 1);
        let request = payload::request_id(&payload);
        if self.raft.step(Incoming { from: peer.member, payload }).is_ok() {
            return;
        }
        peer.count_dropped(1);
        if let Some(id) = request {
            peer.push(Payload::Refused { id, refusal: Refusal::Busy });
        }
    }

    /// A peer has rejected a connection. Some reasons change the role of this node.
    pub(crate) async fn rejected(&self, by: u64, rejection: &Rejection) {
        match rejection {
            Rejection::Removed => {
                let is_first_report =
                    self.removal_reported.send_if_modified(|reported| !std::mem::replace(reported, true));
                if is_first_report {
                    tracing::warn!("member {by:016x} reports that this member was removed from the cluster");
                }
            }
            Rejection::Superseded => {
                self.incidents.add(Incident::Superseded);
                self.suspects_copy.send_replace(true);
            }
            Rejection::NotInGroup => self.raft.until_queued(Raft::left_group).await,
            _ => {}
        }
    }

    /// Returns when the transport stops.
    pub(crate) async fn stopping(&self) {
        let mut stop = self.stop.clone();
        // An error means that the handle was dropped, which stops the transport as well.
        let _ = stop.wait_for(|stop| *stop).await;
    }
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
