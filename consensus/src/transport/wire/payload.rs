//! Encodes each `Payload`, a message between two nodes, as a frame, and decodes received frames.
//!
//! A received raft message must come from the member at the other end of the connection, and must be addressed to this member. Messages for
//! replicas name neither a sender nor a receiver, so a node accepts them only from the member that it follows.

use bincode::{Decode, Encode};
use raft::{
    INVALID_ID,
    eraftpb::{Entry, Message, MessageType},
};

use super::{
    Bincode,
    frame::{self, FRAME_BYTES_MAX, Frame, Kind},
    hello::Purpose,
    raft_message::WireMessage,
    validate::MessageError,
};
use crate::{
    message::{IncomingPayload, Payload, ProposalId, entry_bytes},
    transport::queue::Class,
};

/// The size of the entries in one append frame, unless a single entry is larger. A heartbeat waits for the end of a frame: half a
/// second on a link of 1 Mbit/s.
const APPEND_BYTES_MAX: usize = 64 * 1_024;

const BINCODE: Bincode<FRAME_BYTES_MAX> = bincode::config::standard().with_limit::<FRAME_BYTES_MAX>();

/// Why a payload cannot be encoded or decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PayloadError {
    #[error("invalid body")]
    Body,
    #[error("unexpected frame: {0:?}")]
    UnexpectedFrame(Kind),
    #[error("message from member {from:016x} to {to:016x} on another member's connection")]
    WrongMember { from: u64, to: u64 },
    /// The message is for a replica, but this node does not follow the sender any more.
    #[error("message for a replica")]
    ForReplica,
    #[error(transparent)]
    Message(#[from] MessageError),
}

/// The members at the ends of a connection: the sender and the receiver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoints {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Whether the receiver is a replica that follows the sender.
    pub(crate) follows: bool,
}

/// The class in which a payload is queued.
pub(crate) fn class(payload: &Payload) -> Class {
    match payload {
        Payload::Message(message) => match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgAppendResponse => Class::Append,
            _ => Class::Urgent,
        },
        Payload::Status(_) | Payload::Group(_) => Class::Urgent,
        Payload::Snapshot { .. }
        | Payload::Propose { .. }
        | Payload::Request { .. }
        | Payload::Refused { .. }
        | Payload::Report(_)
        | Payload::ReportReceived { .. }
        | Payload::Question(_)
        | Payload::Answer(_) => Class::Command,
    }
}

/// The id of a request whose sender waits for an answer.
pub(crate) fn request_id<S>(payload: &Payload<S>) -> Option<ProposalId> {
    match payload {
        Payload::Propose { id, .. } | Payload::Request { id, .. } => Some(*id),
        Payload::Message(_)
        | Payload::Snapshot { .. }
        | Payload::Refused { .. }
        | Payload::Status(_)
        | Payload::Group(_)
        | Payload::Report(_)
        | Payload::ReportReceived { .. }
        | Payload::Question(_)
        | Payload::Answer(_) => None,
    }
}

/// Splits a large append into several, as raft could have sent them. Raft itself sets no limit to the size of a
/// message.
pub(crate) fn split_append(mut message: Message) -> Vec<Message> {
    let total: usize = message.entries.iter().map(entry_bytes).sum();
    if message.msg_type != MessageType::MsgAppend || total <= APPEND_BYTES_MAX {
        return vec![message];
    }

    let mut appends = Vec::new();
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for entry in message.take_entries().into_vec() {
        let size = entry_bytes(&entry);
        if !entries.is_empty() && bytes + size > APPEND_BYTES_MAX {
            appends.push(next_append(&mut message, std::mem::take(&mut entries)));
            bytes = 0;
        }
        bytes += size;
        entries.push(entry);
    }
    appends.push(next_append(&mut message, entries));
    appends
}

/// Returns a copy of the append `message` with these entries, and advances `message` so that the next append follows them.
fn next_append(message: &mut Message, entries: Vec<Entry>) -> Message {
    let mut append = message.clone();
    if let Some(last) = entries.last() {
        (message.index, message.log_term) = (last.index, last.term);
    }
    append.set_entries(entries.into());
    append
}

/// Appends a payload as a frame.
pub(crate) fn write(out: &mut Vec<u8>, payload: &Payload) -> Result<(), PayloadError> {
    match payload {
        Payload::Message(message) | Payload::Snapshot { message, .. } => {
            let kind = match message.msg_type {
                MessageType::MsgSnapshot => Kind::Snapshot,
                _ => Kind::Message,
            };
            let wire = WireMessage::of(message)?;
            frame::write(out, kind, |out| encode(out, &wire))
        }
        Payload::Propose { id, command } => frame::write(out, Kind::Propose, |out| {
            out.extend_from_slice(&id.to_bytes());
            out.extend_from_slice(command);
            Ok(())
        }),
        Payload::Request { id, request } => write_with_id(out, Kind::Request, *id, request),
        Payload::Refused { id, refusal } => write_with_id(out, Kind::Refused, *id, refusal),
        Payload::Status(report) => frame::write(out, Kind::Status, |out| encode(out, report)),
        Payload::Group(group) => frame::write(out, Kind::Group, |out| encode(out, group)),
        Payload::Report(report) => frame::write(out, Kind::Report, |out| encode(out, report)),
        Payload::Question(question) => frame::write(out, Kind::Question, |out| encode(out, question)),
        Payload::Answer(answer) => frame::write(out, Kind::Answer, |out| encode(out, answer)),
        Payload::ReportReceived { node, number } => {
            frame::write(out, Kind::ReportReceived, |out| encode(out, &(*node, *number)))
        }
    }
}

fn write_with_id<T: Encode>(
    out: &mut Vec<u8>,
    kind: Kind,
    id: ProposalId,
    value: &T,
) -> Result<(), PayloadError> {
    frame::write(out, kind, |out| encode(out, &(id.to_bytes(), value)))
}

/// Decodes a frame of a connection for raft messages.
pub(crate) fn read(frame: &Frame, endpoints: Endpoints) -> Result<IncomingPayload, PayloadError> {
    match frame.kind {
        Kind::Message => read_message(&frame.body, Purpose::Raft, endpoints).map(IncomingPayload::Message),
        Kind::Propose => {
            let (id, command) = split_id(&frame.body)?;
            Ok(IncomingPayload::Propose { id, command: command.to_vec() })
        }
        Kind::Request => {
            let (id, body) = split_id(&frame.body)?;
            Ok(IncomingPayload::Request { id, request: decode(body)? })
        }
        Kind::Refused => {
            let (id, body) = split_id(&frame.body)?;
            Ok(IncomingPayload::Refused { id, refusal: decode(body)? })
        }
        Kind::Status => decode(&frame.body).map(IncomingPayload::Status),
        Kind::Group => decode(&frame.body).map(IncomingPayload::Group),
        Kind::Report => decode(&frame.body).map(IncomingPayload::Report),
        Kind::Question => decode(&frame.body).map(IncomingPayload::Question),
        Kind::Answer => decode(&frame.body).map(IncomingPayload::Answer),
        Kind::ReportReceived => {
            decode(&frame.body).map(|(node, number)| IncomingPayload::ReportReceived { node, number })
        }
        kind => Err(PayloadError::UnexpectedFrame(kind)),
    }
}

/// Decodes the first frame of a snapshot.
pub(crate) fn read_snapshot(frame: &Frame, endpoints: Endpoints) -> Result<Message, PayloadError> {
    match frame.kind {
        Kind::Snapshot => read_message(&frame.body, Purpose::Snapshot, endpoints),
        kind => Err(PayloadError::UnexpectedFrame(kind)),
    }
}

fn read_message(body: &[u8], purpose: Purpose, endpoints: Endpoints) -> Result<Message, PayloadError> {
    let (wire, length): (WireMessage<'_>, usize) =
        bincode::borrow_decode_from_slice(body, BINCODE).map_err(|_| PayloadError::Body)?;
    if length != body.len() {
        return Err(PayloadError::Body);
    }
    let message = wire.into_message(purpose)?;
    match (message.from, message.to) {
        (INVALID_ID, INVALID_ID) if endpoints.follows => Ok(message),
        (INVALID_ID, INVALID_ID) => Err(PayloadError::ForReplica),
        (from, to) if (from, to) == (endpoints.from, endpoints.to) => Ok(message),
        (from, to) => Err(PayloadError::WrongMember { from, to }),
    }
}

fn split_id(body: &[u8]) -> Result<(ProposalId, &[u8]), PayloadError> {
    let (id, rest) = body.split_at_checked(ProposalId::BYTES).ok_or(PayloadError::Body)?;
    Ok((ProposalId::from_bytes(id).ok_or(PayloadError::Body)?, rest))
}

fn encode<T: Encode>(out: &mut Vec<u8>, value: &T) -> Result<(), PayloadError> {
    bincode::encode_into_std_write(value, out, BINCODE).map(|_| ()).map_err(|_| PayloadError::Body)
}

fn decode<T: Decode<()>>(body: &[u8]) -> Result<T, PayloadError> {
    match bincode::decode_from_slice(body, BINCODE) {
        Ok((value, length)) if length == body.len() => Ok(value),
        _ => Err(PayloadError::Body),
    }
}
