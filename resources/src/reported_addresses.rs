//! The addresses that hosts report for their interfaces.
//!
//! A selector in a rule stands for the addresses of the endpoints that it matches. If a HostEndpoint has no `expectedIPs`,
//! these are the addresses that its host reports.
//!
//! VRRP, OSPFv3 and BFD send from link-local IPv6 addresses, which are unique only on their link. So the link-local address of a
//! protected host counts only at the interfaces that share a network with it ([`ReportedAddresses::on_links`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::address::is_link_local_v6;
use crate::compact::CollectMap;
use crate::{AnyResource, HostEndpoint, kinds::host_endpoint::ANY_INTERFACE};

/// Upper limit for the addresses of one host. Without it, one faulty host could fill the address sets of all others.
pub const REPORTED_ADDRESSES_MAX: usize = 256;

/// Upper limit for the link-local addresses of an interface. It has a second one if that is a floating address.
const LINK_LOCAL_MAX: usize = 4;

/// The addresses of one host by interface: those that other hosts can see, up to [`REPORTED_ADDRESSES_MAX`], and beside them the
/// link-local IPv6 addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, BTreeSet<IpAddr>>")]
pub struct InterfaceAddresses(BTreeMap<String, BTreeSet<IpAddr>>);

impl From<BTreeMap<String, BTreeSet<IpAddr>>> for InterfaceAddresses {
    fn from(interfaces: BTreeMap<String, BTreeSet<IpAddr>>) -> InterfaceAddresses {
        let mut left = REPORTED_ADDRESSES_MAX;
        let mut visible = BTreeMap::new();
        for (interface, addresses) in interfaces {
            let mut kept =
                BTreeSet::from_iter(addresses.iter().copied().filter(is_visible_to_others).take(left));
            left -= kept.len();

            if !kept.is_empty() {
                kept.extend(addresses.into_iter().filter(is_link_local_v6).take(LINK_LOCAL_MAX));
                visible.insert(interface, kept);
            }
        }
        InterfaceAddresses(visible)
    }
}

impl InterfaceAddresses {
    /// Whether there is no address.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Without the addresses that are not in `allowed`.
    pub fn only(mut self, allowed: &[IpAddr]) -> InterfaceAddresses {
        for addresses in self.0.values_mut() {
            addresses.retain(|address| allowed.contains(address));
        }
        self.0.into()
    }

    /// The visible addresses of one interface, or of all for `*`.
    fn of(&self, interface: &str) -> BTreeSet<IpAddr> {
        let all = self.0.iter().filter(|(name, _)| interface == ANY_INTERFACE || *name == interface);
        all.flat_map(|(_, addresses)| addresses).copied().filter(is_visible_to_others).collect()
    }
}

/// Whether an address can identify a host to others. Loopback, multicast, broadcast and unspecified addresses cannot, and neither can
/// link-local ones, which are the same on many links.
pub fn is_visible_to_others(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_link_local && !address.is_loopback() && !address.is_unspecified() && !address.is_multicast()
}

/// The addresses of a host with their prefix lengths, each with the name of its interface.
pub type Links = Vec<(String, IpNet)>;

/// The interfaces whose network has a neighbour. If networks overlap, the narrowest one counts, as it does for a route.
fn interfaces_towards(neighbour: IpAddr, links: &Links) -> impl Iterator<Item = &str> {
    let candidates = links.iter().filter(move |(_, own)| own.contains(&neighbour) && own.addr() != neighbour);
    let longest = candidates.clone().map(|(_, own)| own.prefix_len()).max();

    candidates.filter(move |(_, own)| Some(own.prefix_len()) == longest).map(|(name, _)| name.as_str())
}

/// What all hosts of a cluster report, by node name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ReportedAddresses(BTreeMap<String, InterfaceAddresses>);

impl FromIterator<(String, InterfaceAddresses)> for ReportedAddresses {
    fn from_iter<I: IntoIterator<Item = (String, InterfaceAddresses)>>(reports: I) -> ReportedAddresses {
        ReportedAddresses(reports.into_iter().filter(|(_, interfaces)| !interfaces.is_empty()).collect_map())
    }
}

impl ReportedAddresses {
    /// Replaces the report of a node. Returns whether it differs.
    pub fn set(&mut self, node: &str, interfaces: InterfaceAddresses) -> bool {
        if interfaces.is_empty() {
            return self.0.remove(node).is_some();
        }
        let is_new = self.0.get(node) != Some(&interfaces);
        if is_new {
            self.0.insert(node.to_owned(), interfaces);
        }
        is_new
    }

    /// The addresses that a node reports for one of its interfaces, or for all of them (`*`).
    pub fn of_interface(&self, node: &str, interface: &str) -> BTreeSet<IpAddr> {
        self.0.get(node).map(|interfaces| interfaces.of(interface)).unwrap_or_default()
    }

    /// All visible addresses with their node and interface.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, IpAddr)> {
        let interfaces =
            self.0.iter().flat_map(|(node, found)| found.0.iter().map(move |found| (node, found)));
        interfaces.flat_map(|(node, (interface, addresses))| {
            let visible = addresses.iter().copied().filter(is_visible_to_others);
            visible.map(move |address| (node.as_str(), interface.as_str(), address))
        })
    }

    /// The link-local addresses of a node at all of its interfaces.
    pub fn link_local(&self, node: &str) -> BTreeSet<IpAddr> {
        let interfaces = self.0.get(node).into_iter().flat_map(|interfaces| interfaces.0.values());

        interfaces.flatten().copied().filter(is_link_local_v6).collect()
    }

    /// The link-local addresses of the protected host `peer` that another host can see, each with the interface at which it sees them.
    /// `links` are the addresses of that other host.
    ///
    /// Two interfaces count as being on one link if the network of one contains an address of the other.
    pub fn on_links<'a>(&self, peer: &HostEndpoint, links: &'a Links) -> BTreeSet<(IpAddr, &'a str)> {
        if peer.is_protected() { self.of_node_on_links(&peer.spec.node, links) } else { BTreeSet::new() }
    }

    /// The same for a node that is known to be protected.
    pub fn of_node_on_links<'a>(&self, node: &str, links: &'a Links) -> BTreeSet<(IpAddr, &'a str)> {
        let mut found = BTreeSet::new();
        for addresses in self.0.get(node).iter().flat_map(|interfaces| interfaces.0.values()) {
            let visible = addresses.iter().copied().filter(is_visible_to_others);
            for interface in visible.flat_map(|address| interfaces_towards(address, links)) {
                found.extend(addresses.iter().copied().filter(is_link_local_v6).map(|own| (own, interface)));
            }
        }
        found
    }

    /// Sets `expectedIPs` of a HostEndpoint that has none to the addresses that its host reports. Does not change other objects.
    pub fn complete(&self, object: &mut AnyResource) {
        if let AnyResource::HostEndpoint(endpoint) = object
            && endpoint.spec.expected_ips.is_empty()
        {
            let spec = &mut endpoint.spec;
            let reported = self.of_interface(&spec.node, &spec.interface_name);
            spec.expected_ips = reported.iter().map(IpAddr::to_string).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::HostEndpoint;

    fn reported() -> ReportedAddresses {
        serde_json::from_value(json!({
            "n1": {
                "eth0": ["10.0.0.1", "fd00::1", "fe80::1", "169.254.0.1"],
                "eth1": ["10.1.0.1", "10.0.0.1"],
                "lo": ["127.0.0.1", "::1", "192.0.2.1"],
            },
            "n2": {"eth0": ["10.0.0.2"]},
        }))
        .expect("a report")
    }

    fn completed(node: &str, interface: &str, expected: &[&str]) -> Vec<String> {
        let mut endpoint = HostEndpoint::default();
        endpoint.spec.node = node.to_owned();
        endpoint.spec.interface_name = interface.to_owned();
        endpoint.spec.expected_ips = expected.iter().map(|address| (*address).to_owned()).collect();
        let mut object = AnyResource::from(endpoint);
        reported().complete(&mut object);
        let AnyResource::HostEndpoint(endpoint) = object else { panic!("another kind") };
        endpoint.spec.expected_ips
    }

    #[test]
    fn endpoint_without_addresses_has_those_of_its_interface() {
        assert_eq!(completed("n1", "eth0", &[]), ["10.0.0.1", "fd00::1"]);
        assert_eq!(completed("n1", "*", &[]), ["10.0.0.1", "10.1.0.1", "192.0.2.1", "fd00::1"]);
        assert_eq!(completed("n2", "eth0", &[]), ["10.0.0.2"]);
        assert_eq!(completed("n1", "eth0", &["10.9.9.9"]), ["10.9.9.9"], "the operator decides");
        for (node, interface) in [("n1", "eth9"), ("n9", "eth0"), ("n9", "*")] {
            assert_eq!(completed(node, interface, &[]), [""; 0], "{node} {interface}");
        }
    }

    #[test]
    fn link_local_address_counts_only_on_the_link_of_its_interface() {
        let mut peer = HostEndpoint::default();
        peer.spec.node = "n1".to_owned();
        peer.spec.interface_name = ANY_INTERFACE.to_owned();
        let links =
            [("lan", "10.0.0.2/24"), ("lan", "fd00::2/64"), ("wan", "10.1.0.2/8"), ("wan", "fe80::2/64")];
        let links = Vec::from(links.map(|(name, net)| (name.to_owned(), net.parse().expect("a network"))));
        assert!(reported().on_links(&peer, &links).is_empty(), "the host is not protected");

        peer.metadata.labels.insert(crate::protection::PROTECTED.to_owned(), "true".to_owned());
        assert_eq!(format!("{:?}", reported().on_links(&peer, &links)), r#"{(fe80::1, "lan")}"#);
    }

    #[test]
    fn report_above_the_limit_is_cut() {
        let many: BTreeSet<IpAddr> =
            (0..1_000_u32).map(|n| IpAddr::from((0x0a00_0000 + n).to_be_bytes())).collect();
        let interfaces = BTreeMap::from(["eth0", "eth1"].map(|name| (name.to_owned(), many.clone())));
        let interfaces = InterfaceAddresses::from(interfaces);
        assert_eq!(interfaces.of("eth0").len(), REPORTED_ADDRESSES_MAX);
        assert_eq!(interfaces.of("eth1").len(), 0);
    }

    #[test]
    fn only_a_different_report_is_a_change() {
        let (mut known, same) = (reported(), reported());
        let report = same.0["n2"].clone();
        assert!(!known.set("n2", report.clone()));
        assert!(
            known.set("n2", InterfaceAddresses::default()) && !known.set("n2", InterfaceAddresses::default())
        );
        assert_ne!(known, same);
        assert!(known.set("n2", report));
        assert_eq!(known, same);
    }
}
