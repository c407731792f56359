//! Decides which packets a host forwards after its policy has allowed them, and what our NAT does with them.
//!
//! The node switches IPv4 forwarding on for its NAT, and drops all other packets that this would forward. The NAT comes from the policy,
//! and `kernel_forwarding` has only the settings of the administrator. So the result also holds for a change that is not stored yet.

use std::net::{IpAddr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::nat::{self, Nat, NewSource};
use appliance_resources::packet::stage::{InterfaceSide, Stage};
use appliance_resources::packet::{ConnectionState, Packet, Path, TCP, UNPOLICED};
use appliance_resources::protection::Forwarding;
use appliance_resources::rule::verdict::Verdict;

use super::Evaluator;
use super::trace::{Evaluation, Reason};

/// What our NAT does with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnTranslation {
    /// The connection gets an address of the host as its source.
    Masquerade,
    /// The connection gets another destination.
    Forward {
        /// `None` for the host itself.
        address: Option<IpAddr>,
        /// The port of the target.
        port: u16,
    },
}

impl Evaluator {
    /// The same host, which also denies the packets that it loses because forwarding is off. A comparison of two states needs this, or
    /// the removal of the last NAT rule would seem to open all paths.
    #[must_use]
    pub fn with_kernel_forwarding(mut self) -> Evaluator {
        if let Some(forwarding) = &mut self.host.forwarding {
            forwarding.denies_lost_packets = true;
        }
        self
    }

    /// What our NAT does with the connection that begins with this packet. The packet must have its translation.
    pub fn own_translation(&self, first: &Packet) -> Option<OwnTranslation> {
        let port = first.destination.port();

        // A port forward has priority over masquerading.
        if first.translated_to.is_some()
            && self.host.has_address(first.destination.ip())
            && let Some(forward) = self.forward_for(first).and_then(Nat::forward)
        {
            return Some(OwnTranslation::Forward {
                address: forward.address,
                port: forward.port.unwrap_or(port),
            });
        }

        let Path::Through { from, to } = &first.path else { return None };
        let new_source = nat::new_source(
            &self.nat.masquerading,
            from,
            to,
            first.source.ip(),
            first.final_destination().ip(),
        )?;

        (new_source != NewSource::Unchanged).then_some(OwnTranslation::Masquerade)
    }

    /// The port forward for a packet to an address of the host.
    pub(crate) fn forward_for(&self, first: &Packet) -> Option<&Nat> {
        let arriving = first.path.interface(InterfaceSide::Arriving);
        let mut forwards = self.nat.forwards_of(first.destination.port());

        forwards.find(|nat| nat.forwards(arriving, first.source.ip(), first.protocol, first.destination))
    }

    /// Whether the translation that a connection has in an earlier state ends or changes.
    pub fn loses_nat_of(&self, before: &Evaluator, first: &Packet) -> bool {
        let earlier = before.own_translation(first);

        earlier.is_some() && earlier != self.own_translation(first)
    }

    /// Whether an arriving TCP packet goes to an address that belongs to another machine. The ports of SSH and of the cluster are
    /// then those of that machine, so rules and blocks apply to them.
    pub(super) fn is_for_whole_address(&self, packet: &Packet, destination: SocketAddr) -> bool {
        let arriving = packet.path.interface(InterfaceSide::Arriving);
        let advertised = &self.host.always_open.advertised;

        packet.protocol == TCP
            && self.nat.forwards_of(destination.port()).any(|nat| {
                nat.forward().is_some_and(|forward| forward.takes_reserved_ports(advertised))
                    && nat.forwards(arriving, packet.source.ip(), TCP, destination)
            })
    }

    /// Whether the host forwards a packet that its policy allows.
    pub(crate) fn forwards(&self, packet: &Packet) -> bool {
        self.why_not_forwarded(packet).is_none()
    }

    /// Whether the host forwards the connections from this interface without a rule, apart from those to containers.
    pub(crate) fn forwards_from(&self, interface: &str) -> bool {
        let Some(scope) = self.scope() else { return true };

        match scope.forwarding {
            Forwarding::Open => true,
            Forwarding::Guests => {
                self.has_only_guests(scope, interface) || self.has_workload_stage(interface)
            }
            Forwarding::Closed => false,
        }
    }

    /// Whether this is a bridge, and the default lets the connections within it pass.
    pub(super) fn is_open_bridge(&self, interface: &str) -> bool {
        self.scope().is_some_and(|scope| scope.forwarding == Forwarding::Guests)
            && self.host.forwarding.as_ref().is_some_and(|kernel| kernel.is_bridge(interface))
    }

    /// Whether the name of an interface has a prefix of the setting `interfacePrefix`.
    pub(crate) fn is_for_workloads(&self, interface: &str) -> bool {
        self.settings.is_workload(interface)
    }

    /// Whether the policies of workloads decide about the packets at this interface.
    pub(super) fn has_workload_stage(&self, interface: &str) -> bool {
        self.interfaces.closes_unknown_workloads && self.is_for_workloads(interface)
    }

    /// Denies a packet that has passed all stages, if the host does not forward it.
    pub(super) fn limit_forwarding(&self, evaluation: &mut Evaluation<'_>) {
        let Some(kernel) = &self.host.forwarding else { return };

        if evaluation.verdict == Verdict::Allow
            && let Some(reason) = self.why_not_forwarded(&evaluation.packet)
            && (reason == Reason::OnlyForNat || kernel.denies_lost_packets)
        {
            evaluation.deny(Stage::ForwardEgress, reason);
        }
    }

    fn why_not_forwarded(&self, packet: &Packet) -> Option<Reason<'static>> {
        let Path::Through { from, to } = &packet.path else { return None };
        let kernel = self.host.forwarding.as_ref()?;
        let family = Family::of_address(packet.source.ip());
        if from == UNPOLICED || to == UNPOLICED || kernel.passes(family, from, to) {
            return None;
        }

        let is_switched_on_for_nat = family == Family::V4 && self.nat.needs_ipv4_forwarding;
        if !is_switched_on_for_nat {
            Some(Reason::NotForwarded)
        } else if self.is_for_nat(packet) {
            None
        } else {
            Some(Reason::OnlyForNat)
        }
    }

    /// Whether our NAT needs a forwarded packet. The kernel does not know which table has translated a packet, so each translation to the
    /// target of a forward counts.
    fn is_for_nat(&self, packet: &Packet) -> bool {
        let is_to_target = packet.translated_to.is_some_and(|to| self.nat.targets.contains(&to.ip()));

        match packet.connection {
            ConnectionState::Established => true,
            ConnectionState::New => is_to_target || self.masquerades(packet),
            ConnectionState::Invalid | ConnectionState::Untracked => false,
        }
    }

    fn masquerades(&self, packet: &Packet) -> bool {
        let Path::Through { from, to } = &packet.path else { return false };

        self.nat.masquerading.iter().any(|nat| nat.masquerades(from, to, packet.source.ip()))
    }
}
