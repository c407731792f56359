//! The messages that members send to each other. The transport carries them.
//!
//! Raft's own messages are sent as they are, except snapshots: raft's message has only the index and the term, and the
//! state is streamed beside it. The other kinds carry requests to the leader, its refusals, and a member's status.
//!
//! A *replica* is a node outside of the raft group. It gets the committed entries from one member, its *source*. The nodes also use these
//! connections for their reports to the leader, and for questions to each other.

use std::{
    fmt, io,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use bincode::{Decode, Encode};
use raft::eraftpb::{Entry, Message};

/// Sends messages to other members. It never blocks, and it may lose messages, as a network does. Two rules:
///
/// * Each `Payload::Snapshot` ends with one call of `Raft::snapshot_sent`.
/// * A message that is not raft's own is never delivered twice. The leader would execute a command twice.
pub type Sender = Box<dyn FnMut(Vec<Outgoing>) + Send>;

/// Writes the state as of one applied index. It can be called on any thread and more than once. The store keeps this
/// state until the last clone is dropped.
pub type SnapshotBody = Arc<dyn Fn(&mut dyn io::Write) -> Result<(), String> + Send + Sync>;

/// How an empty log begins. A log with content ignores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// As the log of a new cluster whose only voter is this member.
    NewCluster,
    /// Empty, until the leader of an existing cluster sends a snapshot.
    Join,
}

/// Identifies a request of one member: a command, a change of the members, a read. It is never used twice.
///
/// A command's id is stored in its log entry, so the member that proposed it can answer its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProposalId {
    /// The member that made the request.
    pub(crate) node: u64,
    /// New at each start. So an entry from before a restart never answers a caller from after it.
    incarnation: u64,
    sequence: u64,
}

impl ProposalId {
    /// The length of an encoded id.
    pub(crate) const BYTES: usize = 24;

    /// The first id of a member that has just started.
    pub(crate) fn first(node: u64, incarnation: u64) -> ProposalId {
        ProposalId { node, incarnation, sequence: 0 }
    }

    /// Returns this id and advances to the next one.
    pub(crate) fn take_next(&mut self) -> ProposalId {
        let id = *self;
        self.sequence += 1;
        id
    }

    /// Encodes the id, for a log entry or for the network.
    pub(crate) fn to_bytes(self) -> [u8; ProposalId::BYTES] {
        let mut bytes = [0; ProposalId::BYTES];
        let numbers = [self.node, self.incarnation, self.sequence].map(u64::to_be_bytes);
        bytes.copy_from_slice(numbers.as_flattened());
        bytes
    }

    /// Decodes the id in the context of a log entry. Raft's own entries have none.
    pub(crate) fn from_bytes(context: &[u8]) -> Option<ProposalId> {
        let (&[node, incarnation, sequence], []) = context.as_chunks::<8>() else { return None };
        let [node, incarnation, sequence] = [node, incarnation, sequence].map(u64::from_be_bytes);
        Some(ProposalId { node, incarnation, sequence })
    }
}

/// A message to another member.
#[derive(Clone, Debug)]
pub struct Outgoing {
    pub(crate) to: u64,
    pub(crate) payload: Payload,
}

/// The content of a message. `S` is the state of a snapshot: a function at the sender, a file at the receiver.
#[derive(Clone)]
pub(crate) enum Payload<S = SnapshotBody> {
    /// A message of raft's, except a snapshot.
    Message(Message),
    /// Raft's snapshot message, whose data is empty, and the state as of its index.
    Snapshot { message: Message, state: S },
    /// A command for the leader. The sender answers its caller when it applies the entry.
    Propose { id: ProposalId, command: Vec<u8> },
    /// A request that only a leader can execute.
    Request { id: ProposalId, request: LeaderRequest },
    /// The leader refused the request with this id. Nothing was written.
    Refused { id: ProposalId, refusal: Refusal },
    /// The sender's status.
    Status(StatusReport),
    /// For a replica: the status of the raft group.
    Group(GroupStatus),
    /// For the leader: what a node reports about itself. Raft does not see it.
    Report(NumberedReport),
    /// The leader has received the report of a node with this number.
    ReportReceived { node: u64, number: u64 },
    /// A question to every node. Raft does not see it.
    Question(Question),
    /// The answer of a node to a question.
    Answer(Answer),
}

/// A question to every node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Question {
    pub(crate) id: u64,
    /// The member of the raft group that collects the answers.
    pub(crate) asked_by: u64,
    pub(crate) content: Vec<u8>,
}

/// The answer of one node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Answer {
    /// The id of the question.
    pub(crate) question: u64,
    pub(crate) asked_by: u64,
    pub(crate) node: u64,
    pub(crate) content: Vec<u8>,
}

/// A message from another member, which the transport has authenticated.
#[derive(Clone, Debug)]
pub(crate) struct Incoming {
    pub(crate) from: u64,
    pub(crate) payload: IncomingPayload,
}

/// The content of a received message. The state of a snapshot is a complete and synced file that
/// [`crate::StateMachine::check_snapshot`] accepted with the index of the message. The receiving member deletes it after
/// use.
pub(crate) type IncomingPayload = Payload<PathBuf>;

/// A member numbers the reports that it sends, so that the confirmation of an old one does not count for a newer one.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct NumberedReport {
    pub(crate) number: u64,
    pub(crate) report: NodeReport,
}

/// What a node reports about itself to the leader. The content is defined by the caller of this crate.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeReport {
    /// The id of the node.
    pub node: u64,
    /// The report. `None`: the node is a replica, and its connection to the member that it followed has ended.
    pub report: Option<Vec<u8>>,
}

/// The status that a member reports to every other member about once a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StatusReport {
    /// The last applied entry.
    pub applied: u64,
    /// The last entry that the member knows to be committed.
    pub commit: u64,
    /// The last entry in its log.
    pub last: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// Its term.
    pub term: u64,
    /// The revision of its state.
    pub revision: u64,
    /// The hash over the history up to that revision.
    pub history_hash: [u8; 32],
    /// Its data differs from the data of the other members, so it stops.
    pub diverged: bool,
}

/// A leader in one term. Its successor may not have the commands that this leader received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LeaderTerm {
    pub(crate) id: u64,
    pub(crate) term: u64,
}

/// The revision of a member's state, and the hash over its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DataVersion {
    pub(crate) revision: u64,
    pub(crate) history_hash: [u8; 32],
}

/// What a member tells the replicas that follow it about the raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct GroupStatus {
    /// The leader, if the sender has contact with it.
    pub(crate) leader: Option<LeaderTerm>,
    /// The data of the voters that the sender knows.
    pub(crate) voters: Vec<(u64, DataVersion)>,
}

/// What a replica needs next from the member that it follows.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaUpdate {
    pub(crate) group: GroupStatus,
    /// An append with committed entries, or a snapshot. `None` if the replica has everything.
    pub(crate) log: Option<Payload>,
    /// The last entry that the replica then has.
    pub(crate) last: u64,
}

/// The update for all replicas that have the entries up to `after`. Most replicas are at the same entry, so they share one update.
#[derive(Debug, Default)]
pub(crate) struct SharedUpdate {
    pub(crate) after: u64,
    /// The last applied entry of this member.
    pub(crate) applied: u64,
    /// `None` if no replica follows this member, or if the log begins later, after a snapshot.
    pub(crate) update: Option<ReplicaUpdate>,
    /// The log of the update as frames, compressed once for all replicas.
    pub(crate) frames: OnceLock<Vec<u8>>,
}

impl StatusReport {
    pub(crate) fn data(&self) -> DataVersion {
        DataVersion { revision: self.revision, history_hash: self.history_hash }
    }
}

/// A change of the members. To request a change that is already in force is not an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MemberChange {
    /// Adds a member that does not vote.
    AddLearner(u64),
    /// Makes a learner a voter.
    Promote(u64),
    /// Makes a voter a learner. It stays one until an operator promotes it.
    Demote(u64),
    /// Removes a member.
    Remove(u64),
    /// Makes a voter a learner and a learner a voter, in one step.
    Replace {
        /// The voter.
        lost: u64,
        /// The learner.
        by: u64,
    },
    /// Removes a member and adds its successor as a learner, in one step.
    Reseed {
        /// The member that lost its data.
        old: u64,
        /// Its new id.
        new: u64,
    },
}

/// A request that only a leader can execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum LeaderRequest {
    Change(MemberChange),
    /// Transfer the leadership to this member. If it is `None`, the leader chooses one.
    Transfer(Option<u64>),
}

/// Why a leader refused the request of another member. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Refusal {
    /// The member does not lead, or it is transferring its leadership.
    NoLeader,
    /// Too many requests wait. The same request may succeed later.
    Busy,
    /// The requested change is already in force.
    AlreadyInForce,
    /// The request cannot succeed, for this reason.
    Invalid(String),
}

/// Memory that an entry needs.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    // Many entries are small, and some have neither data nor a context. So the structure itself counts too.
    entry.data.len() + entry.context.len() + size_of::<Entry>()
}

impl<S> Payload<S> {
    /// Memory that the content needs in a queue, besides the enum itself.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Payload::Message(message) => {
                message.context.len() + message.entries.iter().map(entry_bytes).sum::<usize>()
            }
            Payload::Propose { command, .. } => command.len(),
            Payload::Refused { refusal: Refusal::Invalid(reason), .. } => reason.len(),
            Payload::Report(NumberedReport { report, .. }) => report.report.as_ref().map_or(0, Vec::len),
            Payload::Question(Question { content, .. }) | Payload::Answer(Answer { content, .. }) => {
                content.len()
            }
            _ => 0,
        }
    }
}

impl<S> fmt::Debug for Payload<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Payload::Message(message) | Payload::Snapshot { message, .. } => write!(f, "{message:?}"),
            Payload::Propose { id, command } => write!(f, "Propose {id:?} ({} bytes)", command.len()),
            Payload::Request { id, request } => write!(f, "Request {id:?}: {request:?}"),
            Payload::Refused { id, refusal } => write!(f, "Refused {id:?}: {refusal:?}"),
            Payload::Status(status) => write!(f, "{status:?}"),
            Payload::Group(group) => write!(f, "{group:?}"),
            Payload::Report(NumberedReport { number, report }) => {
                write!(f, "report {number} of {:016x}", report.node)
            }
            Payload::Question(question) => write!(f, "question {:016x}", question.id),
            Payload::Answer(answer) => {
                write!(f, "answer of {:016x} to {:016x}", answer.node, answer.question)
            }
            Payload::ReportReceived { node, number } => write!(f, "received report {number} of {node:016x}"),
        }
    }
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberChange::AddLearner(id) => write!(f, "add {id:016x} as a learner"),
            MemberChange::Promote(id) => write!(f, "promote {id:016x} to a voter"),
            MemberChange::Demote(id) => write!(f, "demote {id:016x} to a learner"),
            MemberChange::Remove(id) => write!(f, "remove {id:016x}"),
            MemberChange::Replace { lost, by } => write!(f, "replace {lost:016x} by {by:016x}"),
            MemberChange::Reseed { old, new } => {
                write!(f, "remove {old:016x} and add {new:016x} as a learner")
            }
        }
    }
}
