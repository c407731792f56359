//! The process of a node: start-up, shutdown and restart.
//!
//! [`startup`] starts all parts in order, and [`running_node`] stops them in the reverse order. [`tasks`] lists the
//! background tasks. The other files serve the process itself, such as signals and logging.

#[cfg(target_env = "gnu")]
mod allocator;
pub(crate) mod default_objects;
pub(crate) mod failed_start;
mod listeners;
pub(crate) mod logging;
mod port_alarms;
mod queued_bans;
mod refused_joins;
pub(crate) mod running_node;
pub(crate) mod signals;
pub(crate) mod start_mode;
pub(crate) mod startup;
pub(crate) mod systemd;
mod tasks;
