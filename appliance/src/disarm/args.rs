//! The arguments of `appliance disarm`, which opens all ports of this host for a limited time, and of `appliance arm`, which ends that
//! time.

use std::time::Duration;

use appliance_resources::parse_duration;
use clap::builder::NonEmptyStringValueParser;

const DURATION_MIN: Duration = Duration::from_secs(60);
const DURATION_MAX: Duration = Duration::from_secs(60 * 60);

/// The arguments of `disarm`.
#[derive(Debug, clap::Args)]
pub(crate) struct DisarmArgs {
    /// How long the host is open, from 1m to 60m; the kernel closes it again
    #[arg(long = "for", value_name = "TIME", value_parser = parse_time)]
    pub(super) duration: Duration,
    /// Why; for the record
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(super) reason: String,
    /// Do not ask for the host name; HOSTNAME must be the name of this host
    #[arg(long, value_name = "HOSTNAME")]
    pub(super) yes_open: Option<String>,
    /// The data directory of the node, for the record [default: as for `appliance run`]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<String>,
}

/// The arguments of `arm`.
#[derive(Debug, clap::Args)]
pub(crate) struct ArmArgs {
    /// The data directory of the node, for the record [default: as for `appliance run`]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<String>,
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).filter(|time| (DURATION_MIN..=DURATION_MAX).contains(time));
    duration.ok_or_else(|| "must be from 1m to 60m, for example 10m".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_limited() {
        for (text, seconds) in [("1m", 60), ("90s", 90), ("1h", 3_600), ("60m", 3_600)] {
            assert_eq!(parse_time(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "0", "10", "59s", "61m", "-5m", "1d"] {
            assert_eq!(parse_time(text), Err("must be from 1m to 60m, for example 10m".to_owned()), "{text}");
        }
    }
}
