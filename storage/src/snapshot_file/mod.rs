//! Snapshots: the whole state at one log entry, as a file or a stream.
//!
//! [`mod@write`] takes a snapshot and writes it in the [`format`](mod@format) of snapshot files. [`exports`] manages the files
//! that a store keeps to repair itself. [`inspect`] checks a file, [`contents`] reads its records, and [`new_cluster`] turns it
//! into the first snapshot of another cluster.

pub(crate) mod contents;
pub(crate) mod exports;
pub(crate) mod format;
pub(crate) mod inspect;
pub(crate) mod new_cluster;
pub(crate) mod write;
