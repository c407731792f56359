//! The layout of the database: its trees, the keys with a fixed meaning, and a row to write.

/// One of the three sled trees, which are separate key spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tree {
    /// The identity of the database: its format and its cluster.
    Meta,
    /// The history: what each revision changed.
    Rev,
    /// Short for "state machine": its counters and hashes (`mvcc::state`), and the answers to recent requests.
    Sm,
}

/// Key of the state in `sm`.
pub(crate) const STATE_KEY: &[u8] = b"state";

/// Prefix of the recent requests in `sm`.
pub(crate) const REQUESTS_KEY: &[u8] = b"requests/";

/// Key in `meta` that exists only during a [large write](super::large_write). Its value is the first key of that write in `rev`.
pub(crate) const UNFINISHED_KEY: &[u8] = b"unfinished";

/// One write to one tree.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) tree: Tree,
    pub(crate) key: Vec<u8>,
    /// The new value; `None` deletes the row.
    pub(crate) value: Option<Vec<u8>>,
}
