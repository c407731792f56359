//! Slows down the restarts of a node whose join is refused.
//!
//! Such a node exits, and systemd starts it again after two seconds. On a metered link, these attempts would cost 200 MB a day. So under
//! systemd, the node waits before it exits. It still tries at once after each start, so a restart by hand is not delayed.

use sd_notify::NotifyState;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::Duration;

use crate::config::Config;
use crate::node::systemd;

/// In the run directory: a hash of the settings, and how often a join with them was refused.
const FILE: &str = "refused-joins";

/// After each of this many first refusals, the node exits without a pause, so that `systemctl start` reports the error.
const REFUSALS_WITHOUT_PAUSE: u32 = 3;

/// The first pause. Each further refusal doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(4);

/// The longest pause, and so the longest delay of a join after an operator has admitted the host. It is below the unit's `TimeoutStartSec`.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// Counts a refusal, and waits until the node may exit.
pub(super) async fn pause(config: &Config, refusal: &str) {
    if !systemd::supervises() {
        return;
    }

    let mut settings = DefaultHasher::new();
    let token = config.token.as_ref().map(|token| &token.0);
    (config.join.as_ref().map(ToString::to_string), token, &config.node_name).hash(&mut settings);

    let pause = pause_after(count(&config.run_dir, settings.finish()));
    if !pause.is_zero() {
        tracing::error!("{refusal}; the next attempt follows in {} s", pause.as_secs());
        systemd::notify(NotifyState::Status(refusal));
        tokio::time::sleep(pause).await;
    }
}

/// Forgets the refusals, after a start has succeeded.
pub(super) fn clear(config: &Config) {
    let _ = fs::remove_file(config.run_dir.join(FILE));
}

/// Adds a refusal, and returns the number of those with the same settings.
fn count(run_dir: &Path, settings: u64) -> u32 {
    let path = run_dir.join(FILE);
    let text = fs::read_to_string(&path).unwrap_or_default();
    let earlier = text.strip_prefix(&format!("{settings} ")).and_then(|count| count.parse::<u32>().ok());

    let refusals = earlier.unwrap_or(0).saturating_add(1);
    if let Err(error) = fs::write(&path, format!("{settings} {refusals}")) {
        tracing::warn!("cannot write {}: {error}", path.display());
    }
    refusals
}

fn pause_after(refusals: u32) -> Duration {
    match refusals.checked_sub(REFUSALS_WITHOUT_PAUSE + 1) {
        Some(doublings) => PAUSE_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX),
        None => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_until_the_settings_change() {
        let folder = tempfile::tempdir().unwrap();
        let pause = |settings| pause_after(count(folder.path(), settings)).as_secs();

        let pauses = Vec::from_iter((0..12).map(|_| pause(7)));
        assert_eq!(pauses, [0, 0, 0, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        assert_eq!(pause(8), 0);
        assert_eq!(pause_after(u32::MAX), PAUSE_MAX);
    }
}
