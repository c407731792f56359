//! Finds the protected host, which is a host with a HostEndpoint, behind a link-local address such as `fe80::1`.
//!
//! The evaluator needs the labels of that host to match selectors. The address sets of selectors do not contain link-local addresses,
//! because such an address identifies a host only on its own link.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::compact::CollectMap;
use appliance_resources::{AnyResource, HostEndpoint, Kind, Labels, Links, ReportedAddresses};

use super::objects::Objects;

/// The protected hosts of a cluster, by their link-local addresses.
#[derive(Default)]
pub(crate) struct LinkLocalHosts {
    reported: Arc<ReportedAddresses>,
    /// For each link-local address: the endpoints of the hosts that report it, each with all of its labels.
    by_address: BTreeMap<IpAddr, Vec<(HostEndpoint, Labels)>>,
}

impl LinkLocalHosts {
    pub(crate) fn new(objects: &Objects, reported: Arc<ReportedAddresses>) -> LinkLocalHosts {
        let mut by_address: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (_, object) in objects.of_kind(Kind::HostEndpoint) {
            let AnyResource::HostEndpoint(endpoint) = object else { continue };
            for address in reported.link_local(&endpoint.spec.node) {
                let labels = objects.host_endpoint_labels(endpoint).into_iter();
                let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect_map();
                by_address.entry(address).or_default().push((endpoint.clone(), labels));
            }
        }
        LinkLocalHosts { reported, by_address }
    }

    /// The labels of the hosts that have this address, as a host with these `links` sees them at an interface.
    pub(super) fn labels(&self, address: IpAddr, interface: Option<&str>, links: &Links) -> Vec<&Labels> {
        let (Some(interface), Some(hosts)) = (interface, self.by_address.get(&address)) else {
            return Vec::new();
        };

        let on_link = hosts
            .iter()
            .filter(|(endpoint, _)| self.reported.on_links(endpoint, links).contains(&(address, interface)));
        on_link.map(|(_, labels)| labels).collect()
    }

    /// The addresses that belong to protected hosts at this interface.
    pub(super) fn at_interface(&self, interface: &str, links: &Links) -> Vec<IpAddr> {
        let all = self.by_address.keys().copied();

        all.filter(|address| !self.labels(*address, Some(interface), links).is_empty()).collect()
    }
}
