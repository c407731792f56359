//! Reads and writes the cluster's own records in the replicated store.
//!
//! Every write is a transaction with conditions, and carries a request id. [`proposal`] repeats it with the same id,
//! so it takes effect once. Reads with `_local` return what this member has applied, and work without a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_consensus::{ProposeError, Raft, ReadError};
use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_storage::{
    Author, Command, Compare, Fatal, Key, Op, Outcome, Reader, Record, Reply, RequestId, Revision, Watcher,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::records::proposal::{self, WhenBusy};
use crate::records::{self, MemberId, MemberRecord, RecordError, RemovedRecord};

/// Why a record could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RecordStoreError {
    #[error("the cluster has no quorum this member can reach; nothing was changed")]
    NoQuorum,
    #[error("too many writes wait already; nothing was changed")]
    Busy,
    #[error("no quorum confirmed the write in time; it may still take effect")]
    Uncertain,
    #[error("this member was removed from its cluster; ask another one")]
    Removed,
    #[error("this member was removed from its cluster, or has stopped; ask another one")]
    Stopped,
    #[error("{}", ProposeError::FilesLost)]
    FilesLost,
    #[error("the record {key} {reason}")]
    Unreadable { key: Key, reason: RecordError },
    #[error("the store refuses the write: {0}")]
    Refused(String),
    #[error(transparent)]
    Store(#[from] Fatal),
}

impl RecordStoreError {
    /// Whether another attempt, here or at another member, may succeed.
    pub fn is_temporary(&self) -> bool {
        use RecordStoreError::{Refused, Store, Unreadable};
        !matches!(self, Unreadable { .. } | Refused(_) | Store(_))
    }
}

impl From<ProposeError> for RecordStoreError {
    fn from(error: ProposeError) -> RecordStoreError {
        match error {
            ProposeError::NoLeader => RecordStoreError::NoQuorum,
            ProposeError::Busy => RecordStoreError::Busy,
            ProposeError::Uncertain => RecordStoreError::Uncertain,
            ProposeError::Removed => RecordStoreError::Removed,
            ProposeError::FilesLost => RecordStoreError::FilesLost,
            ProposeError::Stopped => RecordStoreError::Stopped,
            ProposeError::TooLarge { .. } | ProposeError::Invalid { .. } => {
                RecordStoreError::Refused(error.to_string())
            }
        }
    }
}

impl From<ReadError> for RecordStoreError {
    fn from(error: ReadError) -> RecordStoreError {
        match error {
            ReadError::NoLeader => RecordStoreError::NoQuorum,
            ReadError::Busy => RecordStoreError::Busy,
            ReadError::Removed => RecordStoreError::Removed,
            ReadError::Stopped => RecordStoreError::Stopped,
        }
    }
}

/// A record with its key and revision, which the condition of a transaction needs.
#[derive(Clone, Debug, PartialEq)]
pub struct Versioned<T> {
    pub value: T,
    pub key: Key,
    /// The revision of its last change.
    pub revision: Revision,
}

impl<T> Versioned<T> {
    /// The condition that the record has not changed since.
    pub fn unchanged(&self) -> Compare {
        Compare::ModRevision { key: self.key.clone(), equals: self.revision }
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnResult {
    Committed(Revision),
    /// A condition was not met; nothing was changed.
    Conflict,
}

/// The cluster's own records. Cheap to clone.
#[derive(Clone)]
pub struct RecordStore {
    raft: Raft,
    reader: Reader,
}

impl RecordStore {
    pub fn new(raft: Raft, reader: Reader) -> RecordStore {
        RecordStore { raft, reader }
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The state that this member has applied.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Waits until this member has applied everything that was committed before the call.
    pub async fn catch_up(&self) -> Result<(), RecordStoreError> {
        let index = self.raft.read_index().await?;
        self.reader.wait_applied(index).await.map_err(|_stopped| RecordStoreError::Stopped)
    }

    /// Reads the newest version of one record. Needs a quorum.
    pub async fn get<T: DeserializeOwned>(
        &self,
        key: &Key,
    ) -> Result<Option<Versioned<T>>, RecordStoreError> {
        self.catch_up().await?;
        self.get_local(key)
    }

    /// Reads one record from the state of this member.
    pub fn get_local<T: DeserializeOwned>(
        &self,
        key: &Key,
    ) -> Result<Option<Versioned<T>>, RecordStoreError> {
        get_local(&self.reader, key)
    }

    /// Watches one record. Changes after this call are noticed.
    pub fn watch(&self, key: Key) -> RecordWatch {
        RecordWatch(self.reader.watch_from_now(key))
    }

    /// Reads the newest version of all records below a prefix, in key order. Needs a quorum.
    pub async fn list<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<Vec<Versioned<T>>, RecordStoreError> {
        self.catch_up().await?;
        self.list_local(prefix)
    }

    /// Reads all records below a prefix from the state of this member.
    pub fn list_local<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<Vec<Versioned<T>>, RecordStoreError> {
        let (_, found) = self.reader.list(&Key::from(prefix))?;
        found.into_iter().map(decode).collect()
    }

    /// The records of all members, from the state of this member.
    pub fn members_local(&self) -> Result<Vec<MemberRecord>, RecordStoreError> {
        let members = self.list_local(records::MEMBERS)?;
        Ok(members.into_iter().map(|member| member.value).collect())
    }

    /// The hosts that have not returned after a recovery, from the state of this member.
    pub fn absent_local(&self) -> Result<Vec<Versioned<MemberRecord>>, RecordStoreError> {
        let mut absent = self.list_local::<MemberRecord>(records::ABSENT)?;
        // An older version leaves the record when its host joins again.
        absent.retain(|host| !self.reader.has_any(&records::removed_key(host.value.id)));
        Ok(absent)
    }

    /// The record of a member or of an absent host, from the state of this member.
    pub fn host_local(&self, id: MemberId) -> Result<Option<Versioned<MemberRecord>>, RecordStoreError> {
        match self.get_local(&records::member_key(id))? {
            None => self.get_local(&records::absent_key(id)),
            member => Ok(member),
        }
    }

    /// By node name, the record of the last removal of a member with that name, from the state of this member. A member that another one
    /// has replaced, on the same host or under the same name, does not count.
    pub fn last_removed_local(&self) -> Result<BTreeMap<String, Versioned<RemovedRecord>>, RecordStoreError> {
        let mut removed = self.list_local::<RemovedRecord>(records::REMOVED)?;
        removed.retain(|tombstone| tombstone.value.successor.is_none() && tombstone.value.namesake.is_none());
        removed.compact_sort_by_key(|tombstone| (tombstone.revision, tombstone.value.at));

        Ok(removed.into_iter().map(|tombstone| (tombstone.value.name.clone(), tombstone)).collect_map())
    }

    /// The records of the voters and learners, as this node has them.
    pub(crate) fn group_local(&self) -> Result<Vec<MemberRecord>, RecordStoreError> {
        let mut members = Vec::new();
        for id in self.raft().status().group().collect::<BTreeSet<u64>>() {
            members.extend(self.get_local(&records::member_key(MemberId(id)))?.map(|member| member.value));
        }
        Ok(members)
    }

    /// Applies all of `then` if every condition in `compare` is met, and nothing otherwise.
    pub async fn txn(
        &self,
        author: Author,
        compare: Vec<Compare>,
        then: Vec<Op>,
    ) -> Result<TxnResult, RecordStoreError> {
        let request = author.request.unwrap_or_else(new_request_id);
        let author = Author { request: Some(request), ..author };
        let command = Command::Txn { author, compare, then, otherwise: Vec::new() };
        let outcome = proposal::propose(&self.raft, command.encode(), WhenBusy::Wait).await?;
        match Outcome::decode(&outcome).map_err(RecordStoreError::Refused)? {
            Outcome::Succeeded { revision, replies } => {
                Ok(TxnResult::Committed(last_change(&replies).unwrap_or(revision)))
            }
            Outcome::Failed { .. } => Ok(TxnResult::Conflict),
            Outcome::Refused { reason } => Err(RecordStoreError::Refused(reason)),
            Outcome::AlreadyAnswered => Err(RecordStoreError::Uncertain),
        }
    }
}

/// Notices changes of one record.
pub struct RecordWatch(Watcher);

impl RecordWatch {
    /// Waits until the record may have changed, but not longer than `timeout`. Cancel safe.
    pub async fn changed(&mut self, timeout: Duration) {
        // After the timeout the caller checks the record anyway.
        let _ = tokio::time::timeout(timeout, self.0.changed()).await;
    }
}

/// Reads one record from the state of this member. It needs no `RecordStore`, so it works before Raft runs.
pub fn get_local<T: DeserializeOwned>(
    reader: &Reader,
    key: &Key,
) -> Result<Option<Versioned<T>>, RecordStoreError> {
    reader.get_and_keep(key)?.map(decode).transpose()
}

/// The revision of the written records. It is older than the revision of the store if the write changed nothing.
fn last_change(replies: &[Reply]) -> Option<Revision> {
    let written = replies.iter().filter_map(|reply| match reply {
        Reply::Put { record, .. } => Some(record.mod_revision),
        Reply::Delete { .. } | Reply::Get { .. } => None,
    });
    written.max()
}

fn decode<T: DeserializeOwned>(record: Record) -> Result<Versioned<T>, RecordStoreError> {
    let Record { key, value, mod_revision, .. } = record;
    match records::decode(&value) {
        Ok(value) => Ok(Versioned { value, key, revision: mod_revision }),
        Err(reason) => Err(RecordStoreError::Unreadable { key, reason }),
    }
}

/// The operation that writes a record.
pub fn put<T: Serialize>(key: Key, record: &T) -> Result<Op, RecordStoreError> {
    match records::encode(record) {
        Ok(value) => Ok(Op::Put { key, value }),
        Err(reason) => Err(RecordStoreError::Unreadable { key, reason }),
    }
}

/// A random id, under which the store applies a command once.
pub fn new_request_id() -> RequestId {
    RequestId(*uuid::Uuid::new_v4().as_bytes())
}
