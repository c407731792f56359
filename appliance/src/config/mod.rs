//! The configuration of the node.
//!
//! [`table`] lists the settings, and [`values`] has their parsers. [`sources`] reads flags, environment variables and the
//! configuration file, [`mod@file`] parses the file, and [`layers`] chooses the value of each setting.

mod file;
pub(crate) mod flags;
pub(crate) mod layers;
pub(crate) mod setting;
pub(crate) mod sources;
pub(crate) mod table;
mod values;

use appliance_agent::enforce::enforcer::EnforcerSettings;
use appliance_agent::traffic;
use appliance_cluster::address::{Host, parse_node_name};
use appliance_cluster::host;
use appliance_cluster::join::switch::JoinSettings;
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::running::member::RaftSettings;

use self::table::TRAFFIC_MB_MAX;
use crate::migrate::node_name::misread_name;

use self::layers::Layers;
use self::setting::{Source, Values};
pub(crate) use self::table::Config;
use self::table::SETTINGS;

/// Chooses, parses and validates all settings.
pub(crate) fn resolve(layers: &Layers) -> Result<Config, String> {
    let values = Values(layers::merge(layers)?);

    // Validate the node name. A name in a file that an older release has misread, such as `NO`, passes here, because it can belong to an
    // existing node. A first start refuses it later.
    let is_in_file = matches!(values.0["node-name"].source, Source::File(_));
    values.optional("node-name", |name| match misread_name(name).filter(|_| is_in_file) {
        Some(stored) => Ok(stored),
        None => parse_node_name(name),
    })?;

    let mut config = Config::parse(values, layers::unknown_variables(&layers.environment))?;
    config.file = layers.file.as_ref().map(|(path, _)| path.clone());

    // The texts stay for the log, which must not show secrets.
    for setting in SETTINGS.iter().filter(|setting| setting.secret) {
        if let Some(text) = config.values.0.get_mut(setting.name).and_then(|given| given.value.as_mut()) {
            "(secret)".clone_into(text);
        }
    }
    Ok(config)
}

impl Config {
    /// The addresses that the settings give this node. Empty if the node must choose them.
    pub(crate) fn own_hosts(&self) -> Vec<Host> {
        let listen = Some(self.api_listen.ip()).filter(|address| !address.is_unspecified());
        self.advertise.clone().unwrap_or_else(|| Vec::from_iter(listen.map(Host::Address)))
    }

    /// The configured name of the node, with its source.
    pub(crate) fn sourced_name(&self) -> Option<(String, Source)> {
        Some((self.node_name.clone()?, self.values.0["node-name"].source.clone()))
    }

    pub(crate) fn raft(&self) -> RaftSettings {
        let Config {
            heartbeat_interval,
            replace_lost_voters_after,
            checkpoint_entries,
            retained_entries,
            ..
        } = *self;
        RaftSettings { heartbeat_interval, replace_lost_voters_after, checkpoint_entries, retained_entries }
    }

    pub(crate) fn enforcer(&self) -> EnforcerSettings<'_> {
        // One percent of the host's memory, in megabytes.
        let default_megabytes = || {
            usize::try_from(host::memory_bytes() / 100_000_000).unwrap_or(usize::MAX).clamp(2, TRAFFIC_MB_MAX)
        };
        let traffic = traffic::Settings {
            bytes: self.traffic_memory.unwrap_or_else(default_megabytes) * 1_000_000,
            log_rate: self.log_drops,
            foreign_drops: !self.no_watch_other_tables,
        };
        EnforcerSettings {
            enforce: !self.no_enforce,
            nft: &self.nft,
            data_dir: &self.data_dir,
            run_dir: &self.run_dir,
            boot_folder: self.boot_folder.as_deref(),
            traffic,
        }
    }

    pub(crate) fn join_settings(&self, addresses: OwnAddresses) -> JoinSettings {
        JoinSettings {
            addresses,
            node_name: self.node_name.clone(),
            join: self.join.clone(),
            proxy: self.proxy.clone(),
            replica_only: self.replica_only,
        }
    }

    /// One line for each setting, for the log.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        SETTINGS.iter().map(|setting| {
            let given = &self.values.0[setting.name];
            let value = given.value.as_deref().unwrap_or("(not set)");
            format!("setting {} is {value} (from {})", setting.name, given.source)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn with(flags: &[(&'static str, &str)]) -> Result<Config, String> {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        resolve(&Layers { flags, ..Layers::default() })
    }

    fn refusal(name: &'static str, value: &str) -> String {
        with(&[(name, value)]).expect_err("refused")
    }

    #[test]
    fn defaults_form_a_cluster_and_enforce() {
        let config = with(&[]).expect("defaults are valid");

        assert_eq!(config.api_listen.to_string(), "[::]:6443");
        assert_eq!(config.peer_listen.to_string(), "[::]:2380");
        assert!(!config.no_enforce && config.advertise.is_none() && config.join.is_none());
        assert_eq!(config.worker_threads, 2);
    }

    #[test]
    fn every_setting_is_logged_once_without_secrets() {
        let config = with(&[("token", "abcdef"), ("api-listen", "127.0.0.1:7443")]).expect("valid");

        let logged: Vec<String> = config.describe().collect();
        assert_eq!(logged.len(), SETTINGS.len());
        assert!(logged.contains(&"setting token is (secret) (from the command line)".to_owned()));
        assert!(logged.contains(&"setting api-listen is 127.0.0.1:7443 (from the command line)".to_owned()));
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
        assert_eq!(config.sourced_name(), Some(("web-01.example".to_owned(), Source::Flag)));
    }

    #[test]
    fn advertised_addresses_can_be_ipv4_ipv6_or_names() {
        let config = with(&[("advertise-address", "10.0.0.1, fd00::1,Node.example.org.")]).expect("valid");
        let urls: Vec<String> = config.own_hosts().iter().map(Host::in_url).collect();
        assert_eq!(urls, ["10.0.0.1", "[fd00::1]", "node.example.org"]);
    }

    #[test]
    fn times_have_units_or_are_off() {
        let config = with(&[("heartbeat-interval", "1s250ms")]).expect("valid");
        assert_eq!(config.heartbeat_interval, Duration::from_millis(1_250));
        assert_eq!(config.replace_lost_voters_after, Some(Duration::from_secs(600)));
        let off = with(&[("replace-lost-voters-after", "off")]).expect("valid");
        assert_eq!(off.replace_lost_voters_after, None);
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
            config.snapshot_interval.is_none()
                && config.replace_lost_voters_after.is_none()
                && config.no_enforce
        );
        assert_eq!(config.site.as_deref(), Some("no"));
        let error = from_file("site: a\nworker-threads: 0\n").expect_err("refused");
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
