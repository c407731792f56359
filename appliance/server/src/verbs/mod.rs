//! The handlers for stored objects, with one file for each of Kubernetes' verbs. Most kinds go straight to the registry. [`trials`] and
//! [`revisions`] handle the two kinds that need more.

pub(crate) mod apply;
pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod delete_collection;
pub(crate) mod get;
mod host_filter;
pub(crate) mod list;
pub(crate) mod object_write;
pub(crate) mod page;
pub(crate) mod patch;
pub(crate) mod replace;
pub(crate) mod revisions;
pub(crate) mod transaction;
pub(crate) mod trials;
pub(crate) mod watch;
#[cfg(test)]
mod watch_tests;
