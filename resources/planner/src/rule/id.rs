//! One rule of `allow` or `deny`: its name, its command and its policy.
//!
//! An Allow is a policy without an order in the tier `default`, so all policies with an order come before it. A Deny is in an
//! earlier tier of its own, which passes all other packets on, so it closes nothing else.

use std::fmt;

use appliance_resources::kinds::policy_spec::DEFAULT_TIER;
use appliance_resources::protection::{COMMAND, PROTECTED, short_hash};
use appliance_resources::{
    Action, AnyResource, EntityRule, Kind, PolicySpec, PolicyType, ResourceKey, Rule, Selector,
};

use super::periods::Periods;
use crate::peers::{Peers, Resolved};
use crate::ports::Ports;
use crate::text::{command_line, slug};

/// The tier of `deny`.
pub const DENY_TIER: &str = "ctl-deny";

/// What identifies a rule. Its options do not, so another command can change them.
#[derive(Clone, Debug)]
pub struct RuleId {
    pub(crate) action: Action,
    pub(crate) direction: PolicyType,
    pub(crate) ports: Ports,
    /// The hosts that enforce it.
    pub(crate) own: Peers,
    /// The other end.
    pub(crate) other: Peers,
}

/// The two ends of a rule in the terms of a policy.
pub(crate) struct Ends {
    pub(crate) own: Resolved,
    pub(crate) other: Resolved,
}

impl RuleId {
    /// The rule of a policy that a command has written. Anybody can write its annotation, so that must lead to this policy's name.
    pub fn of_policy(policy: &AnyResource) -> Option<RuleId> {
        let mut words = policy.meta().annotations.get(COMMAND)?.split(' ').peekable();
        let action = if words.next()? == "allow" { Action::Allow } else { Action::Deny };
        let ports = *Ports::parse(&[words.next()?.to_owned()], "").ok()?.first()?;
        let is_outgoing = words.next_if_eq(&"--out").is_some();
        let mut peers = |flag| {
            let mut values = Vec::new();
            while words.next_if_eq(&flag).is_some() {
                values.push(words.next()?.to_owned());
            }
            Peers::parse(flag, &values).ok()
        };
        let (from, to) = (peers("--from")?, peers("--to")?);
        let id = if is_outgoing {
            RuleId { action, direction: PolicyType::Egress, ports, own: from, other: to }
        } else {
            RuleId { action, direction: PolicyType::Ingress, ports, own: to, other: from }
        };
        (id.key() == policy.key()).then_some(id)
    }

    /// The command with one more flag, for pasting.
    pub fn command_line(&self, flag: &str) -> String {
        command_line(self.arguments().iter().map(String::as_str).chain([flag]))
    }

    /// The canonical command, without the options. Stored names contain its hash, so it must never change.
    pub(crate) fn command(&self) -> String {
        self.arguments().join(" ")
    }

    pub(crate) fn key(&self) -> ResourceKey {
        let command = self.command();
        ResourceKey::global(Kind::GlobalNetworkPolicy, format!("{}-{}", slug(&command), short_hash(&command)))
    }

    /// The content of its policy, with all defaults.
    pub(crate) fn spec(&self, ends: &Ends, periods: &Periods) -> Result<PolicySpec, String> {
        let plain = self.rules(ends);
        if plain.is_empty() {
            return Err("--from and --to have no addresses of the same IP version".to_owned());
        }
        let mut spec = PolicySpec {
            tier: if self.action == Action::Deny { DENY_TIER } else { DEFAULT_TIER }.to_owned(),
            order: periods.order(),
            selector: ends.selector(),
            types: vec![self.direction],
            ..PolicySpec::default()
        };
        let rules = if self.direction == PolicyType::Ingress { &mut spec.ingress } else { &mut spec.egress };
        for options in periods.options() {
            rules.extend(plain.iter().map(|rule| Rule { metadata: options.metadata(), ..rule.clone() }));
        }
        Ok(spec)
    }

    fn rules(&self, ends: &Ends) -> Vec<Rule> {
        // Hosts that are named by their addresses are not known in advance, so all protected ones get the rule.
        let own =
            if ends.own.selectors.is_empty() { ends.own.entities() } else { vec![EntityRule::default()] };
        let mut rules = Vec::new();
        for rule in self.ports.rules(self.action) {
            for own in &own {
                for other in ends.other.entities() {
                    let (source, mut destination) = self.client_and_server(own.clone(), other);
                    destination.ports.clone_from(&rule.destination.ports);
                    rules.push(Rule { source, destination, ..rule.clone() });
                }
            }
        }
        rules.retain(has_one_family);
        rules
    }

    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![self.action.as_str().to_lowercase(), self.ports.to_string()];
        if self.direction == PolicyType::Egress {
            arguments.push("--out".to_owned());
        }
        let (from, to) = self.client_and_server(&self.own, &self.other);
        for (flag, peers) in [("--from", from), ("--to", to)] {
            for value in peers.values() {
                arguments.extend([flag.to_owned(), value]);
            }
        }
        arguments
    }

    fn client_and_server<T>(&self, own: T, other: T) -> (T, T) {
        if self.direction == PolicyType::Ingress { (other, own) } else { (own, other) }
    }
}

/// `443/tcp from anywhere to web1`.
impl fmt::Display for RuleId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = self.client_and_server(&self.own, &self.other);
        let outgoing = if self.direction == PolicyType::Egress { "outgoing " } else { "" };
        let noun = if self.ports == Ports::Any { " port" } else { "" };
        write!(formatter, "{outgoing}{}{noun} from {from} to {to}", self.ports)
    }
}

impl Ends {
    /// The selector of the policy.
    pub(crate) fn selector(&self) -> String {
        if self.own.selectors.is_empty() {
            format!("has({PROTECTED})")
        } else {
            self.own.selectors.join(" || ")
        }
    }

    pub(crate) fn parsed_selector(&self) -> Result<Selector, String> {
        let selector = self.selector();
        selector.parse().map_err(|error| format!("{selector}: {error}"))
    }
}

fn has_one_family(rule: &Rule) -> bool {
    let of_nets =
        [&rule.source, &rule.destination].into_iter().filter_map(|end| Some(end.nets.first()?.contains(':')));
    let of_protocol = rule.protocol.filter(|_| rule.icmp.is_some()).map(|protocol| protocol.is_icmp_v6());
    let are_ipv6: Vec<bool> = of_nets.chain(of_protocol).collect();
    are_ipv6.iter().all(|is_ipv6| *is_ipv6 == are_ipv6[0])
}
