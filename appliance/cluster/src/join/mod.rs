//! How a node becomes a member of a cluster.
//!
//! The new node sends a request ([`client`], [`protocol`]) to a member, which adds it ([`service`]) if it may join ([`attempt`],
//! [`reserved_names`], [`replacement`], [`copies`]).
//! It enters the Raft group only if the member can connect to it ([`reachability`]). On a member, `--join` finds the cluster again
//! ([`search`]). [`switch`] lets a node join that has a cluster already.

pub(crate) mod attempt;
pub mod client;
mod copies;
pub mod protection;
pub mod protocol;
pub(crate) mod reachability;
pub mod refusal;
pub mod replacement;
pub(crate) mod reserved_names;
pub mod search;
pub mod service;
pub mod switch;
