//! Applies committed log entries to the store.
//!
//! A log entry contains a [`command`], which must keep the [`limits`]. A [`batch`] applies several commands, and produces the rows to
//! write, the new state and one [`outcome`] for each command. The stored [`requests`] and [`expired_requests`] keep a retried command from
//! being applied twice.

pub(crate) mod batch;
pub(crate) mod command;
pub(crate) mod expired_requests;
pub(crate) mod limits;
pub(crate) mod outcome;
pub(crate) mod requests;
