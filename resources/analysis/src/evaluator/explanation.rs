//! Explains the verdict for a connection: which rule or check decides, and which other rules match it too. The table of access takes its
//! causes from here, and the warnings compare the matching rules to find one that is overruled.

use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{ICMP, ICMP_V6, Packet, SCTP, TCP, UNPOLICED};
use appliance_resources::rule::options::{Limit, RuleOptions};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, PolicyType, ResourceKey};

use super::Evaluator;
use super::rule::Rule;
use super::trace::{ConnectionEvaluation, Evaluation, Reason, RuleResult, StageTrace, Steps};
use super::visit::is_dhcp;

/// The verdict for a connection, with its cause.
pub(crate) struct Explanation<'a> {
    pub(crate) verdict: Verdict,
    pub(crate) reason: Reason<'a>,
    /// The stage that has decided.
    pub(crate) stage: Option<Stage>,
    /// The last rule that has matched in the deciding stage. Unless the reason is `Rule`, that is a Pass, or the limit of a
    /// failsafe port.
    pub(crate) last_match: Option<(&'a ResourceKey, RuleResult)>,
    /// The rule that has admitted the packet to a published or forwarded port.
    pub(crate) published_by: Option<(&'a ResourceKey, RuleResult)>,
    /// Whether the packet belongs to the DHCP client of the host, which has the reason `Failsafe` too.
    pub(crate) is_dhcp: bool,
    /// The first rate limit in any stage.
    pub(crate) limit: Option<Limit>,
    /// Whether connection tracking and NAT apply.
    pub(crate) is_tracked: bool,
    /// Whether the first packet passes, and the policy denies the reply.
    pub(crate) denies_only_reply: bool,
}

/// The first rule of a policy that matches a packet, whether or not the packet gets that far.
#[derive(Clone, Copy)]
pub(crate) struct MatchingRule<'a> {
    pub(crate) policy: &'a ResourceKey,
    pub(crate) direction: PolicyType,
    /// The position in the list for that direction.
    pub(crate) index: usize,
    rule: &'a Rule,
}

/// How much of a connection passes, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Passage {
    Closed,
    /// The datagrams reach their program, and the policy denies the replies.
    OneWay,
    Open,
}

impl Evaluator {
    /// How much passes of the connection that begins with this packet.
    pub(crate) fn passage(&self, first: &Packet) -> Passage {
        let connection = self.connection(first, Steps::Omitted);

        match (connection.request.verdict, connection.verdict()) {
            (_, Verdict::Allow) => Passage::Open,
            (Verdict::Allow, _) if !needs_reply(first) => Passage::OneWay,
            _ => Passage::Closed,
        }
    }

    /// Explains the verdict for the connection that begins with this packet.
    pub(crate) fn explain(&self, first: &Packet) -> Explanation<'_> {
        let connection = self.connection(first, Steps::OnlyMatches);
        Explanation::new(first, &connection, connection.denied_reply().unwrap_or(&connection.request))
    }

    /// Like `explain`, but tells whether a port is closed. A datagram that arrives counts as allowed, even if its reply is denied.
    pub(crate) fn explain_delivery(&self, first: &Packet) -> Explanation<'_> {
        if needs_reply(first) {
            return self.explain(first);
        }

        let connection = self.connection(first, Steps::OnlyMatches);
        Explanation::new(first, &connection, &connection.request)
    }

    /// The endpoint that denies a connection. A check without an endpoint, such as the ClusterAccess, counts for the last one before it.
    pub(crate) fn denying_endpoint(&self, first: &Packet) -> Option<&ResourceKey> {
        let connection = self.connection(first, Steps::OnlyMatches);
        let evaluation = connection.denied_reply().unwrap_or(&connection.request);

        evaluation.stages.iter().rev().find_map(|stage| stage.endpoint)
    }

    /// One rule for each wanted policy or profile that matches this packet on its path.
    pub(crate) fn matching_rules(
        &self,
        packet: &Packet,
        is_wanted: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<MatchingRule<'_>> {
        let mut found = Vec::new();
        for stage in Stage::ALL {
            let info = stage.info();
            if !packet.path.hooks().contains(&info.hook) || !self.meets(packet, info.packets) {
                continue;
            }

            // The interface's own endpoint comes before the one for all interfaces.
            let interface = packet.path.interface(info.interface).filter(|name| *name != UNPOLICED);
            let endpoint = interface.and_then(|name| self.endpoints_at(name).into_iter().flatten().next());
            let Some(endpoint) = endpoint else { continue };

            let seen = self.seen(packet, &info);
            let direction = info.direction();
            let matches = |rule: &Rule| {
                rule.action != Action::Log
                    && !rule.excludes_port(seen.destination.port())
                    && rule.mismatch(&seen).is_none()
            };
            for policy in endpoint.rules_for(stage, seen.destination.port()) {
                let rules = policy.of(direction);
                if let Some(index) = rules.iter().position(matches)
                    && is_wanted(&policy.key)
                {
                    found.push(MatchingRule { policy: &policy.key, direction, index, rule: &rules[index] });
                }
            }
        }
        found
    }
}

impl<'a> Explanation<'a> {
    /// `evaluation` is that of the request or of the reply, whichever decides.
    fn new(first: &Packet, connection: &ConnectionEvaluation<'a>, evaluation: &Evaluation<'a>) -> Self {
        let has_endpoint = evaluation.stages.iter().any(|stage| stage.endpoint.is_some());
        let undecided = Explanation {
            verdict: evaluation.verdict,
            reason: if has_endpoint { Reason::Undecided } else { Reason::NoEndpoint },
            stage: None,
            last_match: None,
            published_by: None,
            is_dhcp: false,
            limit: evaluation.stages.iter().find_map(|stage| last_match(stage)?.1.options.limit),
            is_tracked: !connection.request.skips_tracking,
            denies_only_reply: connection.denied_reply().is_some(),
        };

        let Some(stage) = evaluation.decided_by() else { return undecided };

        let is_ingress = stage.stage.info().is_ingress();
        Explanation {
            reason: stage.reason,
            stage: Some(stage.stage),
            last_match: last_match(stage),
            published_by: evaluation.published_by().and_then(last_match),
            is_dhcp: is_dhcp(first.protocol, first.source, first.destination, is_ingress),
            ..undecided
        }
    }

    /// The policy or profile whose rule has decided.
    pub(crate) fn policy(&self) -> Option<&'a ResourceKey> {
        let (policy, _) = self.last_match?;
        (self.reason == Reason::Rule).then_some(policy)
    }
}

impl MatchingRule<'_> {
    pub(crate) fn action(&self) -> Action {
        self.rule.action
    }

    pub(crate) fn options(&self) -> RuleOptions {
        self.rule.options
    }

    pub(crate) fn has_single_port(&self) -> bool {
        self.rule.only_port().is_some()
    }

    /// Whether the rule is only for some addresses at the other end.
    pub(crate) fn names_peers(&self) -> bool {
        self.rule.names_peers(self.direction)
    }

    /// Whether the rule is only for connections that arrive at some interfaces.
    pub(crate) fn names_arriving_interfaces(&self) -> bool {
        let [arriving, _] = self.rule.interfaces();
        !arriving.is_empty()
    }

    pub(crate) fn names_domains(&self) -> bool {
        self.rule.names_domains()
    }

    /// Whether the rule matches only forwarded connections, as those of `--forward` and `masquerade` do.
    pub(crate) fn is_for_forwarding(&self) -> bool {
        let [_, leaving] = self.rule.interfaces();
        self.direction == PolicyType::Ingress && !leaving.is_empty()
    }

    /// Whether the rule names the address that the client has dialled, as those of `--address` do.
    pub(crate) fn is_before_nat(&self) -> bool {
        self.rule.is_before_nat
    }

    /// Whether the other rule has all connections of this one.
    pub(crate) fn is_within(&self, other: &MatchingRule<'_>) -> bool {
        self.direction == other.direction
            && self.is_for_forwarding() == other.is_for_forwarding()
            && self.is_before_nat() == other.is_before_nat()
            && self.rule.is_within(other.rule)
    }

    pub(crate) fn has_ports_within(&self, other: &MatchingRule<'_>) -> bool {
        self.rule.has_ports_within(other.rule)
    }

    /// Whether this rule reads as an exception to the other one.
    pub(crate) fn is_narrower_than(&self, other: &MatchingRule<'_>) -> bool {
        self.direction == other.direction && self.rule.is_narrower_than(other.rule, self.direction)
    }
}

/// Whether a first packet is useless without its reply, as in a handshake or a ping.
fn needs_reply(first: &Packet) -> bool {
    matches!(first.protocol, TCP | SCTP | ICMP | ICMP_V6)
}

fn last_match<'a>(stage: &StageTrace<'a>) -> Option<(&'a ResourceKey, RuleResult)> {
    stage.steps.iter().rev().find_map(|step| {
        let rule = step.rule.filter(|rule| rule.mismatch.is_none() && rule.action != Action::Log)?;
        Some((step.policy, rule))
    })
}
