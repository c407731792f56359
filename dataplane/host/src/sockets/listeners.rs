//! The sockets on which processes wait for packets from other hosts, and the multicast groups that they have joined.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::{fs, io};

use crate::sockets::table::{self, Row, Transport};

/// The protocols for which a raw socket offers no service. Such a socket only watches ICMP (1, 58), IGMP (2), TCP (6) or UDP (17), which
/// the kernel handles, or it only sends (0, 255).
const NO_SERVICE: [u8; 7] = [0, 1, 2, 6, 17, 58, 255];

/// A socket that waits for packets.
#[derive(Debug)]
pub struct Listening {
    /// The protocol number.
    pub protocol: u8,
    /// The bound address. A raw socket has the port 0.
    pub local: SocketAddr,
    /// The number of the socket in the kernel.
    pub inode: u64,
    /// The name of the process. It is empty if it is not known.
    pub process: String,
}

/// The TCP, UDP and raw sockets that other hosts can reach.
pub fn list() -> io::Result<Vec<Listening>> {
    list_at(|local| !local.ip().is_loopback())
}

/// The listening sockets whose local address `is_wanted` accepts, with their processes. TCP and UDP sockets at loopback addresses can be
/// among them.
pub fn list_at(is_wanted: impl Fn(SocketAddr) -> bool) -> io::Result<Vec<Listening>> {
    let mut sockets = list_without_processes()?;
    sockets.retain(|socket| is_wanted(socket.local));

    let owners = table::owners(&sockets.iter().map(|socket| socket.inode).collect());
    for socket in &mut sockets {
        socket.process = owners.get(&socket.inode).cloned().unwrap_or_default();
    }
    Ok(sockets)
}

/// The protocols and ports of the sockets that `list` returns. This is cheaper, because it does not search the processes.
pub fn ports() -> io::Result<BTreeSet<(u8, u16)>> {
    // No other machine reaches a socket at a loopback address.
    let sockets = list_without_processes()?.into_iter().filter(|socket| !socket.local.ip().is_loopback());

    Ok(sockets.map(|socket| (socket.protocol, socket.local.port())).collect())
}

/// The local addresses of all TCP servers, also of those at loopback addresses.
pub fn tcp_addresses() -> io::Result<Vec<SocketAddr>> {
    Ok(table::waiting(Transport::Tcp)?.iter().map(|row| row.local).collect())
}

/// The protocols and ports that have sockets only at loopback addresses.
pub fn loopback_ports() -> io::Result<BTreeSet<(u8, u16)>> {
    let mut at_loopback = BTreeSet::new();
    let mut at_others = BTreeSet::new();

    for transport in [Transport::Tcp, Transport::Udp] {
        for row in table::waiting(transport)? {
            let ports = if row.local.ip().is_loopback() { &mut at_loopback } else { &mut at_others };
            ports.insert((transport as u8, row.local.port()));
        }
    }
    Ok(&at_loopback - &at_others)
}

fn list_without_processes() -> io::Result<Vec<Listening>> {
    let describe = |row: &Row, protocol, port| Listening {
        protocol,
        local: SocketAddr::new(row.local.ip(), port),
        inode: row.inode,
        process: String::new(),
    };

    let mut sockets = Vec::new();
    for (transport, rows) in
        [(Transport::Tcp, table::waiting(Transport::Tcp)?), (Transport::Udp, udp_servers()?)]
    {
        for row in &rows {
            sockets.push(describe(row, transport as u8, row.local.port()));
        }
    }

    // A raw socket has its protocol in place of the local port.
    for row in table::read_raw()? {
        if let Ok(protocol) = u8::try_from(row.local.port())
            && !NO_SERVICE.contains(&protocol)
            && !row.local.ip().is_loopback()
        {
            sockets.push(describe(&row, protocol, 0));
        }
    }
    Ok(sockets)
}

/// The UDP sockets that offer a service.
///
/// A client's socket looks the same between `bind` and `connect`, so a socket must appear in two readings. The sockets of this process
/// never count, because it serves no UDP port.
fn udp_servers() -> io::Result<Vec<Row>> {
    let mut rows = table::waiting(Transport::Udp)?;
    if rows.is_empty() {
        return Ok(rows);
    }

    // The own sockets are listed between the readings, so the list has each one that appears in both.
    let own = BTreeSet::from_iter(table::inodes(Path::new("/proc/self")));
    let lasting = BTreeSet::from_iter(table::waiting(Transport::Udp)?.iter().map(|row| row.inode));

    rows.retain(|row| lasting.contains(&row.inode) && !own.contains(&row.inode));
    Ok(rows)
}

/// The multicast groups by interface, without those that the kernel joins by itself. A kernel can lack either table.
pub fn groups() -> BTreeMap<String, BTreeSet<IpAddr>> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    parse_groups(&read("/proc/net/igmp"), &read("/proc/net/igmp6"))
}

fn parse_groups(igmp: &str, igmp6: &str) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let mut groups: BTreeMap<String, BTreeSet<IpAddr>> = BTreeMap::new();
    let mut add = |interface: &str, group: IpAddr| {
        if !is_of_kernel(group) {
            groups.entry(interface.to_owned()).or_default().insert(group);
        }
    };

    // The line of an interface is followed by an indented line for each group.
    let mut interface = "";
    for line in igmp.lines() {
        let [first, second, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
        if !line.starts_with('\t') {
            interface = second.trim_end_matches(':');
        } else if let Ok(number) = u32::from_str_radix(first, 16) {
            add(interface, Ipv4Addr::from(number.to_ne_bytes()).into());
        }
    }

    for line in igmp6.lines() {
        if let [_, interface, group, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            && let Ok(number) = u128::from_str_radix(group, 16)
        {
            add(interface, Ipv6Addr::from_bits(number).into());
        }
    }
    groups
}

/// Whether the group is that of all hosts, all routers, all snooping bridges, or a solicited node.
fn is_of_kernel(group: IpAddr) -> bool {
    match group {
        IpAddr::V4(group) => matches!(group.octets(), [224, 0, 0, 1 | 106]),
        IpAddr::V6(group) => {
            matches!(
                group.segments(),
                [_, 0, 0, 0, 0, 0, 0, 1 | 2 | 106] | [0xff02, 0, 0, 0, 0, 1, 0xff00..=0xffff, _]
            )
        }
    }
}

#[test]
#[cfg(target_endian = "little")]
fn groups_of_programs_are_read() {
    let igmp = "Idx\tDevice    : Count Querier\tGroup    Users Timer\tReporter
1\tlo        :     1      V3
\t\t\t\t010000E0     1 0:00000000\t\t0
2\tenp0s31f6.10:     2      V3
\t\t\t\t120000E0     1 0:00000000\t\t0";
    let igmp6 = "3    eth1            ff0200000000000000000001ff000001     1 00000004 0
3    eth1            ff020000000000000000000000000005     1 00000004 0";
    assert_eq!(
        format!("{:?}", parse_groups(igmp, igmp6)),
        r#"{"enp0s31f6.10": {224.0.0.18}, "eth1": {ff02::5}}"#
    );
}

#[test]
fn own_udp_socket_is_no_service() {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let local = socket.local_addr().unwrap();
    let is_among = |rows: Vec<Row>| rows.iter().any(|row| row.local == local);

    assert!(is_among(table::waiting(Transport::Udp).unwrap()));
    assert!(!is_among(udp_servers().unwrap()));
}
