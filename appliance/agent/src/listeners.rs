//! Finds what listens on this host, for `status` and for the diagnosis. Besides the sockets of programs, these are the tunnels of the
//! kernel, IPsec, and the services of IPVS.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv6Addr;

use appliance_host::interfaces::Interfaces;
use appliance_host::listeners::ipsec;
use appliance_host::listeners::ipvs::Ipvs;
use appliance_host::listeners::tunnels::Tunnels;
pub use appliance_host::sockets::listeners::loopback_ports;
use appliance_host::sockets::{listeners, services, socket_options};
use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use appliance_resources::packet::{TCP, UDP};

/// The protocols and ports at which other machines find a socket or a service of IPVS.
pub fn ports() -> io::Result<BTreeSet<(u8, u16)>> {
    let mut ports = listeners::ports()?;
    ports.extend(Ipvs::read().listeners().map(|service| (service.protocol, service.port)));
    Ok(ports)
}

/// The listeners at the ports that `has_port` selects, sorted by port. If the kernel lacks sock_diag, the options of a socket are unknown.
/// It then counts for all interfaces, and a socket at `::` counts for IPv4 too.
pub(crate) fn read(
    interfaces: &Interfaces,
    has_port: impl Fn(u16) -> bool,
) -> io::Result<BTreeSet<Listener>> {
    let tunnels = Tunnels::list()?;
    let mut options = BTreeMap::new();
    for protocol in [TCP, UDP] {
        options.extend(socket_options::list(protocol).unwrap_or_default());
    }

    // First come the listeners without a socket.
    let own_addresses = interfaces.values().flat_map(|interface| &interface.addresses).copied().collect();
    // A kernel without xfrm has no IPsec.
    let mut all = ipsec::list(&own_addresses).unwrap_or_default();
    all.extend(tunnels.without_socket);
    all.extend(Ipvs::read().listeners());
    all.retain(|listener| has_port(listener.port));

    let nfs_ports = services::nfs_ports();
    let programs = LazyCell::new(services::programs);
    for socket in listeners::list_at(|local| has_port(local.port()))? {
        let options = options.get(&socket.inode).copied().unwrap_or_default();
        let bound_to = interfaces.iter().find(|(_, interface)| interface.index == Some(options.interface));
        let mut listener = Listener {
            interface: bound_to.map(|(name, _)| name.clone()),
            name: socket.process,
            ..Listener::new(socket.protocol, socket.local.ip(), socket.local.port())
        };

        // A socket without a known process is named after NFS, the program of its control group, or its tunnel.
        if listener.name.is_empty() && nfs_ports.contains(&(listener.protocol, listener.port)) {
            "nfsd".clone_into(&mut listener.name);
        }
        // A socket of the kernel has the inode 0, and no program.
        if listener.name.is_empty()
            && socket.inode != 0
            && let Some(program) = options.control_group.and_then(|group| programs.get(&group))
        {
            listener.name.clone_from(program);
        }
        if listener.protocol == UDP
            && let Some(kind) = tunnels.udp_ports.get(&listener.port)
        {
            listener.name.clone_from(kind);
            listener.is_tunnel = true;
        }

        // A dual-stack socket also listens for IPv4.
        let is_raw = listener.port == 0;
        if listener.address == Ipv6Addr::UNSPECIFIED && !options.is_ipv6_only && !is_raw {
            all.insert(Listener { address: Family::V4.unspecified(), ..listener.clone() });
        }
        all.insert(listener);
    }
    Ok(all)
}
