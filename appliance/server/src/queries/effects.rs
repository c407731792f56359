//! Warns of the side effects of a change: the evaluator finds where it opens or closes more, or less, than its author has asked for.
//!
//! The answer is only advice. If the comparison fails or takes too long, the change goes on, and a warning says so.
//!
//! A command gets these warnings in its response. For a write in YAML, `ctl` asks for them before the write, and for a join after it.

use std::sync::Arc;
use std::time::Duration;

use appliance_analysis::effects::{self, Change};
use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::PreparedPolicy;
use appliance_registry::error::ApiError;
use appliance_registry::policy_cache::prepared;
use appliance_registry::registry::Registry;
use appliance_resources::command::CommandWarning;
use appliance_resources::expiry::Time;
use tokio::time::{Instant, timeout};

use crate::queries;

/// How long a change waits for the comparison. The build of `make run` and of the tests is not optimised, so it gets more time.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 30 } else { 2 });

/// The policy that the hosts enforce before a change.
pub(crate) struct Baseline {
    /// `None` if the policy or the open trial could not be read in time.
    stored: Option<Arc<PreparedPolicy>>,
    /// The objects that are in force without being stored: those of the open trial, and local rules.
    unstored: Changes,
    now: Time,
    time_left: Duration,
}

impl Baseline {
    /// Reads the policy. `replaced` has the objects that count instead of the stored ones, such as the local rules of this host.
    pub(crate) async fn read(registry: &Registry, replaced: Changes, now: Time) -> Baseline {
        let start = Instant::now();
        let cached = timeout(TIME_LIMIT, registry.policy()).await;
        let time_left = TIME_LIMIT.saturating_sub(start.elapsed());

        match (cached, registry.open_trial_changes()) {
            (Ok(Ok(cached)), Ok(mut unstored)) => {
                unstored.extend(replaced);
                Baseline { stored: Some(Arc::clone(&cached.policy)), unstored, now, time_left }
            }
            _ => Baseline { stored: None, unstored: replaced, now, time_left },
        }
    }

    /// The stored policy, if it was read in time.
    pub(crate) fn stored(&self) -> Option<Arc<PreparedPolicy>> {
        self.stored.clone()
    }

    pub(crate) async fn warnings(self, change: Change) -> Vec<CommandWarning> {
        let Baseline { stored, unstored, now, time_left } = self;
        if change.is_empty() {
            return Vec::new();
        }
        let Some(stored) = stored else { return vec![effects::not_checked()] };

        let comparison = queries::calculate(move |may_continue| {
            let in_force = if unstored.is_empty() { stored } else { Arc::new(stored.with_changes(unstored)) };
            let at_command = in_force.at(now);
            effects::warnings(at_command.as_ref().unwrap_or(&in_force), change, may_continue)
        });
        match timeout(time_left, comparison).await {
            Ok(Ok(warnings)) => warnings,
            Ok(Err(_)) | Err(_) => vec![effects::not_checked()],
        }
    }
}

/// The warnings about the join of a host, which is stored already. There are none if the history no longer has it.
pub(crate) async fn of_join(registry: &Registry, host: &str) -> Result<Vec<CommandWarning>, ApiError> {
    let Some((before, after)) = registry.expand_join(host)? else { return Ok(Vec::new()) };

    let baseline = Baseline::read(registry, before, prepared::now(registry.reader())).await;
    Ok(baseline.warnings(Change::of_join(after)).await)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use appliance_registry::testing::TestRegistry;
    use appliance_resources::{Kind, ResourceKey};
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;
    use crate::stopped_clock::StoppedClock;

    /// More than the resolution of tokio's timers.
    const MOMENT: Duration = Duration::from_millis(5);

    #[tokio::test]
    async fn reading_and_comparing_end_together_at_the_time_limit_with_a_warning() {
        let node = TestRegistry::start().await;
        let read = || Baseline::read(&node.registry, Changes::new(), prepared::now(node.registry.reader()));
        let deleted = ResourceKey::global(Kind::GlobalNetworkPolicy, "p");
        let change = || Change::of_manifests(Changes::from([(deleted.clone(), None)]));

        let _clock = StoppedClock::new();
        assert_eq!(read().await.warnings(change()).await, [], "a comparison in time gives no warning");

        // Reading the policy takes half of the time.
        let mut reading = pin!(read());
        assert!(reading.as_mut().now_or_never().is_none());
        advance(TIME_LIMIT / 2).await;
        let baseline = reading.await;

        // The comparison finds no free thread.
        let _busy = queries::CALCULATIONS.acquire_many(queries::CALCULATIONS_MAX.into()).await.unwrap();
        let mut warnings = pin!(baseline.warnings(change()));
        assert_eq!(warnings.as_mut().now_or_never(), None);

        advance(TIME_LIMIT / 2 - MOMENT).await;
        assert_eq!(warnings.as_mut().now_or_never(), None);

        advance(2 * MOMENT).await;
        assert_eq!(warnings.now_or_never(), Some(vec![effects::not_checked()]));
    }
}
