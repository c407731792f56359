//! Keeps a learned address while its name still resolves to it. Many programs look a name up only once, at their start.

use std::time::Duration;

use crate::dns::lookup::{self, Visibility};
use crate::dns::names::Names;

/// The pause between two rounds. An address is in several rounds before its end, so one failure does not close it.
const INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Upper limit for the lookups of one round.
const LOOKUPS_MAX: usize = 256;

/// Runs until it is aborted.
pub(super) async fn run(names: Names) {
    loop {
        tokio::time::sleep(INTERVAL).await;

        let due = names.book().names_to_renew(names.now(), LOOKUPS_MAX);
        for name in due {
            // The response must not add addresses, because no program has received them. Otherwise the list would fill up over time.
            let results = lookup::both_families(&name, Visibility::Hidden(&names)).await;
            for answer in results.into_iter().filter_map(|(_, result)| result.ok()) {
                let ttl = answer.ttl.as_secs().try_into().unwrap_or(u32::MAX);
                names.book().renew(&name, &answer.addresses, ttl, names.now());
            }
        }
    }
}
