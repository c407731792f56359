//! The past of the data: the last 10,000 changes of policy, however many other changes there are.
//!
//! ```text
//!   oldest            compacted               current revision
//!     ├── archive ────────┼── history of the store ──┤
//!        only policy             all changes
//! ```
//!
//! Members, addresses and workloads cause more revisions with each node. So [`compaction`] copies changes of policy to the
//! [`archive`] before it removes them. [`History`] reads both parts, and finds the changes of a key in the [`index`].

mod archive;
pub(crate) mod compaction;
mod index;
mod past;
#[cfg(test)]
mod tests;

pub(crate) use self::past::{History, ListError};
