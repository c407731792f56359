//! Sends packets through the network of a host and through its evaluator, one for each class of addresses.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use appliance_resources::address::{ByFamily, Family, Range};
use appliance_resources::host::nat::{NatCondition, NatRule};
use appliance_resources::packet::{CLIENT_PORT, Message, Packet, Path};

use super::inventory::{Inventory, is_link_local};
use super::sides::Side;
use crate::evaluator::{AddressClasses, Distinctions, DistinctionsId, Evaluator};

/// Upper limit for the packets for one host. What is undecided then counts as partly open.
const PACKETS_MAX: usize = 200_000;

/// A protocol for experiments (RFC 3692), which stands for all that no rule names.
pub(super) const UNNAMED_PROTOCOL: u8 = 253;

/// One host with one policy.
pub(super) struct Probe<'a> {
    pub(super) evaluator: &'a Evaluator,
    pub(super) inventory: &'a Inventory,
    pub(super) sides: Vec<Side<'a>>,
    /// Most ports have the same classes, and those of a long list take time.
    classes: RefCell<BTreeMap<DistinctionsId, Rc<ByFamily<AddressClasses>>>>,
    packets_left: Cell<usize>,
    /// The DNS names in its incoming rules.
    client_names: Vec<String>,
}

/// The packets to one port that can have different verdicts.
#[derive(Clone)]
pub(super) struct Samples {
    pub(super) messages: Vec<Message>,
    classes: Rc<ByFamily<AddressClasses>>,
    /// The DNAT rules for the port. The host can have thousands of others.
    nat: Vec<NatRule>,
    /// The same if all conditions that the host cannot read are true.
    all_translated: Vec<NatRule>,
}

/// The results of some packets.
#[derive(Clone, Copy, Default)]
pub(super) struct Outcome {
    pub(super) some_pass: bool,
    pub(super) some_fail: bool,
}

impl<'a> Probe<'a> {
    pub(super) fn new(evaluator: &'a Evaluator, inventory: &'a Inventory) -> Probe<'a> {
        Probe {
            evaluator,
            inventory,
            sides: Side::all(inventory, evaluator),
            classes: RefCell::default(),
            packets_left: Cell::new(PACKETS_MAX),
            client_names: evaluator.client_names(),
        }
    }

    /// The samples for a port. Each of `bound` gets a class of its own.
    pub(super) fn samples(&self, protocol: u8, port: u16, bound: &BTreeSet<IpAddr>) -> Samples {
        let mut distinctions = Distinctions::default();
        distinctions
            .nets
            .extend(bound.iter().filter(|one| !one.is_unspecified()).map(|one| ipnet::IpNet::from(*one)));
        distinctions.nets.extend(self.inventory.followed.values().flatten().copied().map(ipnet::IpNet::from));
        let excludes_port = |condition: &NatCondition| match condition {
            NatCondition::Protocols(numbers) => !numbers.contains(&protocol),
            NatCondition::Ports(ranges) => {
                !ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
            }
            _ => false,
        };
        let has_port = |rule: &&NatRule| !rule.conditions.iter().any(excludes_port);
        let nat = Vec::from_iter(self.inventory.network.nat.iter().filter(has_port).cloned());

        let mut all_translated = nat.clone();
        for rule in &mut all_translated {
            rule.conditions.retain(|condition| *condition != NatCondition::Unknown);
            rule.unless.retain(|conditions| !conditions.contains(&NatCondition::Unknown));
        }

        let mut ports = BTreeSet::from([port]);
        for rule in &nat {
            distinctions.lists.extend(rule.nets().map(<[_]>::to_vec));
            ports.extend(rule.target.as_ref().and_then(|target| target.port));
        }
        for port in ports {
            distinctions.add(self.evaluator, protocol, port);
        }
        let mut source_ports = vec![0];
        if port != 0 {
            source_ports = vec![CLIENT_PORT];
            source_ports.extend(&distinctions.source_ports);
        }
        let mut known = self.classes.borrow_mut();
        let classes = known
            .entry(distinctions.id())
            .or_insert_with(|| Rc::new(ByFamily::from_fn(|family| distinctions.classes(family))));
        let message = |source_port| Message { protocol, source_port, port, icmp: None };
        Samples {
            messages: source_ports.into_iter().map(message).collect(),
            classes: Rc::clone(classes),
            nat,
            all_translated,
        }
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
        let clients = samples.addresses(clients, side.family);
        let mut total = Outcome::default();
        for destination in destinations {
            let mut outcome = Outcome::default();
            let mut some_are_lost = false;
            for (client, message) in
                clients.iter().flat_map(|client| samples.messages.iter().map(move |one| (client, one)))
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
        // The description lacks link-local addresses.
        if is_link_local(destination) {
            let path = Path::In { from: interface.to_owned() };
            return vec![message.first_packet(path, client, (destination, message.port).into())];
        }
        let received = network.receive_with(&samples.nat, interface, message, client, destination);
        let mut packets = received.packets;
        if received.nat.doubt.is_some() {
            let translated =
                network.receive_with(&samples.all_translated, interface, message, client, destination);
            packets.extend(translated.packets);
        }
        packets.retain(|packet| {
            matches!(packet.path, Path::In { .. })
                || (network.forwards_packet(packet) && !is_link_local(client))
        });
        packets
    }
}

impl Samples {
    /// The same for clients that all use one port.
    pub(super) fn with_source_port(&self, source_port: u16) -> Samples {
        let message = self.messages.first().map(|message| Message { source_port, ..*message });
        Samples { messages: Vec::from_iter(message), ..self.clone() }
    }

    /// One address of each class in these ranges.
    pub(super) fn addresses(&self, ranges: &[Range], family: Family) -> Vec<IpAddr> {
        let classes = self.classes.get(family);
        let mut by_class = BTreeMap::new();
        for number in ranges.iter().flat_map(|(first, last)| classes.one_of_each(*first, *last)) {
            by_class.entry(classes.class_of(number)).or_insert(family.address(number));
        }
        by_class.into_values().collect()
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
