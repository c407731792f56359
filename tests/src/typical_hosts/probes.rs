//! All connections to, from and through the hosts of a site, each with its way. Without policy, all of them work.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use super::family::Family;
use super::layout::{Layout, Link, Neighbour, Service};

/// The first packet of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The machine that sends it.
    pub client: String,
    /// The machine that receives it.
    pub server: String,
    /// Its IP version.
    pub family: Family,
    /// The address to which the client sends it.
    pub destination: IpAddr,
    /// The service to which the client sends it.
    pub service: Service,
    /// The hosts with a node on its way: one or two.
    pub hops: Vec<Hop>,
}

/// A probe, as one host sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The name of the host.
    pub host: &'static str,
    /// What the packet is for this host.
    pub direction: Direction,
    /// `None` if the host sends the packet.
    pub arriving: Option<&'static str>,
    /// `None` if the host receives the packet.
    pub leaving: Option<&'static str>,
    /// Whether the route to the source has another interface than `arriving`.
    pub is_asymmetric: bool,
    /// The source, after the NAT of earlier machines.
    pub source: IpAddr,
    /// The destination after the NAT of this host.
    pub destination: IpAddr,
    /// The service after the NAT of this host.
    pub service: Service,
}

/// What a packet is for a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// It is sent to an address of the host, which may publish the port.
    Incoming,
    /// The host sends it.
    Outgoing,
    /// It is sent to an address that the host does not have.
    Forwarded,
}

/// A sender, as a host sees it.
struct Client {
    machine: String,
    address: Ipv4Addr,
    interface: &'static str,
    is_asymmetric: bool,
}

/// The probes for one host in one IP version.
struct Lister<'a> {
    host: &'a Layout,
    family: Family,
}

/// Lists the probes. Packets between two ports of a bridge meet the host's firewall only if the kernel `filters_bridges`.
pub(super) fn list(hosts: &[Layout], filters_bridges: bool) -> Vec<Probe> {
    let mut probes = Vec::new();
    for host in hosts {
        for family in Family::ALL {
            let lister = Lister { host, family };
            for neighbour in &host.neighbours {
                probes.extend(lister.of_neighbour(neighbour, filters_bridges));
            }
            probes.extend(lister.to_vpn_peer());
            probes.extend(lister.dhcp_broadcasts());
            if host.nat_address.is_none() {
                for member in hosts.iter().filter(|member| member.name != host.name) {
                    probes.extend(lister.of_member(member));
                }
            }
        }
    }
    probes
}

impl Lister<'_> {
    fn of_neighbour(&self, neighbour: &Neighbour, filters_bridges: bool) -> Vec<Probe> {
        let (host, interface) = (self.host, neighbour.interface);
        let mut destinations = host.addresses();
        destinations.extend(host.published.iter().filter_map(|published| published.address));
        destinations.sort_unstable();
        destinations.dedup();
        let sees_own_link = filters_bridges && host.interface(interface).link == Link::Bridge;
        let is_asymmetric = host.is_asymmetric(neighbour);
        let mut probes = Vec::new();
        for address in neighbour.addresses() {
            let client = Client { machine: host.machine(neighbour), address, interface, is_asymmetric };
            for destination in &destinations {
                probes.extend(self.to_address(&client, *destination));
            }
            if neighbour.gateway.is_none() && interface == host.interfaces[0].name {
                probes.extend(self.to_groups(&client));
            }
            for server in host.neighbours.iter().filter(|server| server.address != neighbour.address) {
                let passes_host = server.interface != interface || sees_own_link;
                if host.forwards && passes_host && !host.is_asymmetric(server) {
                    for address in &server.addresses()[..2] {
                        let server = Neighbour { address: *address, ..*server };
                        probes.extend(
                            Neighbour::SERVICES.map(|service| self.forwarded(&client, &server, service)),
                        );
                    }
                }
            }
            if !is_asymmetric {
                probes.extend(Neighbour::SERVICES.map(|service| self.outgoing(&client, service)));
            }
        }
        probes
    }

    /// They go to the second address of the peer, which no rule names. So no other client needs probes for it.
    fn to_vpn_peer(&self) -> Vec<Probe> {
        let Some(peer) = &self.host.vpn_peer else { return Vec::new() };
        let server = Neighbour { address: peer.addresses()[1], ..*peer };
        let interface = peer.interface;

        let mut probes = Vec::new();
        for neighbour in self.host.neighbours.iter().filter(|neighbour| neighbour.interface == interface) {
            for address in neighbour.addresses() {
                let client = Client {
                    machine: self.host.machine(neighbour),
                    address,
                    interface,
                    is_asymmetric: false,
                };
                probes.extend(Neighbour::SERVICES.map(|service| self.forwarded(&client, &server, service)));
            }
        }
        probes
    }

    /// At each interface: the request of a client without an address, and both kinds of broadcast from each neighbour.
    fn dhcp_broadcasts(&self) -> Vec<Probe> {
        if self.family == Family::V6 {
            return Vec::new();
        }

        let mut probes = Vec::new();
        for link in self.host.dhcp_interfaces() {
            let interface = link.name;
            let machine = self.host.dhcp_client(link);
            let client = Client { machine, address: Ipv4Addr::UNSPECIFIED, interface, is_asymmetric: true };
            probes.push(self.incoming(&client, Ipv4Addr::BROADCAST, Service::DHCP));

            for neighbour in self.host.neighbours.iter().filter(|neighbour| neighbour.interface == interface)
            {
                let address = neighbour.address;
                let client = Client {
                    machine: self.host.machine(neighbour),
                    address,
                    interface,
                    is_asymmetric: false,
                };
                for destination in [Ipv4Addr::BROADCAST, address | Ipv4Addr::new(0, 0, 0, 255)] {
                    probes.push(self.incoming(&client, destination, Service::DHCP));
                }
            }
        }
        probes
    }

    fn of_member(&self, member: &Layout) -> Vec<Probe> {
        let uplink = &self.host.interfaces[0];
        let client = Client {
            machine: member.name.to_owned(),
            address: member.nat_address.unwrap_or(member.main_address()),
            interface: uplink.name,
            is_asymmetric: false,
        };
        let mut probes = Vec::new();
        for address in &uplink.addresses {
            probes.extend(self.to_address(&client, *address));
        }
        // Without ports, connection tracking would take the probe in the other direction for a reply.
        probes.retain(|probe| !matches!(probe.service, Service::Raw(..)));
        probes.extend(self.to_groups(&client));
        let sender = Lister { host: member, family: self.family };
        for probe in &mut probes {
            probe.hops.insert(0, sender.sending(member.interfaces[0].name, probe.destination, probe.service));
        }
        probes
    }

    /// The probes for the published ports and the listeners at one address.
    fn to_address(&self, client: &Client, address: Ipv4Addr) -> Vec<Probe> {
        let is_own = self.host.addresses().contains(&address);
        let is_here = |only: Option<Ipv4Addr>| only.map_or(is_own, |only| only == address);
        let mut probes = Vec::new();
        for published in self.host.published.iter().filter(|published| is_here(published.address)) {
            let mut probe = match published.target.map(|name| self.host.neighbour(name)) {
                Some(target) if target.interface == client.interface => continue,
                Some(target) => self.forwarded(client, target, published.target_service),
                None => {
                    let first_address = self.host.interface(client.interface).addresses[0];
                    self.incoming(client, first_address, published.target_service)
                }
            };
            probe.destination = self.family.address(address);
            probe.service = published.service;
            if is_own {
                probe.hops[0].direction = Direction::Incoming;
            }
            probes.push(probe);
        }
        for listener in self.host.listeners.iter().filter(|listener| is_here(listener.address)) {
            if probes.iter().all(|probe| probe.service != listener.service) {
                probes.push(self.incoming(client, address, listener.service));
            }
        }
        probes
    }

    fn to_groups(&self, client: &Client) -> Vec<Probe> {
        let listeners = self.host.listeners.iter();
        listeners
            .filter_map(|listener| Some(self.incoming(client, listener.group?, listener.service)))
            .collect()
    }

    fn incoming(&self, client: &Client, destination: Ipv4Addr, service: Service) -> Probe {
        let hop = Hop {
            host: self.host.name,
            direction: Direction::Incoming,
            arriving: Some(client.interface),
            leaving: None,
            is_asymmetric: client.is_asymmetric,
            source: self.family.address(client.address),
            destination: self.family.address(destination),
            service,
        };
        self.probe(&client.machine, self.host.name, hop)
    }

    fn forwarded(&self, client: &Client, server: &Neighbour, service: Service) -> Probe {
        let mut probe = self.incoming(client, server.address, service);
        probe.server = self.host.machine(server);
        probe.hops[0].direction = Direction::Forwarded;
        probe.hops[0].leaving = Some(server.interface);
        probe
    }

    fn outgoing(&self, server: &Client, service: Service) -> Probe {
        let hop = self.sending(server.interface, self.family.address(server.address), service);
        self.probe(self.host.name, &server.machine, hop)
    }

    fn sending(&self, interface: &'static str, destination: IpAddr, service: Service) -> Hop {
        Hop {
            host: self.host.name,
            direction: Direction::Outgoing,
            arriving: None,
            leaving: Some(interface),
            is_asymmetric: false,
            source: self.family.address(self.host.interface(interface).addresses[0]),
            destination,
            service,
        }
    }

    fn probe(&self, client: &str, server: &str, hop: Hop) -> Probe {
        Probe {
            client: client.to_owned(),
            server: server.to_owned(),
            family: self.family,
            destination: hop.destination,
            service: hop.service,
            hops: vec![hop],
        }
    }
}

impl Probe {
    /// The address from which the client sends it.
    pub fn source(&self) -> IpAddr {
        self.hops[0].source
    }

    /// Whether it goes to all machines on a link. All IPv4 links have the prefix length 24.
    pub fn is_broadcast(&self) -> bool {
        matches!(self.destination, IpAddr::V4(address) if address.octets()[3] == 255)
    }

    /// How this host sees the probe. `None` if it is not on the way.
    pub fn at(&self, host: &str) -> Option<&Hop> {
        self.hops.iter().find(|hop| hop.host == host)
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Probe { client, server, destination, service, .. } = self;
        write!(formatter, "{service} from {} ({client}) to {destination} ({server})", self.source())
    }
}
