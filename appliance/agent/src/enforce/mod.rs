//! Enforcement of the policy on this host. [`enforcer`] starts and stops the tasks.
//!
//! - [`syncer`] passes the records of the store to the dataplane, which programs nftables. [`translator`] decodes them.
//! - [`status_writer`] writes the result to this node's NodeReport.
//! - [`address_reporter`] tells the other hosts the addresses of this one, and [`network_reporter`] its routes and DNAT rules.
//!
//! The [`history_guard`] protects the host from a store that does not continue what the host has enforced, as after the restore of an old
//! snapshot. It notices that the [`stored_history`] lacks the [`applied_changes`]. If the store would then open something that the last
//! [`policy_copy`] closes, the guard *holds* the host: the syncer passes nothing on, and the kernel keeps its rules. Otherwise the host
//! follows the store, and [`lost_rules`] reports what closes. [`guard_recorder`] writes the changes and the copy to the [`guard_files`].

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
