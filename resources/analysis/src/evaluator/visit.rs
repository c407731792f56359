//! Decides what one stage does with a packet at one endpoint.
//!
//! [`Visit::decide`] has the order: the checks for workloads, connection tracking, what is always open (such as the failsafe ports), the
//! tiers, and at last the profiles. Each step returns `None` to leave the packet to the next one.

use std::net::{IpAddr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::is_link_local_v6;
use appliance_resources::packet::always_open::{DHCP, NEIGHBOUR_DISCOVERY};
use appliance_resources::packet::stage::{
    AtTheEnd, EndpointKind, Failsafes, OnAllow, PolicyClass, Stage, StageInfo,
};
use appliance_resources::packet::{ConnectionState, IGMP, IP_IN_IP, Packet, Path, TCP, UDP};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, TierAction};

use super::Evaluator;
use super::endpoint::Endpoint;
use super::host::FailsafeGroup;
use super::policies::{Profile, Rules};
use super::protected_host::ProtectedHost;
use super::rule::Seen;
use super::trace::{Reason, RuleResult, RuleStep, StageDecision, Steps};

#[cfg(test)]
thread_local! {
    /// How often this thread has compared a packet with all conditions of a rule.
    pub(crate) static COMPARED_RULES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// A packet at an endpoint.
pub(super) struct Visit<'a, 'p> {
    /// The steps that were recorded so far.
    pub(super) steps: Vec<RuleStep<'a>>,
    /// Which steps to record.
    wanted: Steps,
    evaluator: &'a Evaluator,
    endpoint: &'a Endpoint,
    stage: Stage,
    info: &'p StageInfo,
    packet: &'p Packet,
    seen: Seen<'p>,
    /// Whether the rule that has decided has a limit.
    is_limited: bool,
}

impl<'a: 'p, 'p> Visit<'a, 'p> {
    pub(super) fn new(
        evaluator: &'a Evaluator,
        endpoint: &'a Endpoint,
        stage: Stage,
        info: &'p StageInfo,
        packet: &'p Packet,
        wanted: Steps,
    ) -> Visit<'a, 'p> {
        let seen = evaluator.seen(packet, info);
        Visit { steps: Vec::new(), wanted, evaluator, endpoint, stage, info, packet, seen, is_limited: false }
    }

    pub(super) fn decide(&mut self) -> StageDecision<'a> {
        let undecided = (Verdict::Allow, Reason::Undecided);
        if self.info.end == AtTheEnd::NextStage && !self.endpoint.has_policy(self.stage) {
            return undecided;
        }
        if self.endpoint.is_observed {
            return if self.info.end == AtTheEnd::TiersAndProfiles {
                (Verdict::Allow, Reason::Observed)
            } else {
                undecided
            };
        }

        let protected = ProtectedHost::new(self.evaluator, self.endpoint, self.stage, self.packet);
        let early = self
            .workload_checks()
            .or_else(|| protected.as_ref()?.service_for_guests())
            .or_else(|| self.connection())
            .or_else(|| self.always_open())
            .or_else(|| protected.as_ref()?.needed_connection());

        if let Some(decision) = early {
            return decision;
        }
        if self.evaluator.lacks_named_client(self.endpoint, self.stage, self.packet, &self.seen) {
            return (Verdict::Deny, Reason::SshLimits);
        }
        if let Some(unusable) = self.endpoint.closed.get(&self.stage) {
            return (Verdict::Deny, Reason::Unusable(unusable));
        }

        let decision = match self.tiers() {
            Some(decision) => decision,
            None if self.info.end == AtTheEnd::TiersAndProfiles => self.profiles(),
            None => undecided,
        };
        let decision = protected.and_then(|host| host.instead_of(decision.1)).unwrap_or(decision);

        // A rate limit, or the setting for the packets of a workload to its host, can still deny the packet.
        if self.is_limited && self.is_over_limit() {
            return (Verdict::Deny, Reason::OverLimit);
        }
        let is_closed = self.evaluator.settings.drops_workload_to_host;
        match decision.0 {
            Verdict::Allow if self.info.allow == OnAllow::EndpointToHostAction && is_closed => {
                (Verdict::Deny, Reason::EndpointToHostAction)
            }
            _ => decision,
        }
    }

    /// Checks that no policy can change: the source address of a workload, and tunnels.
    fn workload_checks(&self) -> Option<StageDecision<'a>> {
        if self.info.endpoint != EndpointKind::Workload || self.info.is_ingress() {
            return None;
        }
        let (settings, source) = (&self.evaluator.settings, self.seen.source.ip());
        if !is_unassigned(source) && !self.endpoint.sources.contains(source) {
            return Some((Verdict::Deny, Reason::WrongSource));
        }
        let is_vxlan =
            self.seen.protocol == UDP && settings.blocked_vxlan_port == Some(self.seen.destination.port());
        let is_ip_in_ip = self.seen.protocol == IP_IN_IP && settings.blocks_ip_in_ip;
        let is_new = self.packet.connection != ConnectionState::Established;
        (is_new && (is_vxlan || is_ip_in_ip)).then_some((Verdict::Deny, Reason::Tunnel))
    }

    /// The decision by the state of the connection. Untracked policy comes before connection tracking, and all other policy applies only to
    /// the first packet of a connection.
    fn connection(&self) -> Option<StageDecision<'a>> {
        match self.packet.connection {
            _ if self.info.policies == PolicyClass::Untracked => None,
            ConnectionState::Established => Some((Verdict::Allow, Reason::Established)),
            ConnectionState::Invalid if !self.accepts_invalid() => Some((Verdict::Deny, Reason::Invalid)),
            ConnectionState::New | ConnectionState::Invalid | ConnectionState::Untracked => None,
        }
    }

    fn accepts_invalid(&self) -> bool {
        let mut tiers = self.endpoint.tiers.get(&self.stage).into_iter().flatten();
        let is_unpoliced = self.info.policies == PolicyClass::Forward
            && !self.endpoint.closed.contains_key(&self.stage)
            && tiers.all(|tier| tier.is_of_commands);
        self.evaluator.settings.accepts_invalid
            || (is_unpoliced && self.evaluator.host.always_open.forwarded_without_policy)
    }

    /// Packets that no policy can deny at a HostEndpoint.
    fn always_open(&mut self) -> Option<StageDecision<'a>> {
        if self.info.failsafes == Failsafes::None {
            return None;
        }

        let always_open = &self.evaluator.host.always_open;
        let Seen { protocol, source, destination, .. } = self.seen;
        let reason = if always_open.neighbour_discovery && self.packet.is_icmp_v6(NEIGHBOUR_DISCOVERY) {
            Reason::NeighbourDiscovery
        } else if always_open.neighbour_discovery && is_igmp(self.packet) {
            Reason::MulticastMembership
        } else if self.is_cluster_connection() && !self.is_for_whole_address() {
            Reason::ClusterConnection
        } else if always_open.neighbour_discovery
            && is_dhcp(protocol, source, destination, self.info.is_ingress())
        {
            Reason::Failsafe
        } else if self.is_failsafe() && !self.is_for_whole_address() {
            return self.failsafe_limit().or(Some((Verdict::Allow, Reason::Failsafe)));
        } else {
            return None;
        };
        Some((Verdict::Allow, reason))
    }

    /// Whether `port-forward any` gives the packet's destination to another machine, so that the always open ports do not apply.
    fn is_for_whole_address(&self) -> bool {
        self.info.is_ingress()
            && self.info.failsafes == Failsafes::Ports
            && self.evaluator.is_for_whole_address(self.packet, self.seen.destination)
    }

    /// Denies a client that exceeds a rate limit at a failsafe port. The first matching rule with a limit applies there, wherever it stands.
    fn failsafe_limit(&mut self) -> Option<StageDecision<'a>> {
        let applies = matches!(self.stage, Stage::Input | Stage::Published)
            && !self.endpoint.closed.contains_key(&self.stage);
        if !applies {
            return None;
        }
        let (policy, index, rule) = self.endpoint.rules(self.stage).find_map(|rules| {
            let mut limited =
                rules.ingress.iter().enumerate().filter(|(_, rule)| rule.options.limit.is_some());
            limited
                .find(|(_, rule)| rule.mismatch(&self.seen).is_none())
                .map(|(index, rule)| (&rules.key, index, rule))
        })?;

        let result = RuleResult { index, action: rule.action, options: rule.options, mismatch: None };
        self.record(RuleStep { tier: None, policy, rule: Some(result) });
        self.is_over_limit().then_some((Verdict::Deny, Reason::OverLimit))
    }

    /// Whether a limit drops the packet. The kernel counts a connection at its first packet, and one that arrives at `lo` was counted when it left.
    fn is_over_limit(&self) -> bool {
        let has_left = self.packet.path == Path::Loopback && self.info.is_ingress();
        self.evaluator.exceeds_limits && self.packet.connection == ConnectionState::New && !has_left
    }

    fn is_cluster_connection(&self) -> bool {
        let open = &self.evaluator.host.always_open;
        let (source, destination) = (self.seen.source, self.seen.destination);
        let (local, remote) =
            if self.info.is_ingress() { (destination, source) } else { (source, destination) };
        let replies = self.info.failsafes == Failsafes::PortsAndReplies;
        let inbound = open.inbound.contains(&local.port()) && (self.info.is_ingress() || replies);
        let outbound = open.outbound.contains(&remote) && (!self.info.is_ingress() || replies);
        self.seen.protocol == TCP && (inbound || outbound)
    }

    fn is_failsafe(&self) -> bool {
        let (settings, seen) = (&self.evaluator.settings, &self.seen);
        let (own, other, remote) = match self.info.is_ingress() {
            true => (&settings.inbound_groups, &settings.outbound_groups, seen.source.ip()),
            false => (&settings.outbound_groups, &settings.inbound_groups, seen.destination.ip()),
        };
        let at = seen.arriving.or(seen.leaving);
        let has = |list: &[FailsafeGroup], port| {
            list.iter().any(|open| open.matches(seen.protocol, port, remote, at))
        };
        let replies = self.info.failsafes == Failsafes::PortsAndReplies;
        has(own, seen.destination.port()) || (replies && has(other, seen.source.port()))
    }

    /// `None` if no tier decides.
    fn tiers(&mut self) -> Option<StageDecision<'a>> {
        // Unless all steps are recorded, the policies for other ports can be skipped.
        let port = (self.wanted != Steps::Recorded).then_some(self.seen.destination.port());
        for tier in self.endpoint.tiers.get(&self.stage).into_iter().flatten() {
            let mut matched = None;
            for policy in tier.policies_for(port) {
                matched = self.rules(Some(&tier.name), policy);
                if matched.is_some() {
                    break;
                }
            }
            match matched {
                Some(Action::Allow) => return Some((Verdict::Allow, Reason::Rule)),
                Some(Action::Deny) => return Some((Verdict::Deny, Reason::Rule)),
                Some(Action::Pass | Action::Log) => {}
                None if self.info.end == AtTheEnd::NextStage || tier.default_action == TierAction::Pass => {}
                None => {
                    let reason = Reason::TierDefault { tier: &tier.name, action: tier.default_action };
                    return Some((Verdict::Deny, reason));
                }
            }
        }
        None
    }

    fn profiles(&mut self) -> StageDecision<'a> {
        for profile in &self.endpoint.profiles {
            let rules = match profile {
                Profile::Found(rules) => rules,
                Profile::Missing(name) => return (Verdict::Deny, Reason::MissingProfile(name)),
            };
            match self.rules(None, rules) {
                Some(Action::Allow) => return (Verdict::Allow, Reason::Rule),
                Some(Action::Deny) => return (Verdict::Deny, Reason::Rule),
                Some(Action::Pass | Action::Log) | None => {}
            }
        }
        (Verdict::Deny, Reason::NothingAllows)
    }

    /// Compares the packet with the rules until one decides, and returns its action.
    fn rules(&mut self, tier: Option<&'a str>, rules: &'a Rules) -> Option<Action> {
        let (policy, list) = (&rules.key, rules.of(self.info.direction()));
        if list.is_empty() {
            self.record(RuleStep { tier, policy, rule: None });
        }
        for (index, rule) in list.iter().enumerate() {
            if self.wanted != Steps::Recorded && rule.excludes_port(self.seen.destination.port()) {
                continue;
            }

            #[cfg(test)]
            COMPARED_RULES.set(COMPARED_RULES.get() + 1);
            let (action, mismatch) = (rule.action, rule.mismatch(&self.seen));
            self.record(RuleStep {
                tier,
                policy,
                rule: Some(RuleResult { index, action, options: rule.options, mismatch }),
            });
            if mismatch.is_none() && action != Action::Log {
                // In the later stages, the one for published ports has already applied the limit of such a rule.
                let was_counted = rule.is_before_nat
                    && !matches!(self.stage, Stage::UntrackedIngress | Stage::PreDnat | Stage::Published)
                    && self.evaluator.was_published(self.packet);
                self.is_limited = rule.options.limit.is_some() && !was_counted;
                return Some(action);
            }
        }
        None
    }

    fn record(&mut self, step: RuleStep<'a>) {
        let is_wanted = match self.wanted {
            Steps::Recorded => true,
            Steps::OnlyMatches => step.rule.is_some_and(|rule| rule.mismatch.is_none()),
            Steps::Omitted => false,
        };
        if is_wanted {
            self.steps.push(step);
        }
    }
}

/// Whether any workload may send from this address. An interface needs such addresses before it has another one.
fn is_unassigned(address: IpAddr) -> bool {
    is_link_local_v6(&address) || address.is_unspecified()
}

/// Whether a packet in this direction belongs to the DHCP client of the host.
pub(super) fn is_dhcp(protocol: u8, source: SocketAddr, destination: SocketAddr, is_ingress: bool) -> bool {
    protocol == UDP
        && DHCP.iter().any(|dhcp| {
            (dhcp.family, dhcp.is_ingress, dhcp.destination)
                == (Family::of_address(source.ip()), is_ingress, destination.port())
                && dhcp.source.is_none_or(|port| port == source.port())
        })
}

pub(super) fn is_igmp(packet: &Packet) -> bool {
    packet.protocol == IGMP && packet.source.is_ipv4()
}
