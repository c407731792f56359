//! Enforcement of the policy on this host.
//!
//! [`syncer`] passes the records of the store to the dataplane, which programs nftables; [`translator`] decodes them.
//! [`history_guard`] stops the syncer if the cluster has lost changes that [`applied_changes`] remembers.
//! [`status_writer`] writes the result to this node's NodeReport. [`enforcer`] starts and stops them.
//! [`address_reporter`] tells the other hosts the addresses of this one, and [`network_reporter`] its routes and DNAT rules.

pub mod address_reporter;
mod applied_changes;
pub mod enforcer;
pub mod history_guard;
pub mod network_reporter;
pub(crate) mod status_writer;
pub(crate) mod syncer;
pub(crate) mod translator;
pub(crate) mod trial_events;
#[cfg(test)]
mod trial_simulation;
