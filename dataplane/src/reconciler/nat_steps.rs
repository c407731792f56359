//! The steps of the control loop for NAT and IPVS: the facts about the host before a change of the table, and its settings after it.

use appliance_host::listeners::ipvs::Ipvs;
use appliance_resources::nat::Nat;

use crate::nft::{Nft, NftError};
use crate::reconciler::control_loop::{ControlLoop, Wanted, time_now};
use crate::reconciler::controller::trials::Trials;
use crate::rule_renderer::nat::NAT_HOOKS;

impl<N: Nft> ControlLoop<N> {
    /// Runs at the start. A host that has had no NAT is spared the listing of its conntrack entries.
    pub(super) fn look_for_earlier_nat(&mut self) {
        let Some(host) = &mut self.nat_host else { return };

        // The chains of a trial have a prefix.
        if self.enforcer.digests().keys().any(|chain| NAT_HOOKS.iter().any(|name| chain.ends_with(name))) {
            host.on_earlier_rules();
        }
    }

    /// Adjusts the host to the NAT of the last ruleset, as long as there is no wanted table.
    pub(super) async fn forward_for_last_ruleset(&mut self) {
        if let (Some(host), None) = (&mut self.nat_host, &self.wanted) {
            host.kept.update(&mut self.enforcer).await;
        }
    }

    /// Returns whether the table needs other rules for NAT or IPVS. Settings, sockets and services change without an event, so this
    /// runs each second too.
    pub(super) async fn update_host_options(&mut self) -> bool {
        let (Some(host), Some(wanted)) = (&mut self.nat_host, &self.wanted) else { return false };
        let are_listeners_outdated = std::mem::take(&mut self.are_listeners_outdated);

        let nat = host.update(&all_nat(wanted, &self.trials), are_listeners_outdated);
        let ipvs = are_listeners_outdated.then(Ipvs::read).filter(|ipvs| *ipvs != self.render.ipvs);
        if nat == self.render.nat && ipvs.is_none() {
            return false;
        }

        self.render.nat = nat;
        if let Some(ipvs) = ipvs {
            self.render.ipvs = ipvs;
        }
        self.render_with_new_options().await;
        true
    }

    /// Adjusts the host to the NAT in the table, which the kernel must have.
    pub(super) fn sync_forwarding_and_conntrack(&mut self) -> Result<(), NftError> {
        let (Some(host), Some(wanted)) = (&mut self.nat_host, &self.wanted) else { return Ok(()) };

        self.reporter.docker_problems(host.iptables.problems());

        let switched = host.switch_forwarding(&all_nat(wanted, &self.trials), self.render.nat.guard.as_ref());
        switched.map_err(|error| {
            NftError::Unavailable(format!("cannot switch IPv4 forwarding for NAT: {error}"))
        })?;

        let in_force = self.trials.rendered().map_or(&wanted.rendered, |(structure, _)| structure);
        host.forget_old_translations(&in_force.nat, time_now().into());
        Ok(())
    }
}

/// The NAT of the stored policy and of the trial. The kernel can switch between the two at any time.
fn all_nat<'a>(wanted: &'a Wanted, trials: &'a Trials) -> Vec<&'a Nat> {
    let of_trial = trials.rendered().into_iter().flat_map(|(structure, _)| &structure.nat);

    wanted.rendered.nat.iter().chain(of_trial).collect()
}
