//! The endpoints of a host with their rules, and its failsafe ports.

use std::collections::BTreeMap;

use appliance_planner::as_command;
use appliance_resources::nat::{Nat, PortForward, admission};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::origin::Reference;
use appliance_resources::protection::{COMMENT, comment_text};
use appliance_resources::rule_text::RuleText;
use appliance_resources::{
    Action, AnyResource, EntityRule, HostEndpoint, Labels, PolicyType, ResourceKey, Rule,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::ineffective::{Cause, IneffectiveRules};
use crate::access::Translation;
use crate::evaluator::OpenPorts;
use crate::tracer::PreparedPolicy;
use crate::words;

/// Each rule has a copy of its command, which can name 10,000 clients. After so many bytes, further policies have only their names.
const COMMANDS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// One HostEndpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointExposure {
    /// Its name.
    pub name: String,
    /// Its `interfaceName`.
    pub interface: String,
    /// Its labels.
    pub labels: Labels,
    /// The rules that allow or deny incoming connections, in their order.
    pub rules: Vec<RuleExposure>,
    /// The same for outgoing connections.
    pub outgoing: Vec<RuleExposure>,
}

/// One rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleExposure {
    /// Its policy or profile.
    pub policy: Reference,
    /// Its position in `ingress` or `egress`. The first one is 1.
    pub number: usize,
    /// The rule as it is stored.
    pub rule: Rule,
    /// The same as one line of text.
    pub text: String,
    /// Whether it has no effect, because earlier rules decide about all of its connections.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_hidden: bool,
    /// Whether it denies, but has no effect, because its connections pass before any rule.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bypassed: bool,
    /// The interfaces that it names, and at which no packet of the host arrives now.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub absent_interfaces: Vec<String>,
    /// The comment of the rule, or else of its policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// The command that has written its policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The same without its comment, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The last change of its policy, if the request asks for it and the policy is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<LastChange>,
    /// Its matches on this host, if the request asks for them and the host has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<RuleUsage>,
    /// Those of its connections that another program drops.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub drops: Vec<RuleDrop>,
    /// The target, if the rule admits the clients of a port forward.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwards_to: Option<Translation>,
}

/// The remark beside a rule whose connections another program drops.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleDrop {
    /// The protocol number and the port. `None` if the remark is about the whole rule.
    pub service: Option<(u8, u16)>,
    /// For example `Docker drops it over IPv4`.
    pub text: String,
}

/// Who has last written an object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastChange {
    /// The revision.
    pub revision: u64,
    /// Its time, as in RFC 3339.
    pub time: String,
    /// The user.
    pub author: String,
    /// The login behind that user.
    pub person: String,
    /// The reason that the author gave.
    pub reason: String,
}

/// When a rule has last matched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleUsage {
    /// `None` if it has never matched.
    pub last_seconds_ago: Option<u32>,
    /// For how long the host has watched it.
    pub watched_seconds: u32,
}

/// A failsafe port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailsafePort {
    /// The protocol number.
    pub protocol: u8,
    /// The port.
    pub port: u16,
    /// The network of the clients. `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub net: Option<String>,
    /// The pattern of the arriving interface. `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// Whether the host has no such interface now.
    #[serde(rename = "isAbsent", skip_serializing_if = "std::ops::Not::not")]
    pub is_absent: bool,
    /// The policy that opens it for all clients in spite of `net` and `interface`.
    #[serde(rename = "openedBy", skip_serializing_if = "Option::is_none")]
    pub opened_by: Option<String>,
    /// Those of its connections that another program drops.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub drops: Vec<RuleDrop>,
}

/// Describes the endpoints and the failsafe ports of one host.
pub(super) struct Listing<'a> {
    pub(super) policy: &'a PreparedPolicy,
    /// `None` if the host has not described its network.
    pub(super) network: Option<&'a HostNetwork>,
    pub(super) endpoints: &'a [OpenPorts<'a>],
}

impl EndpointExposure {
    /// Whether it only records what it would deny.
    pub fn is_observed(&self) -> bool {
        let mut stored = HostEndpoint::default();
        stored.metadata.labels.clone_from(&self.labels);
        stored.is_observed()
    }
}

impl RuleExposure {
    /// What a view calls the rule.
    pub fn name(&self) -> String {
        words::rule(&self.policy, self.title.as_deref().or(self.command.as_deref()))
    }
}

impl<'a> Listing<'a> {
    /// The endpoints without their rules.
    pub(super) fn without_rules(&self) -> Vec<EndpointExposure> {
        self.endpoints.iter().filter_map(|open| self.endpoint(open)).collect()
    }

    pub(super) fn with_rules(&self, ineffective: &IneffectiveRules<'a>) -> Vec<EndpointExposure> {
        let mut endpoints = Vec::new();
        for open in self.endpoints {
            let Some(mut endpoint) = self.endpoint(open) else { continue };

            endpoint.rules = self.rules(open, PolicyType::Ingress, ineffective);
            endpoint.outgoing = self.rules(open, PolicyType::Egress, ineffective);
            endpoints.push(endpoint);
        }
        endpoints
    }

    pub(super) fn failsafe(
        &self,
        (protocol, port, net, interface): (u8, u16, Option<IpNet>, Option<String>),
    ) -> FailsafePort {
        let is_restricted = net.is_some() || interface.is_some();
        let opening = if is_restricted { self.opening_for_all(protocol, port) } else { None };
        let is_absent = interface.as_ref().is_some_and(|pattern| self.is_absent(pattern));

        FailsafePort {
            protocol,
            port,
            net: net.map(|net| net.to_string()),
            interface,
            is_absent,
            opened_by: opening.map(|policy| policy.name.clone()),
            drops: Vec::new(),
        }
    }

    fn endpoint(&self, open: &OpenPorts<'_>) -> Option<EndpointExposure> {
        let AnyResource::HostEndpoint(stored) = self.policy.objects().get(open.key())? else { return None };

        Some(EndpointExposure {
            name: stored.metadata.name.clone(),
            interface: stored.spec.interface_name.clone(),
            labels: stored.metadata.labels.clone(),
            ..EndpointExposure::default()
        })
    }

    fn rules(
        &self,
        open: &OpenPorts<'a>,
        direction: PolicyType,
        ineffective: &IneffectiveRules<'a>,
    ) -> Vec<RuleExposure> {
        // A command with thousands of clients has many rules, and takes long to read.
        let mut commands = BTreeMap::new();
        let mut bytes = 0;

        let mut rules = Vec::new();
        for (policy, index) in open.rules(direction) {
            let cause = ineffective.cause(open.key(), (policy, direction, index));
            let (command, title) = commands.entry(policy).or_insert_with(|| {
                if bytes <= COMMANDS_BYTES_MAX { self.command_and_title(policy) } else { (None, None) }
            });
            bytes += command.as_ref().map_or(0, String::len);

            rules.push(RuleExposure {
                command: command.clone(),
                title: title.clone(),
                forwards_to: self.target_of(policy),
                ..self.rule(policy, direction, index, cause)
            });
        }
        rules
    }

    /// The command of a policy, and the same without its comment. The latter is `None` for a policy without a comment.
    fn command_and_title(&self, policy: &ResourceKey) -> (Option<String>, Option<String>) {
        let Some(object) = self.policy.objects().get(policy) else { return (None, None) };
        let has_comment = object.meta().annotations.contains_key(COMMENT);
        let title = self.policy.objects().title(policy).map(str::to_owned);

        if has_comment { (as_command::of_policy(object), title) } else { (title, None) }
    }

    /// Whether a forward gives a whole address of the host to another machine. No port stays open at such an address without a rule.
    /// The search for ineffective rules does not see that, because it ignores NAT.
    fn has_whole_address(&self) -> bool {
        let all = self.network.iter().flat_map(|network| &network.own_nat);

        all.filter_map(Nat::forward).any(PortForward::is_whole_address)
    }

    /// `None` unless the policy is derived from a port forward.
    fn target_of(&self, policy: &ResourceKey) -> Option<Translation> {
        let objects = self.policy.objects();
        let AnyResource::NatPolicy(stored) = objects.get(&admission::source(objects.get(policy)?)?)? else {
            return None;
        };

        let nat = Nat::of(stored)?;
        let forward = nat.forward()?;
        Some(Translation {
            address: forward.address.filter(|to| self.network.is_none_or(|network| !network.is_own(*to))),
            port: forward.port,
            masquerades: forward.masquerades,
            other_targets: 0,
        })
    }

    fn rule(
        &self,
        policy: &ResourceKey,
        direction: PolicyType,
        index: usize,
        cause: Option<Cause>,
    ) -> RuleExposure {
        // Only the profile that allows everything can be missing.
        let object = self.policy.objects().get(policy);
        let stored = object.and_then(|object| object.rules_for(direction).get(index));
        let rule = stored.cloned().unwrap_or_else(|| Rule::new(Action::Allow));

        let patterns = rule.source.interfaces.iter().chain(&rule.destination.interfaces);
        let absent_interfaces = patterns.filter(|pattern| self.is_absent(pattern)).cloned().collect();

        let comment_of_rule = rule.metadata.as_ref().and_then(|metadata| metadata.annotations.get(COMMENT));
        let comment_of_policy = object.and_then(|object| object.meta().annotations.get(COMMENT));
        let comment = comment_of_rule.or(comment_of_policy).map(|text| comment_text(text));

        RuleExposure {
            policy: policy.into(),
            number: index + 1,
            text: RuleText::of(&rule).to_string(),
            rule,
            // NAT still translates a connection that another rule allows first.
            is_hidden: cause == Some(Cause::Hidden) && self.policy.nat_source(policy).is_none(),
            is_bypassed: cause == Some(Cause::Bypassed)
                && (direction == PolicyType::Egress || !self.has_whole_address()),
            absent_interfaces,
            comment,
            ..RuleExposure::default()
        }
    }

    /// A policy that admits clients to a port, and names none of them.
    fn opening_for_all(&self, protocol: u8, port: u16) -> Option<&ResourceKey> {
        let admits_all = |(policy, index): (&ResourceKey, usize)| {
            let object = self.policy.objects().get(policy);
            let rule = object.and_then(|object| object.rules_for(PolicyType::Ingress).get(index));
            rule.is_none_or(|rule| {
                rule.source == EntityRule::default() && rule.destination.interfaces.is_empty()
            })
        };

        let (policy, _) =
            self.endpoints.iter().find_map(|open| open.admitting(protocol, port, admits_all))?;
        Some(policy)
    }

    fn is_absent(&self, pattern: &str) -> bool {
        self.network.is_some_and(|network| network.why_no_packets(pattern).is_some())
    }
}
