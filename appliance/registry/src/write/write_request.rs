//! Makes writes idempotent: a client can repeat a request, at the same member or another, and it has one effect.
//!
//! The client sends a request id in the header `Appliance-Request`. Each transaction of the request has an id that is
//! derived from the request id, the key and the number of the transaction. If the store knows an id, it returns the
//! first result and does not repeat the transaction.
//!
//! A repeated request can fail because of its own first effect: the object that it creates exists already. So before an
//! error is returned, the store is asked for the earlier result. This also cancels an earlier request in progress.

use appliance_cluster::records::proposal::{self, WhenBusy};
use appliance_cluster::records::record_store::new_request_id;
use appliance_consensus::Raft;
use appliance_resources::Status;
use appliance_storage::{Author, Command, Key, Outcome, Reader, Record, Reply, RequestId, Revision};
use sha2::{Digest, Sha256};

use super::proposal::{Encoded, Proposal};
use crate::error::ApiError;
use crate::upload;

/// Upper limit for the transactions of one write.
const TRANSACTIONS_MAX: u32 = 32;

/// The transactions of a client's request that write one key.
pub(crate) struct WriteRequest<'a> {
    raft: &'a Raft,
    reader: &'a Reader,
    author: Author,
    /// A hash of the request id and the key, if the client sent a request id.
    id_hash: Option<[u8; 32]>,
    /// The number of transactions so far.
    transactions: u32,
}

impl<'a> WriteRequest<'a> {
    /// A write to `key`. `author.request` is the request id.
    pub(crate) fn new(raft: &'a Raft, reader: &'a Reader, author: Author, key: &Key) -> WriteRequest<'a> {
        let id_hash = author.request.map(|id| digest(&[&id.0, key.as_bytes()]));
        WriteRequest { raft, reader, author, id_hash, transactions: 0 }
    }

    pub(crate) fn set_reason(&mut self, reason: String) {
        self.author.reason = reason;
    }

    /// Proposes a command, unless an earlier request with the same id has a result. Returns `None` if a condition has failed.
    /// Only the first reply is certain to exist, and to have its value.
    pub(crate) async fn send(
        &mut self,
        proposal: Proposal,
    ) -> Result<Option<(Revision, Vec<Reply>)>, ApiError> {
        loop {
            let id = self.next_id();
            let outcome = match proposal.clone().encode(self.author_with(id), self.reader).await? {
                Encoded::Entry(command) => self.propose(command).await?,
                Encoded::Upload(command) => self.propose_in_parts(command, id).await?,
            };
            let outcome = match outcome {
                // The store knows this id with other operations: an earlier request was first.
                Outcome::Refused { .. } if self.id_hash.is_some() => self.earlier_outcome(id).await?,
                outcome => outcome,
            };
            match outcome {
                // Only the empty transaction of `earlier_outcome` has no replies. So nothing was done under this id.
                Outcome::Succeeded { replies, .. } if replies.is_empty() => {}
                Outcome::Succeeded { revision, replies } => return Ok(Some((revision, replies))),
                Outcome::Failed { .. } => return Ok(None),
                Outcome::Refused { reason } => return Err(Status::bad_request(reason).into()),
                Outcome::AlreadyAnswered => return Err(result_expired()),
            }
            if self.transactions >= TRANSACTIONS_MAX {
                return Err(Status::internal("the request id was used too often; use a new one").into());
            }
        }
    }

    /// The revision of an earlier request with the same id, and the replies.
    pub(crate) async fn earlier_result(&mut self) -> Result<Option<(Revision, Vec<Reply>)>, ApiError> {
        while self.id_hash.is_some() && self.transactions < TRANSACTIONS_MAX {
            let id = self.next_id();
            match self.earlier_outcome(id).await? {
                Outcome::Succeeded { replies, .. } if replies.is_empty() => return Ok(None),
                Outcome::Succeeded { revision, replies } => return Ok(Some((revision, replies))),
                // The earlier request may have made another attempt.
                Outcome::Failed { .. } => {}
                Outcome::Refused { .. } => return Ok(None),
                Outcome::AlreadyAnswered => return Err(result_expired()),
            }
        }
        Ok(None)
    }

    /// Proposes an empty transaction, for which the store returns the result of an earlier one with this id.
    async fn earlier_outcome(&self, id: RequestId) -> Result<Outcome, ApiError> {
        let author = self.author_with(id);
        let query = Command::Txn { author, compare: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
        self.propose(query.encode()).await
    }

    fn author_with(&self, id: RequestId) -> Author {
        Author { request: Some(id), ..self.author.clone() }
    }

    /// Uploads a command that is too large for one log entry, activates it, and deletes the parts.
    ///
    /// Only the activation has the request id, so an interrupted upload does not use the id up. After an error, a deletion would probably
    /// wait for a quorum too, so the parts are left for the leader to delete.
    async fn propose_in_parts(&self, command: Vec<u8>, id: RequestId) -> Result<Outcome, ApiError> {
        let parts = upload::store(self.raft, self.reader, &self.author, command).await?;
        let activation = Command::Activate { author: self.author_with(id), parts: parts.clone() };
        let outcome = self.propose(activation.encode()).await?;
        if let Err(error) = upload::delete(self.raft, &self.author, &parts).await {
            tracing::debug!("cannot delete an upload, the leader will do it: {error}");
        }
        Ok(outcome)
    }

    async fn propose(&self, command: Vec<u8>) -> Result<Outcome, ApiError> {
        let outcome = proposal::propose(self.raft, command, WhenBusy::Refuse).await?;
        let mut outcome = Outcome::decode(&outcome).map_err(Status::internal)?;
        if let Outcome::Succeeded { replies, .. } = &mut outcome
            && let Some(record) = replies.first_mut().and_then(Reply::record_mut)
            && record.value.is_empty()
        {
            // The store omits large values, and those of puts in the reply to a retry.
            *record = read_version(self.reader, &record.key, record.mod_revision)?;
        }
        Ok(outcome)
    }

    /// The id of the next transaction. A repeated request gets the same sequence of ids.
    fn next_id(&mut self) -> RequestId {
        let number = self.transactions;
        self.transactions += 1;
        match &self.id_hash {
            Some(id_hash) => truncated(&digest(&[id_hash, &number.to_be_bytes()])),
            None => new_request_id(),
        }
    }
}

/// The record that a request has written.
pub(crate) fn read_version(reader: &Reader, key: &Key, revision: Revision) -> Result<Record, ApiError> {
    reader.version(key, revision)?.ok_or_else(|| {
        let message = format!(
            "the change was made, but its revision {revision} is no longer stored: read the object again"
        );
        Status::expired(message).into()
    })
}

/// The error for a repeated request whose result is unknown. The store keeps ids longer than results, and only the id is left.
fn result_expired() -> ApiError {
    Status::timeout(
        "a request with this id was processed before, and its result is no longer stored; nothing was changed \
         now, so read the object to see its state",
    )
    .into()
}

/// The request id that a client sent, made unique to this caller.
pub fn request_id(caller: &str, header: &str) -> RequestId {
    truncated(&digest(&[caller.as_bytes(), header.as_bytes()]))
}

/// Bytes derived from the request id, so that a repeated request generates the same object name.
pub fn derived_bytes(id: RequestId, number: usize) -> [u8; 32] {
    digest(&[b"name", &id.0, &(number as u64).to_be_bytes()])
}

/// SHA-256 over the parts and their lengths.
fn digest(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}

fn truncated(digest: &[u8; 32]) -> RequestId {
    let mut id = [0; 16];
    id.copy_from_slice(&digest[..16]);
    RequestId(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "00112233445566778899aabbccddeeff";

    #[test]
    fn request_ids_depend_on_the_caller() {
        assert_eq!(request_id("root", ID), request_id("root", ID));
        assert_ne!(request_id("root", ID), request_id("eve", ID));
        assert_ne!(request_id("ab", "c"), request_id("a", "bc"));
    }
}
