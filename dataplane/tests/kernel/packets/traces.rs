//! Asks `appliance_analysis::tracer` about the packets of the comparison, as an operator would: with addresses, not with a path.
//!
//! The random endpoints name addresses that other hosts have. The tracer cannot know that, so such packets are left out.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_analysis::tracer::{Member, Peer, PreparedPolicy, Question};
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Packet, Path, TransportMessage};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, InterfaceAddresses, ReportedAddresses};

use super::extensions::NOW;
use super::random_packets::route;
use crate::recorded::Scenario;

/// The questions about one scenario.
pub(crate) struct Traces<'a> {
    scenario: &'a Scenario,
    policy: PreparedPolicy,
}

/// What the host reports about its interfaces.
pub(crate) fn reported(scenario: &Scenario) -> ReportedAddresses {
    let interfaces = scenario.host.interfaces.iter();
    let interfaces: BTreeMap<_, _> =
        interfaces.map(|(name, addresses)| (name.clone(), addresses.iter().copied().collect())).collect();
    [(scenario.host.name.clone(), InterfaceAddresses::from(interfaces))].into_iter().collect()
}

impl Traces<'_> {
    pub(crate) fn new(scenario: &Scenario) -> Traces<'_> {
        let member = Member {
            name: scenario.host.name.clone(),
            always_open: scenario.host.always_open.clone(),
            ..Member::default()
        };
        let policy = PreparedPolicy::new(scenario.objects.clone(), &reported(scenario), vec![member]);
        Traces { scenario, policy: policy.at(NOW).unwrap_or(policy) }
    }

    /// Whether the host allows the connection of this packet. `None` if the addresses alone do not lead to its path.
    pub(crate) fn allows(&self, packet: &Packet) -> Option<bool> {
        let ends = [packet.source, packet.destination, packet.translated_to.unwrap_or(packet.destination)];
        let arriving =
            packet.path.interface(InterfaceSide::Arriving).filter(|_| packet.path != Path::Loopback);
        let is_usual = arriving.is_none_or(|from| from == route(packet.source.ip()))
            && packet.leaves_untranslated.is_none()
            && !self.stays_on_another_host(packet)
            && ends.iter().all(|end| !end.ip().is_loopback() && !self.is_claimed(end.ip()));
        let question = Question {
            each_rule: false,
            assumptions: Default::default(),
            names: Default::default(),
            from: Peer::Address(packet.source.ip()),
            to: Peer::Address(packet.destination.ip()),
            message: TransportMessage {
                protocol: packet.protocol,
                source_port: packet.source.port(),
                port: packet.destination.port(),
                icmp: packet.icmp,
            },
            interface: arriving.map(str::to_owned),
            out_interface: packet.path.interface(InterfaceSide::Leaving).map(str::to_owned),
            via: matches!(packet.path, Path::Through { .. }).then(|| self.scenario.host.name.clone()),
            translated_to: packet.translated_to,
        };
        // An interface without any endpoint and address is an error.
        let answer = self.policy.answer(&question).ok().filter(|_| is_usual)?;
        let own = |half: &&appliance_analysis::tracer::Half| half.node == self.scenario.host.name;
        answer.verdict?;
        Some(answer.halves.iter().filter(own).all(|half| half.verdict == Verdict::Allow))
    }

    /// Whether another host has both addresses. Such a packet never comes to this host.
    fn stays_on_another_host(&self, packet: &Packet) -> bool {
        let ends = [packet.source, packet.destination].map(|end| end.ip().to_string());
        self.scenario.objects.iter().any(|object| match object {
            AnyResource::HostEndpoint(endpoint) => {
                endpoint.spec.node != self.scenario.host.name
                    && ends.iter().all(|end| endpoint.spec.expected_ips.contains(end))
            }
            _ => false,
        })
    }

    /// Whether an endpoint has the address of another host.
    fn is_claimed(&self, address: IpAddr) -> bool {
        let own = self.scenario.host.interfaces.values().flatten().any(|own| *own == address);
        self.scenario.objects.iter().any(|object| match object {
            AnyResource::HostEndpoint(endpoint) => {
                let is_here = endpoint.spec.node == self.scenario.host.name;
                is_here != own && endpoint.spec.expected_ips.contains(&address.to_string())
            }
            _ => false,
        })
    }
}
