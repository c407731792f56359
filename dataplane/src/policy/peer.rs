//! A *peer* is what an endpoint contributes to IP sets. Each node has one for every endpoint of the cluster, so it is much smaller than
//! the resource.

use std::collections::BTreeSet;

use appliance_resources::{AnyResource, parse_net};

use crate::nft::Element;

/// The addresses and the named ports of a HostEndpoint or a WorkloadEndpoint.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Peer {
    pub(super) addresses: Box<[String]>,
    ports: Box<[NamedPort]>,
}

#[derive(Clone, Debug, PartialEq)]
struct NamedPort {
    name: String,
    protocol: u8,
    port: u16,
}

impl Peer {
    pub(super) fn of(endpoint: &AnyResource) -> Peer {
        let named = |name: &str, protocol, port| NamedPort { name: name.to_owned(), protocol, port };

        match endpoint {
            AnyResource::HostEndpoint(host) => Peer {
                addresses: host.spec.expected_ips.as_slice().into(),
                ports: host
                    .spec
                    .ports
                    .iter()
                    .map(|at| named(&at.name, at.protocol.number(), at.port))
                    .collect(),
            },
            AnyResource::WorkloadEndpoint(workload) => Peer {
                addresses: workload.spec.ip_networks.as_slice().into(),
                ports: workload
                    .spec
                    .ports
                    .iter()
                    .map(|at| named(&at.name, at.protocol.number(), at.port))
                    .collect(),
            },
            _ => Peer::default(),
        }
    }

    /// Each address with each port that has this name, and this protocol if there is one.
    pub(super) fn named_ports(&self, name: &str, protocol: Option<u8>) -> BTreeSet<Element> {
        let is_wanted =
            |port: &&NamedPort| port.name == name && protocol.is_none_or(|only| only == port.protocol);

        let mut elements = BTreeSet::new();
        for NamedPort { protocol, port, .. } in self.ports.iter().filter(is_wanted) {
            for net in self.addresses.iter().filter_map(|text| parse_net(text)) {
                elements.insert(Element::AddressPort {
                    address: net.addr(),
                    protocol: *protocol,
                    port: *port,
                });
            }
        }
        elements
    }
}
