//! Rebuilds the first packet of a recorded connection, so that the evaluator can find its rule.
//!
//! Neither source has all facts. Conntrack knows the NAT of a connection, but not its interfaces. A sampled packet has its interface, but
//! not its NAT. This file combines the two with the routes and the DNAT rules of the host.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_analysis::traffic::Key;
use appliance_dataplane::connections::{Connection, Connections};
use appliance_dataplane::traffic::Sample;
use appliance_host::network::NetworkReader;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{Packet, Path};

use crate::connections::messages::flow_key;

/// The shortest time between two reads of the network. Samples arrive more often than that.
const READ_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Paths {
    pub(super) network: Arc<HostNetwork>,
    reader: NetworkReader,
    /// When the network was last read.
    read: Option<Instant>,
    kernel: Connections,
    /// The index of the interface at which the last sample of each flow has arrived.
    arrivals: BTreeMap<Key, u32>,
    arrivals_max: usize,
}

impl Paths {
    pub(super) fn open(arrivals_max: usize) -> io::Result<Paths> {
        Ok(Paths {
            network: Arc::default(),
            reader: NetworkReader::open()?,
            read: None,
            kernel: Connections::open()?,
            arrivals: BTreeMap::new(),
            arrivals_max,
        })
    }

    /// Reads the network again. Returns the earlier one if it has changed.
    pub(super) fn refresh(&mut self) -> Option<Arc<HostNetwork>> {
        if self.read.is_some_and(|read| read.elapsed() < READ_INTERVAL) {
            return None;
        }
        self.read = Some(Instant::now());

        let network = self
            .reader
            .read()
            .inspect_err(|error| tracing::debug!("cannot read the network: {error}"))
            .ok()?;

        if *network == *self.network {
            return None;
        }
        Some(std::mem::replace(&mut self.network, Arc::new(network.clone())))
    }

    /// Remembers the interface at which a sample has arrived.
    pub(super) fn note_arrival(&mut self, sample: &Sample) {
        let Some(index) = sample.arriving else { return };
        if self.arrivals.len() >= self.arrivals_max {
            self.arrivals.clear();
        }
        self.arrivals.insert(flow_key(&Connection::of_flow(&sample.flow)), index);
    }

    /// The interface of the last sample of a connection's flow, before or after its translation.
    pub(super) fn arrival(&self, connection: &Connection) -> Option<u32> {
        let key = flow_key(connection);
        let translated =
            Key { destination: connection.final_server.ip(), port: connection.final_server.port(), ..key };
        self.arrivals.get(&key).or(self.arrivals.get(&translated)).copied()
    }

    /// Applies the DNAT rules of `network` to a connection that is only known from an arriving packet.
    pub(super) fn translate(&self, connection: &mut Connection, network: &HostNetwork) {
        let (client, server) = (connection.client.ip(), connection.server.ip());
        let seen = self.arrival(connection).and_then(|index| self.reader.name_of(index));
        if let Some(interface) = seen.or_else(|| self.network.arriving(client, server).first().copied())
            && let Some(packet) =
                network.receive(interface, connection.message(), client, server).packets.first()
        {
            connection.final_server = packet.final_destination();
        }
    }

    /// The packets that can have opened a connection, the most probable one first. Empty without a route.
    pub(super) fn first_packets(&mut self, connection: &Connection) -> Vec<Packet> {
        let seen = self.arrival(connection).and_then(|index| self.reader.name_of(index));
        let client = connection.client.ip();
        if !client.is_unspecified() {
            return self.kernel.first_packets(connection, &self.network, seen).unwrap_or_default();
        }

        // A DHCP client has no address yet, and the routes of the kernel would take 0.0.0.0 for this host.
        let arrivals = match seen {
            Some(name) => vec![name],
            None => self.network.links_to(connection.server.ip()),
        };
        let translated_to = (connection.final_server != connection.server).then_some(connection.final_server);
        let packet = |name: &str| {
            let path = Path::In { from: name.to_owned() };
            Packet { translated_to, ..connection.message().first_packet(path, client, connection.server) }
        };
        arrivals.into_iter().map(packet).collect()
    }
}
