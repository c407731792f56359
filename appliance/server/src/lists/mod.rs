//! Lists from a URL.
//!
//! ```text
//!   a command, or the task ─► refresh ─► download ─► the parser of `-f` ─► the write pipeline
//!               ▲                │
//!            schedule ◄─────── state ─► alarms, ages
//! ```
//!
//! The result of each attempt is a record in the store. From it, each member calculates when its turn comes, so no member has to be
//! the leader, reach the internet or know the time of day.

pub(crate) mod ages;
mod download;
pub(crate) mod refresh;
mod schedule;
pub(crate) mod state;
pub mod task;
mod tls;
