//! How a node becomes a member of a cluster.
//!
//! The new node sends a request ([`client`], [`protocol`]) to a member, which adds it ([`service`]) if it may join ([`permission`],
//! [`attempt`], [`reserved_names`], [`copies`]). It enters the Raft group only if the member can connect to it ([`reachability`]).
//!
//! A host of our own that may not join is reported ([`refused_hosts`]), and an operator can admit it ([`replacement`]). That includes a
//! host that comes back with an old certificate ([`returning`]).
//!
//! On a member, `--join` finds the cluster again ([`search`]). [`switch`] lets a node join that has a cluster already.

pub(crate) mod attempt;
pub mod client;
mod copies;
pub(crate) mod permission;
pub mod protection;
pub mod protocol;
pub(crate) mod reachability;
pub mod refusal;
pub(crate) mod refused_hosts;
pub mod replacement;
pub(crate) mod reserved_names;
pub mod returning;
pub mod search;
pub mod service;
pub mod switch;
