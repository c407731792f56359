//! Reads the services of IPVS, the kernel's load balancer. They accept connections without a socket, so the socket tables do not show them.
//!
//! The table in `/proc` exists only while the module is loaded. A request by netlink would load it on every host.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use appliance_resources::host::listener::Listener;
use appliance_resources::rule::protocol::{SCTP, TCP, UDP};

/// Upper limit for the services and real servers of a host, taken together.
const IPVS_ENTRIES_MAX: usize = 10_000;

/// The configuration of IPVS. A service that selects its packets by a mark or has no port is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ipvs {
    /// The protocol, the virtual address and the port of each service.
    pub services: BTreeSet<(u8, SocketAddr)>,
    /// The addresses of their real servers.
    pub servers: BTreeSet<IpAddr>,
}

impl Ipvs {
    /// Reads the network namespace of this process. The result is empty if the kernel has no IPVS.
    pub fn read() -> Ipvs {
        let Ok(table) = File::open("/proc/net/ip_vs") else { return Ipvs::default() };

        Ipvs::parse(BufReader::new(table).lines().map_while(Result::ok))
    }

    /// One listener for each service.
    pub fn listeners(&self) -> impl Iterator<Item = Listener> {
        self.services.iter().map(|(protocol, service)| Listener {
            name: "IPVS".to_owned(),
            ..Listener::new(*protocol, service.ip(), service.port())
        })
    }

    /// Parses `/proc/net/ip_vs`, in which the line of a service is followed by a line for each of its servers.
    fn parse(lines: impl Iterator<Item = String>) -> Ipvs {
        let mut ipvs = Ipvs::default();
        let mut has_service = false;

        for line in lines.take(IPVS_ENTRIES_MAX) {
            let mut words = line.split_whitespace();
            let kind = words.next();
            let address = words.next().and_then(socket_address);

            if kind != Some("->") {
                let service = kind.and_then(protocol).zip(address.filter(|service| service.port() != 0));
                has_service = service.is_some();
                ipvs.services.extend(service);
            } else if has_service {
                ipvs.servers.extend(address.map(|server| server.ip()));
            }
        }
        ipvs
    }
}

fn protocol(name: &str) -> Option<u8> {
    match name {
        "TCP" => Some(TCP),
        "UDP" => Some(UDP),
        "SCTP" => Some(SCTP),
        _ => None,
    }
}

/// Parses `0A000064:01BB` or `[fd00:0000:0000:0000:0000:0000:0000:0064]:01BB`.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.rsplit_once(':')?;
    let address = match address.strip_prefix('[') {
        Some(bracketed) => IpAddr::V6(bracketed.strip_suffix(']')?.parse().ok()?),
        None => Ipv4Addr::from_bits(u32::from_str_radix(address, 16).ok()?).into(),
    };

    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[test]
fn services_with_an_address_and_a_port_are_read() {
    let table = "IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port Forward Weight ActiveConn InActConn
TCP  0A000064:01BB rr
  -> 0A000005:01BB      Route   1      0          0
FWM  00000001 rr
  -> 0A000006:0000      Route   1      0          0
TCP  0A000065:0000 rr persistent 360000 FFFFFFFF
UDP  [fd00:0000:0000:0000:0000:0000:0000:0064]:0035 wlc ops
  -> [fd00:0001:0000:0000:0000:0000:0000:0005]:14E9      Masq    1      0          0
TCP";

    assert_eq!(
        format!("{:?}", Ipvs::parse(table.lines().map(str::to_owned))),
        "Ipvs { services: {(6, 10.0.0.100:443), (17, [fd00::64]:53)}, servers: {10.0.0.5, fd00:1::5} }"
    );
}
