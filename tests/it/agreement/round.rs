//! What all probes have done before and after one command.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_tests::typical_hosts::layout::Service;
use appliance_tests::typical_hosts::probes::{Direction, Hop, Probe};
use appliance_tests::typical_hosts::{Outcome, Site};

use super::queries::Queries;

pub(super) struct Round<'a> {
    pub(super) site: &'a Site,
    /// The connection to the first node.
    pub(super) node: &'a Queries,
    pub(super) is_on_trial: bool,
    pub(super) packets: Vec<Packet<'a>>,
    /// Each host with the probes that something else has stopped. Several checks ask for that, and a trace is expensive.
    pub(super) stopped_elsewhere: RefCell<BTreeSet<(String, String)>>,
}

#[derive(Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) probe: &'a Probe,
    pub(super) before: Outcome,
    pub(super) now: Outcome,
}

/// A service that `status` must list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Offer {
    pub(super) service: Service,
    /// The address at which it is published, if the host does not have that.
    pub(super) forwarded_at: Option<IpAddr>,
}

impl<'a> Round<'a> {
    /// A round without a trial.
    pub(super) fn new(site: &'a Site, node: &'a Queries, before: &[Outcome], now: &[Outcome]) -> Round<'a> {
        let packets = Packet::list(site, before, now);
        Round { site, node, is_on_trial: false, packets, stopped_elsewhere: RefCell::default() }
    }

    /// The packets to each service of this host.
    pub(super) fn offers(&self, host: &str) -> BTreeMap<Offer, Vec<Packet<'a>>> {
        let mut offers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (packet, hop) in self.at(host) {
            let Probe { service, destination, .. } = *packet.probe;
            let forwarded_at = match hop.direction {
                Direction::Incoming if service != Service::Ping => None,
                Direction::Forwarded if hop.destination != destination => Some(destination),
                _ => continue,
            };
            offers.entry(Offer { service, forwarded_at }).or_default().push(packet);
        }
        offers
    }

    /// The packets that have this host on their way.
    pub(super) fn at(&self, host: &str) -> impl Iterator<Item = (Packet<'a>, &'a Hop)> {
        self.packets.iter().filter_map(move |packet| Some((*packet, packet.probe.at(host)?)))
    }
}

impl<'a> Packet<'a> {
    pub(super) fn list(site: &'a Site, before: &[Outcome], now: &[Outcome]) -> Vec<Packet<'a>> {
        let probes = site.probes.iter().enumerate();
        probes.map(|(index, probe)| Packet { probe, before: before[index], now: now[index] }).collect()
    }

    /// The interface at which it arrives at this host, or nothing.
    pub(super) fn arriving(&self, host: &str) -> &'static str {
        self.probe.at(host).and_then(|hop| hop.arriving).unwrap_or_default()
    }

    pub(super) fn passes(&self) -> bool {
        self.now == Outcome::Passed
    }

    pub(super) fn has_closed(&self) -> bool {
        self.before == Outcome::Passed && !self.passes()
    }

    pub(super) fn has_opened(&self) -> bool {
        self.before != Outcome::Passed && self.passes()
    }
}
