//! The handlers for objects, one file for each verb. [`trials`] and [`revisions`] are the kinds that need more than the registry.

pub mod apply;
pub mod create;
pub mod delete;
pub mod delete_collection;
pub mod get;
pub mod list;
pub mod object_write;
pub mod page;
pub mod patch;
pub mod replace;
pub mod revisions;
pub mod transaction;
pub mod trials;
pub mod watch;
