//! Reports that an operator has disarmed this host.
//!
//! The command changes only the kernel, so the control loop reads the set after each commit, and every second while it has members.

use std::time::Duration;

use time::OffsetDateTime;
use tracing::{debug, info, warn};

use crate::nft::Nft;
use crate::reconciler::control_loop::{ControlLoop, time_now};
use crate::report::format_time;

/// The end is calculated again from two clocks each second. A smaller difference is no new end.
const SAME_END: Duration = Duration::from_secs(3);

impl<N: Nft> ControlLoop<N> {
    /// Reads until when the kernel accepts all packets, and reports a change.
    pub(super) fn check_disarmed(&mut self, generation: Option<u32>) {
        if generation.is_some() && generation == self.armed_at {
            return;
        }
        let ends = match self.enforcer.disarmed_for() {
            Ok(remaining) => {
                remaining.and_then(|remaining| time_now().checked_add(remaining.try_into().ok()?))
            }
            Err(error) => return debug!("cannot read whether this host is disarmed: {error}"),
        };
        self.armed_at = generation.filter(|_| ends.is_none());
        if is_same(self.disarmed_until, ends) {
            return;
        }
        self.disarmed_until = ends;
        let ends = ends.map(format_time);
        match &ends {
            Some(ends) => warn!("this host is disarmed until {ends}: its policy is not enforced"),
            None => info!("this host is armed again: its policy is enforced"),
        }
        self.reporter.disarmed(ends);
    }
}

fn is_same(old: Option<OffsetDateTime>, new: Option<OffsetDateTime>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => (new - old).unsigned_abs() < SAME_END,
        (old, new) => old == new,
    }
}
