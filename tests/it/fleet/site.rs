//! The network of a fleet, and the packets that show what is open.
//!
//! ```text
//!  clients ──┬── server
//!            ├── device 0 ── lan ──┐
//!            └── device 1 ── lan ──┴── the machines behind the devices
//! ```
//!
//! No program listens. A packet that passes a firewall gets a reset from the kernel, and a dropped one gets nothing.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use appliance_tests::netns::{Host, Lan, Namespace};
use socket2::{Domain, Socket, Type};

use super::model::{Client, DEVICES, Probe, Probes};

/// The addresses of the server and the devices, but not those of the clients.
pub(super) const CLUSTER_NETWORK: &str = "172.17.0.0/28";

/// A late reset counts as none. That can only delay a verdict, because the judge repeats a probe that should be open.
const RESPONSE_TIME: Duration = Duration::from_millis(15);

pub(super) struct Site {
    pub(super) server: Host,
    pub(super) devices: [Host; DEVICES],
    clients: Host,
    behind: Namespace,
    _lan: Lan,
}

impl Site {
    pub(super) fn new() -> Site {
        let lan = Lan::new();
        let clients = lan.host(21);
        let behind = Namespace::new("behind");
        let devices = [11, 12].map(|number| lan.host(number));

        for address in [Client::Bob.address(), Client::Mallory.address()] {
            clients.add_address("eth0", address.into());
        }
        for (number, device) in devices.iter().enumerate() {
            let target = masqueraded_target(number);
            let gateway = inner_address(number, 1);
            clients.add_address("eth0", target.into());

            let link = format!("ip link add lan up type veth peer name to{number} netns {}", behind.name());
            assert_eq!(device.namespace.shell(&format!("{link}; ip addr add {gateway}/24 dev lan")), "");
            let own = format!(
                "ip link set to{number} up; ip addr add {}/24 dev to{number}",
                inner_address(number, 2)
            );
            assert_eq!(behind.shell(&format!("{own}; ip route add {target} via {gateway}")), "");
        }

        Site { server: lan.host(2), devices, clients, behind, _lan: lan }
    }

    /// The open connections of each device.
    pub(super) fn probe(&self) -> [Probes; DEVICES] {
        let mut attempts = Vec::new();
        for namespace in [&*self.clients.namespace, &self.behind]
            .into_iter()
            .chain(self.devices.iter().map(|host| &*host.namespace))
        {
            namespace.inside(|| {
                for (device, probe) in (0..DEVICES).flat_map(|device| {
                    Probe::OWN.into_iter().chain(Probe::OF_SERVER).map(move |probe| (device, probe))
                }) {
                    let (sender, from, to) = self.path(device, probe);
                    if sender.name() == namespace.name() {
                        attempts.push((device, probe, Attempt::new(from, (to, probe.port()).into())));
                    }
                }
            });
        }
        sleep(RESPONSE_TIME);

        let mut open = [const { Probes::new() }; DEVICES];
        for (device, probe, attempt) in attempts {
            if attempt.has_response() {
                open[device].insert(probe);
            }
        }
        open
    }

    /// Whether a client outside of [`CLUSTER_NETWORK`] reaches the peer port of the server.
    pub(super) fn is_peer_port_open(&self) -> bool {
        let peer_port = (self.server.ipv4, appliance_tests::cluster::PEER_PORT).into();
        let attempt = self.clients.namespace.inside(|| Attempt::new(Client::Bob.address(), peer_port));

        sleep(RESPONSE_TIME);
        attempt.has_response()
    }

    /// The namespace that sends a probe, and its source and destination.
    fn path(&self, number: usize, probe: Probe) -> (&Namespace, Ipv4Addr, Ipv4Addr) {
        let device = &self.devices[number];
        let from_client = |client: Client| (&*self.clients.namespace, client.address(), device.ipv4);

        match probe {
            Probe::Web => from_client(Client::Mallory),
            Probe::Ssh(client) => from_client(client),
            Probe::SharedPort | Probe::OwnPort | Probe::TillPort | Probe::ClosedPort => {
                from_client(Client::Alice)
            }
            Probe::SshFromSite => (&self.behind, inner_address(number, 2), inner_address(number, 1)),
            Probe::Masquerade => (&self.behind, inner_address(number, 2), masqueraded_target(number)),
            Probe::Database | Probe::DeniedToKiosks => (&device.namespace, device.ipv4, self.server.ipv4),
        }
    }
}

/// One SYN. The socket is closed before the kernel would repeat it.
struct Attempt(Socket);

impl Attempt {
    fn new(from: Ipv4Addr, to: SocketAddr) -> Attempt {
        let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None).unwrap();
        socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();

        // The result follows later.
        let _ = socket.connect(&to.into());
        Attempt(socket)
    }

    fn has_response(&self) -> bool {
        let is_reset = self
            .0
            .take_error()
            .unwrap()
            .is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused);

        is_reset || self.0.peer_addr().is_ok()
    }
}

fn inner_address(device: usize, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, device as u8, last)
}

/// An address of the clients, which have no route back to the network behind a device.
fn masqueraded_target(device: usize) -> Ipv4Addr {
    Ipv4Addr::new(172, 17, 0, 31 + device as u8)
}
