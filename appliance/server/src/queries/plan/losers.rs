//! Adds the real clients that lose access to the rows of a plan. They come from open connections and from recorded flows.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use appliance_agent::connections::messages::OPEN_FLOWS_MAX;
use appliance_analysis::access::{ChangeScope, ChangedRow, Connection, LostClient, Ports, Way};
use appliance_analysis::traffic::{Direction, Key, Names};
use appliance_protocol::queries::plan::Plan;
use appliance_resources::compact::CompactSort;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{CLIENT_PORT, ICMP, ICMP_V6, UDP, WITH_PORTS};

use super::answers::Answers;

/// A flow that is denied after the change.
struct Stopped<'a> {
    host: &'a str,
    direction: Direction,
    key: Key,
    /// The network of its host, if the host has described it.
    network: Option<&'a HostNetwork>,
    /// Whether its host has found that it is allowed before the change. After a join, only the rows know that.
    was_allowed: bool,
    /// Whether it may be a stray datagram, such as a broadcast or a scan. Conntrack lists those like connections.
    may_be_stray: bool,
    is_connected: bool,
    is_yours: bool,
}

/// Adds the client of each stopped flow to its row of the plan. Without `shows_traffic`, the plan shows neither the addresses of the
/// clients nor the ports that are known only from their traffic.
pub(super) fn add(
    plan: &mut Plan,
    answers: &Answers,
    scope: &ChangeScope,
    names: &Names<'_>,
    shows_traffic: bool,
) {
    let network = |host: &str| scope.inventories.get(host).map(|inventory| &inventory.network);

    let mut all = Vec::new();
    for (host, found) in &answers.connections {
        all.extend(found.flows.iter().take(OPEN_FLOWS_MAX).map(|flow| Stopped {
            host,
            direction: flow.direction,
            key: flow.key,
            network: network(host),
            was_allowed: flow.was_allowed,
            may_be_stray: flow.key.protocol == UDP,
            is_connected: true,
            is_yours: flow.is_yours,
        }));
    }
    all.extend(answers.flows.traffic.flows.iter().map(|flow| Stopped {
        host: &flow.host,
        direction: flow.direction,
        key: flow.key,
        network: network(&flow.host),
        was_allowed: true,
        may_be_stray: flow.key.protocol == UDP && flow.answered == 0,
        is_connected: false,
        is_yours: false,
    }));

    // The first entry of a client counts, and a view shows only the first clients.
    all.compact_sort_by_key(|flow| (!flow.is_yours, !flow.is_connected, flow.key));
    for flow in all {
        let client = flow.client(names);
        let Some(losers) = flow.losers_in(plan, shows_traffic) else { continue };
        match losers.iter_mut().find(|known| known.address == client.address) {
            Some(known) => known.hosts.extend(client.hosts),
            None => losers.push(client),
        }
    }

    if !shows_traffic {
        hide_addresses(plan);
    }
}

/// Leaves only the number of the clients, for a viewer.
fn hide_addresses(plan: &mut Plan) {
    let rows = plan.change.groups.iter_mut().flat_map(|group| &mut group.rows);
    for client in rows.map(|row| &mut row.losers).chain(plan.other_losers.values_mut()).flatten() {
        *client = LostClient {
            hosts: BTreeSet::new(),
            address: None,
            name: None,
            is_connected: false,
            is_yours: false,
        };
    }
}

impl Stopped<'_> {
    /// The other end, which is the server of an outgoing flow.
    fn client(&self, names: &Names<'_>) -> LostClient {
        let address =
            if self.direction == Direction::Outgoing { self.key.destination } else { self.key.source };
        LostClient {
            hosts: [self.host.to_owned()].into(),
            address: Some(address),
            name: names.host(address).map(str::to_owned),
            is_connected: self.is_connected,
            is_yours: self.is_yours,
        }
    }

    /// The list to which the flow belongs. `None` if the change makes no difference to it.
    fn losers_in<'p>(&self, plan: &'p mut Plan, names_port: bool) -> Option<&'p mut Vec<LostClient>> {
        let mut groups = plan.change.groups.iter_mut();
        let group = groups.find(|group| group.hosts.iter().any(|host| host == self.host));

        match group.and_then(|group| self.find_or_add_row(&mut group.rows, names_port)) {
            Some(row) => Some(&mut row.losers),
            None if self.was_allowed && !self.may_be_stray => {
                let port = if names_port { self.key.service() } else { "any port".to_owned() };
                let service = format!("{port} at {}", self.host);
                Some(plan.other_losers.entry(service).or_default())
            }
            None => None,
        }
    }

    /// Finds the row that loses this flow. With `may_add`, a flow that falls under "all other ports" gets a row of its own, because a
    /// service without a socket, such as one of IPVS, is known only from its clients.
    fn find_or_add_row<'r>(
        &self,
        rows: &'r mut Vec<ChangedRow>,
        may_add: bool,
    ) -> Option<&'r mut ChangedRow> {
        let connection = self.connection();
        let index = rows.iter().position(|row| row.may_lose(&connection))?;

        // A stray datagram to a port without a server is no client.
        let has_server = rows[index].target.program.is_some() || !rows[index].before.nat_targets().is_empty();
        if self.may_be_stray && connection.way == Way::Incoming && !has_server {
            return None;
        }

        if may_add
            && connection.way != Way::Forwarded
            && let Some(ports) = self.ports()
            && let Ports::AllOthers { except } = &mut rows[index].target.ports
        {
            // Take the port out of "all other ports", and insert a copy of that row for this port alone.
            except.push(ports.clone());
            except.compact_sort();

            let mut own = ChangedRow { losers: Vec::new(), ..rows[index].clone() };
            own.target.ports = ports;
            let place = rows.iter().position(|row| row.target > own.target).unwrap_or(index);
            rows.insert(place, own);
            return rows.get_mut(place);
        }
        rows.get_mut(index)
    }

    fn connection(&self) -> Connection<'_> {
        let Key { source, destination, protocol, port } = self.key;
        let is_dialled_elsewhere = |network: &HostNetwork| {
            !network.is_own(destination)
                && network.published().any(|one| one.at.is_some_and(|at| at.contains(&destination)))
        };
        let way = match self.direction {
            // The rows go by the dialled address, even if NAT leads back to the host, as for the API of Kubernetes.
            Direction::Incoming if self.network.is_some_and(is_dialled_elsewhere) => Way::Forwarded,
            Direction::Incoming => Way::Incoming,
            Direction::Outgoing => Way::Outgoing,
            Direction::Forwarded => Way::Forwarded,
        };

        let client = SocketAddr::new(source, if WITH_PORTS.contains(&protocol) { CLIENT_PORT } else { 0 });
        let server = SocketAddr::new(destination, port);
        Connection { way, protocol, client, server, arriving: None, leaving: self.leaving() }
    }

    /// The interface at which the routes send a forwarded flow out. A flow does not record it, but each such interface can have a row.
    fn leaving(&self) -> Option<&str> {
        if self.direction != Direction::Forwarded {
            return None;
        }

        let network = self.network?;
        let Key { source, destination, .. } = self.key;
        let arriving = *network.arriving(source, destination).first()?;

        match network.leaving(Some(arriving), source, destination)[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    fn ports(&self) -> Option<Ports> {
        let Key { protocol, port, .. } = self.key;
        match protocol {
            ICMP | ICMP_V6 => Ports::Ping.contains(protocol, port).then_some(Ports::Ping),
            _ if WITH_PORTS.contains(&protocol) => Some(Ports::Range { first: port, last: port, protocol }),
            _ => Some(Ports::Protocol { protocol }),
        }
    }
}
