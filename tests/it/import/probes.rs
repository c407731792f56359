//! Packets of each kind between a router and its two neighbours.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use appliance_tests::delivery::until_delivered;
use appliance_tests::netns::Host;
use appliance_tests::router::Routed;
use socket2::{Domain, Protocol, Socket, Type};

/// [`Routed`] listens on the first one.
pub(super) const PORTS: [u16; 4] = [22, 7001, 7002, 7003];

/// Further addresses of the neighbour at eth0.
const ALIASES: [&str; 2] = ["172.17.5.7", "172.17.5.200"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    Tcp(u16),
    Udp(u16),
    Ping,
}

/// The source, the destination and the service.
pub(super) type Probe = (IpAddr, IpAddr, Service);

pub(super) struct Prober {
    udp: Vec<UdpSocket>,
    tcp: Vec<TcpListener>,
}

impl Prober {
    pub(super) fn new(hosts: &Routed) -> Prober {
        ALIASES.iter().for_each(|alias| hosts.p0.add_address("eth0", alias.parse().expect("an address")));
        let mut prober = Prober { udp: Vec::new(), tcp: Vec::new() };
        for host in [&hosts.r1, &hosts.p0, &hosts.p1] {
            assert_eq!(host.namespace.shell("echo 0 0 >/proc/sys/net/ipv4/ping_group_range"), "");
            for port in &PORTS[1..] {
                let address = (Ipv6Addr::UNSPECIFIED, *port);
                prober.udp.push(host.namespace.inside(|| UdpSocket::bind(address)).expect("a port"));
                prober.tcp.push(host.namespace.inside(|| TcpListener::bind(address)).expect("a port"));
            }
        }
        prober.udp.iter().for_each(|socket| socket.set_nonblocking(true).expect("a flag"));
        prober.tcp.iter().for_each(|socket| socket.set_nonblocking(true).expect("a flag"));
        prober
    }

    /// The probes that pass, and those that do not.
    pub(super) fn send(&self, hosts: &Routed) -> (BTreeSet<Probe>, BTreeSet<Probe>) {
        let pairs = pairs(hosts);
        let sent = until_delivered(&hosts.p0.namespace, || start_all(&pairs));

        let (mut received, mut buffer) = (BTreeSet::new(), [0; 200]);
        for socket in &self.udp {
            while let Ok(length) = socket.recv(&mut buffer) {
                received.insert(buffer[..length].to_vec());
            }
        }
        self.tcp.iter().for_each(|listener| while listener.accept().is_ok() {});
        let (mut passed, mut lost) = (BTreeSet::new(), BTreeSet::new());
        for (probe, mut socket) in sent {
            let has_passed = match probe.2 {
                Service::Tcp(_) => socket.peer_addr().is_ok(),
                Service::Udp(_) => received.contains(format!("{probe:?}").as_bytes()),
                Service::Ping => socket.read(&mut buffer).is_ok(),
            };
            if has_passed {
                passed.insert(probe)
            } else {
                lost.insert(probe)
            };
        }
        (passed, lost)
    }
}

fn pairs(Routed { r1, p0, p1, .. }: &Routed) -> Vec<(&Host, IpAddr, IpAddr)> {
    let addresses = |host: &Host, more: &[&str]| {
        Vec::from_iter(
            more.iter()
                .map(|text| text.parse::<IpAddr>().expect("an address"))
                .chain([host.ipv4.into(), host.ipv6.into()]),
        )
    };
    let all =
        [(r1, addresses(r1, &["198.51.100.1"])), (p0, addresses(p0, &ALIASES)), (p1, addresses(p1, &[]))];
    let mut pairs = Vec::new();
    for (client, sources) in &all {
        for to in all.iter().flat_map(|(_, addresses)| addresses).filter(|to| !sources.contains(to)) {
            pairs.extend(
                sources
                    .iter()
                    .filter(|from| from.is_ipv4() == to.is_ipv4())
                    .map(|from| (*client, *from, *to)),
            );
        }
    }
    pairs
}

fn start_all(pairs: &[(&Host, IpAddr, IpAddr)]) -> Vec<(Probe, Socket)> {
    let tcp = PORTS.map(Service::Tcp);
    let udp = PORTS[1..].iter().copied().map(Service::Udp);
    let services: Vec<Service> = tcp.into_iter().chain(udp).chain([Service::Ping]).collect();

    let mut sent = Vec::new();
    for (host, from, to) in pairs {
        host.namespace.inside(|| sent.extend(services.iter().map(|service| start((*from, *to, *service)))));
    }
    sent
}

fn start(probe @ (from, to, service): Probe) -> (Probe, Socket) {
    let (icmp, echo) = if to.is_ipv4() { (Protocol::ICMPV4, 8) } else { (Protocol::ICMPV6, 128) };
    let (kind, protocol, port, payload) = match service {
        Service::Tcp(port) => (Type::STREAM, Protocol::TCP, port, None),
        Service::Udp(port) => (Type::DGRAM, Protocol::UDP, port, Some(format!("{probe:?}").into_bytes())),
        Service::Ping => (Type::DGRAM, icmp, 0, Some(vec![echo, 0, 0, 0, 0, 0, 0, 1])),
    };
    let server = SocketAddr::new(to, port);
    let socket = Socket::new(Domain::for_address(server), kind, Some(protocol)).expect("a socket");
    socket.set_nonblocking(true).expect("a flag");
    socket.bind(&SocketAddr::new(from, 0).into()).expect("an address");
    // A firewall can refuse both calls.
    let _ = socket.connect(&server.into());
    let _ = payload.map(|payload| socket.send(&payload));
    (probe, socket)
}
