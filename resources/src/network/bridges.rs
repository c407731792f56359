//! Recognises the bridges of containers and guests that have no well-known name such as `docker0`. An example is a Docker network whose
//! user has called its bridge `br-mail`.
//!
//! The evidence is the ports of the bridge, and the rules of Docker and Podman. The kernel rules and the evaluator both use the result, and
//! `protection::Scope` says what follows from it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::host::{HostNetwork, Interface};
use crate::address::Family;
use crate::compact::CollectMap;
use crate::is_visible_to_others;
use crate::protection::{Bridge, FoundBridge, has_containers};

/// The kinds of the ports at which containers and virtual machines are attached. Any other port can lead to other machines.
const GUEST_PORTS: [&str; 2] = ["veth", "tun"];

/// The networks that Docker and Podman name in their own rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerNetworks {
    /// The names of their bridges.
    pub bridges: BTreeSet<String>,
    /// The first addresses of their subnets. Some versions of Podman name no bridge.
    pub subnets: BTreeSet<IpAddr>,
}

impl HostNetwork {
    /// Sets [`Interface::found`]. `peers` has the other end of each veth pair that lies completely in this host.
    pub fn find_bridges(&mut self, networks: &ContainerNetworks, peers: &BTreeMap<String, String>) {
        let mut found = BTreeMap::new();
        for (name, bridge) in self.interfaces.iter().filter(|(name, one)| self.may_have_guests(name, one)) {
            let has_subnet = bridge.addresses.iter().any(|net| networks.subnets.contains(&net.network()));
            let has_address = bridge.addresses.iter().any(|net| is_visible_to_others(&net.addr()));

            // This also finds a network whose rules are in iptables-legacy, or that has none.
            let has_container = self.ports_of(name).any(|(port, _)| is_port_of_docker(port));

            if has_subnet || has_container || networks.bridges.contains(name) {
                found.insert(name.clone(), FoundBridge::Containers);
            } else if !has_address && let Some(main) = self.only_linked_bridge(name, peers) {
                found.insert(name.clone(), FoundBridge::Extends(main.clone()));
            }
        }

        for (name, interface) in &mut self.interfaces {
            interface.found = found.remove(name);
        }
    }

    /// The results of [`Self::find_bridges`], by interface.
    pub fn found_bridges(&self) -> BTreeMap<String, FoundBridge> {
        self.interfaces
            .iter()
            .filter_map(|(name, one)| Some((name.clone(), one.found.clone()?)))
            .collect_map()
    }

    /// Whether this is a bridge of Docker or Podman, with any name.
    pub fn has_containers(&self, name: &str) -> bool {
        has_containers(name, self.interfaces.get(name).and_then(|interface| interface.found.as_ref()))
    }

    /// Whether this is a bridge without a well-known name that leads only to guests. Docker can also use an existing bridge, such as that
    /// of a LAN or of the uplink, which must not count.
    fn may_have_guests(&self, name: &str, interface: &Interface) -> bool {
        interface.kind == "bridge"
            && Bridge::of(name).is_none()
            && self.ports_of(name).all(|(_, port)| GUEST_PORTS.contains(&port.kind.as_str()))
            && !Family::ALL.into_iter().any(|family| self.routing.uplinks(family).contains(&name))
    }

    /// The bridge at the other end of a veth pair, unless a second pair leads somewhere else in this host.
    fn only_linked_bridge(&self, name: &str, peers: &BTreeMap<String, String>) -> Option<&String> {
        let other_ends = Vec::from_iter(self.ports_of(name).filter_map(|(port, _)| peers.get(port)));
        let [only] = other_ends[..] else { return None };

        self.interfaces.get(only)?.port_of.as_ref()
    }

    fn ports_of(&self, bridge: &str) -> impl Iterator<Item = (&String, &Interface)> {
        self.interfaces.iter().filter(move |(_, port)| port.port_of.as_deref() == Some(bridge))
    }
}

/// Whether this is the host's end of a veth pair of Docker, whose name ends with seven hexadecimal digits. LXC uses six characters, and LXD
/// and CNI use eight.
fn is_port_of_docker(name: &str) -> bool {
    name.strip_prefix("veth")
        .is_some_and(|id| id.len() == 7 && id.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn network(interfaces: &Value) -> HostNetwork {
        let routes = json!([{"table": 254, "to": "0.0.0.0/0", "interfaces": ["br-wan"]}]);
        serde_json::from_value(json!({"interfaces": interfaces, "routing": {"routes": routes}})).unwrap()
    }

    #[test]
    fn bridge_with_a_card_or_the_default_route_has_no_containers() {
        let mut network = network(&json!({
            "br-mail": {"kind": "bridge"}, "veth1": {"kind": "veth", "portOf": "br-mail"},
            "empty": {"kind": "bridge"},
            "pods": {"kind": "bridge", "addresses": ["10.89.0.1/24"]},
            "br-lan": {"kind": "bridge"}, "eth1": {"portOf": "br-lan"},
            "br-wan": {"kind": "bridge"},
            "unnamed": {"kind": "bridge"},
            "eth2": {},
        }));
        let named = ContainerNetworks {
            bridges: ["br-mail", "empty", "br-lan", "br-wan", "eth2"].map(str::to_owned).into(),
            subnets: [[10, 89, 0, 0].into()].into(),
        };

        network.find_bridges(&named, &BTreeMap::new());
        assert_eq!(Vec::from_iter(network.found_bridges().into_keys()), ["br-mail", "empty", "pods"]);
    }

    #[test]
    fn port_of_a_container_marks_a_bridge_that_no_rule_names() {
        let mut network = network(&json!({
            "mail": {"kind": "bridge"}, "veth1a2b3c4": {"kind": "veth", "portOf": "mail"},
            "lxd": {"kind": "bridge"}, "veth1a2b3c4d": {"kind": "veth", "portOf": "lxd"},
            "vmbr1": {"kind": "bridge"}, "veth10000i0": {"kind": "veth", "portOf": "vmbr1"},
            "br-lan": {"kind": "bridge"}, "veth5a6b7c8": {"kind": "veth", "portOf": "br-lan"}, "eth1": {"portOf": "br-lan"},
        }));

        network.find_bridges(&ContainerNetworks::default(), &BTreeMap::new());
        assert_eq!(Vec::from_iter(network.found_bridges().into_keys()), ["mail"]);
    }

    #[test]
    fn bridge_without_an_address_extends_the_one_to_which_it_is_linked() {
        let mut network = network(&json!({
            "vmbr1": {"kind": "bridge", "addresses": ["10.1.0.1/24"]}, "fwpr": {"kind": "veth", "portOf": "vmbr1"},
            "fwbr": {"kind": "bridge"}, "fwln": {"kind": "veth", "portOf": "fwbr"},
        }));
        let peers = [("fwln", "fwpr"), ("fwpr", "fwln")].map(|(one, other)| (one.into(), other.into()));

        network.find_bridges(&ContainerNetworks::default(), &peers.into());
        assert_eq!(network.found_bridges(), [("fwbr".into(), FoundBridge::Extends("vmbr1".into()))].into());
    }
}
