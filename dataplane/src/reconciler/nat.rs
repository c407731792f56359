//! What NAT needs outside of the table: the forwarding flags of interfaces, and fresh conntrack entries.
//!
//! An interface with the flag forwards everything, so the order matters. The table gets its [`Guard`] before a flag is switched on, and
//! loses it only after the last flag is off again.

use std::io;

use appliance_host::forwarding::{self, Forwarding};
use appliance_host::interfaces::Interfaces;
use appliance_resources::address::Family;
use appliance_resources::expiry::Time;
use appliance_resources::nat::{Nat, NatAction};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::interface;
use tracing::{info, warn};

use crate::connections;
use crate::reconciler::past_docker::IptablesTask;
use crate::rule_renderer::nat::Guard;

/// The host of a node that enforces in a real kernel.
pub(super) struct NatHost {
    pub(super) iptables: IptablesTask,
    interfaces: Interfaces,
    /// Whether no interface has our tag. Then a host without NAT needs no further look at its settings.
    has_no_tag: bool,
    /// The NAT that the conntrack entries were last compared with.
    compared: Vec<Nat>,
}

impl NatHost {
    pub(super) fn new(iptables: IptablesTask) -> NatHost {
        NatHost { iptables, interfaces: Interfaces::default(), has_no_tag: false, compared: Vec::new() }
    }

    pub(super) fn on_interfaces(&mut self, interfaces: &Interfaces) {
        self.interfaces.clone_from(interfaces);
    }

    /// The guard that the table needs for this NAT, which includes that of a trial.
    pub(super) fn guard(&mut self, all: &[&Nat]) -> Option<Guard> {
        let is_needed = all.iter().any(|nat| nat.needs_forwarding(Family::V4));
        if self.has_no_tag && !is_needed {
            return None;
        }
        self.has_no_tag = !is_needed && !self.interfaces.keys().any(|name| forwarding::is_tagged(name));
        if self.has_no_tag || forwarding::is_global() {
            return None;
        }

        let mut guard = Guard::default();
        for (name, interface) in &self.interfaces {
            if forwarding::of(name) == Forwarding::On {
                guard.forwarding.insert(name.clone());
            } else if interface.kind == "bridge" && forwarding::filters_bridges() {
                guard.bridges.insert(name.clone());
            }
        }
        Some(guard)
    }

    /// Switches the forwarding of each interface on or off. The kernel must have the table with this guard.
    pub(super) fn switch_forwarding(&self, all: &[&Nat], guard: Option<&Guard>) -> io::Result<()> {
        if self.has_no_tag {
            return Ok(());
        }

        for (name, interface) in &self.interfaces {
            let is_needed = guard.is_some() && name != LOOPBACK && all.iter().any(|nat| uses(nat, name));
            let wanted = match forwarding::of(name) {
                Forwarding::Off if is_needed => Forwarding::ForNat,
                Forwarding::ForNat if !is_needed => Forwarding::Off,
                // Somebody has set `ip_forward` since, so the flag is no longer ours.
                other @ (Forwarding::On | Forwarding::Off) if forwarding::is_tagged(name) => other,
                _ => continue,
            };

            if let Some(index) = interface.index {
                forwarding::set(index, wanted)?;
                info!("IPv4 forwarding of {name}: {wanted:?}");
            }
        }
        Ok(())
    }

    /// A conntrack entry keeps its translation, and a UDP client that never pauses keeps its entry. So the entries that the NAT in
    /// force would translate differently are deleted.
    pub(super) fn forget_old_translations(&mut self, all: &[Nat], now: Time) {
        let in_force = || all.iter().filter(|nat| nat.is_in_force(now));
        if in_force().eq(&self.compared) {
            return;
        }

        let earlier = std::mem::replace(&mut self.compared, in_force().cloned().collect());
        if let Err(error) = connections::stale_nat::delete(&earlier, &self.compared) {
            warn!(
                "UDP clients keep their old translation until they pause, because conntrack cannot be changed: {error}"
            );
        }
    }
}

/// Whether the packets or the replies of a NAT can arrive at an interface. The route to the target of a forward can change at any time.
fn uses(nat: &Nat, name: &str) -> bool {
    let is_on_path = match &nat.action {
        NatAction::Forward(_) => true,
        NatAction::Masquerade(out_on) => {
            [&nat.on, out_on].iter().any(|patterns| interface::admits(patterns, Some(name)))
        }
    };

    is_on_path && nat.needs_forwarding(Family::V4)
}
