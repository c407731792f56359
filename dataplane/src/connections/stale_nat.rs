//! Deletes the conntrack entries of UDP flows after a change of our NAT, so that their next packets get the new translation.
//!
//! TCP connections continue with their old target, as they do after the removal of an `allow`.

use std::io;

use appliance_resources::nat::{self, Nat};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::UDP;

use super::connection::Connection;
use super::conntrack::Conntrack;

/// Upper limit for the entries of one change. Further flows keep their translation until they pause.
const DELETED_MAX: usize = super::CONNECTIONS_MAX;

pub(crate) fn delete(earlier: &[Nat], now: &[Nat]) -> io::Result<()> {
    let network = appliance_host::network::read()?;
    let mut conntrack = Conntrack::open()?;

    let mut stale = Vec::new();
    conntrack.list(|connection, _| {
        if connection.protocol == UDP
            && stale.len() < DELETED_MAX
            && is_stale(&connection, &network, earlier, now)
        {
            stale.push(connection);
        }
    })?;

    stale.iter().try_for_each(|connection| conntrack.delete(connection))
}

/// An entry does not record its interfaces, so the routes stand in for them.
fn is_stale(flow: &Connection, network: &HostNetwork, earlier: &[Nat], now: &[Nat]) -> bool {
    let client = flow.client.ip();
    let server = flow.server.ip();
    let arriving =
        if network.is_own(client) { None } else { network.arriving(client, server).first().copied() };

    if network.is_own(server) {
        let forward_in = |all| nat::forward_for(all, arriving, client, UDP, flow.server.port());
        let is_translated = flow.final_server != flow.server;

        return match (forward_in(earlier), forward_in(now)) {
            _ if server.is_loopback() => false,
            (None, None) => false,
            (Some(_), None) => is_translated,
            (Some(old), Some(new)) => {
                (old.address, old.port, old.masquerades) != (new.address, new.port, new.masquerades)
            }
            // After a restart, the node does not know the earlier NAT, and most entries are right.
            (None, Some(new)) => {
                let target = flow.final_server;
                let has_address =
                    new.address.map_or(network.is_own(target.ip()), |address| address == target.ip());
                !has_address || target.port() != new.port.unwrap_or(flow.server.port())
            }
        };
    }

    let Some(arriving) = arriving else { return false };
    let leaving = network.leaving(Some(arriving), client, server);
    let masquerades = |all: &[Nat]| {
        leaving.iter().any(|name| all.iter().any(|nat| nat.masquerades(arriving, name, client)))
    };

    let is_masqueraded = flow.final_client.ip() != client;
    if masquerades(now) { !is_masqueraded } else { is_masqueraded && masquerades(earlier) }
}
