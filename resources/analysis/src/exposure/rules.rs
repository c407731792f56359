//! The endpoints of a host with their rules, and its failsafe ports.

use appliance_planner::as_command;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::origin::Reference;
use appliance_resources::protection::{COMMENT, comment_text};
use appliance_resources::rule_text::RuleText;
use appliance_resources::{Action, AnyResource, EntityRule, Labels, PolicyType, Port, ResourceKey, Rule};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::evaluator::OpenPorts;
use crate::tracer::Tracer;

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
    /// Whether it allows ports whose connections never reach it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_hidden: bool,
    /// The interfaces that it names, and at which no packet of the host arrives now.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub absent_interfaces: Vec<String>,
    /// The comment of the rule, or else of its policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// The command that has written its policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The last change of its policy, if the request asks for it and the policy is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<LastChange>,
    /// Its matches on this host, if the request asks for them and the host has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<RuleUsage>,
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
}

pub(super) fn failsafe(
    tracer: &Tracer,
    network: Option<&HostNetwork>,
    endpoints: &[OpenPorts<'_>],
    (protocol, port, net, interface): (u8, u16, Option<IpNet>, Option<String>),
) -> FailsafePort {
    let admits_all = |(policy, index): &(&ResourceKey, usize)| {
        let rule = tracer.objects().get(policy).and_then(|policy| policy.rules().nth(*index));
        rule.is_none_or(|rule| rule.source == EntityRule::default() && rule.destination.interfaces.is_empty())
    };
    let mut opened_by = None;
    if net.is_some() || interface.is_some() {
        let mut allowing = endpoints.iter().flat_map(|open| open.allowing(protocol, port));
        opened_by = allowing.find(admits_all).map(|(policy, _)| policy.name.clone());
    }
    let is_absent = interface.as_ref().is_some_and(|pattern| is_absent(network, pattern));
    FailsafePort { protocol, port, net: net.map(|net| net.to_string()), interface, is_absent, opened_by }
}

fn is_absent(network: Option<&HostNetwork>, pattern: &str) -> bool {
    network.is_some_and(|network| network.why_no_packets(pattern).is_some())
}

pub(super) fn endpoint(
    tracer: &Tracer,
    network: Option<&HostNetwork>,
    open: &OpenPorts<'_>,
    lists_rules: bool,
) -> Option<EndpointExposure> {
    let AnyResource::HostEndpoint(stored) = tracer.objects().get(open.key())? else { return None };
    let describe = |direction, (policy, index): (_, usize)| {
        // Only the profile that allows everything can be missing.
        let stored = tracer.objects().get(policy).and_then(|policy| policy.rules_for(direction).get(index));
        let rule = stored.cloned().unwrap_or_else(|| Rule::new(Action::Allow));
        let is_reached = |port: &Port| match (port, rule.protocol) {
            (Port::Range { min, max }, Some(protocol)) if min == max => {
                open.allowing(protocol.number(), *min).contains(&(policy, index))
            }
            _ => true,
        };
        let ports = &rule.destination.ports;
        let is_hidden = direction == PolicyType::Ingress
            && rule.action == Action::Allow
            && rule.destination.interfaces.is_empty()
            && !ports.is_empty()
            && !ports.iter().any(is_reached);
        let patterns = rule.source.interfaces.iter().chain(&rule.destination.interfaces);
        let absent_interfaces = patterns.filter(|pattern| is_absent(network, pattern)).cloned().collect();
        let of_rule = rule.metadata.as_ref().and_then(|metadata| metadata.annotations.get(COMMENT));
        let comment = of_rule
            .or_else(|| tracer.objects().get(policy)?.meta().annotations.get(COMMENT))
            .map(|text| comment_text(text));
        let command = tracer.objects().get(policy).and_then(as_command::of_policy);
        RuleExposure {
            policy: policy.into(),
            number: index + 1,
            text: RuleText::of(&rule).to_string(),
            rule,
            is_hidden,
            absent_interfaces,
            comment,
            command,
            change: None,
            usage: None,
        }
    };
    let rules = |direction| {
        let listed = open.rules(direction).take_while(|_| lists_rules);
        listed.map(|rule| describe(direction, rule)).collect()
    };
    Some(EndpointExposure {
        name: stored.metadata.name.clone(),
        interface: stored.spec.interface_name.clone(),
        labels: stored.metadata.labels.clone(),
        rules: rules(PolicyType::Ingress),
        outgoing: rules(PolicyType::Egress),
    })
}
