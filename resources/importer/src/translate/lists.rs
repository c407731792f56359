//! Decides how an imported rule names its addresses. A few networks stand in the rule itself. Many networks, or a named set of the other
//! firewall, become an address list, which the rule names.

use std::collections::BTreeMap;

use appliance_planner::text::slug;
use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::ListSpec;
use appliance_resources::protection::short_hash;
use appliance_resources::rule::cidr::net_text;

/// Upper limit for the networks that a rule names itself.
const NETS_MAX: usize = 16;

pub(super) enum Addresses {
    Nets(Vec<String>),
    List(String),
}

/// The address lists that the import creates. Rules with the same addresses share one.
pub(super) struct Lists {
    /// Lists belong to the cluster, so their names begin with the hosts of the import.
    prefix: String,
    names: BTreeMap<(Family, Ranges), String>,
    /// The networks of each list, by its name.
    contents: BTreeMap<String, Vec<String>>,
}

impl Lists {
    pub(super) fn new(prefix: String) -> Lists {
        Lists { prefix, names: BTreeMap::new(), contents: BTreeMap::new() }
    }

    /// How a rule names these addresses. This creates a list if they need one.
    pub(super) fn describe(&mut self, family: Family, addresses: &Ranges) -> Addresses {
        let key = (family, addresses.clone());
        if let Some(name) = self.names.get(&key) {
            return Addresses::List(name.clone());
        }

        let nets: Vec<String> = family.nets(addresses).iter().map(net_text).collect();
        if nets.len() <= NETS_MAX && addresses.name().is_none() {
            return Addresses::Nets(nets);
        }

        // The name gets a hash if it would not be unique otherwise.
        let whole = format!("{}-{}", self.prefix, addresses.name().unwrap_or("imported"));
        let mut name = slug(&whole);
        if addresses.name().is_none() || name.len() != whole.len() || self.contents.contains_key(&name) {
            name += &format!("-{}", short_hash(&nets.concat()));
        }

        self.names.insert(key, name.clone());
        self.contents.insert(name.clone(), nets);
        Addresses::List(name)
    }

    pub(super) fn into_specs(self) -> Vec<ListSpec> {
        self.contents
            .into_iter()
            .map(|(name, addresses)| ListSpec { name, addresses, ..ListSpec::default() })
            .collect()
    }
}

/// Whether a set is best described by the addresses that it lacks.
pub(super) fn is_negation(family: Family, addresses: &Ranges) -> bool {
    addresses.name().is_none()
        && addresses.bounds() == family.addresses().bounds()
        && *addresses != family.addresses()
}
