//! Finds the *doubts* of a trace: the NAT rules of other programs that may translate the connection, but whose effect is not known.
//!
//! One cause is a rule that its host cannot read. The other is an *outline*: a host with very many DNAT rules, such as a node of Kubernetes,
//! stores only a summary of them in the cluster. A trace then asks that host for the [`PortRules`] of its port, and puts them in the
//! outline's place.
//!
//! A *route* is one possible way of the packet, with a *hop* for each host on it.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::host::nat::{NatCondition, NatRule};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::stage::Stage;
use appliance_resources::protection::endpoint_key;
use appliance_resources::rule::verdict::Verdict;
use serde::{Deserialize, Serialize};

use super::PreparedPolicy;
use super::question::Question;
use super::route::{Hop, Route};
use crate::evaluator::{Changes, Steps};

/// Upper limit for the values in the rules that one host tells for one port.
const PORT_VALUES_MAX: usize = 100_000;

/// A rule of another program that may translate a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Doubt<'t> {
    pub(crate) node: &'t str,
    pub(crate) table: &'t str,
    pub(crate) kind: DoubtKind,
}

/// Why the effect of a rule is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DoubtKind {
    /// The host cannot read a DNAT rule.
    Destination,
    /// The host can read its DNAT rules, but the cluster stores only their outline.
    Outline,
    /// The host cannot read a rule for the source, and a later host sees that source.
    Source,
}

/// The DNAT rules of other programs that can concern one port of one host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortRules {
    arriving: Vec<NatRule>,
    output: Vec<NatRule>,
}

impl PortRules {
    /// Selects the rules for one port from the complete description of a host.
    pub fn new(network: &HostNetwork, port: u16) -> PortRules {
        let of_port =
            |rules: &[NatRule]| rules.iter().filter(|rule| rule.may_have_port(port)).cloned().collect();

        PortRules { arriving: of_port(&network.nat), output: of_port(&network.output_nat) }
    }

    /// Puts these rules in place of the stored ones, for this port only.
    fn replace(&self, network: &mut HostNetwork, port: u16) {
        let has_port = NatCondition::Ports(vec![(port, port)]);
        let limited = |rule: &NatRule, condition: &NatCondition| {
            let mut rule = rule.clone();
            rule.conditions.push(condition.clone());
            rule
        };

        for (stored, present) in [(&mut network.nat, &self.arriving), (&mut network.output_nat, &self.output)]
        {
            if present.iter().map(NatRule::size).sum::<usize>() <= PORT_VALUES_MAX {
                let others = stored.iter().map(|rule| limited(rule, &has_port.clone().negated()));
                *stored = present.iter().map(|rule| limited(rule, &has_port)).chain(others).collect();
            }
        }
    }
}

impl PreparedPolicy {
    /// The hosts at which the connection meets an outline. Only they know where it goes.
    pub fn hosts_with_outlines(&self, question: &Question) -> BTreeSet<String> {
        let outlines = self.doubts(question).into_iter().filter(|doubt| doubt.kind == DoubtKind::Outline);

        outlines.map(|doubt| doubt.node.to_owned()).collect()
    }

    /// The same cluster with the rules that some hosts have told for one port.
    pub fn with_port_rules(&self, port: u16, rules: &BTreeMap<String, PortRules>) -> PreparedPolicy {
        let hosts = self.topology.with_networks(|node, network| {
            if let Some(rules) = rules.get(node) {
                rules.replace(network, port);
            }
        });
        self.changed(&hosts, Changes::new())
    }

    /// The doubts on all ways of a connection.
    pub(crate) fn doubts(&self, question: &Question) -> BTreeSet<Doubt<'_>> {
        self.routes(question, Steps::Recorded).unwrap_or_default().iter().flat_map(Route::doubts).collect()
    }

    /// Whether any connection can have a doubt.
    pub(crate) fn has_unknown_nat(&self) -> bool {
        self.topology.networks().any(|network| {
            !network.nat.iter().chain(&network.output_nat).all(NatRule::is_known)
                || !network.source_nat.is_empty()
        })
    }
}

impl<'t> Route<'t> {
    /// The doubts on this route. A rule counts only if the packet gets there, and if it can change what a host decides.
    pub(super) fn doubts(&self) -> Vec<Doubt<'t>> {
        let mut doubts = Vec::new();
        for (position, hop) in self.hops.iter().enumerate() {
            let node = hop.node;
            if !hop.is_denied_before_nat() {
                doubts.extend(hop.nat.doubtful.iter().map(|rule| {
                    let kind = if rule.is_outline { DoubtKind::Outline } else { DoubtKind::Destination };
                    Doubt { node, table: &rule.table, kind }
                }));
            }
            if hop.evaluation.request.verdict == Verdict::Deny {
                break;
            }

            let has_next_host = position + 1 < self.hops.len();
            if has_next_host && let Some(table) = hop.new_source.doubt {
                doubts.push(Doubt { node, table, kind: DoubtKind::Source });
            }
        }
        doubts
    }
}

impl Hop<'_> {
    fn is_denied_before_nat(&self) -> bool {
        self.evaluation.request.stages.last().is_some_and(|last| {
            let is_before_nat = match last.stage {
                // A protected host decides about a packet to its own address before NAT, whether or not a rule translates it.
                Stage::Input => {
                    self.evaluation.request.packet.translated_to.is_none()
                        && last.endpoint == Some(&endpoint_key(self.node))
                }
                stage => stage.info().is_before_translation(),
            };
            last.verdict == Verdict::Deny && is_before_nat
        })
    }
}
