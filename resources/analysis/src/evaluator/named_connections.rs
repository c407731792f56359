//! Finds the rule with which a user has asked for a connection, such as `allow 80/tcp` for a packet to port 80.
//!
//! If another program drops such a connection, that is a problem to report, and the result names all connections of that rule together. A
//! default, such as open outgoing traffic, asks for no connection. Only SSH counts without a rule, because its loss locks the user out.

use appliance_resources::address::Family;
use appliance_resources::host::drop_problem::{Direction, NamedConnections};
use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::nat::{Nat, admission};
use appliance_resources::network::is_public;
use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{Packet, Path, TCP};
use appliance_resources::protection::{SSH_PORT, has_containers};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, Kind, ResourceKey};

use super::Evaluator;
use super::forwarding::OwnTranslation;
use super::trace::Reason;
use crate::words::Author;

/// No interface can have this name.
const UNKNOWN_INTERFACE: &str = "/";

/// A policy, and the index of a rule in it. NAT has no index, and SSH has a key without a name.
type NamingRule = (ResourceKey, Option<usize>);

impl Evaluator {
    /// The connections that a rule allows together with this one. `None` if the policy denies it, or allows it only by default.
    /// A packet that was dropped in prerouting can lack the translation of our own port forward.
    pub fn named_connections(&self, first: &Packet) -> Option<NamedConnections> {
        let direction = match first.path {
            Path::Loopback => return None,
            Path::Out { .. } => Direction::Outgoing,
            Path::Through { .. } if !self.host.has_address(first.destination.ip()) => Direction::Forwarded,
            Path::In { .. } | Path::Through { .. } => Direction::Incoming,
        };

        let rule = self.naming_rule(first)?;

        // Two variations of the packet show whether the rule names its port, and whether it names its container.
        let names_ports = self.naming_rule(&without_port(first)).as_ref() != Some(&rule);
        let is_to_container = self
            .beside_container(first)
            .is_some_and(|other| self.naming_rule(&other).as_ref() != Some(&rule));
        let (policy, index) = rule;

        Some(NamedConnections {
            kind: policy.kind.name().to_owned(),
            namespace: policy.namespace,
            name: policy.name,
            rule: index.and_then(|index| u32::try_from(index + 1).ok()),
            direction,
            ip_version: Family::of_address(first.source.ip()).version(),
            protocol: names_ports.then_some(first.protocol),
            port: names_ports.then_some(first.destination.port()),
            is_to_container,
        })
    }

    /// Whether this is the attempt of a stranger at a failsafe port that admits all addresses. Bots try SSH all day, and the user may
    /// have narrowed it in the other firewall on purpose.
    pub fn is_uninvited(&self, first: &Packet, named: &NamedConnections) -> bool {
        let admits_all = self.failsafe_ports().any(|(protocol, port, net, _)| {
            let is_this_port = (protocol, port) == (first.protocol, first.destination.port());
            is_this_port && net.is_none_or(|net| net.prefix_len() == 0 && net.contains(&first.source.ip()))
        });

        named.is_failsafe() && is_public(first.source.ip()) && admits_all
    }

    /// Whether a packet that passes at a failsafe port counts as SSH. `protect` adds no other incoming TCP port to these.
    pub(crate) fn is_ssh(&self, packet: &Packet) -> bool {
        packet.protocol == TCP
            && !packet.path.begins_here()
            && (self.scope().is_some() || packet.destination.port() == SSH_PORT)
    }

    /// The rule, the NAT or the failsafe port of SSH that asks for this connection.
    fn naming_rule(&self, first: &Packet) -> Option<NamingRule> {
        let evaluation = self.evaluate_connection(first).request;
        if evaluation.verdict == Verdict::Deny {
            return None;
        }

        // NAT also applies on a host without an endpoint, where no stage has a rule for it.
        if let Some(nat) = self.translating_nat(first) {
            return Some((admission::key(&ResourceKey::global(Kind::NatPolicy, &nat.name))?, None));
        }

        // The earlier stages also apply the failsafe ports to the machines behind this host.
        let mut for_host =
            evaluation.stages.iter().filter(|stage| matches!(stage.stage, Stage::Published | Stage::Input));
        if self.is_ssh(first) && for_host.any(|stage| stage.reason == Reason::Failsafe) {
            return Some((ResourceKey::global(Kind::FelixConfiguration, ""), None));
        }

        // Otherwise take the first Allow that has decided in a stage. The defaults do not count.
        evaluation.stages.iter().filter(|stage| stage.reason == Reason::Rule).find_map(|stage| {
            let step = stage.steps.last().filter(|step| !is_default(step.policy))?;
            let rule = step.rule.filter(|rule| rule.action == Action::Allow)?;
            Some((step.policy.clone(), Some(rule.index)))
        })
    }

    /// For a packet from another machine to the address of a container: the same packet to the next subnet, behind an unknown
    /// interface. A rule that names the bridge or its subnet does not match that one.
    fn beside_container(&self, first: &Packet) -> Option<Packet> {
        let Path::Through { from, to } = &first.path else { return None };
        let is_of_containers = |name: &String| has_containers(name, self.host.found_bridges.get(name));
        if first.translated_to.is_some() || is_of_containers(from) || !is_of_containers(to) {
            return None;
        }

        let mut other = Packet {
            path: Path::Through { from: from.clone(), to: UNKNOWN_INTERFACE.to_owned() },
            ..first.clone()
        };
        let address = first.destination.ip();
        let subnet = self.host.links.iter().find(|(name, net)| name == to && net.contains(&address));

        // The next subnet is the other half of the network that is twice as large: 172.16.0.0/16 for 172.17.0.0/16.
        if let Some((_, subnet)) = subnet
            && let Some(mut halves) =
                subnet.supernet().and_then(|both| both.subnets(subnet.prefix_len()).ok())
            && let Some(next) = halves.find(|half| !half.contains(&address))
        {
            other.destination.set_ip(next.network());
        }
        Some(other)
    }

    fn translating_nat(&self, first: &Packet) -> Option<&Nat> {
        let client = first.source.ip();

        match (self.own_translation(first), &first.path) {
            (Some(OwnTranslation::Masquerade), Path::Through { from, to }) => {
                self.nat.masquerading.iter().find(|nat| nat.masquerades(from, to, client))
            }
            _ if !self.host.has_address(first.destination.ip()) => None,
            _ => self.forward_for(first),
        }
    }
}

fn is_default(policy: &ResourceKey) -> bool {
    policy.name == DEFAULT_ALLOW_PROFILE || matches!(Author::of(&policy.into()), Author::Protect)
}

/// The same packet to port 0, which only a rule without ports matches.
fn without_port(first: &Packet) -> Packet {
    let mut packet = first.clone();
    packet.destination.set_port(0);
    if let Some(translated) = &mut packet.translated_to {
        translated.set_port(0);
    }
    packet
}
