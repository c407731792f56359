//! What NAT needs outside of the table: the forwarding flags of interfaces, and fresh conntrack entries.
//!
//! An interface with the flag forwards everything, so the order matters. The table gets its [`Guard`] before a flag is switched on, and
//! loses it only after the last flag is off again. While TCP connections of an ended rule are open, no flag is switched off.
//!
//! That time is called *draining*. The guard drops the forwarded IPv4 packets that no NAT rule needs. Our *tag* on an interface says that
//! the node has switched its flag on, and not the administrator.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use appliance_host::forwarding::{self, Forwarding};
use appliance_host::interfaces::Interfaces;
use appliance_host::listeners::ipvs::Ipvs;
use appliance_host::sockets::socket_options;
use appliance_resources::address::Family;
use appliance_resources::expiry::Time;
use appliance_resources::is_visible_to_others;
use appliance_resources::nat::{Nat, NatAction};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::interface;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::connections::stale_nat::NatChange;
use crate::nft::{Nft, NftError};
use crate::reconciler::controller::{Stored, Table};
use crate::reconciler::enforcer::Enforcer;
use crate::reconciler::kept_forwarding::KeptForwarding;
use crate::reconciler::past_docker::IptablesTask;
use crate::reconciler::wall_clock;
use crate::rule_renderer::nat::{Guard, NAT_HOOKS, NatOptions};

/// How often the node looks whether the connections of ended rules have closed.
const DRAIN_INTERVAL: Duration = Duration::from_secs(5);

/// Upper limit for the sockets that get a rule of their own in a redirect.
const BOUND_SOCKETS_MAX: usize = 256;

/// The host of a node that enforces in a real kernel.
pub(super) struct NatHost {
    iptables: IptablesTask,
    kept: KeptForwarding,
    interfaces: Interfaces,
    /// Whether no interface has our tag. Then a host without NAT needs no further look at its settings.
    has_no_tag: bool,
    /// The NAT that the conntrack entries were last compared with. `None` if an earlier process may have left entries.
    compared: Option<Vec<Nat>>,
    /// The value of `bound` at that time.
    compared_bound: BTreeSet<(u8, SocketAddr)>,
    /// The NAT of the last [`NatHost::read`], and the sockets of its redirects that are bound to a single address.
    rendered: Vec<Nat>,
    bound: BTreeSet<(u8, SocketAddr)>,
    draining: Option<Draining>,
    /// Whether the services of IPVS and the sockets behind redirects must be read again.
    are_listeners_outdated: bool,
}

/// Rules have ended, and their TCP connections may still be open.
struct Draining {
    ended: Vec<Nat>,
    check_at: Instant,
}

impl NatHost {
    pub(super) fn new(iptables: IptablesTask) -> NatHost {
        NatHost {
            iptables,
            kept: KeptForwarding::default(),
            interfaces: Interfaces::default(),
            has_no_tag: false,
            compared: Some(Vec::new()),
            compared_bound: BTreeSet::new(),
            rendered: Vec::new(),
            bound: BTreeSet::new(),
            draining: None,
            are_listeners_outdated: true,
        }
    }

    pub(super) fn iptables(&mut self) -> &mut IptablesTask {
        &mut self.iptables
    }

    pub(super) fn kept(&mut self) -> &mut KeptForwarding {
        &mut self.kept
    }

    /// Notes whether the kernel has NAT rules of an earlier process, some of which may have ended while the node was stopped. A host
    /// without them is spared the listing of its conntrack entries.
    pub(super) fn look_for_earlier_rules(&mut self, enforcer: &Enforcer<impl Nft>) {
        // The chains of a trial have a prefix.
        if enforcer.digests().keys().any(|chain| NAT_HOOKS.iter().any(|name| chain.ends_with(name))) {
            self.compared = None;
            self.draining = Some(Draining { ended: Vec::new(), check_at: Instant::now() });
        }
    }

    /// Sockets and services change without an event, so the caller calls this every second.
    pub(super) fn forget_listeners(&mut self) {
        self.are_listeners_outdated = true;
    }

    pub(super) fn on_interfaces(&mut self, interfaces: &Interfaces) {
        self.interfaces.clone_from(interfaces);
    }

    /// Follows a change of the NAT, and returns what the table needs for it. The services of IPVS are `None` unless they were outdated.
    pub(super) fn read(&mut self, table: &Table) -> (NatOptions, Option<Ipvs>) {
        let all = &all_nat(table);
        let are_listeners_outdated = std::mem::take(&mut self.are_listeners_outdated);

        let is_changed = !all.iter().copied().eq(&self.rendered);
        if is_changed {
            let earlier = std::mem::replace(&mut self.rendered, all.iter().copied().cloned().collect());
            self.start_draining(earlier);
        }
        if is_changed || are_listeners_outdated {
            self.bound = bound_targets(all);
        }
        self.check_draining();

        let guard = self.guard(all);
        let options = NatOptions { guard, is_draining: self.draining.is_some(), bound: self.bound.clone() };
        (options, are_listeners_outdated.then(Ipvs::read))
    }

    /// Adjusts the host to the NAT in the table, which the kernel must have.
    pub(super) fn sync(&mut self, table: &Table, stored: &Stored) -> Result<(), NftError> {
        let switched = self.switch_forwarding(&all_nat(table), table.options().nat.guard.as_ref());
        switched.map_err(|error| {
            NftError::Unavailable(format!("cannot switch IPv4 forwarding for NAT: {error}"))
        })?;

        let in_force = table.trials().structure().unwrap_or(stored.structure());
        self.forget_old_translations(&in_force.nat, wall_clock::now().into());
        Ok(())
    }

    fn start_draining(&mut self, mut earlier: Vec<Nat>) {
        earlier.retain(|nat| !self.rendered.contains(nat));
        if earlier.is_empty() {
            return;
        }

        // Only an entry without our label needs these rules, so the last ones are enough.
        self.draining = Some(Draining { ended: earlier, check_at: Instant::now() });
    }

    fn check_draining(&mut self) {
        let Some(draining) = &mut self.draining else { return };
        if Instant::now() < draining.check_at {
            return;
        }
        draining.check_at = Instant::now() + DRAIN_INTERVAL;

        let change = NatChange { earlier: &draining.ended, now: &self.rendered, bound: &self.bound };
        match change.leaves_connections() {
            Ok(true) => {}
            Ok(false) => self.draining = None,
            Err(error) => {
                warn!(
                    "open TCP connections of ended NAT rules can break, because conntrack cannot be read: {error}"
                );
                self.draining = None;
            }
        }
    }

    /// Updates `has_no_tag`, and returns the guard for the table. `None` if forwarding is on globally, or if no NAT needs it and no
    /// interface has our tag.
    fn guard(&mut self, all: &[&Nat]) -> Option<Guard> {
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
            } else if interface.kind == "bridge" && forwarding::filters_bridge(interface) {
                guard.bridges.insert(name.clone());
            }
        }
        Some(guard)
    }

    /// Switches the forwarding of each interface on or off. The kernel must have the table with this guard.
    fn switch_forwarding(&self, all: &[&Nat], guard: Option<&Guard>) -> io::Result<()> {
        if self.has_no_tag {
            return Ok(());
        }

        for (name, interface) in &self.interfaces {
            let is_needed = guard.is_some() && name != LOOPBACK && all.iter().any(|nat| uses(nat, name));
            let wanted = match forwarding::of(name) {
                Forwarding::Off if is_needed => Forwarding::ForNat,
                Forwarding::ForNat if !is_needed && self.draining.is_none() => Forwarding::Off,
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

    /// Deletes the conntrack entries that the NAT in force would translate differently.
    fn forget_old_translations(&mut self, all: &[Nat], now: Time) {
        let in_force = || all.iter().filter(|nat| nat.is_in_force(now));
        let has_same_rules = self.compared.as_ref().is_some_and(|compared| in_force().eq(compared));
        if has_same_rules && self.compared_bound == self.bound {
            return;
        }

        self.compared_bound.clone_from(&self.bound);
        let earlier = self.compared.take().unwrap_or_default();
        let now = self.compared.insert(in_force().cloned().collect());
        if let Err(error) = (NatChange { earlier: &earlier, now, bound: &self.bound }).delete_stale_flows() {
            warn!(
                "running flows keep their old translation until they pause, because conntrack cannot be changed: {error}"
            );
        }
    }
}

/// The NAT of the stored policy and of the trial. The kernel can switch between the two at any time.
fn all_nat(table: &Table) -> Vec<&Nat> {
    let structures = table.stored().map(Stored::structure).into_iter().chain(table.trials().structure());

    structures.flat_map(|structure| &structure.nat).collect()
}

/// The sockets that listen at the target port of a redirect, and only at one address.
fn bound_targets(all: &[&Nat]) -> BTreeSet<(u8, SocketAddr)> {
    let mut targets = BTreeSet::new();
    for redirect in all.iter().filter_map(|nat| nat.forward()).filter(|forward| forward.address.is_none()) {
        targets.extend(redirect.protocols.iter().filter_map(|protocol| Some((*protocol, redirect.port?))));
    }

    let mut bound = BTreeSet::new();
    for protocol in BTreeSet::from_iter(targets.iter().map(|(protocol, _)| *protocol)) {
        let sockets =
            socket_options::list(protocol).inspect_err(|error| debug!("cannot list the sockets: {error}"));
        let sockets = sockets.unwrap_or_default().into_values().filter_map(|options| options.local);

        let is_target = |socket: &SocketAddr| {
            targets.contains(&(protocol, socket.port())) && is_visible_to_others(&socket.ip())
        };
        bound.extend(sockets.filter(is_target).map(|socket| (protocol, socket)));
    }
    bound.into_iter().take(BOUND_SOCKETS_MAX).collect()
}

/// Whether the packets or the replies of a NAT can arrive at an interface. The route to the target of a forward can change at any time.
fn uses(nat: &Nat, name: &str) -> bool {
    let is_on_path = match &nat.action {
        NatAction::Forward(_) => true,
        NatAction::Masquerade(masquerading) => {
            [&nat.on, &masquerading.out_on].iter().any(|patterns| interface::admits(patterns, Some(name)))
        }
    };

    is_on_path && nat.needs_forwarding(Family::V4)
}
