//! Builds the lines about the services of a host that have a fault, such as `Cannot send: 67/udp (dnsmasq)`.

use appliance_analysis::exposure::{Exposure, Service};
use appliance_resources::name_list::first_names;
use appliance_resources::services::{port_text, protocol_text};

use super::fact::Fact;

/// Upper limit for the interfaces in one title or list.
pub(crate) const INTERFACES_MAX: usize = 8;

/// The services of one host.
pub(crate) struct ServiceLines<'a> {
    pub(crate) exposure: &'a Exposure,
    /// Upper limit for the services in one line.
    pub(crate) limit: usize,
}

impl ServiceLines<'_> {
    /// The ports, and then the protocols without ports.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Service> {
        self.exposure.services.iter().chain(&self.exposure.protocols)
    }

    /// The line with the services for which `is_listed` holds, if there are any.
    pub(crate) fn if_any(&self, title: &'static str, is_listed: impl Fn(&Service) -> bool) -> Option<Fact> {
        let names = self.names(is_listed);
        (!names.is_empty()).then(|| Fact::new(title, names))
    }

    /// The lines about the services that cannot work, although their port is open.
    pub(crate) fn faults(&self) -> Vec<Fact> {
        let mut lines = Vec::from_iter(self.if_any("Cannot send", |service| service.cannot_send));
        lines.extend(self.if_any("Only broadcasts", gets_only_broadcasts));
        lines.extend(self.all().filter_map(closed_for_new_clients));
        lines
    }

    fn names(&self, is_listed: impl Fn(&Service) -> bool) -> String {
        let listed = self.all().filter(|service| is_listed(service));
        first_names(listed.map(|service| self.describe(service)), self.limit)
    }

    fn describe(&self, service: &Service) -> String {
        let name = name(service);
        let note = if let Some(address) = &service.forwarded_at {
            &format!("published at {address}")
        } else if service.published_as.is_some() {
            "published"
        } else if service.redirected_to.is_some() {
            "redirected"
        } else if self.exposure.cluster_ports.contains(&service.port) {
            "cluster"
        } else {
            &service.process
        };
        if note.is_empty() { name } else { format!("{name} ({note})") }
    }
}

fn gets_only_broadcasts(service: &Service) -> bool {
    !service.open_on.is_empty() && service.open_on.iter().all(|open| open.only_broadcasts)
}

/// The line about a DHCP server that is open, but cannot give a client its first address.
fn closed_for_new_clients(service: &Service) -> Option<Fact> {
    let closed = service.open_on.iter().filter(|open| open.closed_for_new_clients);
    let interfaces = first_names(closed.map(|open| open.interface.as_str()), INTERFACES_MAX);
    if interfaces.is_empty() {
        return None;
    }

    let text = format!(
        "{} is closed on {interfaces} for clients that have no address yet; use --on instead of addresses",
        name(service)
    );
    Some(Fact::new("New DHCP clients", text))
}

/// The port or protocol as `allow` takes it.
pub(crate) fn name(service: &Service) -> String {
    if service.port == 0 {
        protocol_text(service.protocol)
    } else {
        port_text(service.protocol, service.port)
    }
}
