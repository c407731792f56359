//! Detects NFS 3 servers with random ports, and advises fixed ones.
//!
//! The helper programs of NFS 3 choose new ports at each start, so a rule for their present ports works only until their next start.

use appliance_analysis::exposure::{HostExposure, Service};
use appliance_resources::services::port_text;

pub(super) const MOUNTD: &str = "mountd";

pub(crate) const FIXED_PORTS: &str = "NFS 3 needs a fixed port for mountd, which otherwise chooses a new one at each start. In the server's \
    /etc/nfs.conf, set port=20048 under [mountd], and other ports under [statd] and [lockd]. Then restart NFS, and allow these ports and \
    111. NFS 4 needs only 2049/tcp";

const PROGRAMS: [&str; 2] = ["rpc.mountd", "rpc.statd"];

/// The start of the kernel's default range of ephemeral ports, from which a program gets a port if it asks for any.
pub(crate) const FIRST_RANDOM_PORT: u16 = 32_768;

/// Whether the service is a helper of NFS at a port that is probably not configured.
pub(crate) fn has_random_port(service: &Service) -> bool {
    PROGRAMS.contains(&service.process.as_str()) && service.port >= FIRST_RANDOM_PORT
}

/// The warning about the random NFS ports of a host for which `concerns` holds. `None` if there are none.
pub(crate) fn warning(host: &HostExposure, concerns: impl Fn(&Service) -> bool) -> Option<String> {
    let random =
        host.exposure.services.iter().filter(|service| has_random_port(service) && concerns(service));
    let describe =
        |service: &Service| format!("{} ({})", port_text(service.protocol, service.port), service.process);

    let ports = Vec::from_iter(random.map(describe)).join(", ");
    (!ports.is_empty())
        .then(|| format!("NFS on {} seems to use random ports: {ports}. {FIXED_PORTS}", host.name))
}
