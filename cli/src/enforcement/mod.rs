//! What the hosts enforce, according to their own reports.
//!
//! [`node_reports`] reads the reports, and [`wait`] waits until they have a revision. [`host_states`] completes the status of a
//! cluster with older nodes. [`tick`] asks the node which hosts lack the change of a command.

pub(crate) mod host_states;
pub(crate) mod node_reports;
pub(crate) mod tick;
pub(crate) mod wait;
