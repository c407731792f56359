//! Multi-version storage, as in etcd's `mvcc`: the current records and the history behind them.
//!
//! An [`entry`] is the change of one key in one revision, and [`history`] reads entries from the database. An entry can be a delta, which
//! needs the earlier entries of its chain ([`chains`]). [`index`] maps each current key to its newest entry, in memory. [`state`] holds the
//! counters of the store, and [`history_hash`](crate::history_hash) the hash over all revisions. [`verify`] checks all rows against the
//! counters and the hash, and builds the index.

pub(crate) mod chains;
pub(crate) mod current;
pub(crate) mod entry;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod sizes;
pub(crate) mod state;
pub(crate) mod verify;
