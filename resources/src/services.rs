//! The built-in names of services and protocols that commands accept, such as `https` for 443/tcp and `vrrp` for protocol 112. Unlike the
//! names in `/etc/services`, they mean the same on every host.

use crate::ProtocolName;

/// The services, separated by semicolons. Each has its names, then `=` and its ports. A port without a protocol is both TCP and UDP.
const SERVICES: &str = "ssh openssh=22/tcp; http www=80/tcp; https=443/tcp; http3 quic=443/udp; dns domain=53; smtp=25/tcp; \
    submission=587/tcp; submissions smtps=465/tcp; imap=143/tcp; imaps=993/tcp; pop3=110/tcp; pop3s=995/tcp; ftp=21/tcp; telnet=23/tcp; \
    dhcp bootps=67/udp; tftp=69/udp; ntp=123/udp; snmp=161/udp; bgp=179/tcp; ldap=389/tcp; ldaps=636/tcp; smb samba=445/tcp; \
    syslog=514/udp; ipp cups=631/tcp; rsync=873/tcp; openvpn=1194; mqtt=1883/tcp; mqtts=8883/tcp; nfs=2049; grafana=3000/tcp; \
    mysql mariadb=3306/tcp; rdp=3389/tcp; mdns=5353/udp; postgresql postgres=5432/tcp; amqp=5672/tcp; redis=6379/tcp; \
    prometheus=9090/tcp; node-exporter prometheus-node-exporter=9100/tcp; elasticsearch=9200/tcp; memcached=11211/tcp; \
    mongodb=27017/tcp; wireguard=51820/udp; mosh=60000-61000/udp";

/// The names of cluster software and of tunnels, with the ports that their peers use among each other. The figures are from the
/// documentation of each program. `/etc/services` and the application profiles come before these names.
pub const CLUSTER_SOFTWARE: [(&str, &str); 15] = [
    ("bfd", "3784-3785/udp,4784/udp"),
    ("ceph", "3300/tcp,6789/tcp,6800-7568/tcp"),
    ("corosync", "5404-5412/udp"),
    ("docker-swarm", "2377/tcp,7946/tcp,7946/udp,4789/udp,esp"),
    ("etcd", "2379-2380/tcp"),
    ("galera", "4444/tcp,4567/tcp,4567/udp,4568/tcp"),
    ("geneve", "6081/udp"),
    ("glusterfs", "24007-24008/tcp,49152-60999/tcp"),
    ("ipsec", "500/udp,4500/udp,esp,ah"),
    ("k3s", "2379-2380/tcp,5001/tcp,6443/tcp,10250/tcp,8472/udp,51820-51821/udp"),
    ("kubeadm", "2379-2380/tcp,6443/tcp,10250/tcp,10256-10257/tcp,10259/tcp"),
    ("kubelet", "10250/tcp"),
    ("metallb", "7946/tcp,7946/udp"),
    ("pacemaker", "2224/tcp,3121/tcp,21064/tcp,5404-5412/udp"),
    ("vxlan", "4789/udp"),
];

/// The UDP ports whose packets get no reply, or one from another port: SNMP traps, syslog, NetFlow, BFD, IPFIX, VXLAN, Geneve,
/// sFlow, StatsD, and the VXLAN port of Linux.
const ONE_WAY_PORTS: [u16; 12] = [162, 514, 2055, 3784, 3785, 4739, 4784, 4789, 6081, 6343, 8125, 8472];

/// The port of TFTP, whose server answers each request from a new port.
pub const TFTP_PORT: u16 = 69;

/// The TCP port of the kubelet, which each node of Kubernetes has.
pub const KUBELET_PORT: u16 = 10250;

/// Protocols that have no ports, with their numbers.
const PROTOCOLS: [(&str, u8); 7] =
    [("igmp", 2), ("ipip", 4), ("gre", 47), ("esp", 50), ("ah", 51), ("ospf", 89), ("vrrp", 112)];

/// Comes before the number of a protocol, because a number alone is a port.
pub const PROTOCOL_PREFIX: &str = "proto/";

/// The usual service at a port such as `22/tcp`.
pub fn service_at(port: &str) -> Option<&'static str> {
    let number = port.split('/').next()?;
    services().find(|(_, ports)| [port, number].contains(ports)).map(|(name, _)| name)
}

/// Each name with its ports.
pub fn services() -> impl Iterator<Item = (&'static str, &'static str)> {
    let entries = SERVICES.split(';').filter_map(|entry| entry.split_once('='));
    entries.flat_map(|(names, ports)| names.split_whitespace().map(move |name| (name, ports)))
}

/// Whether a flow to this port works although connection tracking never sees a reply.
pub fn is_one_way(protocol: u8, port: u16) -> bool {
    protocol == ProtocolName::Udp.number() && (ONE_WAY_PORTS.contains(&port) || port == TFTP_PORT)
}

/// A port as commands take it: `22/tcp`.
pub fn port_text(protocol: u8, port: u16) -> String {
    let known = ProtocolName::ALL.iter().find(|known| known.number() == protocol);
    format!("{port}/{}", known.map_or(protocol.to_string(), |known| known.as_str().to_lowercase()))
}

/// The name of a protocol without ports, such as `vrrp`.
pub fn protocol_name(number: u8) -> Option<&'static str> {
    PROTOCOLS.into_iter().find(|(_, known)| *known == number).map(|(name, _)| name)
}

/// A protocol without ports as commands take it: `vrrp`, or `proto/103`.
pub fn protocol_text(number: u8) -> String {
    protocol_name(number).map_or_else(|| format!("{PROTOCOL_PREFIX}{number}"), str::to_owned)
}

/// The inverse of [`protocol_text`].
pub fn protocol_number(text: &str) -> Option<u8> {
    match text.strip_prefix(PROTOCOL_PREFIX) {
        Some(number) => number.parse().ok().filter(|number| *number != 0),
        None => {
            PROTOCOLS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, number)| number)
        }
    }
}
