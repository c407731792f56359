//! The rules file: the protection, the permanent rules and blocks, and the sources of lists of a cluster, one command a line.
//!
//! [`state`] sorts the stored objects into those that the file has and the others. [`export`] prints them. [`RulesFile`] has the parsed
//! lines, and [`sync`] plans the change from the state to them. Its difference is that between the exports before and after the change.
//! [`kept_lists`] names the lists that it leaves in force.

pub(crate) mod export;
mod file;
mod kept_lists;
mod state;
mod sync;

pub use self::file::{ENTRIES_MAX, RulesFile, too_many_entries};
