//! Stores a command that is too large for one log entry in parts, and deletes the parts.
//!
//! The parts have no effect until a [`Command::Activate`] names them. They can be deleted at any time: the activation then fails
//! like a false condition, and the write is planned again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use appliance_cluster::records::proposal::{self, WhenBusy};
use appliance_cluster::records::record_store::{RecordStore, new_request_id};
use appliance_cluster::records::{UPLOADS, author};
use appliance_consensus::{ProposeError, Raft};
use appliance_storage::{Author, Command, Edit, Key, Op, Reader};

/// The size of a part. Other writes wait for at most one part of each upload.
const PART_BYTES: usize = 1024 * 1024;

/// No upload begins while the stored parts have this size, so a client that keeps abandoning uploads cannot fill the disks.
const STORED_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// Maximum number of parts that one command deletes. The events of the newest revision keep the deleted values in memory.
const DELETED_PARTS_MAX: usize = 8;

/// The age at which the leader deletes a part.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(10 * 60);

/// Stores an encoded command, and returns the keys of its parts.
pub(crate) async fn store(
    raft: &Raft,
    reader: &Reader,
    author: &Author,
    command: Vec<u8>,
) -> Result<Vec<Key>, ProposeError> {
    if reader.bytes(&Key::from(UPLOADS)) >= STORED_BYTES_MAX {
        return Err(ProposeError::Busy);
    }

    // The id is random, because two attempts of one request can run at once with different plans.
    let id = u128::from_be_bytes(new_request_id().0);
    let mut keys = Vec::new();
    for (number, part) in command.chunks(PART_BYTES).enumerate() {
        let key = Key::from(format!("{UPLOADS}{id:032x}/{number}"));
        let put = Edit::Op(Op::Put { key: key.clone(), value: part.to_vec() });
        match write(raft, author, vec![put]).await {
            Ok(()) => keys.push(key),
            // The part may still be stored, but nothing will activate it. So the client's write is certainly not done.
            Err(ProposeError::Uncertain) => return Err(ProposeError::NoLeader),
            Err(error) => return Err(error),
        }
    }
    Ok(keys)
}

pub(crate) async fn delete(raft: &Raft, author: &Author, parts: &[Key]) -> Result<(), ProposeError> {
    for keys in parts.chunks(DELETED_PARTS_MAX) {
        let deletions = keys.iter().map(|key| Edit::Op(Op::Delete { key: key.clone() }));
        write(raft, author, deletions.collect()).await?;
    }
    Ok(())
}

/// Proposes a write without conditions. Raft checks its limits, so its outcome needs no check.
async fn write(raft: &Raft, author: &Author, then: Vec<Edit>) -> Result<(), ProposeError> {
    let author = Author { request: Some(new_request_id()), ..author.clone() };
    let command = Command::Write { author, compare: Vec::new(), then, otherwise: Vec::new() };
    proposal::propose(raft, command.encode(), WhenBusy::Wait).await?;
    Ok(())
}

/// Finds the parts that remain after a crash, a lost quorum or a disconnected client.
#[derive(Default)]
pub(crate) struct Cleanup {
    /// When this member first saw each part. The time of its author could come from a wrong clock.
    first_seen: BTreeMap<Key, Instant>,
}

impl Cleanup {
    /// Notes new parts. On the leader, it also deletes the old ones.
    pub(crate) async fn delete_abandoned(
        &mut self,
        store: &RecordStore,
        node_name: &str,
        now: Instant,
    ) -> Result<(), ProposeError> {
        self.first_seen.retain(|key, _| store.reader().contains(key));
        let mut abandoned = Vec::new();
        for key in store.reader().keys(&Key::from(UPLOADS)) {
            let first_seen = *self.first_seen.entry(key.clone()).or_insert(now);
            if now.duration_since(first_seen) >= ABANDONED_AFTER {
                abandoned.push(key);
            }
        }
        if !store.raft().status().is_leader() {
            return Ok(());
        }
        delete(store.raft(), &author::node(node_name, "abandoned upload"), &abandoned).await
    }
}
