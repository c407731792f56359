//! The description of a host, and of the machines around it.

use std::fmt;
use std::net::Ipv4Addr;

use ipnet::IpNet;

use super::family::Family;

/// A host that runs a node.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The name of the node.
    pub name: &'static str,
    /// The first one has the default route.
    pub interfaces: Vec<Interface>,
    /// The machines without a node. The first one is the default gateway.
    pub neighbours: Vec<Neighbour>,
    /// A second machine in a VPN. It is only a server, which the neighbour in that VPN reaches through the host.
    pub vpn_peer: Option<Neighbour>,
    /// The sockets of the host.
    pub listeners: Vec<Listener>,
    /// What the DNAT rules in `script` and the commands in `own_nat` do.
    pub published: Vec<Published>,
    /// The shell commands with which other programs have set up NAT and policy routing.
    pub script: fn(Family) -> String,
    /// The commands `port-forward` and `masquerade`, which the host gets at its start.
    pub own_nat: Vec<String>,
    /// Whether the host forwards packets.
    pub forwards: bool,
    /// The public address of its gateway, if the host is behind NAT. Such a host joins as a restricted one.
    pub nat_address: Option<Ipv4Addr>,
    /// The neighbour from which the administrator logs in.
    pub administrator: &'static str,
}

/// An interface of a host.
#[derive(Clone, Debug)]
pub struct Interface {
    /// Its name.
    pub name: &'static str,
    /// Its addresses, all in one network.
    pub addresses: Vec<Ipv4Addr>,
    /// What it is connected to.
    pub link: Link,
}

/// What an interface is connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// A switch, which all cards in the same network share.
    Card,
    /// The interface is a bridge, and the neighbours are at its ports.
    Bridge,
    /// A VPN. Not all kernels have WireGuard, so it is a bridge whose machines send all packets to the host.
    Vpn,
}

/// A client, a guest or a gateway. It routes everything through the host, and listens for [`Neighbour::SERVICES`].
#[derive(Clone, Debug)]
pub struct Neighbour {
    /// Its name, which is unique for its host.
    pub name: &'static str,
    /// The interface of the host.
    pub interface: &'static str,
    /// The first address of its clients and servers. It is in the first quarter of its network.
    pub address: Ipv4Addr,
    /// Its address on the link, if `address` is in another network.
    pub gateway: Option<Ipv4Addr>,
}

/// A socket of a host.
#[derive(Clone, Copy, Debug)]
pub struct Listener {
    /// What it receives.
    pub service: Service,
    /// The only address at which it listens.
    pub address: Option<Ipv4Addr>,
    /// A multicast group that it has joined on the first interface.
    pub group: Option<Ipv4Addr>,
}

/// A port whose destination the host translates, except for clients at the interface of the target.
#[derive(Clone, Copy, Debug)]
pub struct Published {
    /// What clients connect to.
    pub service: Service,
    /// The only address that is translated. Without it, all addresses of the host are.
    pub address: Option<Ipv4Addr>,
    /// The neighbour that receives the connections. Without one, the host does.
    pub target: Option<&'static str>,
    /// The service of the target.
    pub target_service: Service,
}

/// A protocol, with its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// A TCP port.
    Tcp(u16),
    /// A UDP port.
    Udp(u16),
    /// An echo request.
    Ping,
    /// A protocol without ports, by name and number.
    Raw(&'static str, u8),
}

impl Layout {
    /// The addresses of all interfaces.
    pub fn addresses(&self) -> Vec<Ipv4Addr> {
        self.interfaces.iter().flat_map(|interface| interface.addresses.clone()).collect()
    }

    /// The address at which other members reach the host.
    pub fn main_address(&self) -> Ipv4Addr {
        self.interfaces[0].addresses[0]
    }

    /// The bridges that can be those of guests, because they are no uplink.
    pub fn inner_bridges(&self) -> Vec<&'static str> {
        let bridges = self.interfaces[1..].iter().filter(|interface| interface.link == Link::Bridge);
        bridges.map(|bridge| bridge.name).collect()
    }

    /// The interface with this name.
    pub fn interface(&self, name: &str) -> &Interface {
        self.interfaces.iter().find(|interface| interface.name == name).expect("a known interface")
    }

    /// The neighbour with this name.
    pub fn neighbour(&self, name: &str) -> &Neighbour {
        self.neighbours.iter().find(|neighbour| neighbour.name == name).expect("a known neighbour")
    }

    /// The name of a neighbour among all machines of a site.
    pub fn machine(&self, neighbour: &Neighbour) -> String {
        format!("{}-{}", self.name, neighbour.name)
    }

    /// The interfaces at which the host is a DHCP server. Each has a client without an address.
    pub fn dhcp_interfaces(&self) -> Vec<&Interface> {
        if self.listeners.iter().all(|listener| listener.service != Service::DHCP) {
            return Vec::new();
        }

        let has_clients = |interface: &&Interface| {
            self.neighbours
                .iter()
                .any(|neighbour| neighbour.interface == interface.name && neighbour.gateway.is_none())
        };
        self.interfaces.iter().filter(has_clients).collect()
    }

    /// The name of the DHCP client at an interface, among all machines of a site.
    pub fn dhcp_client(&self, interface: &Interface) -> String {
        format!("{}-new-{}", self.name, interface.name)
    }

    /// Whether the main routing table leads to this neighbour through another interface than its own.
    pub fn is_asymmetric(&self, neighbour: &Neighbour) -> bool {
        neighbour.gateway.is_some() && neighbour.interface != self.interfaces[0].name
    }
}

impl Neighbour {
    /// What each neighbour answers.
    pub const SERVICES: [Service; 5] =
        [Service::Tcp(80), Service::Tcp(9000), Service::Tcp(53), Service::Udp(53), Service::Ping];

    /// One address in each of the first three quarters of its network.
    pub fn addresses(&self) -> [Ipv4Addr; 3] {
        [0, 64, 128].map(|quarter| self.address | Ipv4Addr::new(0, 0, 0, quarter))
    }

    /// Its first address, and the quarter with its second one. Rules for these leave the third one as a client that no rule names.
    pub fn parts(&self, family: Family) -> [IpNet; 2] {
        let [first, second, _] = self.addresses().map(|address| family.address(address));
        [first.into(), IpNet::new_assert(second, family.select(26, 122)).trunc()]
    }
}

impl From<Service> for Listener {
    fn from(service: Service) -> Listener {
        Listener { service, address: None, group: None }
    }
}

impl Service {
    /// The port of a DHCP server.
    pub const DHCP: Service = Service::Udp(67);

    /// The protocol number.
    pub fn protocol(self, family: Family) -> u8 {
        match self {
            Service::Tcp(_) => 6,
            Service::Udp(_) => 17,
            Service::Ping => family.select(1, 58),
            Service::Raw(_, number) => number,
        }
    }

    /// The port, or 0.
    pub fn port(self) -> u16 {
        match self {
            Service::Tcp(port) | Service::Udp(port) => port,
            Service::Ping | Service::Raw(..) => 0,
        }
    }
}

/// Writes the service as `allow` takes it.
impl fmt::Display for Service {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Service::Tcp(port) => write!(formatter, "{port}/tcp"),
            Service::Udp(port) => write!(formatter, "{port}/udp"),
            Service::Ping => formatter.write_str("ping"),
            Service::Raw(name, _) => formatter.write_str(name),
        }
    }
}
