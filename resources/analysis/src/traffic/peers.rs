//! Adds the flows that clustered software needs to a suggested policy, although the hosts have not seen them answered.
//!
//! The servers of a database cluster all listen on one port, and whichever starts last dials the others. So one connection between two hosts
//! with a common label stands for a *mesh*: the connections between all hosts with that label. And the packets of VXLAN and BFD get no reply
//! that connection tracking recognises, so they count as answered.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::compact::CompactSort;
use appliance_resources::packet::UDP;
use appliance_resources::protection::endpoint_key;
use appliance_resources::services::is_one_way;
use appliance_resources::{AnyResource, Kind};

use super::suggest::{Observation, Observed};
use crate::tracer::PreparedPolicy;

/// The protocols and ports that have a listener, for each host that has told them.
pub type Listening = BTreeMap<String, BTreeSet<(u8, u16)>>;

/// The protected hosts, grouped by the labels that users have given them.
pub struct PeerGroups<'a> {
    policy: &'a PreparedPolicy,
    /// The hosts of each label, the smallest group first.
    groups: Vec<BTreeSet<&'a str>>,
}

impl<'a> PeerGroups<'a> {
    /// The groups in the current policy.
    pub fn new(policy: &'a PreparedPolicy) -> PeerGroups<'a> {
        let mut by_label: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for object in policy.of_kind(Kind::HostEndpoint) {
            let AnyResource::HostEndpoint(endpoint) = object else { continue };
            for label in endpoint.metadata.labels.iter().filter(|(key, _)| !key.starts_with("appliance/")) {
                by_label.entry(label).or_default().insert(&endpoint.spec.node);
            }
        }

        let mut groups = Vec::from_iter(by_label.into_values().filter(|hosts| hosts.len() > 1));
        groups.compact_sort_by_key(BTreeSet::len);
        PeerGroups { policy, groups }
    }

    /// These hosts and up to `limit` of their possible peers, whose listeners [`PeerGroups::complete`] needs.
    pub fn with_peers(&self, hosts: &BTreeSet<String>, limit: usize) -> BTreeSet<String> {
        let related =
            self.groups.iter().filter(|group| hosts.iter().any(|host| group.contains(host.as_str())));

        let mut all = hosts.clone();
        for peer in related.flatten() {
            if all.len() < hosts.len() + limit {
                all.insert((*peer).to_owned());
            }
        }
        all
    }

    /// An address that the selector for a label of the host matches, and that no other host has.
    fn address_of(&self, host: &str) -> Option<IpAddr> {
        let AnyResource::HostEndpoint(endpoint) = self.policy.object(&endpoint_key(host))? else {
            return None;
        };
        let mut addresses = endpoint.spec.expected_ips.iter().filter_map(|address| address.parse().ok());

        addresses.find(|address| self.policy.only_host_with(*address) == Some(host))
    }

    /// Adds the flows of one-way protocols, and those between all peers of a host.
    pub fn complete(&self, host: &str, observation: &mut Observation, listening: &Listening) {
        let listens = |host: &str, flow: &Observed| {
            listening.get(host).is_some_and(|ports| ports.contains(&(flow.protocol, flow.port)))
        };

        // Count the one-way flows as answered, and find the smallest group whose mesh each answered flow belongs to.
        let mut meshes = BTreeMap::new();
        for flow in &mut observation.flows {
            let peer = flow.peer.and_then(|address| self.policy.only_host_with(address));
            let server = if flow.is_outgoing { peer } else { Some(host) };
            let has_listener = server.is_some_and(|server| listens(server, flow));

            // A stranger's packet to such a port proves nothing, because it needs no handshake.
            let is_one_way_service = is_one_way(flow.protocol, flow.port)
                && (flow.is_outgoing || (has_listener && !flow.is_stranger));
            let is_udp_between_hosts = flow.protocol == UDP && peer.is_some() && has_listener;
            if flow.answered == 0 && (is_one_way_service || is_udp_between_hosts) {
                flow.answered = flow.attempts.max(1);
            }

            let is_mesh = |group: &&BTreeSet<&str>| {
                let has_both_ends = [Some(host), peer]
                    .into_iter()
                    .all(|end| end.is_some_and(|end| group.contains(end) && listens(end, flow)));
                let listeners = group.iter().filter(|member| listens(member, flow)).count();
                let is_majority = 2 * listeners > group.len();

                has_both_ends && is_majority
            };
            if flow.answered > 0
                && let Some(group) = self.groups.iter().find(is_mesh)
            {
                meshes.insert((flow.protocol, flow.port, group), flow.last);
            }
        }

        // Expect a connection from and to each member of a mesh.
        for ((protocol, port, group), last) in meshes {
            let addresses = group.iter().filter_map(|member| self.address_of(member));
            for (peer, is_outgoing) in addresses.flat_map(|peer| [(peer, false), (peer, true)]) {
                observation.expected.push(Observed {
                    is_outgoing,
                    peer: Some(peer),
                    protocol,
                    port,
                    last,
                    ..Observed::default()
                });
            }
        }
    }
}
