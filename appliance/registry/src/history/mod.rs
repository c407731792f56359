//! The history of the objects. It has the last 10,000 changes of policy, however many other changes there are, within a limit in bytes.
//!
//! ```text
//!   oldest            compacted               current revision
//!     ├── archive ────────┼── history of the store ──┤
//!        mostly policy           all changes
//! ```
//!
//! Each node causes revisions for its member, its addresses and its workloads, which would soon push the changes of policy out of the
//! store's history. So [`compaction`] copies changes of policy to the [`archive`] before it removes them, and [`retention`] decides which
//! stay. [`History`] reads both parts, and finds the changes of a key in the [`index`]. [`limit`] has the setting and the current size.

pub(crate) mod archive;
pub mod compaction;
mod enforced;
pub(crate) mod index;
pub(crate) mod limit;
pub(crate) mod past;
pub(crate) mod retention;
#[cfg(test)]
mod tests;

pub use self::limit::Usage;
pub use self::past::{History, ListError};
pub use self::retention::Class;
