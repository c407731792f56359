//! Gives the table the chains that the observer of other tables asks for, except for a while after an error.
//!
//! These chains find out whether another table, such as that of ufw, drops connections. They count first packets before and after its
//! chains, and never drop any. A `Watch` is the observer's request: where the chains count, and until when they also *trace* sample
//! packets to find the dropping rule.
//!
//! The chains are loaded together with the policy, and must not hold it back. So after any error, the table is tried without them.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::foreign_drops::schedule::Watch;
use crate::nft::NftError;
use crate::reconciler::controller::clock::Now;
use crate::reconciler::controller::table::Table;
use crate::reconciler::controller::tracked::Tracked;

/// How long the table stays without the chains after an error. Each further error doubles the time.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct ForeignDrops {
    requested: Watch,
    paused_until: Option<Instant>,
    /// The length of the last pause; `None` if a trace has worked since.
    last_pause: Option<Duration>,
}

impl ForeignDrops {
    pub(super) fn request(&mut self, watch: Watch) {
        self.requested = watch;
    }

    /// Brings the requested chains into the table.
    pub(super) fn update(&self, table: &mut Tracked<Table>, now: Now) {
        if self.requested != *table.watch() && self.paused_until.is_none_or(|end| end <= now.instant()) {
            table.edit().set_watch(self.requested.clone());
        }
    }

    /// The kernel has accepted the table and its timers. If that included a trace, the next pause is the shortest again.
    pub(super) fn on_enforced(&mut self, table: &Table) {
        if table.watch().trace_ends.is_some() {
            self.last_pause = None;
        }
    }

    /// Leaves the chains out after an error. Returns whether there were any.
    pub(super) fn pause_after(&mut self, error: &NftError, table: &mut Table, now: Now) -> bool {
        if !table.end_watch() {
            return false;
        }

        let pause = self.last_pause.map_or(PAUSE_FIRST, |last| (last * 2).min(PAUSE_MAX));
        warn!("the drops of other tables are not observed for {pause:?}: {error}");
        self.paused_until = Some(now.instant() + pause);
        self.last_pause = Some(pause);
        true
    }
}
