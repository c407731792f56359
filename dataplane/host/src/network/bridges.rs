//! Collects the facts from which `HostNetwork::find_bridges` tells what is behind each bridge, such as Docker's containers. It also
//! finds the bridges whose packets br_netfilter shows to the firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use appliance_resources::compact::CollectMap;
use appliance_resources::network::{BridgeFilter, ContainerNetworks, HostNetwork};
use appliance_resources::protection::FoundBridge;

use crate::forwarding::BridgeSettings;
use crate::nf_tables::NfTables;

/// What a reader knows about the bridges.
#[derive(Default)]
pub(super) struct BridgeFacts {
    /// The index of the other end of each veth pair within this host.
    pub(super) peers: BTreeMap<String, u32>,
    /// The options of each bridge for br_netfilter.
    pub(super) options: BTreeMap<String, BridgeFilter>,
    netlink: Option<NfTables>,
    /// The generation of the ruleset that `networks` is from.
    generation: Option<u32>,
    networks: ContainerNetworks,
    /// The indexes of the bridges that had containers at the last reading. They are remembered because Docker removes its rules during
    /// a restart, while its containers can keep running.
    known: BTreeSet<u32>,
}

impl BridgeFacts {
    /// `names` has the name of each interface by its index.
    pub(super) fn add_to(&mut self, network: &mut HostNetwork, names: &BTreeMap<u32, String>) {
        if network.interfaces.values().all(|interface| interface.kind != "bridge") {
            return;
        }

        let settings = BridgeSettings::read();
        for (name, interface) in &mut network.interfaces {
            interface.bridge_filter = self.options.get(name).map(|options| settings.filter(*options));
        }

        if let Err(error) = self.read_rules() {
            tracing::debug!("cannot read the networks of Docker and Podman, will try again: {error}");
        }

        let mut networks = self.networks.clone();
        networks.bridges.extend(self.known.iter().filter_map(|index| names.get(index)).cloned());
        let peers =
            self.peers.iter().filter_map(|(name, peer)| Some((name.clone(), names.get(peer)?.clone())));
        network.find_bridges(&networks, &peers.collect_map());

        let found = network.found_bridges();
        let with_containers =
            names.iter().filter(|(_, name)| found.get(*name) == Some(&FoundBridge::Containers));
        self.known = with_containers.map(|(index, _)| *index).collect();
    }

    fn read_rules(&mut self) -> io::Result<()> {
        let opened = self.netlink.take().map_or_else(NfTables::open, Ok)?;
        let netlink = self.netlink.insert(opened);

        let generation = Some(netlink.generation()?);
        if generation != self.generation {
            self.networks = netlink.container_networks()?;
            self.generation = generation;
        }
        Ok(())
    }
}
