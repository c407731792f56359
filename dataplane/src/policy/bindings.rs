//! Remembers which interfaces each HostEndpoint has protected, so that they stay protected when their names or addresses change.
//!
//! For example, an endpoint selects `eth0` by its address 192.0.2.1. If DHCP gives `eth0` another address, or udev renames it, the
//! endpoint matches no interface any more. Its *binding* still recognises the interface, by its name, index or hardware address.

use std::collections::{BTreeMap, BTreeSet};

use appliance_host::interfaces::Interface;
use serde::{Deserialize, Serialize};

/// Upper limit for the names, and for the hardware addresses, that an endpoint remembers. A virtual interface gets a new address
/// whenever it is created.
const REMEMBERED_MAX: usize = 64;

/// The bindings by the name of their endpoint. `renamed` adds entries for the interfaces that rules name.
pub(crate) type Bindings = BTreeMap<String, Binding>;

/// What identifies the interfaces of one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    /// The interface name or the addresses in the spec of the endpoint. If the user removes one of them, the binding is emptied.
    pub(super) chosen_by: Vec<String>,
    pub(super) names: BTreeSet<String>,
    hardware: BTreeSet<String>,
    /// Only in an entry of `renamed`: the other interfaces that have existed at the same time.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) others: BTreeSet<String>,
    /// The kernel's numbers of the interfaces. They are not saved, because other interfaces have them after a boot.
    #[serde(skip)]
    indexes: BTreeSet<u32>,
}

impl Binding {
    /// Updates the binding to the current spec of its endpoint. It keeps its interfaces if the spec has only gained addresses.
    pub(super) fn for_choice(self, chosen_by: Vec<String>) -> Binding {
        let is_kept = self.chosen_by.iter().all(|earlier| chosen_by.contains(earlier));
        Binding { chosen_by, ..if is_kept { self } else { Binding::default() } }
    }

    /// Whether this is one of the remembered interfaces.
    pub(super) fn has(&self, name: &str, interface: Option<&Interface>) -> bool {
        self.names.contains(name)
            || interface.is_some_and(|interface| {
                interface.index.is_some_and(|index| self.indexes.contains(&index))
                    || interface.hardware.as_ref().is_some_and(|hardware| self.hardware.contains(hardware))
                    || interface.alternative_names.iter().any(|name| self.names.contains(name))
            })
    }

    pub(super) fn add_others(&mut self, names: BTreeSet<String>) {
        remember(&mut self.others, names);
    }

    /// Adds the interfaces that the endpoint protects now.
    pub(super) fn add(&mut self, protected: &[(&String, &Interface)]) {
        remember(&mut self.names, protected.iter().map(|(name, _)| (*name).clone()).collect());
        remember(
            &mut self.hardware,
            protected.iter().filter_map(|(_, interface)| interface.hardware.clone()).collect(),
        );
        remember(&mut self.indexes, protected.iter().filter_map(|(_, interface)| interface.index).collect());
    }
}

/// Adds `current`. At the limit, only those stay.
fn remember<T: Ord + Clone>(known: &mut BTreeSet<T>, current: BTreeSet<T>) {
    known.extend(current.iter().cloned());
    if known.len() > REMEMBERED_MAX && !current.is_empty() {
        *known = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removed_address_releases_the_interface() {
        let texts = |addresses: &[&str]| addresses.iter().map(|address| (*address).to_owned()).collect();
        let mut binding = Binding::default().for_choice(texts(&["10.0.0.1"]));
        binding.add(&[(&"eth0".to_owned(), &Interface::default())]);
        assert!(binding.clone().for_choice(texts(&["fd00::1", "10.0.0.1"])).has("eth0", None));
        assert!(!binding.for_choice(texts(&["fd00::1"])).has("eth0", None));
    }
}
