//! The time at which a rule or a block ends. It is an absolute time and not a duration, so a restart of the host does not extend it.

use std::fmt;
use std::str::FromStr;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use time::macros::datetime;

use crate::labels::Labels;

/// The annotation of a rule or a block with its [`Time`].
pub const EXPIRES: &str = "appliance/expires";

/// A date before the release of this program. A clock that shows an earlier time is not set correctly.
pub const EARLIEST: OffsetDateTime = datetime!(2026-11-01 0:00 UTC);

/// The latest end that is accepted. The kernel counts nanoseconds in 63 bits, which overflow in the year 2262.
pub(crate) const LATEST: OffsetDateTime = datetime!(2200-12-31 23:59:59 UTC);
const YEAR_MAX: i32 = LATEST.year();

/// Seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// The value of [`EXPIRES`]. An invalid one counts as none.
    pub fn of(annotations: &Labels) -> Option<Time> {
        annotations.get(EXPIRES)?.parse().ok()
    }
}

impl From<OffsetDateTime> for Time {
    fn from(time: OffsetDateTime) -> Time {
        Time(time.unix_timestamp().try_into().unwrap_or(0))
    }
}

impl FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Time, String> {
        match OffsetDateTime::parse(text, &Rfc3339) {
            Ok(time) if time.year() <= YEAR_MAX => Ok(time.into()),
            Ok(_) => Err(format!("must not be after the year {YEAR_MAX}")),
            Err(_) => Err("must be a time with its zone, for example 2027-03-01T18:00:00Z".to_owned()),
        }
    }
}

impl fmt::Display for Time {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = i64::try_from(self.0).ok().and_then(|time| OffsetDateTime::from_unix_timestamp(time).ok());
        formatter.write_str(&time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default())
    }
}

#[test]
fn time_has_a_zone_and_fits_into_the_kernel() {
    let read = |text: &str| text.parse::<Time>().map(|time| time.to_string()).ok();
    assert_eq!(read("2027-03-01T20:00:00.7+02:00").as_deref(), Some("2027-03-01T18:00:00Z"));
    assert_eq!(read("1960-01-01T00:00:00Z").as_deref(), Some("1970-01-01T00:00:00Z"));
    assert_eq!(
        ["2027-03-01T18:00:00", "2027-03-01", "1h", "9999-01-01T00:00:00Z"].map(read),
        [const { None }; 4]
    );
}
