//! Parses the settings of this node from the FelixConfiguration objects, Calico's kind for the settings of a host, and lists them for the
//! node's report.
//!
//! `appliance_resources::node_configuration` decides which object wins for each field. Validation has refused invalid
//! values; should one get here, it has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::felix_configuration::{
    FelixConfiguration, FelixConfigurationSpec, ProtoPort,
};
use appliance_resources::node_configuration::NodeConfiguration;
use appliance_resources::protection::{HostSettings, Scope, SshLimits};
use appliance_resources::validate::name;
use appliance_resources::{Labels, SettingReport, parse_duration, parse_net};
use regex_lite::Regex;
use serde_json::Value;

use crate::nft::{Per, RateLimit};
use crate::policy::desired::{Failsafe, Marks, REFRESH_INTERVAL, Settings};

impl Default for Settings {
    fn default() -> Settings {
        parse(&FelixConfigurationSpec::defaults())
    }
}

/// The settings of one node.
pub struct NodeSettings {
    /// What the rules depend on.
    pub settings: Settings,
    /// The interfaces that never get an endpoint.
    pub exclude: InterfaceExclude,
    /// The values that are no defaults, with their sources, for the operator.
    pub report: Vec<SettingReport>,
}

/// The settings of the node called `node`, which carries `labels`. `scope` is that of its protection.
pub fn effective(
    configurations: &BTreeMap<String, &FelixConfiguration>,
    node: &str,
    labels: &Labels,
    scope: Option<&Scope>,
) -> NodeSettings {
    let HostSettings { configuration, ssh, ssh_port } =
        HostSettings::new(node, labels, configurations.values().copied(), scope);
    NodeSettings {
        settings: Settings { ssh, ssh_port, ..parse(&configuration.spec) },
        exclude: InterfaceExclude::parse(text(&configuration.spec.interface_exclude)),
        report: report(&configuration),
    }
}

fn parse(spec: &FelixConfigurationSpec) -> Settings {
    // Calico ignores upper and lower case in these words.
    let is = |setting: &Option<String>, word: &str| text(setting).eq_ignore_ascii_case(word);
    let to_host = &spec.default_endpoint_to_host_action;
    let burst = spec.log_action_rate_limit_burst.unwrap_or_default();
    Settings {
        failsafe_inbound: failsafes(spec.failsafe_inbound_host_ports.as_deref()),
        failsafe_outbound: failsafes(spec.failsafe_outbound_host_ports.as_deref()),
        ssh: SshLimits::default(),
        ssh_port: None,
        workload_prefixes: prefixes(text(&spec.interface_prefix)),
        allow_spoofing: is(&spec.workload_source_spoofing, "Any"),
        // A rule cannot accept a packet for the tables of other programs, so Accept and Return are the same.
        drop_workload_to_host: !is(to_host, "Accept") && !is(to_host, "Return"),
        blocked_vxlan_port: spec.vxlan_port.filter(|_| spec.allow_vxlan_packets_from_workloads != Some(true)),
        block_ipip: spec.allow_ipip_packets_from_workloads != Some(true),
        append: is(&spec.chain_insert_mode, "Append"),
        marks: marks(spec.nftables_mark_mask.unwrap_or_default()),
        allow_invalid: spec.disable_conntrack_invalid_check == Some(true),
        ipv6: spec.ipv6_support != Some(false),
        log_prefix: text(&spec.log_prefix).to_owned(),
        log_rate: log_rate(text(&spec.log_action_rate_limit), burst),
        reject: is(&spec.nftables_filter_deny_action, "Reject"),
        refresh_interval: match parse_duration(text(&spec.nftables_refresh_interval)) {
            Some(Duration::ZERO) => None,
            configured => configured.or(REFRESH_INTERVAL),
        },
    }
}

fn text(setting: &Option<String>) -> &str {
    setting.as_deref().unwrap_or_default()
}

/// The settings for the node's report, each with the object that sets it. The defaults are left out, because a node sends its report after
/// each change.
fn report(configuration: &NodeConfiguration) -> Vec<SettingReport> {
    if configuration.sources.is_empty() {
        return Vec::new();
    }
    let mut settings = printed_settings(&configuration.spec);
    settings.retain_mut(|setting| match configuration.sources.get(&setting.name) {
        Some(source) => {
            setting.source.clone_from(source);
            true
        }
        None => false,
    });
    settings
}

/// Adds the default values to the settings that a node has reported.
pub fn with_default_settings(reported: Vec<SettingReport>) -> Vec<SettingReport> {
    let defaults = printed_settings(&FelixConfigurationSpec::defaults());
    let by_name = |settings: Vec<SettingReport>| -> BTreeMap<String, SettingReport> {
        settings.into_iter().map(|setting| (setting.name.clone(), setting)).collect_map()
    };
    let mut all = by_name(defaults);
    all.extend(by_name(reported));
    all.into_values().collect()
}

/// The settings that the enforcer uses, without sources.
fn printed_settings(spec: &FelixConfigurationSpec) -> Vec<SettingReport> {
    let used = FelixConfigurationSpec { other: Default::default(), ..spec.clone() };
    let settings = serde_json::to_value(&used).unwrap_or_default();
    let settings = settings.as_object().into_iter().flatten();
    let setting = |(name, value): (&String, &Value)| SettingReport {
        name: name.clone(),
        value: printed(value),
        source: String::new(),
    };
    settings.map(setting).collect()
}

/// A value in one line. Ports are `TCP:22`, or `TCP:192.0.2.0/24:22` for one range.
fn printed(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(printed).collect::<Vec<_>>().join(", "),
        Value::Object(port) => {
            let parts = ["protocol", "net", "port"].into_iter().filter_map(|name| port.get(name));
            parts.map(printed).collect::<Vec<_>>().join(":")
        }
        other => other.to_string(),
    }
}

/// Chooses our three bits of the packet mark: the highest ones in `mask`. Validation has refused masks with too few.
fn marks(mask: u32) -> Marks {
    let mut bits = (0..u32::BITS).rev().map(|bit| 1 << bit).filter(|bit| mask & bit != 0);
    let mut next = || bits.next().unwrap_or_default();
    Marks { translated: next(), pass: next(), accepted: next() }
}

/// Parses failsafe ports. One with an invalid net is left out; validation has refused it before.
fn failsafes(ports: Option<&[ProtoPort]>) -> Vec<Failsafe> {
    let parse = |port: &ProtoPort| {
        let net = match port.net.as_deref() {
            // An empty text is an omitted range, as in validation.
            None | Some("") => None,
            Some(text) => Some(parse_net(text)?.trunc()),
        };
        Some(Failsafe {
            protocol: port.protocol.number(),
            port: port.port,
            net,
            interface: port.interface.clone(),
        })
    };
    let failsafes: BTreeSet<Failsafe> = ports.unwrap_or_default().iter().filter_map(parse).collect();
    failsafes.into_iter().collect()
}

/// A comma-separated list.
fn items(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// The prefixes of workload interfaces. One that is longer than an interface name matches none, and the kernel refuses it.
fn prefixes(list: &str) -> Vec<String> {
    items(list).into_iter().filter(|prefix| name::interface(prefix).is_ok()).collect()
}

/// `N/second`, `N/minute`, `N/hour` or `N/day`. The kernel wants a burst of at least one packet.
fn log_rate(text: &str, burst: u32) -> Option<RateLimit> {
    let (rate, unit) = text.split_once('/')?;
    let per = match unit {
        "second" => Per::Second,
        "minute" => Per::Minute,
        "hour" => Per::Hour,
        "day" => Per::Day,
        _ => return None,
    };
    let rate = rate.parse().ok().filter(|rate| *rate > 0)?;
    Some(RateLimit { rate, per, burst: burst.max(1) })
}

/// Interfaces that no HostEndpoint applies to: names, and regular expressions between slashes.
#[derive(Clone, Debug, Default)]
pub struct InterfaceExclude {
    names: Vec<String>,
    patterns: Vec<Regex>,
}

impl InterfaceExclude {
    fn parse(list: &str) -> InterfaceExclude {
        let mut exclude = InterfaceExclude::default();
        for word in items(list) {
            let pattern = word.strip_prefix('/').and_then(|rest| rest.strip_suffix('/'));
            match pattern {
                // An invalid expression is an `Err`, which adds nothing.
                Some(pattern) => exclude.patterns.extend(Regex::new(pattern)),
                None => exclude.names.push(word),
            }
        }
        exclude
    }

    /// Whether `interface` is excluded.
    pub fn contains(&self, interface: &str) -> bool {
        self.names.iter().any(|name| name == interface)
            || self.patterns.iter().any(|pattern| pattern.is_match(interface))
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::ProtocolName;

    use super::*;

    fn configuration(name: &str, edit: impl FnOnce(&mut FelixConfiguration)) -> (String, FelixConfiguration) {
        let mut configuration = FelixConfiguration::default();
        configuration.metadata.name = name.to_owned();
        edit(&mut configuration);
        (name.to_owned(), configuration)
    }

    fn settings(objects: &[(String, FelixConfiguration)], labels: &[(&str, &str)]) -> Settings {
        let by_name = objects.iter().map(|(name, object)| (name.clone(), object)).collect();
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        effective(&by_name, "h1", &labels, None).settings
    }

    #[test]
    fn most_specific_configuration_wins_for_each_field() {
        let objects = [
            configuration("default", |object| {
                object.spec.log_prefix = Some("default".to_owned());
                object.spec.ipv6_support = Some(false);
            }),
            configuration("younger", |object| {
                object.spec.node_selector = Some("rack == 'a'".to_owned());
                object.metadata.creation_timestamp = Some("2026-02-01T00:00:00Z".to_owned());
                object.spec.log_prefix = Some("younger".to_owned());
            }),
            configuration("older", |object| {
                object.spec.node_selector = Some("rack == 'a'".to_owned());
                object.metadata.creation_timestamp = Some("2026-01-01T00:00:00Z".to_owned());
                object.spec.log_prefix = Some("older".to_owned());
            }),
            configuration("node.h1", |object| object.spec.failsafe_inbound_host_ports = Some(vec![])),
            configuration("node.h2", |object| object.spec.log_prefix = Some("another host".to_owned())),
        ];
        let here = settings(&objects, &[("rack", "a")]);
        assert_eq!(here.log_prefix, "older");
        assert!(!here.ipv6);
        assert_eq!(here.failsafe_inbound, [], "an empty list is a list");
        assert_eq!(here.failsafe_outbound, Settings::default().failsafe_outbound);
        assert_eq!(settings(&objects, &[]).log_prefix, "default");
    }

    #[test]
    fn prefix_that_no_interface_can_have_is_ignored() {
        let objects = [configuration("default", |object| {
            object.spec.interface_prefix = Some("cali,someotherprefix-,tap".to_owned());
        })];
        assert_eq!(settings(&objects, &[]).workload_prefixes, ["cali", "tap"]);
    }

    #[test]
    fn failsafe_port_with_an_empty_range_is_open_for_all() {
        let objects = [configuration("default", |object| {
            let port = ProtoPort { net: Some(String::new()), ..ProtoPort::open(ProtocolName::Tcp, 22) };
            object.spec.failsafe_inbound_host_ports = Some(vec![port]);
        })];
        assert_eq!(
            settings(&objects, &[]).failsafe_inbound,
            [Failsafe { protocol: 6, port: 22, net: None, interface: None }]
        );
    }

    #[test]
    fn refresh_interval_of_the_node_wins_and_zero_disables_it() {
        let refresh = |name: &str, interval: &str| {
            configuration(name, |object| object.spec.nftables_refresh_interval = Some(interval.to_owned()))
        };
        let interval = |objects: &[_]| settings(objects, &[]).refresh_interval;
        assert_eq!(interval(&[]), Some(Duration::from_secs(180)));
        assert_eq!(interval(&[refresh("default", "1m30s")]), Some(Duration::from_secs(90)));
        assert_eq!(interval(&[refresh("default", "1m30s"), refresh("node.h1", "0")]), None);
        assert_eq!(
            interval(&[refresh("default", "0s"), refresh("node.h1", "5s")]),
            Some(Duration::from_secs(5))
        );
    }

    #[test]
    fn rate_limits_and_excluded_interfaces_are_parsed() {
        assert_eq!(log_rate("10/minute", 0), Some(RateLimit { rate: 10, per: Per::Minute, burst: 1 }));
        assert_eq!(log_rate("10/week", 5), None);
        assert_eq!(log_rate("0/second", 5), None);
        let exclude = InterfaceExclude::parse("kube-ipvs0, /^veth[0-9]+$/");
        let hits = ["kube-ipvs0", "veth12", "vethx", "eth0"].map(|name| exclude.contains(name));
        assert_eq!(hits, [true, true, false, false]);
    }
}
