//! The answer of a trace, in the form that the API and the command line show.
//!
//! An [`Answer`] has one [`Half`] for each endpoint on the way. The name comes from the usual two: the egress of the client, and the ingress
//! of the server. A half lists the [`Step`]s that the endpoint has taken, such as the failsafe ports and each policy.
//!
//! `V` is the type of a verdict, `D` that of a direction, `S` that of a step, and `A` that of an action. A client uses types that
//! also accept the values of a newer node.

use appliance_resources::kinds::cluster_access::CLUSTER_ACCESS;
use appliance_resources::packet::Packet;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::origin::{Change, Origin, Reference};
use appliance_resources::packet::stage::Failsafes;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, Message, PolicyType, ResourceKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::evaluator::{self, Condition, Reason, RuleResult, StageTrace};
use crate::remedy::Remedy;

/// Whether a connection is allowed, and why.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Answer<V: Default = Verdict, D: Default = PolicyType, S: Default = Step> {
    /// `None` if the ways that the packet can take have different verdicts. Then `choices` lists them. It is also `None`,
    /// without choices, if no host is known to be on the way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<V>,
    /// Whether the packet meets a NAT rule whose effect is not known; the `verdict` then assumes that the rule does not apply. It is also set
    /// if a denied packet may cross a bridge with a tag, and then there is no verdict.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_uncertain: bool,
    /// The endpoints on the way of the packet, in its order. One that denies is enough to deny the connection.
    pub halves: Vec<Half<V, D, S>>,
    /// What the operator should know about the answer.
    pub notes: Vec<String>,
    /// What the question can say more precisely, with the verdict for each choice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<Choice<V>>,
    /// The `notes` for people. The API has them only if the question asks for each rule, apart from each [`NoteKind::Obstacle`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<Remark>,
}

/// A note in the words for people.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Remark {
    /// What the note is about.
    pub kind: NoteKind,
    /// The note.
    pub text: String,
}

/// The notes that a client shows in a way of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoteKind {
    /// No endpoint applies to the connection.
    Unprotected,
    /// The hosts enforce a trial that the answer leaves out.
    TrialLeftOut,
    /// A host on the way does not forward the packet.
    NotForwarded,
    /// The answer says nothing about other firewalls.
    OnlyOwnRules,
    /// Our rules allow the connection, but another program drops it.
    ForeignDrop,
    /// Our rules allow the connection, but a host has just told of a ban, of a rate limit, or that no program accepts it.
    Obstacle,
    /// Something besides the verdict that the operator must mend, such as a missing address.
    FurtherObstacle,
    /// The client is a host whose labels would admit it if it were protected.
    UnprotectedClient,
    /// A NAT rule with an unknown effect makes the answer uncertain.
    UnknownNat,
    /// The packet may cross a bridge with a tag, which hides it from the rules. That makes the answer uncertain.
    UnknownTag,
    /// Any other note.
    #[serde(other)]
    Other,
}

impl NoteKind {
    /// Whether a script gets such a remark as a warning.
    pub fn is_obstacle(self) -> bool {
        matches!(self, NoteKind::Obstacle | NoteKind::FurtherObstacle)
    }
}

/// What one endpoint does with the packet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Half<V = Verdict, D = PolicyType, S = Step> {
    /// The host.
    pub node: String,
    /// The endpoint. `None` if an interface of workloads has no valid one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Reference>,
    /// The interface. `*` stands for one without an endpoint of its own.
    pub interface: String,
    /// Whether the ingress or the egress rules apply.
    pub direction: D,
    /// Whether this is the answer of the server. It is shown only if it is denied.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reply: bool,
    /// What the endpoint does with the packet.
    pub verdict: V,
    /// What was considered, in this order.
    pub steps: Vec<S>,
    /// The cause of the verdict, if the question asks for each rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_by: Option<DecidedBy>,
    /// The cause of the verdict in the words for people, if the question asks for each rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Beside `why`: the first of the commands that admit a denied packet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The `remedy` as data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<Remedy>,
    /// The packet, as this host sees it.
    #[serde(skip)]
    pub packet: Option<Packet>,
}

/// What has decided at one endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum DecidedBy {
    /// A matching rule, or a check.
    Step {
        /// Its position in the steps, from 0.
        index: usize,
    },
    /// No rule decides, and the host forwards such packets.
    OpenForwarding,
    /// No rule decides, and the packet needs none at this place. A cause of a later version has this value too.
    #[serde(other)]
    NoDenial,
}

/// A policy, or something else that can decide.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Step<A = Action> {
    /// The place on the path of the packet.
    pub stage: String,
    /// The tier of the policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tier: Option<String>,
    /// The policy or profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<Reference>,
    /// What was considered instead of a policy, for example `failsafe`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// The rule that matched, or without an `action` one that did not. The first one is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<usize>,
    /// What happened to the packet. `None` if nothing matched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<A>,
    /// The options of a matching rule, or else the reason.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The rule itself, if the question asks for each rule.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub content: Option<Box<appliance_resources::Rule>>,
    /// The `content` as one line of text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The command that has written the policy, if the request asks for the content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The `command` without its comment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The first condition of the rule that is not true, if the question asks for each rule.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "if_known")]
    pub mismatch: Option<Condition>,
    /// The last change of the rule or the object, if the caller knows it.
    #[serde(flatten)]
    pub change: Option<Change>,
    /// What has changed then.
    #[serde(skip)]
    pub origin: Option<Origin>,
}

/// A more precise question, and its verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Choice<V = Verdict> {
    /// The client, as `from` of a question.
    pub from: String,
    /// The server, as `to` of a question.
    pub to: String,
    /// The host between them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// Where the packet arrives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// Where the packet leaves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub out_interface: Option<String>,
    /// The new destination, if NAT chooses among several by chance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dnat: Option<String>,
    /// The verdict for this choice.
    pub verdict: V,
}

/// The conditions that a message names. The others are omitted.
const CONDITIONS_MAX: usize = 4;

impl Answer {
    /// Adds a note, both for programs and for people.
    pub fn note(&mut self, kind: NoteKind, note: impl Into<Message>) {
        let note = note.into();
        self.notes.push(note.to_string());
        self.remarks.push(Remark { kind, text: note.to_string() });
    }

    /// Adds notes that clients only display.
    pub fn add_notes(&mut self, notes: impl IntoIterator<Item = impl Into<Message>>) {
        notes.into_iter().for_each(|note| self.note(NoteKind::Other, note));
    }
}

impl<V, D, S> Half<V, D, S> {
    /// The step that `decided_by` names.
    pub fn deciding_step(&self) -> Option<&S> {
        let DecidedBy::Step { index } = self.decided_by? else { return None };
        self.steps.get(index)
    }
}

/// Reads a value that only a newer version understands as `None`.
fn if_known<'de, D: Deserializer<'de>, T: DeserializeOwned>(input: D) -> Result<Option<T>, D::Error> {
    Ok(T::deserialize(serde_json::Value::deserialize(input)?).ok())
}

/// What was considered in one stage, and what decided.
pub(crate) fn steps(trace: &StageTrace<'_>, each_rule: bool) -> Vec<Step> {
    let info = trace.stage.info();
    let last = step_without_rule(trace);
    let passed_failsafes =
        !trace.steps.is_empty() || last.as_ref().is_some_and(|(after_failsafes, _)| *after_failsafes);
    let mut steps = Vec::new();
    if info.failsafes != Failsafes::None && passed_failsafes && trace.reason != Reason::Failsafe {
        steps.push(Step { check: Some(Check::Failsafe), ..Step::default() });
    }
    for rules in trace.steps.chunk_by(|one, next| (one.tier, one.policy) == (next.tier, next.policy)) {
        steps.extend(policy_steps(rules, info.direction(), each_rule));
    }
    steps.extend(last.map(|(_, step)| step));
    for step in &mut steps {
        step.stage = info.name.to_owned();
    }
    steps
}

/// One step for a policy, and one for each matching rule with the action `Log`. With `each_rule`, one for each rule.
fn policy_steps(rules: &[evaluator::RuleStep<'_>], direction: PolicyType, each_rule: bool) -> Vec<Step> {
    let Some(first) = rules.first() else { return Vec::new() };
    let step = Step {
        tier: first.tier.map(str::to_owned),
        policy: Some(first.policy.into()),
        origin: Some(Origin { key: first.policy.clone(), rule: None }),
        ..Step::default()
    };

    let results = || rules.iter().filter_map(|step| step.rule);
    let matched = |result: RuleResult| Step {
        rule: Some(result.index + 1),
        action: Some(result.action),
        message: result.options.to_string(),
        origin: Some(Origin { key: first.policy.clone(), rule: Some((direction, result.index)) }),
        ..step.clone()
    };

    if each_rule && first.rule.is_some() {
        let any = |result: RuleResult| match result.mismatch {
            Some(condition) => Step {
                rule: Some(result.index + 1),
                message: format!("differs in {condition}"),
                mismatch: Some(condition),
                ..step.clone()
            },
            None => matched(result),
        };
        return results().map(any).collect();
    }

    let mut steps: Vec<Step> = results().filter(|result| result.mismatch.is_none()).map(matched).collect();
    let is_undecided = steps.iter().all(|step| step.action == Some(Action::Log));
    if is_undecided {
        // The last step names the conditions in which the rules differ from the packet.
        let mut conditions: Vec<String> =
            results().filter_map(|result| Some(result.mismatch?.to_string())).collect();
        conditions.dedup();
        if conditions.len() > CONDITIONS_MAX {
            conditions.truncate(CONDITIONS_MAX);
            conditions.push("…".to_owned());
        }
        let message = match conditions.is_empty() {
            true if steps.is_empty() => format!("no {} rules", direction.as_str().to_lowercase()),
            true => String::new(),
            false => format!("differs in {}", conditions.join(", ")),
        };
        steps.push(Step { message, ..step });
    }
    steps
}

/// The last step of a stage in which no rule has decided. The flag says whether the trace shows the failsafe ports before it.
fn step_without_rule(trace: &StageTrace<'_>) -> Option<(bool, Step)> {
    let step = |action, check, message: &str| Step {
        action: Some(action),
        check: Some(check),
        message: message.to_owned(),
        ..Step::default()
    };

    let of_object = |key: ResourceKey, message: &str| Step {
        action: Some(Action::Deny),
        policy: Some((&key).into()),
        message: message.to_owned(),
        origin: Some(Origin { key, rule: None }),
        ..Step::default()
    };

    let (allow, deny) = (Action::Allow, Action::Deny);
    let (after_failsafes, without_failsafes) = (true, false);
    Some(match trace.reason {
        Reason::NoEndpoint | Reason::Undecided | Reason::Rule => return None,
        Reason::Failsafe => {
            (without_failsafes, step(allow, Check::Failsafe, "policy cannot close this port"))
        }
        Reason::ClusterConnection => {
            (without_failsafes, step(allow, Check::Cluster, "policy cannot close the cluster's own ports"))
        }
        Reason::ClusterAccess => {
            let key = ResourceKey::global(appliance_resources::Kind::ClusterAccess, CLUSTER_ACCESS);
            (without_failsafes, of_object(key, "does not name the source"))
        }
        Reason::Blocked(key) => (without_failsafes, of_object(key.clone(), "blocks the source")),
        Reason::SshLimits => {
            (after_failsafes, step(deny, Check::End, "SSH is limited, and no rule names the client"))
        }
        Reason::BridgeService => {
            (without_failsafes, step(allow, Check::ProtectedHost, "guests can use its DNS and DHCP servers"))
        }
        Reason::ContainerAddress => (
            after_failsafes,
            step(deny, Check::ProtectedHost, "containers are reachable only at published ports"),
        ),
        Reason::OwnContainer => {
            (after_failsafes, step(allow, Check::ProtectedHost, "it can connect to its containers"))
        }
        Reason::Resolver => {
            (without_failsafes, step(allow, Check::ProtectedHost, "it can connect to its DNS servers"))
        }
        Reason::ForwardingClosed => (
            after_failsafes,
            step(deny, Check::ProtectedHost, "forwarding is closed, and no rule allows the packet"),
        ),
        Reason::OnlyForNat => {
            (without_failsafes, step(deny, Check::OnlyForNat, "no NAT rule needs the packet"))
        }
        Reason::NotForwarded => (without_failsafes, step(deny, Check::NotForwarded, "forwarding is off")),
        Reason::Bridged => {
            (without_failsafes, step(allow, Check::Bridged, "no rule sees it without br_netfilter"))
        }
        Reason::MulticastMembership => {
            (without_failsafes, step(allow, Check::NeighbourDiscovery, "multicast needs IGMP"))
        }
        Reason::Observed => {
            (without_failsafes, step(allow, Check::Observed, "the host only records what it would deny"))
        }
        Reason::OverLimit => {
            (after_failsafes, step(deny, Check::Limit, "the source has opened too many connections"))
        }
        Reason::NeighbourDiscovery => {
            (without_failsafes, step(allow, Check::NeighbourDiscovery, "IPv6 needs this message"))
        }
        Reason::Established => {
            (without_failsafes, step(allow, Check::ConnectionTracking, "the connection is established"))
        }
        Reason::Invalid => (
            without_failsafes,
            step(deny, Check::ConnectionTracking, "the packet belongs to no known connection"),
        ),
        Reason::UnknownWorkload => {
            (without_failsafes, step(deny, Check::Workload, "no valid WorkloadEndpoint has this interface"))
        }
        Reason::WrongSource => {
            (without_failsafes, step(deny, Check::Workload, "the workload does not have the source address"))
        }
        Reason::Tunnel => {
            (without_failsafes, step(deny, Check::Workload, "workloads may not send tunnel packets"))
        }
        Reason::Unusable(key) => {
            (after_failsafes, of_object(key.clone(), "cannot be enforced, so the endpoint is closed"))
        }
        Reason::TierDefault { tier, .. } => {
            let key = ResourceKey::global(appliance_resources::Kind::Tier, tier);
            let step = step(deny, Check::EndOfTier, "no rule matched");
            let origin = Some(Origin { key, rule: None });
            (after_failsafes, Step { tier: Some(tier.to_owned()), origin, ..step })
        }
        Reason::MissingProfile(name) => (
            after_failsafes,
            of_object(ResourceKey::global(appliance_resources::Kind::Profile, name), "does not exist"),
        ),
        Reason::NothingAllows => {
            (after_failsafes, step(deny, Check::End, "no policy and no profile allows the packet"))
        }
        Reason::EndpointToHostAction => {
            let message = "defaultEndpointToHostAction closes the host to workloads";
            (after_failsafes, step(deny, Check::Host, message))
        }
    })
}
