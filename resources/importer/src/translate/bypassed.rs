//! Published ports that the other firewall denies without effect.
//!
//! `ufw deny 5432` is a rule for incoming packets. The packets for a container are forwarded, so they never reach that rule.

use std::collections::BTreeMap;
use std::fmt;

use appliance_resources::address::{Family, Range, Ranges};

use super::decision::{Decision, Decisions, Kind};
use super::services;
use crate::model::packets::{Field, Packets, WITH_PORTS};

/// A published port, or a range of them, that is open to clients which the incoming rules of the other firewall deny.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BypassedPort {
    /// The program that publishes the port, such as `Docker`.
    pub publisher: &'static str,
    protocol: u8,
    ports: Range,
}

/// The ports that were found so far, by publisher and protocol.
#[derive(Default)]
pub(super) struct BypassedPorts(BTreeMap<(&'static str, u8), Vec<Range>>);

impl BypassedPort {
    pub(super) fn packets(&self, family: Family) -> Packets {
        Packets::all(family)
            .with(Field::Protocol, Ranges::of([self.protocol]))
            .with(Field::Port, Ranges::new([self.ports]))
    }
}

/// The port as `allow` takes it, such as `5432/tcp`.
impl fmt::Display for BypassedPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&services::names(&self.packets(Family::V4)).unwrap_or_default().join(","))
    }
}

impl BypassedPorts {
    /// Adds the published ports of one DNAT rule that are open against the user's intention.
    ///
    /// `actual` has the decisions that the packets really get. `intended` has those that they would get if the host itself listened on the
    /// port. `opened_on_purpose` has the user's own rules that allow forwarding them.
    pub(super) fn add(
        &mut self,
        publisher: &'static str,
        family: Family,
        actual: &[Decision],
        intended: &Decisions,
        opened_on_purpose: &Decisions,
    ) {
        let all = Packets::all(family);

        let mut earlier = Decisions::default();
        for decision in actual {
            for for_host in intended.overlapping(&decision.packets) {
                let Some(common) = for_host.within(&decision.packets) else { continue };

                // A denial is meant for this port if it names the port, or if it is the default and the user has made no exception. A rule
                // against some addresses says nothing about a port.
                let names = |field| !for_host.packets[field].covers(&all[field]);
                let is_default = for_host.kind != Kind::Explicit && !names(Field::Source);
                let is_meant =
                    names(Field::Port) || (is_default && !opened_on_purpose.covers(&common.packets));

                if decision.allows() && for_host.denies() && is_meant && !earlier.covers(&common.packets) {
                    self.add_ports_of(publisher, &common.packets);
                }
                earlier.push(common);
            }
        }
    }

    fn add_ports_of(&mut self, publisher: &'static str, packets: &Packets) {
        for protocol in WITH_PORTS.into_iter().filter(|protocol| packets[Field::Protocol].has(*protocol)) {
            self.0.entry((publisher, protocol)).or_default().extend(packets[Field::Port].iter());
        }
    }

    /// Adjacent ports become one range, because Docker writes a rule for each port of a published range.
    pub(super) fn into_vec(self) -> Vec<BypassedPort> {
        let mut all = Vec::new();
        for ((publisher, protocol), ranges) in self.0 {
            all.extend(Ranges::new(ranges).iter().map(|ports| BypassedPort { publisher, protocol, ports }));
        }
        all
    }
}
