//! What the operator sees of the cluster's health.
//!
//! Each node has [`alarms`] about its own problems, and sends a report to the leader ([`node_reports`]). [`cluster_status`] builds the
//! status of the whole cluster. The other files supply single findings: a nearly full disk (`disk_space`), changes that the cluster has
//! lost (`lost_changes`), and who can administer the cluster (`trust_notes`).

pub mod alarms;
pub mod cluster_status;
pub mod disk_space;
pub mod lost_changes;
pub mod node_reports;
pub mod trust_notes;
