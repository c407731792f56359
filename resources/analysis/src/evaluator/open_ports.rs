//! Which rules of an endpoint admit any client to a port. If that depends on more than the rules show, the port counts as open.

use appliance_resources::always_open::DHCP;
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::stage::{AnyInterface, AtTheEnd, Failsafes, Stage};
use appliance_resources::{Action, Kind, PolicyType, ResourceKey, TierAction};
use ipnet::IpNet;

use super::Evaluator;
use super::endpoint::Endpoint;
use super::policies::{Profile, Rules};

/// A policy or profile, and the position of a rule in its list.
pub(crate) type RuleRef<'a> = (&'a ResourceKey, usize);

/// The stages of a packet for a process of the host.
pub(super) const TO_HOST: [Stage; 3] = [Stage::UntrackedIngress, Stage::PreDnat, Stage::Input];
pub(super) const FROM_HOST: [Stage; 2] = [Stage::UntrackedEgress, Stage::Output];

/// One HostEndpoint of the host.
pub(crate) struct OpenPorts<'a> {
    evaluator: &'a Evaluator,
    endpoint: &'a Endpoint,
}

/// Where the host delivers the connections to a port.
#[derive(Clone, Copy)]
pub(crate) enum Delivery {
    /// To a process with this port, which differs after a redirection.
    Local(u16),
    /// To this port of a container or of another host.
    Forwarded(u16),
}

/// What a list of rules does with the connections to a port.
#[derive(PartialEq)]
enum Reach {
    /// None gets past it.
    Decided,
    /// Some leave it with `Pass`.
    Passed,
    /// Some get to its end.
    End,
}

impl Evaluator {
    pub(crate) fn open_ports(&self) -> impl Iterator<Item = OpenPorts<'_>> {
        let endpoints = self.endpoints.values().filter(|endpoint| endpoint.key.kind == Kind::HostEndpoint);
        endpoints.map(|endpoint| OpenPorts { evaluator: self, endpoint })
    }

    /// The failsafe ports for incoming connections: protocol, port, and the clients if these are not all.
    pub(crate) fn failsafe_ports(&self) -> impl Iterator<Item = (u8, u16, Option<IpNet>)> {
        self.settings.failsafe_inbound.iter().map(|open| (open.protocol, open.port, open.net))
    }

    pub(crate) fn has_cluster_access(&self) -> bool {
        self.cluster_access.is_some()
    }

    pub(crate) fn filters_ipv6(&self) -> bool {
        self.settings.applies_to_ipv6
    }

    pub(crate) fn cluster_ports(&self) -> impl Iterator<Item = u16> {
        self.host.always_open.inbound.iter().copied()
    }
}

impl<'a> OpenPorts<'a> {
    pub(crate) fn key(&self) -> &'a ResourceKey {
        &self.endpoint.key
    }

    /// The rules that allow or deny connections to the host, or those of the host, in their order.
    pub(crate) fn rules(&self, direction: PolicyType) -> impl Iterator<Item = RuleRef<'a>> {
        let (endpoint, is_ingress) = (self.endpoint, direction == PolicyType::Ingress);
        let stages = if is_ingress { &TO_HOST[..] } else { &FROM_HOST };
        stages.iter().flat_map(|stage| endpoint.rules(*stage)).flat_map(move |rules| {
            let deciding = if is_ingress { &rules.ingress } else { &rules.egress }.iter().enumerate();
            let deciding = deciding.filter(|(_, rule)| {
                matches!(rule.action, Action::Allow | Action::Deny) && !rule.is_expired()
            });
            deciding.map(|(index, _)| (&rules.key, index))
        })
    }

    /// Whether any client can connect to a port.
    pub(crate) fn is_open(&self, protocol: u8, port: u16, delivery: Delivery) -> bool {
        if self.endpoint.is_observed {
            return true;
        }
        let last = match delivery {
            // A protected host decides before the translation.
            _ if self.endpoint.is_protected() => (Stage::Input, port),
            Delivery::Local(port) => (Stage::Input, port),
            Delivery::Forwarded(port) => (Stage::ForwardIngress, port),
        };
        let is_usable = !self.endpoint.closed.contains_key(&last.0);
        for (stage, port) in [(Stage::UntrackedIngress, port), (Stage::PreDnat, port), last] {
            let mut allowing = Vec::new();
            let some_continue = self.follow(&[stage], protocol, port, &mut allowing);
            if is_usable && !allowing.is_empty() {
                return true;
            }
            if !some_continue && !self.can_skip_policy(stage, protocol, port) {
                return false;
            }
        }
        true
    }

    /// Whether some packets to a port pass a stage without meeting its policy.
    fn can_skip_policy(&self, stage: Stage, protocol: u8, port: u16) -> bool {
        let (evaluator, info) = (self.evaluator, stage.info());
        if info.any_interface == AnyInterface::Nowhere
            && evaluator.interfaces.any.as_ref() == Some(self.key())
        {
            return true;
        }
        let is_always_open = evaluator.failsafe_ports().any(|open| (open.0, open.1) == (protocol, port))
            || (protocol == TCP && evaluator.cluster_ports().any(|open| open == port))
            || (protocol == UDP && DHCP.iter().any(|dhcp| dhcp.is_ingress && dhcp.destination == port));
        // A client can choose a source port that makes its packet look like a reply.
        let accepts_replies =
            evaluator.settings.failsafe_outbound.iter().any(|open| open.protocol == protocol)
                || (protocol == TCP && !evaluator.host.always_open.outbound.is_empty());
        match info.failsafes {
            Failsafes::None => false,
            Failsafes::Ports => is_always_open,
            Failsafes::PortsAndReplies => is_always_open || accepts_replies,
        }
    }

    /// The rules that admit some clients to a port of the host.
    pub(crate) fn allowing(&self, protocol: u8, port: u16) -> Vec<RuleRef<'a>> {
        let mut allowing = Vec::new();
        self.follow(&TO_HOST, protocol, port, &mut allowing);
        allowing
    }

    /// Collects the Allow rules that connections can reach. Returns whether some pass all stages without a decision.
    fn follow(&self, stages: &[Stage], protocol: u8, port: u16, allowing: &mut Vec<RuleRef<'a>>) -> bool {
        if stages.iter().any(|stage| self.endpoint.closed.contains_key(stage)) {
            return false;
        }
        for stage in stages {
            let end = stage.info().end;
            for tier in self.endpoint.tiers.get(stage).into_iter().flatten() {
                let ends_here = end != AtTheEnd::NextStage && tier.default_action == TierAction::Deny;
                match reach(tier.policies.iter().map(|policy| &**policy), protocol, port, allowing) {
                    Reach::Decided => return false,
                    Reach::End if ends_here => return false,
                    Reach::Passed | Reach::End => {}
                }
            }
            if end == AtTheEnd::TiersAndProfiles {
                for profile in &self.endpoint.profiles {
                    let Profile::Found(rules) = profile else { break };
                    if reach([rules].into_iter(), protocol, port, allowing) == Reach::Decided {
                        break;
                    }
                }
                return false;
            }
        }
        true
    }
}

fn reach<'a>(
    policies: impl Iterator<Item = &'a Rules>,
    protocol: u8,
    port: u16,
    allowing: &mut Vec<RuleRef<'a>>,
) -> Reach {
    let mut some_pass = false;
    for rules in policies {
        for (index, rule) in rules.ingress.iter().enumerate().filter(|(_, rule)| rule.action != Action::Log) {
            let Some(matches_all) = rule.matches_port(protocol, port) else { continue };
            allowing.extend((rule.action == Action::Allow).then_some((&rules.key, index)));
            some_pass |= rule.action == Action::Pass;
            if matches_all {
                return if some_pass { Reach::Passed } else { Reach::Decided };
            }
        }
    }
    if some_pass { Reach::Passed } else { Reach::End }
}
