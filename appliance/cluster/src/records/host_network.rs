//! The record in which a host describes its network to the cluster, including the DNAT rules of other programs. Traces, warnings and the
//! planner read it. No rule in any kernel depends on it.

use std::collections::BTreeMap;

use appliance_resources::host::nat::NatRule;
use appliance_resources::network::HostNetwork;
use appliance_storage::{Fatal, Reader};
use serde::{Deserialize, Serialize};

use super::{decode, network_key};

/// The stored form of a [`HostNetwork`]. The DNAT rules have a field of their own, because older versions know only `rules` and
/// `interfaces`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NetworkRecord {
    /// The DNAT rules of the other tables.
    pub rules: Vec<NatRule>,
    /// The real interfaces behind the `interfaceName` of an endpoint, where they have other names: after a rename, or below a bridge.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<String, Vec<String>>,
    /// The rest of the description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<HostNetwork>,
}

impl NetworkRecord {
    /// The description with the DNAT rules.
    pub fn into_network(self) -> HostNetwork {
        HostNetwork { nat: self.rules, ..self.network.unwrap_or_default() }
    }
}

/// The record of a host. One that is missing or unreadable is empty.
pub fn record(reader: &Reader, node: &str) -> Result<NetworkRecord, Fatal> {
    Ok(reader.get(&network_key(node))?.and_then(|record| decode(&record.value).ok()).unwrap_or_default())
}

/// The network of a host. `None` if the host has not described it.
pub fn read(reader: &Reader, node: &str) -> Result<Option<HostNetwork>, Fatal> {
    Ok(Some(record(reader, node)?.into_network()).filter(HostNetwork::is_described))
}
