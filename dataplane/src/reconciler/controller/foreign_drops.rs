//! Gives the table the chains that the observer of other tables asks for.
//!
//! They are added to the wanted table on the way to the kernel. So they are no drift, and they are never saved.

use std::borrow::Cow;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::foreign_drops::rules::{SWITCH, add_rules};
use crate::foreign_drops::schedule::Watch;
use crate::nft::{Nft, NftError, Ruleset, SetKind};
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::trial_rules;

/// How long the table stays without the chains after an error. Each further error doubles the time.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The chains in the kernel, and those that are wanted.
pub(crate) struct ForeignDrops {
    pub(crate) wanted: watch::Receiver<Watch>,
    current: Watch,
    /// The end of the trace that the kernel knows.
    started: Option<Instant>,
    paused_until: Instant,
    next_pause: Duration,
}

impl ForeignDrops {
    pub(crate) fn new() -> ForeignDrops {
        ForeignDrops {
            wanted: watch::channel(Watch::default()).1,
            current: Watch::default(),
            started: None,
            paused_until: Instant::now(),
            next_pause: PAUSE_FIRST,
        }
    }

    /// Adopts what the observer requests. Returns whether the kernel must change.
    pub(crate) fn update(&mut self) -> bool {
        let wanted = self.wanted.borrow();
        let is_changed = *wanted != self.current && self.paused_until <= Instant::now();
        if is_changed {
            self.current = wanted.clone();
        }
        is_changed
    }

    /// The wanted table with the chains.
    pub(crate) fn beside<'a>(&self, mut ruleset: Cow<'a, Ruleset>) -> Cow<'a, Ruleset> {
        if !self.current.spans.is_empty() {
            add_rules(ruleset.to_mut(), &self.current);
        }
        ruleset
    }

    /// After the kernel has the wanted table: tells it how long to trace.
    pub(crate) async fn after_change<N: Nft>(&mut self, enforcer: &mut Enforcer<N>) -> Result<(), NftError> {
        let Some(end) = self.current.trace_ends else { return Ok(()) };

        let remaining = end.saturating_duration_since(Instant::now());
        if (self.started != Some(end) || !enforcer.was_filled(SWITCH)) && remaining.as_millis() > 0 {
            enforcer.fill(SWITCH, SetKind::Families, trial_rules::all_packets(), remaining).await?;
        }
        self.started = Some(end);
        self.next_pause = PAUSE_FIRST;
        Ok(())
    }

    /// Leaves the chains out of the next change. Returns whether there were any.
    pub(crate) fn end(&mut self) -> bool {
        !std::mem::take(&mut self.current).spans.is_empty()
    }

    /// Leaves the chains out after an error, so that they never keep policy from being enforced. Returns whether there were any.
    pub(crate) fn pause_after(&mut self, error: &NftError) -> bool {
        if !self.end() {
            return false;
        }

        warn!("the drops of other tables are not observed for {:?}: {error}", self.next_pause);
        self.paused_until = Instant::now() + self.next_pause;
        self.next_pause = (self.next_pause * 2).min(PAUSE_MAX);
        true
    }
}
