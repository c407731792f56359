//! Keeps the last enforced policy until the store is in sync.
//!
//! The table that exists at the start is kept. If another process changes it, the saved ruleset is loaded. At the
//! start, the table is compared with the saved ruleset to find earlier changes by other processes. This is possible
//! only if the saved ruleset was the last one in the kernel; otherwise only an emptied table counts as changed.

use std::io;

use tokio::time::Instant;
use tracing::warn;

use crate::nft::summary::TableSummary;
use crate::nft::{Nft, NftError, script};
use crate::reconciler::control_loop::{ControlLoop, RETRY_FIRST, RETRY_MAX, now};
use crate::reconciler::listing::Listing;
use crate::saved_ruleset::{SavedScript, SavedScripts};

/// How often a script is loaded again if other processes keep changing the table.
const LOADS_MAX: usize = 3;

impl<N: Nft> ControlLoop<N> {
    pub(crate) fn into_listing(self) -> Option<Listing> {
        let is_intact = self.compared_with_disk && !self.drift.is_pending() && self.recheck_at.is_none();
        let (generation, table) = self.enforcer.into_listing()?;

        Some(Listing { generation, table, is_intact })
    }

    /// Loads the saved ruleset if another process has changed the table.
    pub(crate) async fn keep_last_ruleset(&mut self) {
        if self.writer.is_none() {
            return;
        }

        self.nat_host.iter_mut().for_each(|host| host.kept.forget_table());

        let adopted = self.earlier_listing.take().and_then(|Listing { generation, table, is_intact }| {
            self.enforcer.adopt_listing(generation, table).then_some(is_intact)
        });
        let audited = if adopted.is_some() { Ok(Vec::new()) } else { self.enforcer.audit().await };
        let found = match audited {
            Ok(found) => found,
            Err(error) => {
                warn!("cannot list the table, next attempt in {RETRY_MAX:?}: {error}");
                self.recheck_at = Some(Instant::now() + RETRY_MAX);
                // The policy may be enforced before the next attempt, and needs the notes.
                return drop(self.read_saved().await);
            }
        };
        self.drift.add(found);
        let changed = self.drift.is_pending() || self.enforcer.is_table_missing();
        if !changed && self.compared_with_disk {
            return;
        }
        let loaded = self.load_if_changed(changed, adopted == Some(true)).await;
        self.dns.resume(&mut self.enforcer).await;
        match loaded {
            Ok(false) => {}
            Ok(true) => {
                let change = self.drift.take_repaired().unwrap_or_else(|| "the table was missing".to_owned());
                warn!("loaded the last enforced ruleset from disk: {change}");
                self.reporter.repaired(now(), &change);
            }
            Err(error) => {
                warn!("cannot load the last enforced ruleset, next attempt in {RETRY_MAX:?}: {error}");
                self.recheck_at = Some(Instant::now() + RETRY_MAX);
            }
        }
    }

    /// Returns whether the saved ruleset was loaded. `is_intact` says that an earlier loop has compared the table with it.
    async fn load_if_changed(&mut self, changed: bool, is_intact: bool) -> Result<bool, NftError> {
        let saved = self.read_saved().await.map_err(|error| NftError::Unavailable(error.to_string()))?;
        self.compared_with_disk = true;
        if saved.scripts.is_empty() {
            // Nothing was ever enforced on this host.
            self.drift.take_repaired();
            return Ok(false);
        }
        if !changed && (is_intact || !self.changed_while_stopped(&saved)) {
            return Ok(false);
        }
        self.load_first_accepted(saved.scripts).await.map(|()| true)
    }

    /// Reads the saved files, and continues with the notes of the last process.
    async fn read_saved(&mut self) -> io::Result<SavedScripts> {
        let mut saved = self.writer.as_mut().ok_or(io::ErrorKind::NotFound)?.read().await?;
        saved.match_kernel &= !saved.scripts.first().is_some_and(|best| self.has_stand_ins_of(best));

        if !self.compared_with_disk {
            self.calculator.on_saved_bindings(saved.notes.bindings.clone());
            self.dns.on_saved(&saved.notes.dns);
            if saved.match_kernel {
                self.enforcer.expect_digests(saved.notes.chains.clone());
            }
        }
        Ok(saved)
    }

    /// Whether the boot has loaded this script with its stand-ins, which is no change by another process.
    fn has_stand_ins_of(&self, saved: &SavedScript) -> bool {
        script::with_stand_ins(&saved.text)
            .is_some_and(|text| Some(TableSummary::of_script(&text).without_dns()) == self.enforcer.summary())
    }

    /// Whether another process is known to have changed the table while this program was stopped.
    fn changed_while_stopped(&mut self, saved: &SavedScripts) -> bool {
        let (Some(best), Some(listed)) = (saved.scripts.first(), self.enforcer.summary()) else {
            return false;
        };
        let saved_table = TableSummary::of_script(&best.text).without_dns();
        if !saved.match_kernel && !saved_table.was_emptied(&listed) {
            return false;
        }
        self.drift.add(saved_table.differences(&listed));
        self.drift.is_pending()
    }

    /// Loads the first script that nft accepts. A refused script needs a missing module or is damaged; after other errors the
    /// next one would fail too.
    async fn load_first_accepted(&mut self, scripts: Vec<SavedScript>) -> Result<(), NftError> {
        let mut result = Ok(());
        for script in scripts {
            script.log_problem();
            for text in script.attempts() {
                result = self.load(&text).await;
                if !matches!(result, Err(NftError::Refused(_) | NftError::Stale(_))) {
                    return result;
                }
            }
        }
        result
    }

    /// Loads a script, and repeats this if another process changes the table before it is listed.
    async fn load(&mut self, script: &str) -> Result<(), NftError> {
        let loaded = TableSummary::of_script(script).without_dns();
        for _ in 0..LOADS_MAX {
            self.enforcer.load(script.to_owned()).await?;
            let found = self.enforcer.summary().map(|listed| loaded.differences(&listed)).unwrap_or_default();
            let events = self.enforcer.drain();
            let Some(changed_by) = self.enforcer.foreign_change(&events) else {
                // Any differences are only in the notation of the listing.
                return Ok(());
            };
            if found.is_empty() {
                // The change was before the load or after the listing.
                self.recheck_at = Some(Instant::now() + RETRY_FIRST);
                return Ok(());
            }
            self.drift.add_process(changed_by);
            self.drift.add(found);
        }
        Err(NftError::Unavailable("other processes keep changing the table".to_owned()))
    }
}
