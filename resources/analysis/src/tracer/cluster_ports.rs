//! Replaces the stored ports of the cluster with those on which one node really listens, so that its traces and tables are right. The record
//! in the store can be outdated, because a voter that has lost its peer port cannot write.

use std::collections::BTreeSet;

use super::PreparedPolicy;
use crate::evaluator::Changes;

impl PreparedPolicy {
    /// The same cluster, in which a node listens on these ports. `None` if that makes no difference.
    pub fn with_cluster_ports(&self, node: &str, ports: &BTreeSet<u16>) -> Option<PreparedPolicy> {
        Some(self.changed(&self.topology.with_cluster_ports(node, ports)?, Changes::new()))
    }
}
