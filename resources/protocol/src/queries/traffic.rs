//! A Traffic lists the flows that hosts have recorded. A Suggestion finds rules for them.

use std::collections::{BTreeMap, BTreeSet};

pub use appliance_analysis::traffic::Suggestion;
use appliance_analysis::traffic::{Filter, HostTraffic};
use serde::{Deserialize, Serialize};

use super::query;
use crate::flags::flags;

query!("Traffic", "traffics", TrafficRequest => TrafficStatus, TrafficFlags);

/// The spec of a Traffic.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct TrafficRequest {
    /// The names of members. Without any, all.
    pub hosts: BTreeSet<String>,
    /// The wanted flows.
    pub filter: Filter,
    /// The parameters of the URL.
    #[serde(skip)]
    pub flags: TrafficFlags,
}

flags! {
    /// The optional parts of the response to a Traffic.
    pub struct TrafficFlags {
        /// The `advice` of each flow.
        pub advice: bool,
        /// The `view` of each flow, which the web page needs.
        pub view: bool,
    }
}

/// The status of a Traffic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TrafficStatus {
    /// The sum of the hosts.
    #[serde(flatten)]
    pub traffic: HostTraffic,
    /// The number of hosts that have answered.
    pub hosts: usize,
    /// The others, with the reason.
    pub unknown: BTreeMap<String, String>,
    /// With the query parameter `advice`, if the filter names a port: the programs that refuse its clients without any drop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
    /// The hosts that have more flows than `traffic` lists. Only the responding node knows them.
    #[serde(skip)]
    pub incomplete: BTreeSet<String>,
}

query!("Suggestion", "suggestions", SuggestionRequest => Suggestion, SuggestionFlags);

/// The spec of a Suggestion.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct SuggestionRequest {
    /// Selects the HostEndpoints.
    pub selector: String,
    /// Only the flows that were seen within this time.
    pub seconds: u32,
    /// Whether hosts whose outgoing connections are open get rules for them too.
    pub outgoing: bool,
    /// The parameters of the URL.
    #[serde(skip)]
    pub flags: SuggestionFlags,
}

flags! {
    /// The parts of a rule that the client of a Suggestion understands. Only a node of the last release needs them.
    pub struct SuggestionFlags {
        /// The client knows the field `domains`.
        pub names: bool,
        /// The client keeps the `interfaces` of a rule when it writes a command.
        pub interfaces: bool,
    }
}
