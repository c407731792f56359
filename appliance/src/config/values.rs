//! The parsers for the values of the node's settings. Each gets the text of a flag, a variable or a key in the configuration file, and its
//! error says which values are allowed.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use appliance_cluster::address::{ADVERTISE_ADDRESSES_MAX, Host};
use appliance_resources::{parse_duration, yaml};
use tracing_subscriber::filter::{LevelFilter, Targets};

pub(super) fn parse_path(text: &str) -> Result<PathBuf, String> {
    match text {
        "" => Err("must be a path".to_owned()),
        path => Ok(PathBuf::from(path)),
    }
}

pub(super) fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let expected = "must be an IP address and a port, as in [::]:6443, 0.0.0.0:6443 or 10.0.0.1:6443";
    let address: SocketAddr = text.parse().map_err(|_| expected.to_owned())?;
    if address.ip().is_multicast() {
        return Err("is a multicast address; set a unicast address".to_owned());
    }
    Ok(address)
}

pub(super) fn parse_advertise(text: &str) -> Result<Vec<Host>, String> {
    let hosts: Vec<Host> =
        text.split(',').map(|item| parse_advertised(item.trim())).collect::<Result<_, _>>()?;
    match hosts.len() {
        0..=ADVERTISE_ADDRESSES_MAX => Ok(hosts),
        count => {
            Err(format!("contains {count} addresses, but at most {ADVERTISE_ADDRESSES_MAX} are allowed"))
        }
    }
}

fn parse_advertised(text: &str) -> Result<Host, String> {
    let host = text.parse::<Host>()?;
    match host {
        Host::Address(address) if address.is_unspecified() => {
            Err(format!("{address} means all addresses; set an address that other hosts can connect to"))
        }
        Host::Address(address) if address.is_multicast() => {
            Err(format!("{address} is a multicast address; set a unicast address"))
        }
        host => Ok(host),
    }
}

pub(super) fn parse_switch(text: &str) -> Result<bool, String> {
    match text {
        "1" => Ok(true),
        "0" => Ok(false),
        _ => yaml::boolean(text).ok_or_else(|| "must be true or false".to_owned()),
    }
}

pub(super) fn parse_log(text: &str) -> Result<Targets, String> {
    // tracing would read an unknown level as the name of a module, and disable all other modules.
    let has_level =
        |directive: &str| directive.contains('=') || directive.trim().parse::<LevelFilter>().is_ok();
    let targets = if text.split(',').all(has_level) { text.parse().ok() } else { None };
    targets.ok_or_else(|| {
        "must be error, warn, info, debug or trace, or a list such as info,appliance_dataplane=debug"
            .to_owned()
    })
}

/// A parser for the numbers in `range`.
pub(super) fn number<T: FromStr + PartialOrd + fmt::Display>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> {
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("must be a number from {} to {}", range.start(), range.end()))
    }
}

/// The allowed heartbeat intervals of Raft. With a shorter one, a busy disk would cause elections. With a longer one, an election would
/// take minutes.
const HEARTBEAT: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(10);

/// The minimum for `parse_time_or_off`. With shorter times, the cluster would replace voters that only restart, and snapshots would keep
/// the disk busy.
const TIME_MIN: Duration = Duration::from_secs(1);

pub(super) fn parse_heartbeat(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).filter(|time| HEARTBEAT.contains(time));
    time.ok_or_else(|| "must be a time from 10ms to 10s, as in 100ms".to_owned())
}

/// The allowed keepalive intervals. NAT routers forget a connection after some minutes without a packet.
const KEEPALIVE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);

pub(super) fn parse_keepalive(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).filter(|time| KEEPALIVE.contains(time));
    time.ok_or_else(|| "must be a time from 1s to 10m, as in 8s".to_owned())
}

/// Parses a duration, or returns `None` for `off`. `false` means the same, because programs that use YAML 1.1 rewrite `off` to it.
pub(super) fn parse_time_or_off(text: &str) -> Result<Option<Duration>, String> {
    match (yaml::boolean(text), parse_duration(text)) {
        (Some(false), _) => Ok(None),
        (_, Some(time)) if time >= TIME_MIN => Ok(Some(time)),
        _ => Err("must be off, or a time of at least 1s, as in 10m".to_owned()),
    }
}
