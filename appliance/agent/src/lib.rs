//! What a node does for its own host.
//!
//! [`enforce`] passes the policy to the dataplane, and reports the result. The other members can ask [`questions`] about the open
//! [`connections`], the [`traffic`], the listening [`services`], a [`live_trace`], [`dns_names`], and the [`trials`] in force.

// The crate is a part of one program. Names and types explain many of its items.
#![allow(missing_docs)]

pub mod connections;
pub mod disarm_reporter;
pub mod dns_names;
pub mod enforce;
pub mod host_state;
pub mod keys;
pub mod listeners;
pub mod live_trace;
pub mod own_network;
pub mod questions;
#[cfg(test)]
#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod rng;
pub mod services;
pub mod ssh_follower;
pub mod traffic;
pub mod trials;
