//! Encodes a write as a command for the Raft log, and enforces the limits for its size.
//!
//! A large value is sent as a delta, and a command is uploaded in parts if it is too large for one log entry.

use appliance_resources::{AnyResource, Kind, OBJECT_BYTES_MAX, Status};
use appliance_storage::{
    Author, COMMAND_BYTES_MAX, Command, Compare, Delta, Edit, Fatal, LARGE_VALUE_BYTES, Op, Reader,
    UPLOAD_BYTES_MAX, VALUE_BYTES_MAX, WRITE_ENCODED_BYTES_MAX, WRITE_OPS_MAX,
};

use crate::error::ApiError;

/// Upper limit for a Trial, which contains other objects. The rest of the store's limit is for the status that the trial gets at its end.
const TRIAL_BYTES_MAX: usize = VALUE_BYTES_MAX - 64 * 1024;

/// The most that the `deletionTimestamp` and its related fields add to an object.
const DELETION_BYTES: usize = 256;

/// A transaction that does `then` if every compare holds.
#[derive(Clone)]
pub(crate) struct Proposal {
    pub(crate) compare: Vec<Compare>,
    pub(crate) then: Vec<Op>,
}

/// An encoded command, and how it reaches the members.
pub(crate) enum Encoded {
    /// It is proposed as one log entry.
    Entry(Vec<u8>),
    /// It is too large for that, and is uploaded in parts.
    Upload(Vec<u8>),
}

/// Refuses an object whose stored form is too large. One that is being deleted has grown by the mark, and must still be able to
/// lose its finalizers.
pub(crate) fn check_object_size(object: &AnyResource, bytes: usize) -> Result<(), ApiError> {
    let limit = if object.kind() == Kind::Trial { TRIAL_BYTES_MAX } else { OBJECT_BYTES_MAX };
    let mark_bytes = if object.meta().deletion_timestamp.is_some() { DELETION_BYTES } else { 0 };
    if bytes <= limit + mark_bytes {
        return Ok(());
    }
    let advice = match object.kind() {
        Kind::GlobalNetworkSet | Kind::NetworkSet => {
            "divide its networks among several sets with the same labels"
        }
        _ => "divide it into several objects",
    };
    Err(Status::too_large(format!(
        "limit is {limit} bytes for an object, {} has {bytes}; {advice}",
        object.key()
    ))
    .into())
}

impl Proposal {
    /// Encodes the command. The deltas and the compression of a large one can take seconds, so they run on another thread.
    pub(crate) async fn encode(self, author: Author, reader: &Reader) -> Result<Encoded, ApiError> {
        if self.bytes() <= COMMAND_BYTES_MAX {
            return self.encode_blocking(author, reader);
        }
        let reader = reader.clone();
        let encoding = tokio::task::spawn_blocking(move || self.encode_blocking(author, &reader));
        encoding.await.map_err(Status::internal)?
    }

    fn encode_blocking(self, author: Author, reader: &Reader) -> Result<Encoded, ApiError> {
        self.check_size()?;

        let Proposal { compare, then } = self;
        let then = then.into_iter().map(|op| edit(op, &compare, reader)).collect::<Result<_, _>>()?;
        let command = Command::Write { author, compare, then, otherwise: Vec::new() };

        let encoded = command.encode();
        if encoded.len() <= WRITE_ENCODED_BYTES_MAX && command.check().is_ok() {
            return Ok(Encoded::Entry(encoded));
        }
        command.check_upload().map_err(Status::bad_request)?;
        Ok(Encoded::Upload(encoded))
    }

    /// The size of all keys and values, as the store counts it.
    fn bytes(&self) -> usize {
        let compared = self.compare.iter().map(|compare| match compare {
            Compare::Value { key, equals } => key.as_bytes().len() + equals.len(),
            other => other.key().as_bytes().len(),
        });
        compared.chain(self.then.iter().map(written_bytes)).sum()
    }

    /// Applies the limits of the store, whose own refusals speak of operations and compares.
    pub(crate) fn check_size(&self) -> Result<(), ApiError> {
        let objects = self.then.len().max(self.compare.len());
        if objects > WRITE_OPS_MAX {
            let why = format!(
                "the change concerns {objects} rules and other objects, and the limit is {WRITE_OPS_MAX}; make it in several steps: \
                 in a rules file, add or remove only some of the lines at a time"
            );
            return Err(Status::bad_request(why).into());
        }

        let bytes = self.bytes();
        if bytes > UPLOAD_BYTES_MAX {
            let why = format!(
                "limit is {UPLOAD_BYTES_MAX} bytes for all objects, they have {bytes}; write fewer at once"
            );
            return Err(Status::too_large(why).into());
        }
        Ok(())
    }
}

fn written_bytes(op: &Op) -> usize {
    op.key().as_bytes().len() + if let Op::Put { value, .. } = op { value.len() } else { 0 }
}

/// Makes a put of a large value a delta, if a compare ensures that the base is still current when the command is applied.
fn edit(op: Op, compare: &[Compare], reader: &Reader) -> Result<Edit, Fatal> {
    if let Op::Put { key, value } = &op
        && value.len() >= LARGE_VALUE_BYTES
        && let Some(base) = reader.get(key)?
        && compare.contains(&Compare::ModRevision { key: key.clone(), equals: base.mod_revision })
        && let Some(delta) = Delta::between(&base.value, value)
    {
        return Ok(Edit::Patch { key: base.key, base: base.mod_revision, delta });
    }
    Ok(Edit::Op(op))
}
