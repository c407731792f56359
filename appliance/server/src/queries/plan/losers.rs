//! Adds the real clients that lose access to the rows of a plan. They come from open connections and from recorded flows.

use std::net::SocketAddr;

use appliance_agent::connections::messages::OPEN_FLOWS_MAX;
use appliance_analysis::access::{ChangedRow, Connection, LostClient, Ports, Way};
use appliance_analysis::traffic::{Direction, Key, Names};
use appliance_protocol::queries::plan::AccessPlan;
use appliance_resources::packet::{CLIENT_PORT, ICMP, ICMP_V6, UDP, WITH_PORTS};

use super::answers::Answers;

/// A flow that is denied after the change.
struct Stopped<'a> {
    host: &'a str,
    direction: Direction,
    key: Key,
    /// Whether its host has found that it is allowed before the change. After a join, only the rows know that.
    was_allowed: bool,
    /// Whether it may be a stray datagram, such as a broadcast or a scan. Conntrack lists those like connections.
    may_be_stray: bool,
    is_connected: bool,
    is_yours: bool,
}

pub(super) fn add(plan: &mut AccessPlan, answers: &Answers, names: &Names<'_>) {
    let mut all = Vec::new();
    for (host, found) in &answers.connections {
        all.extend(found.flows.iter().take(OPEN_FLOWS_MAX).map(|flow| Stopped {
            host,
            direction: flow.direction,
            key: flow.key,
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
        was_allowed: true,
        may_be_stray: flow.key.protocol == UDP && flow.answered == 0,
        is_connected: false,
        is_yours: false,
    }));

    // The first entry of a client counts, and a view shows only the first clients.
    all.sort_by_key(|flow| (!flow.is_yours, !flow.is_connected, flow.key));
    for flow in all {
        let client = flow.client(names);
        if let Some(losers) = flow.losers_in(plan)
            && losers.iter().all(|known| known.address != client.address)
        {
            losers.push(client);
        }
    }
}

/// Leaves only the number of the clients, for a viewer.
pub(super) fn hide_addresses(plan: &mut AccessPlan) {
    let rows = plan.change.groups.iter_mut().flat_map(|group| &mut group.rows);
    for client in rows.map(|row| &mut row.losers).chain(plan.other_losers.values_mut()).flatten() {
        *client = LostClient { address: None, name: None, is_connected: false, is_yours: false };
    }
}

impl Stopped<'_> {
    /// The other end, which is the server of an outgoing flow.
    fn client(&self, names: &Names<'_>) -> LostClient {
        let address =
            if self.direction == Direction::Outgoing { self.key.destination } else { self.key.source };
        LostClient {
            address: Some(address),
            name: names.host(address).map(str::to_owned),
            is_connected: self.is_connected,
            is_yours: self.is_yours,
        }
    }

    /// The list to which the flow belongs. `None` if the change makes no difference to it.
    fn losers_in<'p>(&self, plan: &'p mut AccessPlan) -> Option<&'p mut Vec<LostClient>> {
        let mut groups = plan.change.groups.iter_mut();
        let group = groups.find(|group| group.hosts.iter().any(|host| host == self.host));

        match group.and_then(|group| self.row_in(&mut group.rows)) {
            Some(row) => Some(&mut row.losers),
            None if self.was_allowed && !self.may_be_stray => {
                let service = format!("{} at {}", self.key.service(), self.host);
                Some(plan.other_losers.entry(service).or_default())
            }
            None => None,
        }
    }

    /// A service without a socket, such as one of IPVS, is only known from its clients. It leaves "all other ports" for a row of its own.
    fn row_in<'r>(&self, rows: &'r mut Vec<ChangedRow>) -> Option<&'r mut ChangedRow> {
        let connection = self.connection();
        let index = rows.iter().position(|row| row.may_lose(&connection))?;

        let has_server = rows[index].target.program.is_some() || !rows[index].before.nat_targets().is_empty();
        if self.may_be_stray && connection.way == Way::Incoming && !has_server {
            return None;
        }

        if connection.way != Way::Forwarded
            && let Some(ports) = self.ports()
            && let Ports::AllOthers { except } = &mut rows[index].target.ports
        {
            except.push(ports.clone());
            except.sort();

            let mut own = ChangedRow { losers: Vec::new(), ..rows[index].clone() };
            own.target.ports = ports;
            let place = rows.iter().position(|row| row.target > own.target).unwrap_or(index);
            rows.insert(place, own);
            return rows.get_mut(place);
        }
        rows.get_mut(index)
    }

    fn connection(&self) -> Connection<'static> {
        let Key { source, destination, protocol, port } = self.key;
        let way = match self.direction {
            Direction::Incoming => Way::Incoming,
            Direction::Outgoing => Way::Outgoing,
            Direction::Forwarded => Way::Forwarded,
        };

        let client = SocketAddr::new(source, if WITH_PORTS.contains(&protocol) { CLIENT_PORT } else { 0 });
        let server = SocketAddr::new(destination, port);
        Connection { way, protocol, client, server, arriving: None, leaving: None }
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
