//! The sled database and the files around it.
//!
//! - [`db`] is the interface for reads and commits. It, [`large_write`], [`rewrite`] and [`sled_guard`] are the only modules that call sled.
//! - Committed rows wait in a [`write_buffer`], and the thread of [`writer`] moves them to sled, through [`compression`].
//!   [`large_write`] does that for rows that are too many for one transaction.
//! - [`chunk`] splits blobs into rows of a size that sled stores durably, and [`layout`] names the trees and keys.
//! - [`identity`] stores the format and the cluster of a database.
//! - [`directory`] manages the files of a store, and [`durable_file`] writes files that survive a power failure.

pub(crate) mod chunk;
mod compression;
pub(crate) mod db;
pub(crate) mod directory;
pub(crate) mod durable_file;
pub(crate) mod identity;
mod large_write;
pub(crate) mod layout;
mod rewrite;
mod sled_guard;
pub(crate) mod write_buffer;
pub(crate) mod writer;
