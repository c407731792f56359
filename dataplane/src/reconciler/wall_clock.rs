//! The only place where the reconciler reads the date.

use time::OffsetDateTime;

pub(super) fn now() -> OffsetDateTime {
    #[expect(
        clippy::disallowed_methods,
        reason = "the report has the times of repairs and of the end of a disarm, and a NAT rule can end"
    )]
    OffsetDateTime::now_utc()
}
