//! Reads the interfaces, routes and NAT rules of this host, and adds two facts that only a running node knows: the former names of the
//! interfaces, and whether the kernel can queue packets.

use std::io;

use appliance_cluster::records::host_network;
use appliance_host::network;
use appliance_resources::network::HostNetwork;
use appliance_storage::Reader;

/// The network of this host now, with the former names of its interfaces. The call blocks.
pub fn read(reader: &Reader, node: &str) -> io::Result<HostNetwork> {
    let mut network = read_from_kernel()?;

    if let Ok(Some(stored)) = host_network::read(reader, node) {
        network.keep_former_names(&stored);
    }
    Ok(network)
}

/// The network without the former names, for a caller that has no store. The call blocks.
pub fn read_from_kernel() -> io::Result<HostNetwork> {
    Ok(with_kernel_support(network::read()?))
}

/// Adds whether the kernel can queue packets, which the rules with DNS names need.
pub(crate) fn with_kernel_support(network: HostNetwork) -> HostNetwork {
    HostNetwork { lacks_queue: !appliance_dataplane::has_queue(), ..network }
}
