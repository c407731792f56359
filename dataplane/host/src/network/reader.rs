//! Reads the network of this host. It lists the interfaces and the routes again only after the kernel has announced a change.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;

use appliance_resources::host::nat::NatRule;
use appliance_resources::network::{HostNetwork, Interface};
use appliance_resources::protection::FoundBridge;
use rustix::io::Errno;

use super::bridges::BridgeFacts;
use super::{resolvers, routing};
use crate::forwarding::{self, Forwarding};
use crate::interfaces;
use crate::nat::NatReader;
use crate::netlink::{Socket, socket};

/// `RTNLGRP_LINK`, and the groups for the addresses, routes, rules and settings of both IP versions.
const GROUPS: [u32; 9] = [1, 5, 7, 8, 9, 11, 19, 24, 25];

/// Reads the network namespace of the calling thread once.
pub fn read() -> io::Result<HostNetwork> {
    NetworkReader::open()?.read().cloned()
}

/// Reads the network namespace of the calling thread repeatedly.
pub struct NetworkReader {
    events: OwnedFd,
    nat: Option<NatReader>,
    bridges: BridgeFacts,
    network: HostNetwork,
    /// The names of the interfaces by index, which a rename does not change.
    names: BTreeMap<u32, String>,
    is_outdated: bool,
}

impl NetworkReader {
    /// Fails without netlink.
    pub fn open() -> io::Result<NetworkReader> {
        Ok(NetworkReader {
            events: socket(None, GROUPS.iter().map(|group| 1 << (group - 1)).sum())?,
            nat: None,
            bridges: BridgeFacts::default(),
            network: HostNetwork::default(),
            names: BTreeMap::new(),
            is_outdated: true,
        })
    }

    /// The network as it is now.
    pub fn read(&mut self) -> io::Result<&HostNetwork> {
        self.read_links()?;
        self.network.nat = self.read_nat();
        let others = self.nat.as_mut().and_then(|reader| reader.other_firewalls().ok()).unwrap_or_default();
        self.network.other_firewalls = others.firewalls;
        self.network.forward_filters = others.forward_filters;
        // After a failure, the last reading is the best knowledge.
        if let Some(Ok(policies)) = self.nat.as_mut().map(NatReader::forward_policies) {
            self.network.forward_policies = policies;
        }
        self.network.resolvers = resolvers::read();
        Ok(&self.network)
    }

    /// The name of the interface with this index at the last reading.
    pub fn name_of(&self, index: u32) -> Option<&str> {
        self.names.get(&index).map(String::as_str)
    }

    /// Reads only what is needed to find the bridges.
    pub(super) fn read_bridges(&mut self) -> io::Result<BTreeMap<String, FoundBridge>> {
        self.read_links()?;
        Ok(self.network.found_bridges())
    }

    fn read_links(&mut self) -> io::Result<()> {
        self.is_outdated |= interfaces::discard_events(&self.events) != Err(Errno::AGAIN);
        if self.is_outdated {
            self.read_interfaces()?;
            self.network.routing = routing::read(&self.network, &self.names)?;
            self.read_forwarding();
            self.is_outdated = false;
        }

        self.bridges.add_to(&mut self.network, &self.names);
        Ok(())
    }

    fn read_interfaces(&mut self) -> io::Result<()> {
        let listed = interfaces::list(&mut Socket::open(None)?)?;
        self.bridges.peers =
            listed.iter().filter_map(|(name, one)| Some((name.clone(), one.peer?))).collect();

        let mut earlier = std::mem::take(&mut self.network.interfaces);
        let mut earlier_names = std::mem::take(&mut self.names);
        for (name, found) in listed {
            let Some(index) = found.index else { continue };
            let mut interface = Interface {
                addresses: found.networks,
                kind: found.kind,
                port_of: found.port_of,
                on_top_of: found.on_top_of,
                former_names: found.alternative_names.into_iter().collect(),
                found: None,
            };
            if let Some(former) = earlier_names.remove(&index) {
                interface.former_names.extend(earlier.remove(&former).unwrap_or_default().former_names);
                interface.former_names.insert(former);
                interface.former_names.remove(&name);
            }
            self.names.insert(index, name.clone());
            self.network.interfaces.insert(name, interface);
        }
        Ok(())
    }

    fn read_forwarding(&mut self) {
        let mut on = self.names.values().filter(|name| forwarding::of(name) == Forwarding::On).peekable();

        self.network.forwards_ipv4 = on.peek().is_some();
        self.network.forwards_ipv4_only_at =
            if forwarding::is_global() { BTreeSet::new() } else { on.cloned().collect() };
        self.network.forwards_ipv6 = forwarding::is_on_for_ipv6();
    }

    fn read_nat(&mut self) -> Vec<NatRule> {
        let opened = self.nat.take().map_or_else(NatReader::open, Ok);
        opened.and_then(|opened| self.nat.insert(opened).rules()).unwrap_or_else(|error| {
            tracing::debug!("cannot read the DNAT rules of this host: {error}");
            vec![NatRule::unknown("(unreadable)")]
        })
    }
}
