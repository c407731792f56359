//! The responses to a Traffic, which lists the flows that hosts have recorded, and to a Suggestion, which finds rules for them.

use std::collections::BTreeMap;

use appliance_analysis::traffic::HostTraffic;
pub use appliance_analysis::traffic::Suggestion;
use serde::{Deserialize, Serialize};

/// The status of a Traffic.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TrafficStatus {
    /// The sum of the hosts.
    #[serde(flatten)]
    pub traffic: HostTraffic,
    /// The number of hosts that have answered.
    pub hosts: usize,
    /// The others, with the reason.
    pub unknown: BTreeMap<String, String>,
}
