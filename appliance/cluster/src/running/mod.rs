//! This node as a running member. [`member`] connects the store, Raft and the transport, and starts the tasks in the other files.

#[cfg(debug_assertions)]
mod divergence;
pub(crate) mod incidents;
pub mod member;
pub(crate) mod member_sources;
pub mod own_record;
pub(crate) mod renewal_task;
