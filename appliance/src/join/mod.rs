//! How a node becomes a member of a cluster.
//!
//! The new node sends a request ([`client`]) to a member, which adds it ([`service`]) if it may join ([`attempt`]). A replica
//! passes the request on ([`forward`]). The
//! [`protocol`] defines request and response. At its start, `node::start_mode` decides whether a node joins a cluster.
//! It enters the Raft group only if the member can connect to it ([`reachability`]). On a member, `--join` finds the cluster again
//! ([`search`]).

pub(crate) mod attempt;
pub(crate) mod client;
pub(crate) mod forward;
pub(crate) mod pinned_ca;
pub(crate) mod protocol;
pub(crate) mod reachability;
pub(crate) mod refusal;
pub(crate) mod search;
pub(crate) mod service;
