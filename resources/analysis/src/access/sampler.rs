//! The division of the search for a caller that chooses its own packets, such as the broadcasts to a socket.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::packet::Message;

use super::focus::Focus;
use super::inventory::Inventory;
use super::ports::port_number;
use super::sets::Samples;
use super::space::Space;
use super::state::State;
use crate::evaluator::divide;

/// The conditions of one host for some ports.
pub(crate) struct Sampler {
    space: Space<'static>,
    /// Most ports are asked about the same ranges, and those of a long list take time.
    known: RefCell<BTreeMap<(Family, Vec<Range>), Samples>>,
}

/// The packets to one port that can have different verdicts, on any path.
#[derive(Clone)]
pub(crate) struct PortDivision {
    /// One message for each part of the source ports.
    pub(crate) messages: Vec<Message>,
    /// The classes of each part of the addresses.
    parts: Vec<Ranges>,
}

impl Sampler {
    pub(crate) fn new(
        state: &State<'_>,
        inventory: &Inventory,
        ports: impl Iterator<Item = (u8, u16)>,
    ) -> Sampler {
        let space =
            Space::new(std::slice::from_ref(state), &inventory.followed, &Focus::on_ports(ports), &|| true);

        Sampler { space, known: RefCell::default() }
    }

    /// The port must be one of those that [`Sampler::new`] has got.
    pub(crate) fn divide(&self, protocol: u8, port: u16) -> PortDivision {
        let number = port_number(protocol, port);
        let conditions = self.space.conditions_for(number);
        let messages = match port {
            0 => vec![Message { protocol, source_port: 0, port, icmp: None }],
            _ => self
                .space
                .by_source_port(number, Family::V4, &conditions)
                .into_iter()
                .map(|(message, _)| message)
                .collect(),
        };

        let positions = BTreeSet::from_iter(conditions.iter().flat_map(|condition| condition.ends).flatten());
        let sets =
            Vec::from_iter(positions.into_iter().map(|position| &self.space.sets.get(position).classes));
        let parts = divide(&Ranges::all(), &sets, |classes| Some(classes.as_slice()), |_| true);

        PortDivision { messages, parts: parts.into_iter().map(|(classes, _)| classes).collect() }
    }

    /// One address of each part in these ranges.
    pub(crate) fn addresses(&self, division: &PortDivision, ranges: &[Range], family: Family) -> Vec<IpAddr> {
        let mut known = self.known.borrow_mut();
        let samples =
            known.entry((family, ranges.to_vec())).or_insert_with(|| self.space.sets.samples(ranges, family));

        division.parts.iter().filter_map(|classes| samples.among(classes)).collect()
    }
}
