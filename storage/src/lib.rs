//! The revisioned key-value store that a member's raft log builds, similar to etcd's.
//!
//! One thread owns the [`Store`] and applies committed log entries. All other threads use a [`Reader`]. Keys and values are
//! bytes; the store does not know what a policy is.
//!
//! ```text
//!  Command ──► apply ──► rows ──► write buffer ──► sled
//!                │
//!                └─► index and state in memory ──► Reader: get, list, author, history hash
//!                └─► watch cache ────────────────► Watcher: events from the history, then new ones
//! ```
//!
//! * **Revisions.** A [`Command::Txn`] is a transaction as in etcd. If it changes something, it makes one [`Revision`].
//! * **History.** The tree `rev` has the author and the changes of each revision. Current records are the newest entries of
//!   their keys there. An index in memory maps keys to entries, and every start rebuilds it. So a put writes one row.
//! * **Large values.** A [`Command::Write`] can carry the [`Delta`] of a value, and the history stores the delta. So the log and
//!   the history grow with what has changed. Readers always get whole values. A write that is too large for one log entry
//!   is uploaded to records in parts, and a [`Command::Activate`] applies it in one revision.
//! * **Compaction.** [`Command::Compact`] removes old history. It is a command, because all members must compact to the same
//!   revision. [`Reader::compaction_due`] returns the revision that the leader should propose.
//! * **Durability.** A commit is atomic, but not durable. After a crash the store has an earlier state, and the raft log is
//!   replayed from there. [`Store::checkpoint`] makes the state durable, and [`Store::log_may_be_compacted_to`] tells which log
//!   entries are no longer needed.
//! * **Damage.** sled may lose data silently. So every row has a checksum, and every start verifies the whole history. A
//!   damaged store is rebuilt from a snapshot that it has exported, and from the raft log.
//! * **Retries.** The store keeps the outcomes of recent requests. A retry gets the first outcome, and is not applied again.
//!
//! All members must produce the same store from the same log. So apply uses no clock, no randomness and no configuration, and
//! limits that influence an outcome, such as [`TXN_OPS_MAX`], are constants. Changing one needs a new log format.

mod apply;
mod author;
mod codec;
mod compaction;
mod database;
mod delta;
mod error;
mod event;
pub(crate) mod history_hash;
mod key;
mod mvcc;
mod options;
mod reader;
mod record;
mod revision;
mod shared;
mod snapshot_file;
mod startup;
mod store;
mod watch;
pub(crate) mod watch_cache;

pub use self::history_hash::{HistoryHash, RevisionHash};
pub use apply::{
    batch::REPLIES_BYTES_MAX,
    command::{Command, Compare, Edit, Op},
    limits::{
        BULK_BYTES_MAX, BULK_OPS_MAX, COMMAND_BYTES_MAX, PREFIX_COMPARES_MAX, TXN_OPS_MAX, UPLOAD_BYTES_MAX,
        VALUE_BYTES_MAX, WRITE_ENCODED_BYTES_MAX, WRITE_OPS_MAX,
    },
    outcome::{Outcome, Reply},
};
pub use author::{AUTHOR_FIELD_BYTES_MAX, Author, RequestId};
pub use delta::{DELTAS_MAX, Delta, LARGE_VALUE_BYTES, Rebuild};
pub use error::{Fatal, OpenError, SnapshotError};
pub use event::{Event, KeyChange, Outline, PastChange};
pub use key::{KEY_BYTES_MAX, Key};
pub use options::{ClusterId, HistoryBounds, StoreOptions};
pub use reader::{Located, Reader, Stopped};
pub use record::Record;
pub use revision::Revision;
pub use snapshot_file::{
    contents::{SnapshotContents, read_contents},
    inspect::{SnapshotInfo, inspect, inspect_head},
    new_cluster::{NewCluster, REVISION_JUMP, write_new_cluster},
    write::Snapshot,
};
pub use startup::open::Repair;
pub use store::Store;
pub use watch::watcher::{Compacted, WatchClosed, Watcher};
