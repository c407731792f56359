//! The configuration of the node.
//!
//! [`sources`] reads flags, environment variables and the configuration file. [`mod@file`] parses the file,
//! [`settings`] chooses the value of each setting, and [`resolve`] parses and validates the values.

mod file;
pub(crate) mod flags;
pub(crate) mod settings;
pub(crate) mod sources;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use appliance_agent::enforce::enforcer::EnforcerSettings;
use appliance_cluster::access::token::TokenText;
use appliance_cluster::address::{
    ADVERTISE_ADDRESSES_MAX, Host, JoinTarget, parse_member_address, parse_node_name,
};
use appliance_cluster::running::member::RaftSettings;
use appliance_resources::text::lookalike;
use appliance_resources::{parse_duration, yaml};
use tracing_subscriber::filter::{LevelFilter, Targets};

pub(crate) use crate::config::file::misread_name;
use appliance_cluster::recovery::periodic_snapshots::Schedule;

use crate::config::settings::{ConfigFileError, Layers, SETTINGS, Source, SourcedValue};

/// More threads would only wait for the Raft thread.
const WORKER_THREADS_MAX: usize = 64;

/// The highest number of snapshots to keep.
const SNAPSHOTS_KEPT_MAX: usize = 1_000;

/// The configuration of a node.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) data_dir: PathBuf,
    /// The directory of the Unix socket.
    pub(crate) run_dir: PathBuf,
    /// The address on which the API listens with TLS.
    pub(crate) api_listen: SocketAddr,
    /// The address on which other members connect.
    pub(crate) peer_listen: SocketAddr,
    /// Addresses of this node for other hosts. If empty, the node chooses them.
    pub(crate) advertise: Vec<Host>,
    /// The member to join, or `None` to form a cluster.
    pub(crate) join: Option<JoinTarget>,
    pub(crate) token: Option<TokenText>,
    pub(crate) raft: RaftSettings,
    /// Whether this node never enters the Raft group.
    pub(crate) replica_only: bool,
    /// The site of this host, or empty.
    pub(crate) site: String,
    /// The keepalive interval while this node is a replica.
    pub(crate) replica_keepalive: Duration,
    /// When this node writes snapshot files. `None`: never.
    pub(crate) snapshots: Option<Schedule>,
    /// Whether to make a new cluster from the data of this node.
    pub(crate) force_new_cluster: bool,
    /// The configured name of the node, with its source.
    pub(crate) node_name: Option<(String, Source)>,
    /// Whether to enforce policy on this host.
    pub(crate) enforce: bool,
    /// Whether to report the addresses of this host to the others.
    pub(crate) report_addresses: bool,
    /// The nft program.
    pub(crate) nft: PathBuf,
    pub(crate) log: Targets,
    /// Threads of the async runtime.
    pub(crate) worker_threads: usize,
    /// All settings, for the log.
    pub(crate) logged_settings: Vec<LoggedSetting>,
    /// Environment variables with our prefix that are not settings.
    pub(crate) unknown_variables: Vec<String>,
}

impl Config {
    /// The addresses that the settings give this node. Empty if the node must choose them.
    pub(crate) fn own_hosts(&self) -> Vec<Host> {
        let listen = self.api_listen.ip();
        if self.advertise.is_empty() && !listen.is_unspecified() {
            return vec![Host::Address(listen)];
        }
        self.advertise.clone()
    }

    pub(crate) fn enforcer(&self) -> EnforcerSettings<'_> {
        EnforcerSettings { enforce: self.enforce, nft: &self.nft, data_dir: &self.data_dir }
    }
}

/// A setting as it is logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoggedSetting {
    pub(crate) name: &'static str,
    /// The value, or a placeholder for a secret or missing value.
    pub(crate) value: String,
    pub(crate) source: Source,
}

/// Why the configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error(transparent)]
    File(#[from] ConfigFileError),
    #[error("--{name}: \"{value}\" (from {origin}): {reason}")]
    Value {
        name: &'static str,
        value: String,
        /// The source of the value, with the line in a file.
        origin: String,
        /// What is wrong, and which values are allowed.
        reason: String,
    },
}

/// Chooses, parses and validates all settings.
pub(crate) fn resolve(layers: &Layers) -> Result<Config, ConfigError> {
    let values = Values(settings::merge(layers)?);
    Ok(Config {
        data_dir: values.parse("data-dir", parse_path)?,
        run_dir: values.parse("run-dir", parse_path)?,
        api_listen: values.parse("api-listen", parse_listen)?,
        peer_listen: values.parse("peer-listen", parse_listen)?,
        advertise: values.optional("advertise-address", parse_advertise)?.unwrap_or_default(),
        join: values.optional("join", parse_member_address)?,
        token: values.optional("token", |text| Ok(TokenText(text.to_owned())))?,
        replica_only: values.parse("replica-only", parse_switch)?,
        site: values.optional("site", parse_node_name)?.unwrap_or_default(),
        replica_keepalive: values.parse("replica-keepalive", parse_keepalive)?,
        raft: RaftSettings {
            replace_lost_voters_after: values.parse("replace-lost-voters-after", parse_time_or_off)?,
            heartbeat_interval: values.parse("heartbeat-interval", parse_heartbeat)?,
            checkpoint_entries: values.optional("checkpoint-entries", number(1..=u64::MAX))?,
            retained_entries: values.optional("retained-entries", number(0..=u64::MAX))?,
        },
        snapshots: {
            let interval = values.parse("snapshot-interval", parse_time_or_off)?;
            let keep = values.parse("snapshot-keep", number(1..=SNAPSHOTS_KEPT_MAX))?;
            interval.map(|interval| Schedule { interval, keep })
        },
        force_new_cluster: values.parse("force-new-cluster", parse_switch)?,
        node_name: values
            .optional("node-name", |text| parse_own_name(text, &values.0["node-name"].source))?
            .map(|name| (name, values.0["node-name"].source.clone())),
        enforce: !values.parse("no-enforce", parse_switch)?,
        report_addresses: !values.parse("no-report-addresses", parse_switch)?,
        nft: values.parse("nft", parse_path)?,
        log: values.parse("log-level", parse_log)?,
        worker_threads: values.parse("worker-threads", number(1..=WORKER_THREADS_MAX))?,
        logged_settings: values.logged(),
        unknown_variables: settings::unknown_variables(&layers.environment),
    })
}

/// The chosen value of each setting.
struct Values(BTreeMap<&'static str, SourcedValue>);

impl Values {
    fn optional<T>(
        &self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let SourcedValue { value: Some(value), source, line } = &self.0[name] else { return Ok(None) };
        parse(value).map(Some).map_err(|reason| ConfigError::Value {
            name,
            value: value.clone(),
            origin: line.map_or_else(|| source.to_string(), |line| format!("{source}:{line}")),
            reason: lookalike(value).unwrap_or(reason),
        })
    }

    /// Like [`Values::optional`], for settings with a default.
    fn parse<T>(
        &self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        self.optional(name, parse)?.ok_or_else(|| ConfigError::Value {
            name,
            value: String::new(),
            origin: Source::Default.to_string(),
            reason: "must be set".to_owned(),
        })
    }

    fn logged(&self) -> Vec<LoggedSetting> {
        let shown = |secret: bool, value: &Option<String>| match value {
            Some(_) if secret => "(secret)".to_owned(),
            Some(value) => value.clone(),
            None => "(not set)".to_owned(),
        };
        SETTINGS
            .iter()
            .map(|setting| {
                let SourcedValue { value, source, .. } = &self.0[setting.name];
                LoggedSetting {
                    name: setting.name,
                    value: shown(setting.secret, value),
                    source: source.clone(),
                }
            })
            .collect()
    }
}

fn parse_path(text: &str) -> Result<PathBuf, String> {
    match text {
        "" => Err("must be a path".to_owned()),
        path => Ok(PathBuf::from(path)),
    }
}

fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let expected = "must be an IP address and a port, as in [::]:6443, 0.0.0.0:6443 or 10.0.0.1:6443";
    let address: SocketAddr = text.parse().map_err(|_| expected.to_owned())?;
    if address.ip().is_multicast() {
        return Err("is a multicast address; set a unicast address".to_owned());
    }
    Ok(address)
}

fn parse_advertise(text: &str) -> Result<Vec<Host>, String> {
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

/// An invalid name in a file, such as `NO`, can belong to a node that an earlier version has started. The first start refuses it.
fn parse_own_name(text: &str, source: &Source) -> Result<String, String> {
    match matches!(source, Source::File(_)) && misread_name(text).is_some() {
        true => Ok(text.to_owned()),
        false => parse_node_name(text),
    }
}

fn parse_switch(text: &str) -> Result<bool, String> {
    match text {
        "1" => Ok(true),
        "0" => Ok(false),
        _ => yaml::boolean(text).ok_or_else(|| "must be true or false".to_owned()),
    }
}

fn parse_log(text: &str) -> Result<Targets, String> {
    // tracing would read an unknown level as the name of a module, and disable all other modules.
    let has_level =
        |directive: &str| directive.contains('=') || directive.trim().parse::<LevelFilter>().is_ok();
    let targets = text.split(',').all(has_level).then(|| text.parse().ok()).flatten();
    targets.ok_or_else(|| {
        "must be error, warn, info, debug or trace, or a list such as info,appliance_dataplane=debug"
            .to_owned()
    })
}

/// A parser for the numbers in `range`.
fn number<T: FromStr + PartialOrd + fmt::Display>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> {
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("must be a number from {} to {}", range.start(), range.end()))
    }
}

/// With a shorter interval, a busy disk would cause elections. With a longer interval, an election would take minutes.
const HEARTBEAT: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(10);

/// Shorter times would replace voters that only restart, and keep the disk busy with snapshots.
const TIME_MIN: Duration = Duration::from_secs(1);

fn parse_heartbeat(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).filter(|time| HEARTBEAT.contains(time));
    time.ok_or_else(|| "must be a time from 10ms to 10s, as in 100ms".to_owned())
}

/// The allowed keepalive intervals. NAT routers forget a connection after some minutes without a packet.
const KEEPALIVE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);

fn parse_keepalive(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).filter(|time| KEEPALIVE.contains(time));
    time.ok_or_else(|| "must be a time from 1s to 10m, as in 8s".to_owned())
}

/// Returns `None` for `off`. Programs that read YAML 1.1 write it back as `false`.
fn parse_time_or_off(text: &str) -> Result<Option<Duration>, String> {
    match (yaml::boolean(text), parse_duration(text)) {
        (Some(false), _) => Ok(None),
        (_, Some(time)) if time >= TIME_MIN => Ok(Some(time)),
        _ => Err("must be off, or a time of at least 1s, as in 10m".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(flags: &[(&'static str, &str)]) -> Result<Config, ConfigError> {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        resolve(&Layers { flags, ..Layers::default() })
    }

    fn refusal(name: &'static str, value: &str) -> String {
        with(&[(name, value)]).expect_err("refused").to_string()
    }

    #[test]
    fn defaults_form_a_cluster_and_enforce() {
        let config = with(&[]).expect("defaults are valid");

        assert_eq!(config.api_listen.to_string(), "[::]:6443");
        assert_eq!(config.peer_listen.to_string(), "[::]:2380");
        assert!(config.enforce && config.advertise.is_empty() && config.join.is_none());
        assert_eq!(config.worker_threads, 2);
    }

    #[test]
    fn every_setting_is_logged_once_without_secrets() {
        let config = with(&[("token", "abcdef"), ("api-listen", "127.0.0.1:7443")]).expect("valid");

        let logged: Vec<&str> = config.logged_settings.iter().map(|setting| setting.name).collect();
        assert_eq!(logged, SETTINGS.iter().map(|setting| setting.name).collect::<Vec<_>>());
        assert!(config.logged_settings.iter().all(|setting| !setting.value.contains("abcdef")));
        let api = config.logged_settings.iter().find(|setting| setting.name == "api-listen").expect("logged");
        assert_eq!((api.value.as_str(), &api.source), ("127.0.0.1:7443", &Source::Flag));
    }

    #[test]
    fn error_names_setting_value_source_and_allowed_values() {
        assert_eq!(
            refusal("advertise-address", "0.0.0.0"),
            "--advertise-address: \"0.0.0.0\" (from the command line): 0.0.0.0 means all addresses; set an address \
             that other hosts can connect to"
        );
        for (name, value, reason) in [
            ("advertise-address", "10.0.0.1:6443", "without a port"),
            ("advertise-address", "10.0.0", "must be IP addresses or DNS names"),
            ("advertise-address", "224.0.0.1", "multicast"),
            ("advertise-address", "a,,b", "must be IP addresses"),
            ("api-listen", "6443", "must be an IP address and a port"),
            ("api-listen", "localhost:6443", "must be an IP address and a port"),
            ("join", "10.0.0.1", "API port"),
            ("node-name", "-x", "lower case"),
            ("node-name", "My-Host", "lower case"),
            ("no-enforce", "maybe", "true or false"),
            ("worker-threads", "0", "1 to 64"),
            ("replace-lost-voters-after", "10", "off, or a time"),
            ("replace-lost-voters-after", "10ms", "at least 1s"),
            ("heartbeat-interval", "1m", "from 10ms to 10s"),
            ("replica-only", "maybe", "true or false"),
            ("replica-keepalive", "1h", "from 1s to 10m"),
            ("site", "Building 1", "lower case"),
            ("heartbeat-interval", "fast", "from 10ms to 10s"),
            ("snapshot-interval", "0s", "off, or a time"),
            ("snapshot-keep", "0", "from 1 to 1000"),
            ("force-new-cluster", "once", "true or false"),
            ("checkpoint-entries", "0", "from 1"),
            ("retained-entries", "few", "must be a number"),
            ("log-level", "loud=very", "must be error, warn"),
            ("log-level", "loud", "must be error, warn"),
            ("log-level", "info,loud", "must be error, warn"),
            ("data-dir", "", "must be a path"),
        ] {
            let refusal = refusal(name, value);
            assert!(refusal.contains(reason) && refusal.contains(value), "{refusal}");
        }
    }

    #[test]
    fn configured_node_name_is_not_changed() {
        let config = with(&[("node-name", "web-01.example")]).expect("valid");
        assert_eq!(config.node_name, Some(("web-01.example".to_owned(), Source::Flag)));
    }

    #[test]
    fn advertised_addresses_can_be_ipv4_ipv6_or_names() {
        let config = with(&[("advertise-address", "10.0.0.1, fd00::1,Node.example.org.")]).expect("valid");
        let urls: Vec<String> = config.advertise.iter().map(Host::in_url).collect();
        assert_eq!(urls, ["10.0.0.1", "[fd00::1]", "node.example.org"]);
    }

    #[test]
    fn times_have_units_or_are_off() {
        let config = with(&[("heartbeat-interval", "1s250ms")]).expect("valid");
        assert_eq!(config.raft.heartbeat_interval, Duration::from_millis(1_250));
        assert_eq!(config.raft.replace_lost_voters_after, Some(Duration::from_secs(600)));
        let off = with(&[("replace-lost-voters-after", "off")]).expect("valid");
        assert_eq!(off.raft.replace_lost_voters_after, None);
    }

    #[test]
    fn file_is_read_as_windows_saves_it() {
        let from_file = |text: &str| {
            let bytes = format!("\u{feff}{text}")
                .replace('\n', "\r\n")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect();
            resolve(&Layers { file: Some(("c.yaml".to_owned(), bytes)), ..Layers::default() })
        };
        let config =
            from_file("snapshot-interval: off\nreplace-lost-voters-after: Off\nno-enforce: y\nsite: no\n")
                .expect("valid");
        assert!(
            config.snapshots.is_none() && config.raft.replace_lost_voters_after.is_none() && !config.enforce
        );
        assert_eq!(config.site, "no");
        let error = from_file("site: a\nworker-threads: 0\n").expect_err("refused").to_string();
        assert_eq!(error, "--worker-threads: \"0\" (from c.yaml:2): must be a number from 1 to 64");
    }

    #[test]
    fn debug_output_contains_no_token() {
        let config = with(&[("token", "hush")]).expect("valid");
        assert!(!format!("{config:?}").contains("hush"));
    }

    #[test]
    fn join_target_is_ipv6_address_or_name_with_port() {
        let target = |text| with(&[("join", text)]).expect("valid").join.expect("given");
        assert_eq!(target("[fd00::1]:6443").host.in_url(), "[fd00::1]");
        assert_eq!(target("node-1:7443").port, 7443);
    }

    #[test]
    fn advertised_address_comes_before_the_listen_address() {
        let hosts = |flags: &[(&'static str, &str)]| {
            let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
            let config = resolve(&Layers { flags, ..Layers::default() }).expect("valid");
            config.own_hosts().iter().map(Host::to_string).collect::<Vec<_>>()
        };
        let listen = ("api-listen", "10.0.0.5:6443");
        assert!(hosts(&[]).is_empty());
        assert_eq!(hosts(&[listen]), ["10.0.0.5"]);
        assert_eq!(hosts(&[listen, ("advertise-address", "n1.lab")]), ["n1.lab"]);
    }
}
