//! Sets the records of other hosts aside, and returns those that the rules of this host need: the HostEndpoints that a selector in a rule
//! matches, and the addresses that their hosts report. A prepared host needs several kilobytes, and most rules select few hosts or none.
//!
//! In case of doubt, an endpoint counts as needed.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::tracer::PreparedPolicy;
use appliance_cluster::records::{self, MEMBERS, MemberRecord, reported_addresses};
use appliance_dataplane::policy::address_selector;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{AnyResource, Kind, Labels, Port, ResourceKey, Selector};
use appliance_storage::{Key, Record};
use serde::Deserialize;

/// With more selectors, all endpoints count as needed, because each selector would be tested on each of them.
const SELECTORS_MAX: usize = 256;

/// The records of the other hosts.
#[derive(Default)]
pub(super) struct OtherHosts {
    endpoints: Vec<(EndpointFields, Record)>,
    addresses: Vec<Record>,
}

/// The fields of a stored HostEndpoint that decide whether it is needed. They are decoded much faster than the object.
#[derive(Deserialize)]
struct EndpointFields {
    metadata: MetadataFields,
    spec: SpecFields,
}

#[derive(Deserialize)]
struct MetadataFields {
    #[serde(default)]
    labels: Labels,
}

#[derive(Deserialize)]
struct SpecFields {
    node: String,
    #[serde(default)]
    profiles: Vec<String>,
}

impl OtherHosts {
    /// Takes the records of the hosts other than `node`. Their member records are dropped, because no rule depends on them.
    pub(super) fn take(all: &mut Vec<Record>, node: &str) -> OtherHosts {
        let endpoints = Key::from(ResourceKey::prefix(Kind::HostEndpoint, None));
        let protected = Key::from(endpoint_key(node).path());
        let members = Key::from(MEMBERS);

        let mut others = OtherHosts::default();
        for record in std::mem::take(all) {
            if record.key.starts_with(&endpoints) && record.key != protected {
                match serde_json::from_slice::<EndpointFields>(&record.value) {
                    Ok(fields) if fields.spec.node != node => others.endpoints.push((fields, record)),
                    _ => all.push(record),
                }
            } else if reported_addresses::node_of(&record.key).is_some_and(|reporter| reporter != node) {
                others.addresses.push(record);
            } else if !record.key.starts_with(&members) || is_member(&record, node) {
                all.push(record);
            }
        }
        others
    }

    /// The records that the rules of a policy need.
    pub(super) fn selected_by(mut self, policy: &PreparedPolicy) -> Vec<Record> {
        if self.endpoints.is_empty() && self.addresses.is_empty() {
            return Vec::new();
        }

        let selectors = selectors_in_rules(policy);
        if selectors.len() <= SELECTORS_MAX {
            // An endpoint with profiles inherits further labels.
            self.endpoints.retain(|(EndpointFields { metadata, spec }, _)| {
                selectors
                    .values()
                    .any(|selector| !spec.profiles.is_empty() || selector.matches(&metadata.labels))
            });
        }

        let mut nodes = BTreeSet::new();
        nodes.extend(self.endpoints.iter().map(|(fields, _)| fields.spec.node.as_str()));
        nodes.extend(policy.of_kind(Kind::HostEndpoint).filter_map(|object| match object {
            AnyResource::HostEndpoint(endpoint) => Some(endpoint.spec.node.as_str()),
            _ => None,
        }));
        self.addresses.retain(|record| {
            reported_addresses::node_of(&record.key).is_some_and(|node| nodes.contains(node))
        });

        self.endpoints.into_iter().map(|(_, record)| record).chain(self.addresses).collect()
    }
}

fn is_member(record: &Record, node: &str) -> bool {
    records::decode::<MemberRecord>(&record.value).is_ok_and(|member| member.name == node)
}

/// The selectors for the addresses that rules match or exclude, by their text. A rule with an invalid one denies whatever its peers are.
fn selectors_in_rules(policy: &PreparedPolicy) -> BTreeMap<String, Selector> {
    let kinds = [Kind::GlobalNetworkPolicy, Kind::NetworkPolicy, Kind::Profile];

    let mut selectors = BTreeMap::new();
    for object in kinds.into_iter().flat_map(|kind| policy.of_kind(kind)) {
        for entity in object.rules().flat_map(|rule| [&rule.source, &rule.destination]) {
            // Without a selector, the name of a port stands for that port of any endpoint.
            let names_port =
                entity.ports.iter().chain(&entity.not_ports).any(|port| matches!(port, Port::Named(_)));
            let matching = address_selector(entity, object.meta().namespace.as_deref());
            let matching = matching.or_else(|| names_port.then(Selector::all));
            let excluding = Some(entity.not_selector.trim()).filter(|text| !text.is_empty());

            for selector in matching.into_iter().chain(excluding.and_then(|text| text.parse().ok())) {
                selectors.insert(selector.canonical(), selector);
            }
        }
    }
    selectors
}
