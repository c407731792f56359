//! Sends packets through the network of a host and through its evaluator, one for each cell that `access` tells apart.

use std::cell::Cell;
use std::net::IpAddr;

use appliance_resources::address::{Family, Range};
use appliance_resources::packet::{Message, Packet, Path, UNPOLICED};

use super::service::Service;
use crate::access::{Inventory, PortDivision, PortNat, Sampler, Side, State, is_link_local};
use crate::evaluator::Evaluator;

/// Upper limit for the packets for one host. What is undecided then counts as partly open.
const PACKETS_MAX: usize = 200_000;

/// A protocol for experiments (RFC 3692), which stands for all that no rule names.
pub(super) const UNNAMED_PROTOCOL: u8 = 253;

/// One host with one policy.
pub(super) struct Probe<'a> {
    pub(super) evaluator: &'a Evaluator,
    pub(super) inventory: &'a Inventory,
    pub(super) sides: Vec<Side<'a>>,
    state: &'a State<'a>,
    sampler: Sampler,
    packets_left: Cell<usize>,
    /// The DNS names in its incoming rules.
    client_names: Vec<String>,
}

/// The packets to one port that can have different verdicts.
#[derive(Clone)]
pub(super) struct Samples {
    division: PortDivision,
    nat: PortNat,
}

/// The results of some packets.
#[derive(Clone, Copy, Default)]
pub(super) struct Outcome {
    pub(super) some_pass: bool,
    pub(super) some_fail: bool,
}

impl<'a> Probe<'a> {
    pub(super) fn new(state: &'a State<'a>, inventory: &'a Inventory, services: &[Service]) -> Probe<'a> {
        let evaluator = &state.evaluator;
        let ports = services.iter().map(|service| (service.protocol, service.port));

        Probe {
            evaluator,
            inventory,
            sides: Side::all(inventory, evaluator),
            state,
            sampler: Sampler::new(state, inventory, ports.chain([(UNNAMED_PROTOCOL, 0)])),
            packets_left: Cell::new(PACKETS_MAX),
            client_names: evaluator.client_names(),
        }
    }

    /// The samples for the port of a service, or for [`UNNAMED_PROTOCOL`].
    pub(super) fn samples(&self, protocol: u8, port: u16) -> Samples {
        Samples { division: self.sampler.divide(protocol, port), nat: self.state.nat_for(protocol, port) }
    }

    /// One address in these ranges for each part that can have another verdict.
    pub(super) fn addresses(&self, samples: &Samples, ranges: &[Range], family: Family) -> Vec<IpAddr> {
        self.sampler.addresses(&samples.division, ranges, family)
    }

    /// What happens to the packets of some clients. `is_wanted` gets each packet after translation and routing, and a
    /// destination without a wanted packet does not count.
    pub(super) fn arrive(
        &self,
        side: &Side<'_>,
        samples: &Samples,
        clients: &[Range],
        destinations: &[IpAddr],
        is_wanted: impl Fn(&Packet) -> bool,
    ) -> Outcome {
        let clients = self.addresses(samples, clients, side.family);
        let mut total = Outcome::default();
        for destination in destinations {
            let mut outcome = Outcome::default();
            let mut some_are_lost = false;
            for (client, message) in clients
                .iter()
                .flat_map(|client| samples.division.messages.iter().map(move |one| (client, one)))
            {
                if outcome.is_partial() || total.is_partial() || self.is_at_limit() {
                    return Outcome { some_pass: true, some_fail: true };
                }
                self.count_packet();

                let mut packets = self.receive(samples, side.interface, *message, *client, *destination);
                packets.retain(&is_wanted);
                some_are_lost |= packets.is_empty();
                for packet in packets.into_iter().flat_map(|packet| self.with_names(packet)) {
                    let passes = self.evaluator.passes(packet);
                    outcome.add(Outcome { some_pass: passes, some_fail: !passes });
                }
            }
            outcome.some_fail |= outcome.some_pass && some_are_lost;
            total.add(outcome);
        }
        total
    }

    /// The packet with the DNS names of its client. A name that the host has not looked up, as in a preview, may be among them.
    fn with_names(&self, mut packet: Packet) -> impl Iterator<Item = Packet> {
        let mut unknown = Vec::new();
        for name in &self.client_names {
            match self.inventory.followed.get(name) {
                Some(addresses) if addresses.contains(&packet.source.ip()) => {
                    packet.names.source.push(name.clone())
                }
                Some(_) => {}
                None => unknown.push(name.clone()),
            }
        }
        let mut possible = (!unknown.is_empty()).then(|| packet.clone());
        if let Some(possible) = &mut possible {
            possible.names.source.extend(unknown);
        }
        [packet].into_iter().chain(possible)
    }

    /// Whether the host has used up its [`PACKETS_MAX`].
    pub(super) fn is_at_limit(&self) -> bool {
        self.packets_left.get() == 0
    }

    pub(super) fn count_packet(&self) {
        self.packets_left.set(self.packets_left.get().saturating_sub(1));
    }

    /// Each way that a packet can take through the host.
    fn receive(
        &self,
        samples: &Samples,
        interface: &str,
        message: Message,
        client: IpAddr,
        destination: IpAddr,
    ) -> Vec<Packet> {
        let network = &self.inventory.network;
        let mut packets = self.state.receive(&samples.nat, interface, message, client, destination);
        packets.retain(|packet| {
            let Path::Through { to, .. } = &packet.path else { return true };
            let has_route =
                to != UNPOLICED || network.interface_to(packet.final_destination().ip()).is_some();
            has_route && network.forwards_packet(packet) && !is_link_local(client)
        });
        packets
    }
}

impl Samples {
    /// The same for clients that all use one port.
    pub(super) fn with_source_port(&self, source_port: u16) -> Samples {
        let mut samples = self.clone();
        let message = samples.division.messages.first().map(|message| Message { source_port, ..*message });
        samples.division.messages = Vec::from_iter(message);
        samples
    }
}

impl Outcome {
    pub(super) fn add(&mut self, other: Outcome) {
        self.some_pass |= other.some_pass;
        self.some_fail |= other.some_fail;
    }

    pub(super) fn is_partial(self) -> bool {
        self.some_pass && self.some_fail
    }

    /// Whether some packets have counted, and none of them passes.
    pub(super) fn is_closed(self) -> bool {
        self.some_fail && !self.some_pass
    }

    /// Whether no packet has counted.
    pub(super) fn is_empty(self) -> bool {
        !self.some_pass && !self.some_fail
    }
}
