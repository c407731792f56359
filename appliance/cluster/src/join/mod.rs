//! How a node becomes a member of a cluster. This folder has both sides of a join.
//!
//! The [`client`] on the new node sends a request ([`protocol`]) to the [`service`] of any member. That member checks whether the node may
//! join ([`permission`], [`reserved_names`], [`copies`]), and adds it in one transaction ([`attempt`]). The node enters the Raft group only
//! if the member can connect to it ([`reachability`]).
//!
//! If a refused host has a token or an old certificate ([`returning`]) of this cluster, the member reports it ([`refused_hosts`]), and an
//! operator can admit it ([`replacement`]).
//!
//! On a node that is a member already, `--join` finds the cluster again ([`search`]), and `ctl join` changes to another one ([`switch`]).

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
