//! The responses to an Impact, which says what a change would do, and to a Sever, which ends denied connections.

use std::net::IpAddr;

use appliance_analysis::policy_tests::CaseReport;
use appliance_analysis::released::impact::RuleImpact;
use appliance_analysis::traffic::StoppedWorking;
use appliance_resources::command::CommandWarning;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::traffic::TrafficStatus;

/// The status of an Impact.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImpactStatus {
    /// The revision with which the change was compared.
    pub revision: u64,
    /// The verdicts that change.
    pub rules: RuleImpact,
    /// The open connections that could not be opened again.
    pub connections: Connections,
    /// The flows of the last hour that would be denied. An older node does not know them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flows: Option<TrafficStatus>,
    /// The cases of PolicyTests that the change breaks.
    pub tests: Vec<CaseReport>,
    /// The reasons to try the change first. An older node does not know them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs_trial: Option<Vec<String>>,
    /// With `?plan=true`: the plan. An older node has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Plan>,
}

/// The status of an Impact with `trial`.
#[derive(Serialize, Deserialize)]
pub struct TrialImpact {
    /// The flows of the last hour that the trial denies.
    pub flows: TrafficStatus,
}

/// The status of an Impact with `trial` and `?observed=true`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedImpact {
    /// `None` if the trial is not open, or if the node is older.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_working: Option<StoppedWorking>,
}

/// The status of an Impact with `joined`.
#[derive(Default, Serialize, Deserialize)]
pub struct JoinImpact {
    /// What the labels of the new host open or close.
    pub warnings: Vec<CommandWarning>,
}

/// The status of a Sever.
#[derive(Serialize, Deserialize)]
pub struct SeverStatus {
    /// The revision of the policy.
    pub revision: u64,
    /// The connections that were ended, or that a dry run has found.
    pub connections: Connections,
}

/// The denied connections of all nodes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Connections {
    /// The number of nodes with a complete answer.
    pub answered: usize,
    /// The nodes with denied connections, first those with a session of the caller.
    pub nodes: Vec<NodeConnections>,
    /// The nodes without a complete answer.
    pub unknown: Vec<UnknownNode>,
}

/// The denied connections of one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeConnections {
    /// Its name.
    pub node: String,
    /// How many are denied, or were ended.
    pub count: usize,
    /// Some of them. A viewer gets none.
    pub examples: Vec<Example>,
}

/// The connections of one client to one port.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Example {
    /// The client, as `from` of a trace.
    pub from: IpAddr,
    /// The server, as `to` of a trace.
    pub to: String,
    /// Their number.
    pub count: usize,
    /// They can be SSH sessions of the operator, so they are never ended.
    pub yours: bool,
}

/// A node without a complete answer.
#[derive(Debug, Serialize, Deserialize)]
pub struct UnknownNode {
    /// Its name.
    pub node: String,
    /// Why connections can be missing.
    pub reason: String,
}

impl ImpactStatus {
    /// Whether the response has all connections and verdicts.
    pub fn is_complete(&self) -> bool {
        self.connections.unknown.is_empty() && self.rules.incomplete.is_empty()
    }
}
