//! Reports that an operator has disarmed this host.
//!
//! The command changes only the kernel, so the control loop reads the set after each commit, and every second while it has members.

use std::time::Duration;

use time::OffsetDateTime;
use tracing::{debug, info, warn};

use crate::nft::Nft;
use crate::reconciler::enforcer::Enforcer;
use crate::reconciler::wall_clock;
use crate::report::{Reporter, format_time};

/// The end is calculated again from two clocks each second. A smaller difference is no new end.
const SAME_END: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Disarmed {
    /// When the kernel enforces the policy again; `None` if it does so now.
    until: Option<OffsetDateTime>,
    /// A generation of the kernel at which this host was not disarmed.
    armed_at: Option<u32>,
}

impl Disarmed {
    /// Reads until when the kernel accepts all packets, and reports a change.
    pub(super) fn check(
        &mut self,
        generation: Option<u32>,
        enforcer: &mut Enforcer<impl Nft>,
        reporter: &mut Reporter,
    ) {
        if generation.is_some() && generation == self.armed_at {
            return;
        }
        let ends = match enforcer.disarmed_for() {
            Ok(remaining) => {
                remaining.and_then(|remaining| wall_clock::now().checked_add(remaining.try_into().ok()?))
            }
            Err(error) => return debug!("cannot read whether this host is disarmed: {error}"),
        };
        self.armed_at = generation.filter(|_| ends.is_none());
        if is_same(self.until, ends) {
            return;
        }
        self.until = ends;
        let ends = ends.map(format_time);
        match &ends {
            Some(ends) => warn!("this host is disarmed until {ends}: its policy is not enforced"),
            None => info!("this host is armed again: its policy is enforced"),
        }
        reporter.disarmed(ends);
    }
}

fn is_same(old: Option<OffsetDateTime>, new: Option<OffsetDateTime>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => (new - old).unsigned_abs() < SAME_END,
        (old, new) => old == new,
    }
}
