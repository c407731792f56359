//! Validates the `ttlSeconds` of a request for a token or credential.

use appliance_registry::error::ApiError;
use appliance_resources::Status;
use time::Duration;

/// With a shorter lifetime, a small difference between two clocks could make a new token invalid.
const TTL_MIN: Duration = Duration::MINUTE;

/// The requested lifetime, if it is within the limits.
pub(crate) fn lifetime(
    requested: Option<u64>,
    default: Duration,
    max: Duration,
) -> Result<Duration, ApiError> {
    let Some(seconds) = requested else { return Ok(default) };
    match i64::try_from(seconds).map(Duration::seconds) {
        Ok(lifetime) if (TTL_MIN..=max).contains(&lifetime) => Ok(lifetime),
        _ => {
            let (min, max, days) = (TTL_MIN.whole_seconds(), max.whole_seconds(), max.whole_days());
            let why = format!("must be between {min} (1m) and {max} ({days}d)");
            Err(Status::bad_field("ttlSeconds", why).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_has_limits_and_a_default() {
        let check =
            |requested| lifetime(requested, Duration::HOUR, Duration::DAY).map_err(|error| error.to_string());
        assert_eq!(check(None), Ok(Duration::HOUR));
        assert_eq!(check(Some(60)), Ok(Duration::MINUTE));
        assert_eq!(check(Some(86_400)), Ok(Duration::DAY));
        for invalid in [0, 59, 86_401, u64::MAX] {
            assert_eq!(
                check(Some(invalid)),
                Err("ttlSeconds: must be between 60 (1m) and 86400 (1d)".to_owned())
            );
        }
    }
}
