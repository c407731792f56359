//! NodeReport: the policy that a node enforces. Only the node writes it. This kind is not from Calico.
//!
//! It has the enforced revision, the state of each endpoint with its policies in order, the objects that cannot be
//! enforced, and the repaired changes of other programs.

use serde::{Deserialize, Serialize};

use super::{
    Definition,
    definition::{APPLIANCE, Cell, KindInfo, NAME, always, wide},
    kind,
};
use crate::host::state::{Gap, GapKind, HostState, with_advice_to_resume};
use crate::schema::shared_list::SharedList;
use crate::schema::{FieldType, Missing, Shape, object, string_enum};
use crate::{Labels, Message};

kind! {
    /// What a host enforces now. It has the name of the host, which alone writes it.
    NodeReport {
        /// The enforced revision, the endpoints, and the problems of the host.
        status: NodeReportStatus,
    }
}

impl Definition for NodeReport {
    // Only nodes write reports, and decoding has checked their fields.
    const INFO: KindInfo = KindInfo {
        name: "NodeReport",
        plural: "nodereports",
        group: &APPLIANCE,
        kubectl_columns: &[
            always("State", Cell::Value("/status/state")),
            always("Revision", Cell::Value("/status/revision")),
            always("Endpoints", Cell::Count("/status/endpoints")),
            always("Reported", Cell::Since("/status/reported")),
            always("Disconnected", Cell::Since("/status/disconnected")),
        ],
        ctl_columns: &[
            NAME,
            always("STATE", Cell::Value("/status/state")),
            always("REVISION", Cell::Value("/status/revision")),
            always("REPORTED", Cell::Since("/status/reported")),
            always("DISCONNECTED", Cell::Since("/status/disconnected")),
            wide("ENDPOINTS", Cell::Count("/status/endpoints")),
            wide("REFUSALS", Cell::Count("/status/refusals")),
            wide("REPAIRS", Cell::Value("/status/drift/repairs")),
            wide("MESSAGE", Cell::Value("/status/message")),
        ],
        ..KindInfo::DEFAULT
    };
}

object! {
    /// The enforced revision, the endpoints, and the problems of a host.
    pub struct NodeReportStatus {
        /// The revision of the data that the host enforces.
        "revision" => revision: u64,
        /// The state of the enforcement: Enforcing, WaitingForSync (the last rules stay in force until the host has received all
        /// data), Failed (the kernel refused the last change), Disabled or Disarmed.
        "state" => state: EnforcementState,
        /// How well the host is protected now.
        "hostState" => host_state: Option<HostState>,
        /// When the leader received this report. A host reports only changes.
        "reported" => reported: Option<String>,
        /// When the host lost its connection to the cluster. It keeps enforcing its policy.
        "disconnected" => disconnected: Option<String>,
        /// A message about the state.
        "message" => message: String,
        /// Problems that need an operator. The status of the cluster shows them on every host.
        "alarms" => alarms: Vec<String>,
        /// The same texts, with their commands as separate parts.
        "alarmParts" => alarm_parts: Vec<Message>,
        /// The ids of the members for which this node has recently seen two machines. The option --wait does not succeed for them.
        "contestedMembers" => contested_members: Vec<String>,
        /// The endpoints of the host.
        "endpoints" => endpoints: Vec<EndpointReport>,
        /// On a host with endpoints: the interfaces that have an address and no endpoint. They accept all traffic.
        "uncovered" => uncovered: Vec<UncoveredInterface>,
        /// The interfaces that a Deny rule or a failsafe port no longer matches, because they have another name.
        "renamed" => renamed: Vec<Gap>,
        /// The rate limits that have recently had no room for a further source.
        "fullLimits" => full_limits: Vec<Gap>,
        /// Why rules by name do not follow DNS.
        "dnsProblems" => dns_problems: Vec<Gap>,
        /// Why the node cannot change iptables for rules with --past-docker.
        "dockerProblems" => docker_problems: Vec<Gap>,
        /// Why the node cannot save its rules for the next boot.
        "saveProblems" => save_problems: Vec<Gap>,
        /// The rules that need a module which the kernel lacks. All other rules are in force.
        "missingModules" => missing_modules: Vec<MissingModule>,
        /// The rules and blocks that root has added with --local.
        "localRules" => local_rules: Vec<Gap>,
        /// The objects that the host cannot enforce.
        "refusals" => refusals: Vec<Refusal>,
        /// Changes of other programs in the rules of the host, which it has repaired.
        "drift" => drift: DriftReport,
        /// What staged policies would have denied since the start of the node.
        "staged" => staged: Vec<StagedReport>,
        /// The settings of the enforcer, and where each comes from.
        "settings" => settings: Vec<SettingReport>,
        /// The last trial on the host. It stays here until the next trial begins.
        "trial" => trial: Option<Box<TrialReport>>,
        /// Present while the host keeps its last rules, because the cluster lacks changes that it has enforced, and would open it or close SSH.
        "lostChanges" => lost_changes: Option<Box<LostChanges>>,
        /// Present while the host follows a cluster that has lost changes, and denies connections that its earlier rules allowed.
        "lostRules" => lost_rules: Option<Box<LostRules>>,
    }

    /// What a host has lost with the changes of its cluster. It is reported until the rules are back, or until the command cluster resume.
    #[derive(Eq)]
    pub struct LostRules {
        /// The time of the last change that the host had enforced, in milliseconds since 1970.
        "lastChange" => last_change: u64,
        /// What the earlier rules allowed.
        "allowed" => allowed: String,
        /// The first of the rules that the cluster lacks.
        "rules" => rules: String,
    }

    /// What a host reports while it keeps its last rules, for example after a restore or a join.
    #[derive(Eq)]
    pub struct LostChanges {
        /// The time of the last change that the host has enforced, in milliseconds since 1970.
        "lastChange" => last_change: u64,
        /// The protection of the host, which the command cluster resume writes again if the cluster lacks it.
        "protection" => protection: Option<KeptProtection>,
        /// What the rules of the cluster would open on the host.
        "opens" => opens: String,
        /// Whether the host keeps its rules only because those of the cluster would close SSH for some clients.
        "closesSsh" => closes_ssh: bool,
    }

    /// How a host is protected.
    #[derive(Eq)]
    pub struct KeptProtection {
        /// The name of its HostEndpoint.
        "endpoint" => endpoint: String,
        /// The labels of that endpoint.
        "labels" => labels: Labels,
        /// The ports of its SSH server.
        "sshPorts" => ssh_ports: Vec<u16>,
        /// The networks of the option --ssh-from of protect.
        "sshFrom" => ssh_from: Vec<String>,
        /// The interfaces of the option --ssh-on of protect.
        "sshOn" => ssh_on: Vec<String>,
        /// The bridges of the option --guests of protect.
        "guests" => guests: Vec<String>,
    }

    /// A change of policy that the host enforces, or has enforced, for a limited time.
    #[derive(Eq)]
    pub struct TrialReport {
        /// The name of the trial.
        "name" => name: String,
        /// The state of the trial: InForce, Returned (the time ended without a decision, and the stored policy is in force again),
        /// Refused (the host cannot try the change), Confirmed or Ended.
        "state" => state: TrialState,
        /// The revision that created the trial, while it is in force.
        "revision" => revision: Option<u64>,
        /// Why the host cannot try the change. With InForce: an endpoint that the host cannot enforce because of the change.
        "reason" => reason: String,
        /// The TCP connections of the host that were opened during an unconfirmed trial, and were still open at its end. They continue.
        "connections" => connections: Option<u64>,
    }

    /// What a staged policy would have denied.
    #[derive(Eq)]
    pub struct StagedReport {
        /// The kind of the policy.
        "kind" => kind: String,
        /// The name of the policy.
        "name" => name: String,
        /// The namespace of the policy.
        "namespace" => namespace: Option<String>,
        /// The number of packets that begin a connection.
        "packets" => packets: u64,
    }

    /// A setting of the enforcer.
    #[derive(Eq)]
    pub struct SettingReport {
        /// The name of the field in FelixConfiguration.
        "name" => name: String,
        /// The effective value.
        "value" => value: String,
        /// The FelixConfiguration that has the value; empty if it is the default value.
        "source" => source: String,
    }

    /// An endpoint, and the policies that apply to it.
    pub struct EndpointReport {
        /// The kind of the endpoint: HostEndpoint or WorkloadEndpoint.
        "kind" => kind: String,
        /// The name of the endpoint.
        "name" => name: String,
        /// The namespace of a workload endpoint.
        "namespace" => namespace: Option<String>,
        /// The interfaces of the endpoint.
        "interfaces" => interfaces: Vec<String>,
        /// The state of the endpoint: up, down (an interface is down), or error (it has no interface, or cannot be enforced).
        "state" => state: EndpointState,
        /// The reason if the state is not up.
        "reason" => reason: String,
        /// The policies for packets to the endpoint in their order, as TIER/POLICY.
        "ingressPolicies" => ingress_policies: SharedList,
        /// The policies for packets from the endpoint in their order, as TIER/POLICY.
        "egressPolicies" => egress_policies: SharedList,
        /// The number of policies, if both lists are left out because the report has too many.
        "unlistedPolicies" => unlisted_policies: Option<u64>,
        /// The profiles of the endpoint in their order.
        "profiles" => profiles: Vec<String>,
    }

    /// An interface without an endpoint.
    #[derive(Eq)]
    pub struct UncoveredInterface {
        /// The name of the interface.
        "name" => name: String,
        /// Its addresses, except link-local ones.
        "addresses" => addresses: Vec<String>,
    }

    /// An object with a rule that needs a module which the kernel lacks.
    #[derive(Eq)]
    pub struct MissingModule {
        /// The kind of the object.
        "kind" => kind: String,
        /// The name of the object.
        "name" => name: String,
        /// The name of the module.
        "module" => module: String,
        /// A description for the operator, with what happens to the packets of the rule.
        "message" => message: String,
    }

    /// An object that the host cannot enforce.
    #[derive(Eq)]
    pub struct Refusal {
        /// The kind of the object.
        "kind" => kind: String,
        /// The name of the object.
        "name" => name: String,
        /// The reason.
        "reason" => reason: String,
    }

    /// Changes of other programs in the rules of the host, which it has repaired.
    #[derive(Eq)]
    pub struct DriftReport {
        /// The number of repairs since the start of the node.
        "repairs" => repairs: u64,
        /// The time of the last repair.
        "lastRepair" => last_repair: Option<String>,
        /// The last change, and the program that made it if it is known.
        "lastChange" => last_change: String,
    }
}

impl MissingModule {
    /// The missing module as a gap in the state of the host.
    pub fn gap(&self) -> Gap {
        Gap::new(GapKind::MissingModule, &self.name, &self.message)
    }

    /// The missing module as the reason why its object is not enforced.
    pub fn refusal(&self) -> Refusal {
        Refusal { kind: self.kind.clone(), name: self.name.clone(), reason: self.message.clone() }
    }
}

impl LostChanges {
    /// The message for the host that keeps its last rules.
    pub fn message(&self) -> Message {
        let effect = if self.closes_ssh {
            Message::from("close SSH for some clients. ")
        } else {
            Message::from(format!("allow: {}. ", self.opens))
        };

        let problem = Message::from("the host")
            .then(" keeps its last rules and ignores changes, because the rules of the cluster would ")
            .then(effect)
            .then("That can happen after a restore or a join");
        with_advice_to_resume(problem)
    }
}

string_enum! {
    /// The state of the enforcement.
    #[derive(Default)]
    pub enum EnforcementState {
        /// The node has not received all objects yet. The last ruleset remains in force.
        #[default]
        WaitingForSync,
        /// The reported revision is enforced.
        Enforcing,
        /// The kernel refused the last change. The ruleset before it remains in force.
        Failed,
        /// The node was started without enforcement.
        Disabled,
        /// An operator has opened the host for a limited time with `appliance disarm`.
        Disarmed,
    } or Default

    /// The state of a trial on one host.
    #[derive(Default)]
    pub enum TrialState {
        /// The host enforces the change.
        InForce,
        /// The time ended without a decision. The host enforces the stored policy.
        Returned,
        /// The kernel refused the change, or a setting in it cannot be tried. The host enforces the stored policy.
        Refused,
        /// The change is in the stored policy now.
        Confirmed,
        /// The trial was ended early. The host enforces the stored policy.
        #[default]
        Ended,
    } or Error
}

/// The state of an endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EndpointState {
    /// The endpoint has interfaces, and all of them are up.
    Up,
    /// An interface of the endpoint is down.
    Down,
    /// The endpoint has no interface, or cannot be enforced.
    #[default]
    Error,
}

impl FieldType for EndpointState {
    const SHAPE: Shape = Shape::Enum(&["up", "down", "error"]);
    const MISSING: Missing = Missing::Error;
}
