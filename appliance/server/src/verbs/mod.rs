//! The handlers for objects, one file for each verb. [`trials`] and [`revisions`] are the kinds that need more than the registry.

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
