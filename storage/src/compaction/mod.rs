//! Compaction: removes old revisions from the history.
//!
//! [`retention`] chooses the revision to compact to, and the leader proposes it as a command. After the command was applied,
//! the store deletes the entries of the [`purge_queue`], a few with each batch. [`pins`] protect the entries that readers and
//! snapshots still use. [`sizes`](crate::mvcc::sizes) knows how many bytes a compaction would free.

pub(crate) mod pins;
pub(crate) mod purge_queue;
pub(crate) mod retention;
