//! Keeps the address lists that come from a URL up to date. A ListSource object has the URLs of a list, and the period of its downloads.
//! The addresses are stored in GlobalNetworkSets, which are called the *parts* of the list.
//!
//! ```text
//!   a command, or the task ─► refresh ─► download ─► the parser of `-f` ─► the write pipeline
//!               ▲                │
//!            schedule ◄─────── state ─► alarms, ages
//! ```
//!
//! The result of each attempt is a record in the store. From it, each member calculates when its turn comes, so no member has to be
//! the leader, reach the internet or know the time of day.

// The crate is a part of one program. Names and types explain many of its items.
#![allow(missing_docs)]

pub mod ages;
mod download;
mod location;
pub mod refresh;
mod schedule;
pub mod state;
pub mod task;
mod tls;
