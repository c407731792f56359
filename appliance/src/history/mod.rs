//! The past of the store.

pub(crate) mod compaction;
