//! This node as a running member. [`member`] connects the store, Raft and the transport, and starts the tasks in the other files.

#[cfg(debug_assertions)]
mod divergence;
pub mod incidents;
pub mod member;
pub mod own_record;
pub mod renewal_task;
