//! Finds the conntrack entries whose translation differs from the one that our NAT would give them now.
//!
//! An entry keeps its translation, and a flow that never pauses keeps its entry. An open TCP connection continues with its old
//! translation, as it does after the removal of an `allow`. All other entries are deleted, so that their next packets start anew.
//!
//! A `Connection` has its ends before NAT (`client`, `server`) and after it (`final_client`, `final_server`). For example, a port forward
//! can turn the server 192.0.2.1:8080 into 10.0.0.5:80. That entry is *stale* once the forward is removed or has another target.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use appliance_resources::nat::{self, Nat, NewSource, PortForward};
use appliance_resources::network::HostNetwork;

use super::connection::{Connection, Progress};
use super::conntrack::Conntrack;

/// Upper limit for the entries of one change. Further flows keep their translation until they pause.
const DELETED_MAX: usize = super::CONNECTIONS_MAX;

/// A change of our NAT. After a restart, `earlier` is empty, and only their label tells which entries are ours.
#[derive(Clone, Copy)]
pub(crate) struct NatChange<'a> {
    pub(crate) earlier: &'a [Nat],
    pub(crate) now: &'a [Nat],
    /// The protocols and sockets of the targets of redirects that are bound to a single address.
    pub(crate) bound: &'a BTreeSet<(u8, SocketAddr)>,
}

impl NatChange<'_> {
    /// Deletes the stale entries, except those of TCP connections that have completed their handshake.
    pub(crate) fn delete_stale_flows(self) -> io::Result<()> {
        let network = appliance_host::network::read()?;
        let mut conntrack = Conntrack::open()?;

        let mut stale = Vec::new();
        conntrack.list(|flow, Progress { is_answered, is_open, is_related, .. }| {
            let continues = is_related || (flow.is_tcp() && (is_answered || is_open));
            if !continues && stale.len() < DELETED_MAX && self.is_stale(&flow, &network) {
                stale.push(flow);
            }
        })?;

        stale.iter().try_for_each(|flow| conntrack.delete(flow))
    }

    /// Whether an open TCP connection has lost the rule that admitted it.
    pub(crate) fn leaves_connections(self) -> io::Result<bool> {
        let network = appliance_host::network::read()?;

        let mut is_found = false;
        Conntrack::open()?.list(|flow, Progress { is_open, .. }| {
            if !is_found && flow.is_tcp() && is_open {
                is_found =
                    Way::of(&flow, &network).is_some_and(|way| self.has_lost_its_rule(&flow, &way, &network));
            }
        })?;
        Ok(is_found)
    }

    fn is_stale(self, flow: &Connection, network: &HostNetwork) -> bool {
        let Some(way) = Way::of(flow, network) else { return false };
        let forward = way.forward(self.now, flow);

        forward.is_some_and(|forward| !self.has_target(flow, forward, network))
            || self.has_lost_its_rule(flow, &way, network)
            || self.has_wrong_source(flow, &way, network)
    }

    /// Whether one of our rules has admitted the flow, and none would give it the same server now.
    fn has_lost_its_rule(self, flow: &Connection, way: &Way<'_>, network: &HostNetwork) -> bool {
        if !self.was_ours(flow, way) {
            return false;
        }

        match way.forward(self.now, flow) {
            Some(forward) => !self.has_target(flow, forward, network),
            None => way.is_to_host || way.new_source(self.now, flow).is_none(),
        }
    }

    /// Whether a change of our rules gives the flow another source than it has. An unexpected source alone is not enough, because it
    /// can come from an SNAT rule of the user, or stay because of IPsec.
    fn has_wrong_source(self, flow: &Connection, way: &Way<'_>, network: &HostNetwork) -> bool {
        let new_source = way.new_source(self.now, flow);
        let is_unchanged = new_source == way.new_source(self.earlier, flow) && !self.earlier.is_empty();
        if is_unchanged {
            return false;
        }

        let source = flow.final_client.ip();
        let expected = match new_source {
            Some(NewSource::OfInterface) => {
                way.leaving.and_then(|name| network.masquerading_address(name, flow.final_server.ip()))
            }
            Some(NewSource::Fixed(address)) => Some(address),
            Some(NewSource::Unchanged) | None => Some(flow.client.ip()),
        };

        let is_untranslated = source == flow.client.ip();
        expected != Some(source) && (is_untranslated || self.was_ours(flow, way))
    }

    /// Whether the flow goes where this forward would send it.
    fn has_target(self, flow: &Connection, forward: &PortForward, network: &HostNetwork) -> bool {
        let target = flow.final_server;
        let port = forward.port.unwrap_or(flow.server.port());
        let at_dialled_address = SocketAddr::new(flow.server.ip(), port);

        match forward.address {
            Some(address) => target == SocketAddr::new(address, port),
            None if self.bound.contains(&(flow.protocol, at_dialled_address)) => target == at_dialled_address,
            None => network.is_own(target.ip()) && target.port() == port,
        }
    }

    /// Whether one of our rules has translated or admitted the flow. Usually its conntrack label says so. An entry lacks that label if
    /// version 0.5.0 has made it, or if the kernel has no labels.
    fn was_ours(self, flow: &Connection, way: &Way<'_>) -> bool {
        if flow.entry.as_ref().is_some_and(|entry| entry.is_of_nat) {
            return true;
        }
        if (flow.final_client, flow.final_server) == (flow.client, flow.server) {
            return false;
        }

        way.forward(self.earlier, flow).is_some() || way.new_source(self.earlier, flow).is_some()
    }
}

/// The interfaces of a flow. An entry does not record them, so the routes stand in for them.
struct Way<'a> {
    /// `None` for a flow of the host itself.
    arriving: Option<&'a str>,
    /// `None` for a flow that ends at the host.
    leaving: Option<&'a str>,
    /// Whether the client has dialled an address of the host.
    is_to_host: bool,
}

impl<'a> Way<'a> {
    /// `None` for a flow to a loopback address, to which no NAT rule applies.
    fn of(flow: &Connection, network: &'a HostNetwork) -> Option<Way<'a>> {
        if flow.server.ip().is_loopback() {
            return None;
        }

        let client = flow.client.ip();
        let server = flow.final_server.ip();

        let arriving = if network.is_own(client) {
            None
        } else {
            network.arriving(client, flow.server.ip()).first().copied()
        };
        let leaving = if network.is_own(server) {
            None
        } else {
            network.leaving(arriving, client, server).first().copied()
        };

        Some(Way { arriving, leaving, is_to_host: network.is_own(flow.server.ip()) })
    }

    /// The port forward among `all` that applies to the flow.
    fn forward<'n>(&self, all: &'n [Nat], flow: &Connection) -> Option<&'n PortForward> {
        if !self.is_to_host {
            return None;
        }
        nat::forward_for(all, self.arriving, flow.client.ip(), flow.protocol, flow.server)
    }

    /// The source that the rules in `all` give the flow. `None` if none of them applies.
    fn new_source(&self, all: &[Nat], flow: &Connection) -> Option<NewSource> {
        let leaving = self.leaving?;
        if self.forward(all, flow).is_some_and(|forward| forward.hides_client(self.arriving, leaving)) {
            return Some(NewSource::OfInterface);
        }

        nat::new_source(all, self.arriving?, leaving, flow.client.ip(), flow.final_server.ip())
    }
}
