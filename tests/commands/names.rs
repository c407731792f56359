//! The names that commands use. There are few hosts, ports and labels, so that commands often meet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A host, or the address of another machine.
pub(crate) type Machine = &'static str;

pub(crate) const HOSTS: [Machine; 3] = ["host1", "host2", "host3"];
pub(crate) const OFFICE: Machine = "198.51.100.1";
pub(crate) const STRANGER: Machine = "203.0.113.1";
/// The only machine that connects over IPv6. Its address is public, so no host masquerades it.
pub(crate) const PHONE: Machine = "2001:db8::1";
pub(crate) const OUTSIDERS: [Machine; 3] = [OFFICE, PHONE, STRANGER];
/// The public addresses of sites.
pub(crate) const ROUTERS: [Machine; 2] = ["192.0.2.1", "192.0.2.2"];
/// The machines to which hosts forward connections, each behind its own interface. No command names the last one.
pub(crate) const SERVERS: [(&str, Machine); 3] =
    [("dmz", "192.168.0.2"), ("lan", "192.168.1.2"), ("lab", "192.168.2.2")];

/// The targets of port forwards, each with its IP version. Another port of the same host has both.
pub(crate) const TARGETS: [(&str, Option<IpVersion>); 4] = [
    ("192.168.0.2", Some(IpVersion::V4)),
    ("192.168.1.2:8080", Some(IpVersion::V4)),
    ("fd00:1::2", Some(IpVersion::V6)),
    (":8080", None),
];

pub(crate) type Label = (&'static str, &'static str);

pub(crate) const ROLE: &str = "role";
pub(crate) const ROLES: [&str; 2] = ["web", "db"];
pub(crate) const PRODUCTION: Label = ("env", "prod");

pub(crate) const SSH: u16 = 22;
pub(crate) const SECOND_SSH: u16 = 2222;
pub(crate) const WEB: u16 = 80;
pub(crate) const DATABASE: u16 = 5432;
/// The last port of a range, and the only one with UDP. Commands name the whole range.
pub(crate) const GAME: u16 = 2457;
pub(crate) const PORTS: [u16; 4] = [SSH, WEB, GAME, DATABASE];

/// The DNS names of the office and of the stranger, and a pattern for both.
pub(crate) const DOMAINS: [&str; 3] = ["office.example", "stranger.example", "*.example"];

/// The list that rules share.
pub(crate) const PARTNERS: &str = "partners";

/// The interfaces of each host.
pub(crate) const PUBLIC: &str = "eth0";
pub(crate) const VPN: &str = "wg0";
/// No command names this interface, so it shows whether a list of the others stands for all.
pub(crate) const PRIVATE: &str = "eth1";
pub(crate) const BRIDGES: [&str; 2] = ["vmbr1", "vmbr2"];

/// The values that empty a setting of `protect`.
pub(crate) const ANY: &str = "any";
pub(crate) const NONE: &str = "none";

/// The address from which the users call the API. `cluster-access` refuses to cut it off.
pub(crate) const API_CLIENT: Machine = "192.0.2.1";

/// The user with the role operator. The others are administrators.
pub(crate) const OPERATOR: &str = "operator";
/// Root at the socket of the first host.
pub(crate) const AT_HOST: &str = "at-host";
pub(crate) const USERS: [&str; 4] = ["root", "admin", OPERATOR, AT_HOST];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IpVersion {
    V4,
    V6,
}

pub(crate) fn ip_version(machine: Machine) -> IpVersion {
    if machine == PHONE { IpVersion::V6 } else { IpVersion::V4 }
}

pub(crate) fn address(machine: Machine) -> IpAddr {
    match machine.strip_prefix("host") {
        Some(number) => Ipv4Addr::new(10, 0, 0, number.parse().expect("a number")).into(),
        None => machine.parse().expect("an address"),
    }
}

/// Hosts and servers also have an IPv6 address, which no command names.
pub(crate) fn ipv6_address(machine: Machine) -> IpAddr {
    match address(machine) {
        IpAddr::V4(ipv4) => (Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0) | ipv4.to_ipv6_compatible()).into(),
        ipv6 @ IpAddr::V6(_) => ipv6,
    }
}

/// A port as commands and warnings write it.
pub(crate) fn service(port: u16) -> String {
    if port == GAME { format!("{}-{GAME}/udp", GAME - 1) } else { format!("{port}/tcp") }
}

pub(crate) fn domain(machine: Machine) -> Option<&'static str> {
    [OFFICE, STRANGER].into_iter().zip(DOMAINS).find(|(other, _)| *other == machine).map(|(_, name)| name)
}
