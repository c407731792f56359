//! Enforcement of the policy on this host.
//!
//! [`syncer`] passes the records of the store to the dataplane, which programs nftables; [`translator`] decodes them.
//! [`history_guard`] stops the syncer if the [`stored_history`] lacks the [`applied_changes`], and the store would open something that
//! the last [`policy_copy`] closes. [`guard_recorder`] writes the changes and the copy to the [`guard_files`].
//! [`lost_rules`] reports what closes if the host follows such a store.
//! [`status_writer`] writes the result to this node's NodeReport. [`enforcer`] starts and stops them.
//! [`address_reporter`] tells the other hosts the addresses of this one, and [`network_reporter`] its routes and DNAT rules.

pub mod address_reporter;
mod applied_changes;
pub mod enforcer;
pub mod guard_files;
mod guard_recorder;
pub mod history_guard;
mod kept_bans;
pub mod last_rules;
mod lost_rules;
pub mod network_reporter;
pub mod policy_copy;
pub(crate) mod status_writer;
mod stored_history;
pub(crate) mod syncer;
pub(crate) mod translator;
pub(crate) mod trial_events;
#[cfg(test)]
mod trial_simulation;
