//! Chooses interface names that stay valid, for the rules that we suggest to the user.
//!
//! Docker calls a bridge `br-ID`, and each `docker compose down` and `up` changes the id. So a suggested rule says `br-*`. If that would
//! also match an interface such as a router's `br-lan`, the rule is limited to the networks of the containers too.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::host::HostNetwork;
use crate::is_visible_to_others;
use crate::protection::is_generated_name;
use crate::rule::cidr::net_text;
use crate::rule::interface::matches;

/// Matches the bridges of all networks that Docker Compose creates.
pub(super) const DOCKER_BRIDGES: &str = "br-*";

/// The interfaces of some hosts that `br-*` matches.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StableNames {
    /// The networks of each bridge with a generated name.
    generated: BTreeMap<String, BTreeSet<IpNet>>,
    /// The interfaces that `br-*` matches although they do not lead to containers.
    others: BTreeSet<String>,
}

/// One end of an advised rule. An empty list is no condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StableEnd {
    /// The value of `--on` or `--out-on`.
    pub interfaces: Vec<String>,
    /// The value of `--from` or `--to`.
    pub networks: Vec<IpNet>,
}

impl StableNames {
    /// Collects the interfaces of all hosts to which a rule will apply.
    pub fn of<'a>(hosts: impl IntoIterator<Item = &'a HostNetwork>) -> StableNames {
        let mut names = StableNames::default();
        for host in hosts {
            for (name, interface) in host.interfaces.iter().filter(|(name, _)| matches(DOCKER_BRIDGES, name))
            {
                if is_generated_name(name) {
                    let own = interface.addresses.iter().filter(|net| is_visible_to_others(&net.addr()));
                    names.generated.entry(name.clone()).or_default().extend(own.map(IpNet::trunc));
                } else if !host.has_containers(name) {
                    names.others.insert(name.clone());
                }
            }
        }
        names
    }

    /// Replaces the generated names among these interfaces by `br-*`. The result can have two ends, each of which needs a rule of its own.
    pub fn replace(&self, names: impl IntoIterator<Item = impl ToString>) -> Vec<StableEnd> {
        let names = names.into_iter().map(|name| name.to_string());
        let (generated, mut kept): (Vec<_>, Vec<_>) =
            names.partition(|name| self.generated.contains_key(name));
        let plain = |interfaces| StableEnd { interfaces, networks: Vec::new() };

        if generated.is_empty() {
            return vec![plain(kept)];
        }
        let pattern_adds_only_containers = self.others.iter().all(|other| kept.contains(other));
        if pattern_adds_only_containers {
            kept.insert(0, DOCKER_BRIDGES.to_owned());
            return vec![plain(kept)];
        }

        // `br-*` would match another interface too, so it gets an end of its own with the networks of the containers.
        let mut ends = Vec::new();
        if !kept.is_empty() {
            ends.push(plain(kept));
        }
        let networks = BTreeSet::from_iter(generated.iter().flat_map(|name| &self.generated[name]).copied());
        if !networks.is_empty() {
            ends.push(StableEnd {
                interfaces: vec![DOCKER_BRIDGES.to_owned()],
                networks: Vec::from_iter(networks),
            });
        }
        ends
    }
}

impl HostNetwork {
    /// What to write in place of a port of this bridge, if the bridge has a generated name. The text continues a warning.
    pub fn advice_for_port_of(&self, bridge: &str) -> Option<String> {
        let networks = StableNames::of([self]).generated.remove(bridge)?;
        let networks = Vec::from_iter(networks.iter().map(IpNet::to_string)).join(",");
        let present = if networks.is_empty() { networks } else { format!(", which is {networks} now") };

        Some(format!(
            "Docker renames the port and its bridge when it creates them again, so name the containers by their subnet instead{present}"
        ))
    }
}

impl StableEnd {
    /// The interfaces as a field of a command.
    pub fn on(&self) -> Option<Vec<String>> {
        if self.interfaces.is_empty() { None } else { Some(self.interfaces.clone()) }
    }

    /// The networks as a field of a command.
    pub fn peers(&self) -> Option<Vec<String>> {
        if self.networks.is_empty() { None } else { Some(self.networks.iter().map(net_text).collect()) }
    }
}

#[test]
fn pattern_gets_the_networks_of_the_containers_if_it_matches_another_bridge() {
    for (other, named, expected) in [
        ("eth1", "br-0123456789ab docker0", "br-*,docker0 []"),
        ("br-lan", "br-0123456789ab docker0", "docker0 []; br-* [172.18.0.0/16]"),
        ("br-lan", "br-0123456789ab br-lan", "br-*,br-lan []"),
        ("br-lan", "br-mail", "br-mail []"),
    ] {
        let network = serde_json::json!({"interfaces": {
            "br-0123456789ab": {"addresses": ["172.18.0.1/16", "fe80::1/64"]}, "br-mail": {"found": "containers"}, other: {},
        }});
        let ends = StableNames::of([&serde_json::from_value(network).unwrap()]).replace(named.split(' '));

        let texts = ends.iter().map(|end| format!("{} {:?}", end.interfaces.join(","), end.networks));
        assert_eq!(Vec::from_iter(texts).join("; "), expected);
    }
}
