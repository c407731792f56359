//! One host under one version of the policy, such as that before or after a change.
//!
//! The search asks a [`State`] two things about each packet. [`State::receive`] applies the host's DNAT and routes, which gives the packet
//! its path. [`State::decision`] evaluates it, and puts the result into the form that a row shows.

use std::borrow::Cow;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::host::nat::{NatRule, NatTarget};
use appliance_resources::is_link_local_v6;
use appliance_resources::kinds::policy_spec::DEFAULT_TIER;
use appliance_resources::nat::Nat;
use appliance_resources::network::{self, HostNetwork, OWN_NAT_TABLE};
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Packet, Path, TransportMessage, UNPOLICED};
use appliance_resources::protection::COMMENT;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, Kind, ResourceKey};

use super::decision::{AccessDecision, AccessOutcome, Cause, DecidingRule, Translation};
use super::nat_index::NatIndex;
use crate::evaluator::{Evaluator, Explanation, OwnTranslation, Reason, RuleResult};
use crate::tracer::PreparedPolicy;
use crate::words::Author;

/// Upper limit for the title of a rule. Each cell has a copy, and a command can list 10,000 networks.
const TITLE_CHARS_MAX: usize = 1_000;

/// One host in one state of the policy.
pub(crate) struct State<'a> {
    pub(crate) policy: &'a PreparedPolicy,
    pub(crate) evaluator: Evaluator,
    /// The network with the NAT that the policy gives to the host.
    pub(crate) network: Cow<'a, HostNetwork>,
    nat: NatIndex,
    is_enforced: bool,
}

impl<'a> State<'a> {
    pub(crate) fn new(policy: &'a PreparedPolicy, host: &str, network: &'a HostNetwork) -> State<'a> {
        let evaluator = policy.evaluator_in(host, network).with_kernel_forwarding();
        let network = policy.with_own_nat(host, network);

        State { policy, evaluator, nat: NatIndex::new(&network.nat), network, is_enforced: true }
    }

    /// The same for clients that are not blocked.
    pub(crate) fn without_blocks(self) -> State<'a> {
        State { evaluator: self.evaluator.without_blocks(), ..self }
    }

    /// The same while the kernel filters nothing.
    pub(crate) fn without_enforcement(self) -> State<'a> {
        State { evaluator: self.evaluator.without_enforcement(), is_enforced: false, ..self }
    }

    /// The same if the observed endpoints enforced their rules.
    pub(crate) fn with_enforcement(self) -> State<'a> {
        State { evaluator: self.evaluator.with_enforcement(), ..self }
    }

    /// The same while the kernel does not have our NAT.
    pub(crate) fn without_own_nat(self) -> State<'a> {
        let network = self.network.without_own_nat();
        let nat = NatIndex::new(&network.nat);

        State { evaluator: self.evaluator.without_nat(), network: Cow::Owned(network), nat, ..self }
    }

    /// Whether a DNAT rule can concern this port.
    pub(super) fn has_nat_for(&self, protocol: u8, port: u16) -> bool {
        self.nat
            .rules_for_port(&self.network.nat, port)
            .any(|rule| rule.may_have_port(port) && rule.may_have_protocol(protocol))
    }

    /// Each way that an arriving packet can take through the host, also by a rule that may not match. If NAT sends it to an address
    /// without a route, it leaves at [`UNPOLICED`].
    pub(super) fn receive(
        &self,
        interface: &str,
        message: TransportMessage,
        client: IpAddr,
        server: IpAddr,
    ) -> Vec<Packet> {
        // The description of the network lacks link-local addresses, so such a server counts as the host itself.
        if is_link_local_v6(&server) {
            let path = Path::between(Some(interface), None);
            return vec![message.first_packet(path, client, (server, message.port).into())];
        }

        let is_for_host = || self.network.is_own(server) || self.network.is_group(server);
        let is_bridged =
            self.network.filters_unrouted_bridge(interface, Family::of_address(client)) && !is_for_host();
        let bridged = is_bridged.then(|| {
            message.first_packet(
                Path::between(Some(interface), Some(interface)),
                client,
                (server, message.port).into(),
            )
        });

        let nat = self.dnat(interface, message, client, server);
        let certain = nat.outcomes().map(|outcome| outcome.map(|(_, target)| target));
        let possible = nat.doubtful.iter().flat_map(|rule| rule.targets()).map(Some);

        certain
            .chain(possible)
            .flat_map(|target| self.route_to(target, interface, message, client, server))
            .chain(bridged)
            .collect()
    }

    fn dnat(
        &self,
        interface: &str,
        message: TransportMessage,
        client: IpAddr,
        server: IpAddr,
    ) -> network::Translation<'_> {
        let rules = self.nat.rules_for(&self.network.nat, (server, message.port).into());
        if rules.is_empty() {
            return network::Translation::default();
        }
        self.network.arrival(interface, message, client, server).translate(rules)
    }

    /// The packets after routing, with or without a `target` of DNAT.
    fn route_to(
        &self,
        target: Option<&NatTarget>,
        interface: &str,
        message: TransportMessage,
        client: IpAddr,
        server: IpAddr,
    ) -> Vec<Packet> {
        let packets = self.network.route_to(target, interface, message, client, server);
        if !packets.is_empty() {
            return packets;
        }
        let Some(target) = target else { return packets };

        // No route leads to the target of the DNAT.
        let destination = (server, message.port).into();
        let packet =
            message.first_packet(Path::between(Some(interface), Some(UNPOLICED)), client, destination);
        vec![Packet { translated_to: Some(target.apply(destination)), ..packet }]
    }

    /// The first packet for each destination among which NAT chooses by chance. Empty if it has no choice.
    fn choices(&self, packet: &Packet) -> Vec<Packet> {
        let Some(interface) = packet.path.interface(InterfaceSide::Arriving) else { return Vec::new() };
        let Packet { protocol, source, destination, icmp, .. } = *packet;
        let message =
            TransportMessage { protocol, source_port: source.port(), port: destination.port(), icmp };

        let nat = self.dnat(interface, message, source.ip(), destination.ip());
        if !nat.has_choice() {
            return Vec::new();
        }

        let route = |outcome: Option<(&str, &NatTarget)>| {
            let target = outcome.map(|(_, target)| target);
            self.route_to(target, interface, message, source.ip(), destination.ip()).into_iter().next()
        };
        nat.outcomes()
            .filter_map(route)
            .map(|choice| Packet { names: packet.names.clone(), ..choice })
            .collect()
    }

    /// What happens to the connection that begins with this packet. `is_one_of_many` says whether the deciding rule is among the many similar
    /// ones that the search counts as one, so that the decision must not name it.
    pub(super) fn decision(
        &self,
        packet: &Packet,
        is_one_of_many: impl Fn(&ResourceKey, usize) -> bool,
    ) -> AccessDecision {
        let explanation = self.evaluator.explain_delivery(packet);
        let choices = if explanation.is_tracked { self.choices(packet) } else { Vec::new() };

        // The same target stands for all, so that two states differ only if their targets do.
        let translation =
            self.translation(choices.first().unwrap_or(packet)).filter(|_| explanation.is_tracked);
        let translation =
            translation.map(|first| Translation { other_targets: choices.len().saturating_sub(1), ..first });

        let rule = explanation.last_match.map(|(_, rule)| rule);
        let has_route = self.has_route(packet);

        let outcome = match explanation.verdict {
            Verdict::Allow if has_route => AccessOutcome::Allowed,
            _ if rule.is_some_and(|rule| rule.action == Action::Deny && rule.options.rejects) => {
                AccessOutcome::Rejected
            }
            _ => AccessOutcome::Denied,
        };

        let cause = match (explanation.reason, explanation.published_by.or(explanation.last_match)) {
            _ if explanation.verdict == Verdict::Allow && !has_route => Cause::NoRoute,
            (Reason::Rule, Some((policy, rule))) if is_one_of_many(policy, rule.index) => Cause::ManyRules,
            (Reason::Rule, Some((policy, rule))) => Cause::Rule(self.deciding_rule(policy, rule)),
            _ => self.cause_without_rule(&explanation, packet),
        };

        let is_allowed = outcome == AccessOutcome::Allowed;
        let limit = if is_allowed { explanation.limit } else { None };
        let is_one_way = is_allowed && explanation.denies_only_reply;
        let has_detour = !is_allowed && self.has_detour(packet);

        let fails = |choice: &&Packet| {
            self.evaluator.explain_delivery(choice).verdict == Verdict::Deny || !self.has_route(choice)
        };
        let denied_targets = if is_allowed { choices.iter().filter(fails).count() } else { 0 };

        AccessDecision {
            outcome,
            denied_targets,
            limit: limit.map(|limit| limit.to_string()),
            translation,
            is_one_way,
            has_detour,
            cause,
        }
    }

    /// Whether the packet is for the host itself, or a route leads to its destination.
    pub(super) fn has_route(&self, packet: &Packet) -> bool {
        packet.path.interface(InterfaceSide::Leaving) != Some(UNPOLICED)
            || self.network.interface_to(packet.final_destination().ip()).is_some()
    }

    /// Whether a neighbour reaches the target of a port that another program publishes, with a packet to the target's own address.
    /// Only the rules for forwarding see such a packet.
    fn has_detour(&self, packet: &Packet) -> bool {
        let (Path::Through { from, to }, Some(target)) = (&packet.path, packet.translated_to) else {
            return false;
        };
        if from == to || self.evaluator.leads_to_guests(from) || !self.network.is_own(packet.destination.ip())
        {
            return false;
        }

        // Find the DNAT rules of other programs that publish this target.
        let mut rules = self.nat.rules_for(&self.network.nat, packet.destination);
        let is_for_guest = self.evaluator.leads_to_guests(to);
        rules.retain(|rule| rule.table != OWN_NAT_TABLE && (is_for_guest || !rule.names_destination()));
        rules.retain(|rule| {
            rule.may_have_port(packet.destination.port()) && rule.may_have_protocol(packet.protocol)
        });
        rules.retain(|rule| rule.targets().any(|new| new.apply(packet.destination) == target));
        if rules.is_empty() || !self.has_route(packet) {
            return false;
        }

        let passes = |packet: Packet| {
            self.evaluator.explain_delivery(&packet).verdict == Verdict::Allow
                && self.network.foreign_drop(&packet).is_none()
        };
        // The neighbour can dial the target's address with the published port, or with the target's own port.
        let translated =
            Packet { destination: (target.ip(), packet.destination.port()).into(), ..packet.clone() };
        let direct = Packet { destination: target, translated_to: None, ..packet.clone() };

        // Docker and Podman have rules of their own against direct connections, but a gap must not rely on them.
        let is_exposed = !self.network.has_containers(to) || self.evaluator.leaves_containers_open(to);
        (rules.into_iter().any(NatRule::is_for_any_address) && passes(translated))
            || (is_exposed && passes(direct))
    }

    /// What NAT does with a packet, in the form of the API.
    fn translation(&self, packet: &Packet) -> Option<Translation> {
        let own = self.evaluator.own_translation(packet);
        let Some(to) = packet.translated_to else {
            return own.map(|_| Translation { masquerades: true, ..Translation::default() });
        };

        let port = packet.destination.port();
        let forward = self.evaluator.forward_for(packet).and_then(Nat::forward);

        let translation = Translation {
            address: (!self.network.is_own(to.ip())).then_some(to.ip()),
            port: (to.port() != port).then_some(to.port()),
            masquerades: matches!(own, Some(OwnTranslation::Forward { .. }))
                && forward.is_some_and(|forward| forward.masquerades),
            other_targets: 0,
        };
        (translation != Translation::default()).then_some(translation)
    }

    fn deciding_rule(&self, key: &ResourceKey, rule: RuleResult) -> DecidingRule {
        let object = self.policy.object(key);
        let policy = key.into();
        let title = self.policy.objects().title(key).map(shortened);
        let has_number = title.is_none() && Author::of(&policy) != Author::Protect;

        DecidingRule {
            policy,
            number: has_number.then_some(rule.index + 1),
            title,
            comment: object.and_then(|object| object.meta().annotations.get(COMMENT)).cloned(),
            expires: rule.options.expires.map(|end| end.to_string()),
        }
    }

    fn cause_without_rule(&self, explanation: &Explanation<'_>, packet: &Packet) -> Cause {
        match explanation.reason {
            _ if !self.is_enforced && explanation.verdict == Verdict::Allow => Cause::NotEnforced,
            Reason::Undecided if matches!(packet.path, Path::Through { .. }) => {
                if self.evaluator.closes_forwarding() {
                    Cause::DefaultForwarding
                } else {
                    Cause::OpenForwarding
                }
            }
            Reason::NoEndpoint | Reason::Undecided => Cause::Unprotected,
            Reason::Observed => Cause::Observed,
            Reason::Failsafe if explanation.is_dhcp => Cause::Network,
            Reason::Failsafe if self.evaluator.is_ssh(packet) => Cause::Ssh,
            Reason::Failsafe => Cause::Failsafe,
            Reason::NeighbourDiscovery | Reason::MulticastMembership => Cause::Network,
            Reason::ClusterConnection => Cause::Cluster,
            Reason::ClusterAccess => Cause::ClusterAccess,
            Reason::Blocked(_) => Cause::Blocked,
            Reason::BridgeService => Cause::GuestService,
            Reason::ContainerAddress => Cause::ContainerAddress,
            Reason::OwnContainer => Cause::OwnContainer,
            Reason::Resolver => Cause::Resolver,
            Reason::ForwardingClosed => Cause::ClosedForwarding,
            Reason::OnlyForNat => Cause::OnlyForNat,
            Reason::NotForwarded => Cause::NotForwarded,
            Reason::Bridged => Cause::Bridged,
            Reason::UnknownWorkload | Reason::WrongSource | Reason::Tunnel | Reason::EndpointToHostAction => {
                Cause::Workload
            }
            Reason::Unusable(key) => Cause::Unusable { object: key.into() },
            Reason::MissingProfile(name) => {
                Cause::Unusable { object: (&ResourceKey::global(Kind::Profile, name)).into() }
            }
            Reason::TierDefault { tier, .. } if tier != DEFAULT_TIER => {
                Cause::EndOfTier { tier: tier.to_owned() }
            }
            // The reply to an untracked packet is invalid unless a rule allows it.
            Reason::TierDefault { .. } | Reason::NothingAllows | Reason::SshLimits | Reason::Invalid => {
                Cause::NoRule
            }
            Reason::Rule | Reason::Established | Reason::OverLimit => Cause::Other,
        }
    }
}

fn shortened(title: &str) -> String {
    let end = title.char_indices().nth(TITLE_CHARS_MAX);
    end.map_or_else(|| title.to_owned(), |(end, _)| format!("{}…", &title[..end]))
}
