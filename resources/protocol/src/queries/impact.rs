//! An Impact says what a change would do. A Sever ends the open connections that the rules deny.

use std::net::IpAddr;

use appliance_analysis::policy_tests::CaseReport;
use appliance_analysis::traffic::StoppedWorking;
use appliance_resources::command::CommandWarning;
use appliance_resources::{TrialDeletion, TrialSpec};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::login_check::LoginCheck;
use super::plan::Plan;
use super::traffic::TrafficStatus;
use super::{QueryKind, query};
use crate::flags::{Flag, flags, is_true};
use crate::path::with_query;
use crate::request::Returning;

query!("Impact", "impacts", ImpactRequest => ImpactStatus, ImpactFlags);

/// The spec of an Impact.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ImpactRequest {
    /// Objects that are created, or that replace the stored ones.
    pub objects: Vec<Value>,
    /// Objects that are deleted.
    pub delete: Vec<TrialDeletion>,
    /// Asks only for the [`LoginCheck`], for which no other node is asked.
    pub ssh_only: bool,
    /// Asks only which flows this trial denies.
    pub trial: Option<String>,
    /// Asks only for the effect that the join of this host has had, as warnings.
    pub joined: Option<String>,
    /// The parameters of the URL.
    #[serde(skip)]
    pub flags: ImpactFlags,
}

flags! {
    /// The optional parts of the response to an Impact.
    pub struct ImpactFlags {
        /// The plan.
        pub plan: WantedPlan,
        /// With `plan`: the commands that keep something open.
        pub advice: bool,
        /// With a trial: what the kernel has really dropped, in place of what the rules would deny.
        pub observed: bool,
        /// With `observed`: the client decides about the trial by the response, which then needs a quorum.
        pub decisive: bool,
        /// In a login check: the warnings that a Command gets with its response.
        pub effects: bool,
        /// In a login check: the field `risk`, which has the result as an enum.
        pub risk: bool,
        /// In a login check: the reasons for a trial that hold for everybody.
        pub trial: bool,
    }
}

/// Which parts the response to an Impact has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WantedPlan {
    /// The request does not say. A change of objects then gets all parts.
    #[default]
    None,
    /// It has the plan beside the other parts.
    Also,
    /// It is a [`PlanStatus`](super::plan::PlanStatus).
    Only,
}

impl Flag for WantedPlan {
    fn parse(text: &str) -> WantedPlan {
        match text {
            "only" => WantedPlan::Only,
            _ if !text.is_empty() && is_true(text) => WantedPlan::Also,
            _ => WantedPlan::None,
        }
    }

    fn text(self) -> Option<&'static str> {
        match self {
            WantedPlan::None => None,
            WantedPlan::Also => Some("true"),
            WantedPlan::Only => Some("only"),
        }
    }
}

impl ImpactRequest {
    /// Asks what the confirmation of a trial would do.
    pub fn of_confirmation(trial: &TrialSpec) -> ImpactRequest {
        let objects = trial.put.iter().cloned().map(Value::Object).collect();

        ImpactRequest { objects, delete: trial.delete.clone(), ..ImpactRequest::default() }
    }

    /// Asks only whether this change can lock the operator out.
    pub fn login_check(self, flags: ImpactFlags) -> Returning<ImpactRequest, LoginCheck> {
        Returning::new(ImpactRequest { ssh_only: true, flags, ..self })
    }

    /// Asks which recent flows an open trial denies.
    pub fn denied_flows(trial: &str) -> Returning<ImpactRequest, TrialImpact> {
        Returning::new(ImpactRequest { trial: Some(trial.to_owned()), ..ImpactRequest::default() })
    }

    /// Asks which flows have stopped working during an open trial.
    pub fn observed_flows(trial: &str, decisive: bool) -> Returning<ImpactRequest, ObservedImpact> {
        let flags = ImpactFlags { observed: true, decisive, ..ImpactFlags::default() };

        Returning::new(ImpactRequest { trial: Some(trial.to_owned()), flags, ..ImpactRequest::default() })
    }

    /// Asks what the labels of a new member have opened or closed.
    pub fn join_warnings(host: &str) -> Returning<ImpactRequest, JoinImpact> {
        Returning::new(ImpactRequest {
            joined: Some(host.to_owned()),
            ssh_only: true,
            ..ImpactRequest::default()
        })
    }
}

/// The status of an Impact.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImpactStatus {
    /// The revision with which the change was compared.
    pub revision: u64,
    /// The open connections that could not be opened again.
    pub connections: Connections,
    /// The flows of the last hour that would be denied.
    pub flows: TrafficStatus,
    /// The cases of PolicyTests that the change breaks.
    pub tests: Vec<CaseReport>,
    /// The reasons to try the change first.
    pub needs_trial: Vec<String>,
    /// What the change opens and closes.
    pub plan: Plan,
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
    /// `None` if the trial is not open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_working: Option<StoppedWorking>,
}

/// The status of an Impact with `joined`.
#[derive(Default, Serialize, Deserialize)]
pub struct JoinImpact {
    /// What the labels of the new host open or close.
    pub warnings: Vec<CommandWarning>,
}

/// The spec of a Sever. It changes no rule, so it counts as a query.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SeverRequest {
    /// Only find the connections. The node reads this parameter with Kubernetes' other options of a write.
    #[serde(skip)]
    pub dry_run: bool,
}

impl QueryKind for SeverRequest {
    const KIND: &str = "Sever";
    const PLURAL: &str = "severs";
    const PATH: &str = "/apis/appliance/v1/severs";
    type Status = SeverStatus;

    fn path(&self) -> String {
        with_query(Self::PATH, &[("dryRun", self.dry_run.then_some("All"))])
    }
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
    /// Whether they can be SSH sessions of the operator. Such connections are never ended.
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
