//! Makes writes idempotent: a client can repeat a request, at the same member or another, and it has one effect.
//!
//! The client sends a request id in the header `Appliance-Request`. Each transaction of the request has an id that is
//! derived from the request id, the key and the number of the transaction. If the store knows an id, it returns the
//! first result and does not repeat the transaction.
//!
//! A repeated request can fail because of its own first effect: the object that it creates exists already. So before an
//! error is returned, the store is asked for the earlier result. This also cancels an earlier request in progress.

use appliance_consensus::Raft;
use appliance_resources::Status;
use appliance_storage::{Author, Command, Key, Op, Outcome, Reader, Record, Reply, RequestId, Revision};
use sha2::{Digest, Sha256};

use super::change_cause;
use super::error::ApiError;
use super::proposal::Proposal;
use crate::members::proposal::{self, WhenBusy};
use crate::members::record_store::new_request_id;

/// Upper limit for the transactions of one write.
const TRANSACTIONS_MAX: u32 = 32;

/// The result of a transaction. Only the first reply is certain to exist, and to have its value.
pub(super) enum Txn {
    /// All compares held; the replies to `then`.
    Done(Vec<Reply>),
    /// A compare failed; the replies to `otherwise`.
    Failed(Vec<Reply>),
}

/// The revision with the replies to `then`, or the replies to `otherwise` if a compare has failed.
pub(super) type Proposed = Result<(Revision, Vec<Reply>), Vec<Reply>>;

/// The transactions of a client's request that write one key.
pub(super) struct WriteRequest<'a> {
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
    pub(super) fn new(raft: &'a Raft, reader: &'a Reader, author: Author, key: &Key) -> WriteRequest<'a> {
        let id_hash = author.request.map(|id| digest(&[&id.0, key.as_bytes()]));
        WriteRequest { raft, reader, author, id_hash, transactions: 0 }
    }

    pub(super) fn author(&self) -> &Author {
        &self.author
    }

    /// Takes the reason from the written object, if the request has none.
    pub(super) fn use_change_cause(&mut self, ops: &[Op]) {
        if self.author.reason.is_empty() {
            self.author.reason = change_cause::of_write(self.reader, ops).unwrap_or_default();
        }
    }

    /// Proposes a command, unless an earlier request with the same id has a result.
    pub(super) async fn send(&mut self, proposal: Proposal) -> Result<Proposed, ApiError> {
        loop {
            let id = self.next_id();
            let command = proposal.clone().into_command(self.author_with(id), self.reader)?;
            let outcome = match self.propose(command).await? {
                // The store knows this id with other operations: an earlier request was first.
                Outcome::Refused { .. } if self.id_hash.is_some() => self.earlier_outcome(id).await?,
                outcome => outcome,
            };
            match outcome {
                // Only the empty transaction of `earlier_outcome` has no replies. So nothing was done under this id.
                Outcome::Succeeded { replies, .. } if replies.is_empty() => {}
                Outcome::Succeeded { revision, replies } => return Ok(Ok((revision, replies))),
                Outcome::Failed { replies, .. } => return Ok(Err(replies)),
                Outcome::Refused { reason } => return Err(Status::bad_request(reason).into()),
                Outcome::AlreadyAnswered => return Err(result_expired()),
            }
            if self.transactions >= TRANSACTIONS_MAX {
                return Err(Status::internal("the request id was used too often; use a new one").into());
            }
        }
    }

    /// The replies to an earlier request with the same id. If there are none, that request can no longer take effect.
    pub(super) async fn earlier(&mut self) -> Result<Option<Vec<Reply>>, ApiError> {
        Ok(self.earlier_result().await?.map(|(_, replies)| replies))
    }

    /// The revision of an earlier request with the same id, and the replies.
    pub(super) async fn earlier_result(&mut self) -> Result<Option<(Revision, Vec<Reply>)>, ApiError> {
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
        self.propose(Command::Txn { author, compare: Vec::new(), then: Vec::new(), otherwise: Vec::new() })
            .await
    }

    fn author_with(&self, id: RequestId) -> Author {
        Author { request: Some(id), ..self.author.clone() }
    }

    async fn propose(&self, command: Command) -> Result<Outcome, ApiError> {
        let outcome = proposal::propose(self.raft, command.encode(), WhenBusy::Refuse).await?;
        let mut outcome = Outcome::decode(&outcome).map_err(Status::internal)?;
        if let Outcome::Succeeded { replies, .. } | Outcome::Failed { replies, .. } = &mut outcome
            && let Some(record) = replies.first_mut().and_then(Reply::record_mut)
            && record.value.is_empty()
        {
            // The store omits large values, and those of puts in the reply to a retry.
            *record = read_version(self.reader, &record.key, record.mod_revision)?;
        }
        Ok(outcome)
    }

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
pub(super) fn read_version(reader: &Reader, key: &Key, revision: Revision) -> Result<Record, ApiError> {
    reader.version(key, revision)?.ok_or_else(|| {
        let message = format!(
            "the change was made, but its revision {revision} is no longer stored: read the object again"
        );
        Status::expired(message).into()
    })
}

/// The store keeps ids longer than results. Only the id is left, so the result is unknown.
fn result_expired() -> ApiError {
    Status::timeout(
        "a request with this id was processed before, and its result is no longer stored; nothing was changed \
         now, so read the object to see its state",
    )
    .into()
}

/// The request id that a client sent, made unique to this caller.
pub(super) fn request_id(caller: &str, header: &str) -> RequestId {
    truncated(&digest(&[caller.as_bytes(), header.as_bytes()]))
}

/// Bytes derived from the request id, so that a repeated request generates the same object name.
pub(super) fn derived_bytes(id: RequestId, number: usize) -> [u8; 32] {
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
    use serde_json::{Value, json};

    use super::*;
    use crate::api::harness::{Harness, Reply, endpoint};
    use crate::auth::role::Role;

    const ID: &str = "00112233445566778899aabbccddeeff";

    /// Sends a request with a request id.
    async fn send(api: &Harness, id: &str, method: &str, path: &str, body: &Value) -> Reply {
        let content_type = match method {
            "PATCH" => "application/json-patch+json",
            _ => "application/json",
        };
        let headers = [("appliance-request", id), ("content-type", content_type)];
        api.send(method, path, &headers, body.to_string()).await
    }

    async fn revision(api: &Harness) -> String {
        api.get("hostendpoints").await.version()
    }

    #[tokio::test]
    async fn repeated_create_makes_one_object() {
        let api = Harness::start().await;
        let first = send(&api, ID, "POST", "hostendpoints", &endpoint("a")).await;
        let before = revision(&api).await;
        let second = send(&api, ID, "POST", "hostendpoints", &endpoint("a")).await;
        assert_eq!((first.code, second.code), (201, 201), "{}", second.summary());
        assert_eq!(first.value(), second.value());
        assert_eq!(revision(&api).await, before);
        let other = send(&api, &ID.replace("00", "01"), "POST", "hostendpoints", &endpoint("a")).await;
        assert_eq!(other.code, 409);
        let eve = api.as_role("eve", Role::Admin);
        assert_eq!(send(&eve, ID, "POST", "hostendpoints", &endpoint("a")).await.code, 409);
    }

    #[tokio::test]
    async fn repeated_replace_gets_the_first_answer() {
        let api = Harness::start().await;
        let mut object = api.post("hostendpoints", endpoint("a")).await.value();
        object["spec"]["interfaceName"] = "eth1".into();
        let first = send(&api, ID, "PUT", "hostendpoints/a", &object).await;
        assert_eq!(first.code, 200, "{}", first.summary());
        let second = send(&api, ID, "PUT", "hostendpoints/a", &object).await;
        assert_eq!((second.code, second.value()), (200, first.value()));
        api.merge("hostendpoints/a", json!({"spec": {"interfaceName": "eth2"}})).await;
        api.post("hostendpoints", endpoint("ab")).await;
        let before = revision(&api).await;
        let third = send(&api, ID, "PUT", "hostendpoints/a", &object).await;
        assert_eq!((third.code, third.value()), (200, first.value()));
        assert_eq!(revision(&api).await, before);
        assert_eq!(api.get("hostendpoints/a").await.value()["spec"]["interfaceName"], "eth2");
        assert_eq!(api.put("hostendpoints/a", object).await.code, 409, "without the id it is a conflict");
    }

    #[tokio::test]
    async fn repeated_patch_is_applied_once() {
        let api = Harness::start().await;
        let mut object = endpoint("a");
        object["spec"]["expectedIPs"] = json!(["192.0.2.1"]);
        api.post("hostendpoints", object).await;
        let add = json!([{"op": "add", "path": "/spec/expectedIPs/-", "value": "192.0.2.2"}]);
        let first = send(&api, ID, "PATCH", "hostendpoints/a", &add).await;
        let second = send(&api, ID, "PATCH", "hostendpoints/a", &add).await;
        assert_eq!((first.code, second.code), (200, 200), "{} {}", first.summary(), second.summary());
        assert_eq!(second.value(), first.value());
        let stored = api.get("hostendpoints/a").await.value();
        assert_eq!(stored["spec"]["expectedIPs"], json!(["192.0.2.1", "192.0.2.2"]));
    }

    #[tokio::test]
    async fn repeated_delete_keeps_a_newer_object() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        let first = send(&api, ID, "DELETE", "hostendpoints/a", &json!({})).await;
        let second = send(&api, ID, "DELETE", "hostendpoints/a", &json!({})).await;
        assert_eq!((first.code, second.code), (200, 200), "{}", second.summary());
        assert_eq!(first.value(), second.value());
        let newer = api.post("hostendpoints", endpoint("a")).await;
        assert_eq!(send(&api, ID, "DELETE", "hostendpoints/a", &json!({})).await.code, 200);
        assert_eq!(api.get("hostendpoints/a").await.value(), newer.value());
    }

    #[tokio::test]
    async fn repeated_create_generates_the_same_name() {
        let api = Harness::start().await;
        let mut object = endpoint("");
        object["metadata"]["generateName"] = "web-".into();
        let first = send(&api, ID, "POST", "hostendpoints", &object).await;
        let second = send(&api, ID, "POST", "hostendpoints", &object).await;
        assert_eq!((first.code, second.value()), (201, first.value()));
    }

    #[tokio::test]
    async fn repeated_request_is_refused_again() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        for _ in 0..2 {
            assert_eq!(send(&api, ID, "POST", "hostendpoints", &endpoint("a")).await.code, 409);
            assert_eq!(send(&api, ID, "DELETE", "hostendpoints/b", &json!({})).await.code, 404);
        }
        let invalid = send(&api, "xyz", "POST", "hostendpoints", &endpoint("c")).await;
        assert_eq!(invalid.summary(), "400 BadRequest: Appliance-Request is not 32 hexadecimal digits");
    }

    /// The store keeps 8,192 results. After as many writes it knows only the ids.
    #[tokio::test]
    async fn request_without_a_stored_result_is_not_repeated() {
        let api = Harness::start().await;
        let mut object = endpoint("a");
        object["spec"]["expectedIPs"] = json!(["192.0.2.1"]);
        api.post("hostendpoints", object).await;
        let add = json!([{"op": "add", "path": "/spec/expectedIPs/-", "value": "192.0.2.2"}]);
        let other = ID.replace("00", "01");
        assert_eq!(send(&api, ID, "PATCH", "hostendpoints/a", &add).await.code, 200);
        assert_eq!(send(&api, &other, "POST", "hostendpoints", &endpoint("b")).await.code, 201);
        let before = revision(&api).await;
        let raft = api.registry.raft();
        for _ in 0..82 {
            let writes = (0..100).map(|_| async {
                let author = Author { request: Some(new_request_id()), ..Author::default() };
                let (compare, then, otherwise) = (Vec::new(), Vec::new(), Vec::new());
                let command = Command::Txn { author, compare, then, otherwise };
                proposal::propose(raft, command.encode(), WhenBusy::Wait).await.expect("applied");
            });
            futures_util::future::join_all(writes).await;
        }
        for (id, method, path, body) in
            [(ID, "PATCH", "hostendpoints/a", &add), (&other, "POST", "hostendpoints", &endpoint("b"))]
        {
            let again = send(&api, id, method, path, body).await;
            assert_eq!(
                (again.code, &again.value()["reason"]),
                (504, &json!("Timeout")),
                "{}",
                again.summary()
            );
            assert!(again.summary().contains("no longer stored"), "{}", again.summary());
        }
        assert_eq!(revision(&api).await, before, "nothing was changed");
        let stored = api.get("hostendpoints/a").await.value();
        assert_eq!(stored["spec"]["expectedIPs"], json!(["192.0.2.1", "192.0.2.2"]));
    }

    #[test]
    fn request_ids_depend_on_the_caller() {
        assert_eq!(request_id("root", ID), request_id("root", ID));
        assert_ne!(request_id("root", ID), request_id("eve", ID));
        assert_ne!(request_id("ab", "c"), request_id("a", "bc"));
    }
}
