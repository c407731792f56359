//! The author of writes that the node itself makes, and the clock for their time.
//!
//! The time is read before a command is proposed, so that all members store the same.

use appliance_storage::{AUTHOR_FIELD_BYTES_MAX, Author};
use time::OffsetDateTime;

/// This node, with the user name of its certificate.
pub fn node(name: &str, reason: &str) -> Author {
    Author {
        name: format!("system:node:{name}"),
        source: "local".to_owned(),
        reason: shortened(reason),
        time: now_ms(),
        request: None,
    }
}

/// The beginning of a text that the store accepts as a reason.
pub fn shortened(reason: &str) -> String {
    let mut ends = (0..=AUTHOR_FIELD_BYTES_MAX).rev();
    ends.find_map(|end| reason.get(..end)).unwrap_or_default().to_owned()
}

/// Milliseconds since 1970; zero for an earlier clock.
pub fn now_ms() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
}
