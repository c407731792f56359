//! The steps of the control loop that compare the kernel with the wanted table: regularly, and after a change by another process.

use tokio::time::Instant;
use tracing::warn;

use crate::nft::Nft;
use crate::reconciler::control_loop::ControlLoop;
use crate::reconciler::enforcer::ChangedBy;

impl<N: Nft> ControlLoop<N> {
    /// Compares the table after another process may have changed it.
    pub(super) async fn on_foreign_change(&mut self, changed_by: Option<ChangedBy>) {
        let Some(changed_by) = changed_by else { return };
        self.drift.add_process(changed_by);
        tokio::time::sleep(self.drift.pause()).await;
        let events = self.enforcer.drain();
        if let Some(changed_by) = self.enforcer.foreign_change(&events) {
            self.drift.add_process(changed_by);
        }
        self.audit().await;
    }

    /// Lists the table and undoes changes by other processes.
    pub(super) async fn audit(&mut self) {
        self.recheck_at = None;
        self.schedule_refresh();
        if self.wanted.is_none() {
            return self.keep_last_ruleset().await;
        }
        match self.enforcer.audit().await {
            Ok(found) => {
                let is_new = !found.is_empty();
                self.drift.add(found);
                if is_new {
                    warn!("another process changed the table, undoing it: {}", self.drift);
                    self.enforce().await;
                }
            }
            Err(error) => self.on_failed(&error),
        }
    }

    pub(super) fn schedule_refresh(&mut self) {
        self.refresh_at = self.refresh_interval.and_then(|interval| Instant::now().checked_add(interval));
    }
}
