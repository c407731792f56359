//! The wire format of raft messages, and the conversion from and to the types of raft-rs.
//!
//! Raft's own encoding is protobuf 2.28, whose decoder overflows the stack on crafted bytes (RUSTSEC-2024-0437). So
//! messages are copied into the structures below, which bincode decodes with a limit and without recursion. Raft
//! itself decodes protobuf in one place, the entries that change the members. Such a change is sent as a structure
//! too, and the receiver encodes it again: raft only decodes bytes that were encoded on the same host.

use bincode::{BorrowDecode, Decode, Encode};
use bytes::Bytes;
use protobuf::{Message as _, ProtobufEnum as _};
use raft::{
    eraftpb::{
        ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
        Message, MessageType, Snapshot, SnapshotMetadata,
    },
    raw_node::is_local_msg,
};

use super::{
    hello::Purpose,
    validate::{self, MEMBERS_MAX, MessageError},
};

/// Upper limit for the `data` field of a snapshot message. The state itself is sent in other frames.
const SNAPSHOT_DATA_BYTES_MAX: usize = 64 * 1_024;

/// A raft message. It borrows the large fields from the original message or from the received frame.
#[derive(Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct WireMessage<'a> {
    kind: u8,
    to: u64,
    from: u64,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    request_snapshot: u64,
    reject: bool,
    reject_hint: u64,
    deprecated_priority: u64,
    priority: i64,
    context: &'a [u8],
    entries: Vec<WireEntry<'a>>,
    snapshot: Option<WireSnapshot<'a>>,
}

#[derive(Debug, PartialEq, Eq, Encode, BorrowDecode)]
struct WireEntry<'a> {
    term: u64,
    index: u64,
    context: &'a [u8],
    body: WireBody<'a>,
}

#[derive(Debug, PartialEq, Eq, Encode, BorrowDecode)]
enum WireBody<'a> {
    Command(&'a [u8]),
    /// Raft's older format for changes, which no member writes. It is here because bincode numbers the variants.
    OlderChange,
    Change(Box<WireChange>),
}

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
struct WireChange {
    transition: u8,
    /// The `ConfChangeType` and the member id of each single change.
    changes: Vec<(u8, u64)>,
    context: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq, Encode, BorrowDecode)]
struct WireSnapshot<'a> {
    index: u64,
    term: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    voters_outgoing: Vec<u64>,
    learners_next: Vec<u64>,
    auto_leave: bool,
    data: &'a [u8],
}

impl<'a> WireMessage<'a> {
    pub(crate) fn of(message: &'a Message) -> Result<WireMessage<'a>, MessageError> {
        Ok(WireMessage {
            kind: message.msg_type as u8,
            to: message.to,
            from: message.from,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            commit: message.commit,
            commit_term: message.commit_term,
            request_snapshot: message.request_snapshot,
            reject: message.reject,
            reject_hint: message.reject_hint,
            deprecated_priority: message.deprecated_priority,
            priority: message.priority,
            context: &message.context,
            entries: message.entries.iter().map(WireEntry::of).collect::<Result<_, _>>()?,
            snapshot: message.snapshot.as_ref().map(WireSnapshot::of),
        })
    }

    /// Converts back to raft's message, and validates it. Fails unless members send such a message on a connection with this purpose.
    pub(crate) fn into_message(self, purpose: Purpose) -> Result<Message, MessageError> {
        let kind = raft_kind(self.kind, purpose)?;
        let mut message = Message {
            msg_type: kind,
            to: self.to,
            from: self.from,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            commit_term: self.commit_term,
            request_snapshot: self.request_snapshot,
            reject: self.reject,
            reject_hint: self.reject_hint,
            deprecated_priority: self.deprecated_priority,
            priority: self.priority,
            context: Bytes::copy_from_slice(self.context),
            ..Message::default()
        };

        let entries = self.entries.into_iter().map(WireEntry::into_entry).collect::<Result<Vec<_>, _>>()?;
        message.set_entries(entries.into());
        validate::check(&message)?;

        match (kind, self.snapshot) {
            (MessageType::MsgSnapshot, Some(snapshot)) => {
                let snapshot = snapshot.into_snapshot()?;
                validate::check_snapshot(&snapshot, message.term)?;
                message.set_snapshot(snapshot);
            }
            (MessageType::MsgSnapshot, None) | (_, Some(_)) => return Err(MessageError::Snapshot),
            (_, None) => {}
        }
        Ok(message)
    }
}

impl<'a> WireEntry<'a> {
    fn of(entry: &'a Entry) -> Result<WireEntry<'a>, MessageError> {
        // These bytes come from the local log. They were encoded on this host.
        let body = match entry.entry_type {
            EntryType::EntryNormal => WireBody::Command(&entry.data),
            EntryType::EntryConfChange => return Err(MessageError::Change),
            EntryType::EntryConfChangeV2 => {
                let change = ConfChangeV2::parse_from_bytes(&entry.data).map_err(|_| MessageError::Change)?;
                WireBody::Change(Box::new(WireChange::of(&change)))
            }
        };
        Ok(WireEntry { term: entry.term, index: entry.index, context: &entry.context, body })
    }

    fn into_entry(self) -> Result<Entry, MessageError> {
        let (entry_type, data) = match self.body {
            WireBody::Command(data) => (EntryType::EntryNormal, Bytes::copy_from_slice(data)),
            WireBody::OlderChange => return Err(MessageError::Change),
            WireBody::Change(change) => (EntryType::EntryConfChangeV2, change.into_protobuf()?),
        };
        let context = Bytes::copy_from_slice(self.context);
        Ok(Entry { entry_type, term: self.term, index: self.index, data, context, ..Entry::default() })
    }
}

impl WireChange {
    fn of(change: &ConfChangeV2) -> WireChange {
        WireChange {
            transition: change.transition as u8,
            changes: change.changes.iter().map(|one| (one.change_type as u8, one.node_id)).collect(),
            context: change.context.to_vec(),
        }
    }

    fn into_protobuf(self) -> Result<Bytes, MessageError> {
        if self.changes.len() > MEMBERS_MAX {
            return Err(MessageError::Members(self.changes.len()));
        }
        let single = |(kind, node_id): (u8, u64)| {
            let change_type = ConfChangeType::from_i32(kind.into()).ok_or(MessageError::Change)?;
            Ok(ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() })
        };
        let changes = self.changes.into_iter().map(single).collect::<Result<Vec<_>, MessageError>>()?;
        let change = ConfChangeV2 {
            transition: ConfChangeTransition::from_i32(self.transition.into()).ok_or(MessageError::Change)?,
            changes: changes.into(),
            context: self.context.into(),
            ..ConfChangeV2::default()
        };
        change.write_to_bytes().map(Bytes::from).map_err(|_| MessageError::Change)
    }
}

impl<'a> WireSnapshot<'a> {
    fn of(snapshot: &'a Snapshot) -> WireSnapshot<'a> {
        let metadata = snapshot.get_metadata();
        let conf = metadata.get_conf_state();
        WireSnapshot {
            index: metadata.index,
            term: metadata.term,
            voters: conf.voters.clone(),
            learners: conf.learners.clone(),
            voters_outgoing: conf.voters_outgoing.clone(),
            learners_next: conf.learners_next.clone(),
            auto_leave: conf.auto_leave,
            data: &snapshot.data,
        }
    }

    fn into_snapshot(self) -> Result<Snapshot, MessageError> {
        let members =
            self.voters.len() + self.learners.len() + self.voters_outgoing.len() + self.learners_next.len();
        if members > MEMBERS_MAX {
            return Err(MessageError::Members(members));
        }
        if self.data.len() > SNAPSHOT_DATA_BYTES_MAX {
            return Err(MessageError::Snapshot);
        }

        let conf_state = ConfState {
            voters: self.voters,
            learners: self.learners,
            voters_outgoing: self.voters_outgoing,
            learners_next: self.learners_next,
            auto_leave: self.auto_leave,
            ..ConfState::default()
        };

        let mut metadata =
            SnapshotMetadata { index: self.index, term: self.term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(conf_state);
        let mut snapshot = Snapshot { data: Bytes::copy_from_slice(self.data), ..Snapshot::default() };
        snapshot.set_metadata(metadata);
        Ok(snapshot)
    }
}

/// Checks that members send this kind on a connection with this purpose. The other kinds are local, or are sent as
/// [`crate::message::Payload`]s with an id.
fn raft_kind(kind: u8, purpose: Purpose) -> Result<MessageType, MessageError> {
    let number = i32::from(kind);
    let kind = MessageType::from_i32(number).ok_or(MessageError::Kind(number))?;
    let expected = match kind {
        MessageType::MsgSnapshot => Some(Purpose::Snapshot),
        MessageType::MsgPropose | MessageType::MsgTransferLeader => None,
        kind if is_local_msg(kind) => None,
        _ => Some(Purpose::Raft),
    };
    if expected == Some(purpose) { Ok(kind) } else { Err(MessageError::Kind(number)) }
}
