//! The *rules file*, which describes a cluster with one command per line: its protected hosts, its permanent rules and blocks, and the
//! sources of its address lists. The command `export` writes such a file, and `sync` makes the cluster equal to it.
//!
//! [`state`] sorts the stored objects into those that a file describes and the others, and [`export`] prints them. [`RulesFile`] has the
//! parsed lines, and [`sync`] plans the change from the stored objects to those lines. The difference that it shows is the one between the
//! exports before and after the change. [`kept_lists`] warns about the lists that stay in force without a line.

pub(crate) mod export;
mod file;
mod kept_lists;
mod state;
mod sync;

pub use self::file::{ENTRIES_MAX, RulesFile, too_many_entries};
