//! Warns if `drops`, `flows` or `suggest` would advise a rule for a random port of NFS. The helper programs of NFS choose new ports when
//! they restart, so such a rule would stop working.

use std::collections::BTreeSet;

use appliance_analysis::exposure::Service;
use appliance_protocol::queries::exposure::ExposureRequest;

use super::exposure;
use crate::client::Client;
use crate::console::Console;
use crate::services::nfs;

/// Upper limit for the hosts that are asked for their programs.
const HOSTS_MAX: usize = 16;

/// A host, a protocol and a port.
pub(super) type HostPort = (String, u8, u16);

/// Warns of those `ports` at which a helper of NFS listens by chance. Returns all random NFS ports of the hosts that it has asked.
pub(super) async fn warn(
    console: &mut Console,
    client: &Client,
    mut ports: BTreeSet<HostPort>,
) -> BTreeSet<HostPort> {
    ports.retain(|(_, _, port)| *port >= nfs::FIRST_RANDOM_PORT);
    let names = BTreeSet::from_iter(ports.iter().map(|(host, ..)| host));
    if names.is_empty() {
        return BTreeSet::new();
    }

    // The command has its result already, so it does not fail if the hosts do not respond.
    let hosts = names.into_iter().take(HOSTS_MAX).cloned().collect();
    let response = exposure::ask(client, ExposureRequest { hosts, ..ExposureRequest::default() }).await;
    let mut random = BTreeSet::new();
    for host in response.iter().flat_map(|status| &status.hosts) {
        let place = |service: &Service| (host.name.clone(), service.protocol, service.port);
        if let Some(warning) = nfs::warning(host, |service| ports.contains(&place(service))) {
            console.warn(&warning);
        }
        random
            .extend(host.exposure.services.iter().filter(|service| nfs::has_random_port(service)).map(place));
    }
    random
}
