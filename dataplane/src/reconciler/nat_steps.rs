//! The steps of the control loop for NAT: the guard before a change of the table, and the settings of the host after it.

use appliance_resources::nat::Nat;

use crate::nft::{Nft, NftError};
use crate::reconciler::control_loop::{ControlLoop, Wanted, time_now};
use crate::reconciler::trials::Trials;

impl<N: Nft> ControlLoop<N> {
    /// Returns whether the table needs another guard for NAT. Settings change without an event, so this runs each second.
    pub(super) async fn update_guard(&mut self) -> bool {
        let (Some(host), Some(wanted)) = (&mut self.nat_host, &self.wanted) else { return false };
        let guard = host.guard(&all_nat(wanted, &self.trials));
        if guard == self.render.guard {
            return false;
        }

        self.render.guard = guard;
        self.render_with_new_options().await;
        true
    }

    /// Adjusts the host to the NAT in the table, which the kernel must have.
    pub(super) fn sync_forwarding_and_conntrack(&mut self) -> Result<(), NftError> {
        let (Some(host), Some(wanted)) = (&mut self.nat_host, &self.wanted) else { return Ok(()) };

        self.reporter.docker_problems(host.iptables.problems());

        let switched = host.switch_forwarding(&all_nat(wanted, &self.trials), self.render.guard.as_ref());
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
