//! What the operator sees of the cluster: the [`node_reports`] on the leader, the [`alarms`] of this node, and the [`cluster_status`].

pub mod alarms;
pub mod cluster_status;
pub mod disk_space;
pub mod lost_changes;
pub mod node_reports;
pub mod trust_notes;
