//! Finds the reasons why the connections of a new NAT rule cannot work on a host, although the kernel translates them.
//!
//! Each method checks one reason, and returns the text of its warning. An example is a forward to a local service that listens only on
//! loopback.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::host::other_firewalls::{DOCKER, LIBVIRT};
use appliance_resources::nat::{Masquerading, Nat, NatAction, PortForward};
use appliance_resources::network::{HostNetwork, Published, anybody};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::interface;
use appliance_resources::services::port_text;

use crate::text::{NAMED_MAX, first_names};

/// One rule at one host that has described its network.
pub(super) struct Obstacles<'a> {
    pub(super) nat: &'a Nat,
    pub(super) host: &'a str,
    pub(super) network: &'a HostNetwork,
    /// The protocols and ports at which the host listens only on loopback.
    pub(super) loopback_ports: &'a BTreeSet<(u8, u16)>,
}

impl Obstacles<'_> {
    pub(super) fn warnings(&self) -> Vec<CommandWarning> {
        let found = match &self.nat.action {
            NatAction::Forward(forward) => vec![
                self.missing_address(forward),
                self.target_at_loopback(forward),
                self.second_translation(forward),
                self.other_uplink(forward),
            ],
            NatAction::Masquerade(masquerading) => {
                vec![
                    self.foreign_source(masquerading),
                    self.earlier_source(masquerading).or_else(|| self.other_masquerading(masquerading)),
                ]
            }
        };

        let messages = found.into_iter().flatten();
        messages.map(|message| CommandWarning::new(WarningReason::NoMatch, message)).collect()
    }

    /// The host lacks the address in `--address`.
    fn missing_address(&self, forward: &PortForward) -> Option<String> {
        let public = forward.public.filter(|public| !self.network.is_own(*public))?;

        Some(format!(
            "{} does not have the address {public} now, and forwards only while it has. That is normal for a floating address; \
             otherwise add the address to an interface",
            self.host
        ))
    }

    /// The target is a service of the host that listens only on loopback. A test on the host itself hides this, because the kernel
    /// redirects the host's own connections to loopback.
    fn target_at_loopback(&self, forward: &PortForward) -> Option<String> {
        if forward.address.is_some_and(|target| !self.network.is_own(target)) {
            return None;
        }
        let (protocol, port) =
            self.loopback_ports.iter().find(|(protocol, port)| has_target_port(forward, *protocol, *port))?;

        Some(format!(
            "the service at {} of {} listens only on loopback, so it refuses the clients of this forward. Let it listen at an address \
             of the host, or at all addresses. Its own port stays closed on a protected host",
            port_text(*protocol, *port),
            self.host
        ))
    }

    /// Another table publishes the target port again, but the kernel translates the destination of a connection only once.
    fn second_translation(&self, forward: &PortForward) -> Option<String> {
        let is_at_target = |published: &Published| match (forward.address, published.at) {
            (Some(target), Some(at)) => at.contains(&target),
            (target, None) => target.is_none_or(|target| self.network.is_own(target)),
            (None, Some(_)) => false,
        };
        let has_port = |published: &Published| has_target_port(forward, published.protocol, published.port);
        let published = self.network.published().find(|one| is_at_target(one) && has_port(one))?;

        let target =
            PortForward { address: published.target, port: Some(published.target_port), ..forward.clone() };
        Some(format!(
            "another table of {} forwards the target port {} again, as Docker does for a container, but the kernel translates a \
             connection only once. Name the final target instead: --to {}",
            self.host,
            port_text(published.protocol, published.port),
            target.target_text()
        ))
    }

    /// The replies leave at another uplink than the one at which the clients arrive. The kernel routes a reply while it still has the
    /// address of the target, so a routing rule for an address of the host misses it.
    fn other_uplink(&self, forward: &PortForward) -> Option<String> {
        let target = forward.address.filter(|target| !self.network.is_own(*target))?;
        let family = Family::of_address(target);
        let client = self.client_in_internet(family)?;
        let reply_interfaces = self.network.leaving(self.network.interface_to(target), target, client);

        let mut uplinks = self.network.routing.uplinks(family);
        uplinks
            .retain(|name| interface::admits(&self.nat.on, Some(name)) && !reply_interfaces.contains(name));

        // The clients of an address arrive at its interface.
        let home = forward.public.and_then(|public| self.network.interface_with(public));
        uplinks.retain(|name| home.is_none_or(|home| home == *name || home == LOOPBACK));

        if uplinks.is_empty() {
            return None;
        }

        let leaving = reply_interfaces.first()?;
        Some(format!(
            "the replies of {target} leave {} at {leaving}, also those to the clients at the uplink {}, and most providers drop such \
             packets. These clients need a routing rule (`ip rule`) for the packets from {target}",
            self.host,
            first_names(uplinks, NAMED_MAX)
        ))
    }

    /// A client of the rule to which only a default route leads.
    fn client_in_internet(&self, family: Family) -> Option<IpAddr> {
        let clients = self.nat.clients(family).into_iter();

        clients
            .map(|net| if net.prefix_len() == 0 { anybody(family) } else { net.addr() })
            .find(|client| !self.network.has_own_route(*client))
    }

    /// The host lacks the address in `--source`.
    fn foreign_source(&self, masquerading: &Masquerading) -> Option<String> {
        let source = masquerading.sources.iter().find(|source| !self.network.is_own(**source))?;

        Some(format!(
            "{} does not have the address {source} now, so its clients get replies only while that address is routed to the host",
            self.host
        ))
    }

    /// A rule of another table gives the clients another address than `--source`.
    fn earlier_source(&self, masquerading: &Masquerading) -> Option<String> {
        masquerading.sources.iter().find_map(|source| {
            let table = self.network.earlier_source_table(*source, &self.nat.on, &self.nat.from)?;

            Some(format!(
                "a rule in the table {table} of {} comes first, and chooses the source of these connections instead of {source}. \
                 Remove that rule, or leave these clients out of it",
                self.host
            ))
        })
    }

    /// Docker or libvirt may masquerade the same guests. The rules of other tables come first, so `--source` and `--except` would have no
    /// effect.
    fn other_masquerading(&self, masquerading: &Masquerading) -> Option<String> {
        if masquerading.is_plain() {
            return None;
        }

        self.network.links().find_map(|(name, net)| {
            let program = if name.starts_with("virbr") {
                LIBVIRT
            } else if self.network.has_containers(name) {
                DOCKER
            } else {
                return None;
            };
            let clients = self.nat.clients(Family::of(&net));
            let has_guests = clients.iter().any(|clients| clients.contains(&net) || net.contains(clients));
            let is_active = self.network.forward_filters.contains(program);

            (is_active && has_guests && interface::admits(&self.nat.on, Some(name))).then(|| {
                format!(
                    "if {program} on {} masquerades the network of {name} itself, its rule comes first, and --source and --except \
                     have no effect there. Switch its NAT off for that network",
                    self.host
                )
            })
        })
    }
}

fn has_target_port(forward: &PortForward, protocol: u8, port: u16) -> bool {
    forward.protocols.contains(&protocol)
        && forward.port.map_or(forward.ports.contains(&port), |only| only == port)
}
