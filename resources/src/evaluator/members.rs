//! The addresses and named ports that selectors in rules stand for.
//!
//! All endpoints and network sets of the cluster contribute, not only those of the host.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use ipnet::IpNet;

use super::{
    address_set::{AddressSet, PortSet},
    objects::Objects,
};
use crate::{AnyResource, Labels, Protocol, ResourceKey, Selector, parse_net, selector::Restriction};

/// Finds the members of selectors. Rules with the same selector share one set.
#[derive(Default)]
pub(super) struct Members {
    contributors: Vec<Contributor>,
    /// The positions of the contributors, by label and value.
    by_label: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
    addresses: SharedSets<AddressSet>,
    ports: SharedSets<PortSet>,
}

/// The sets that rules use, by their selector.
#[derive(Default)]
struct SharedSets<Set>(Mutex<BTreeMap<String, (Selector, Weak<Set>)>>);

/// The members of a selector, or the key of one that cannot be used.
type Found<Set> = Result<Arc<Set>, ResourceKey>;

/// An endpoint or a network set.
struct Contributor {
    /// The key, if the object has an error or unknown fields.
    unusable: Option<ResourceKey>,
    labels: Labels,
    nets: Vec<IpNet>,
    ports: Vec<(String, Protocol, u16)>,
}

impl Members {
    pub(super) fn new(objects: &Objects) -> Members {
        let contributors: Vec<_> =
            objects.all().filter_map(|(key, object)| Contributor::new(objects, key, object)).collect();
        let mut by_label: BTreeMap<String, BTreeMap<String, Vec<usize>>> = BTreeMap::new();
        for (position, contributor) in contributors.iter().enumerate() {
            for (label, value) in contributor.labels.clone() {
                by_label.entry(label).or_default().entry(value).or_default().push(position);
            }
        }
        Members { contributors, by_label, ..Members::default() }
    }

    /// The addresses of all objects that the selector matches.
    pub(super) fn addresses(&self, selector: &Selector) -> Found<AddressSet> {
        self.addresses
            .get_or_add(selector.canonical(), selector, || self.collect(selector, |found| found.nets.clone()))
    }

    /// The ports with this name of all endpoints that the selector matches.
    pub(super) fn ports(&self, selector: &Selector, name: &str) -> Found<PortSet> {
        let id = format!("{name} {}", selector.canonical());
        self.ports.get_or_add(id, selector, || self.collect(selector, |found| found.named_ports(name)))
    }

    /// Reuses the address sets of an earlier state that still have the same members, and returns them.
    pub(super) fn reuse_unchanged(&self, earlier: &Members) -> Vec<Arc<AddressSet>> {
        let used = earlier.addresses.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let unchanged = used.into_iter().filter_map(|(id, (selector, set))| {
            let set = set.upgrade()?;
            let now: Arc<AddressSet> = self.collect(&selector, |found| found.nets.clone()).ok()?;
            (now == set).then(|| self.addresses.get_or_add(id, &selector, || Ok(set)).ok())?
        });
        unchanged.collect()
    }

    /// Removes the selectors of rules that do not exist any more.
    pub(super) fn remove_unused(&self) {
        self.addresses.remove_unused();
        self.ports.remove_unused();
    }

    fn collect<Set: FromIterator<Item>, Item>(
        &self,
        selector: &Selector,
        members: impl Fn(&Contributor) -> Vec<Item>,
    ) -> Found<Set> {
        match self.selected(selector).find_map(|found| found.unusable.clone()) {
            Some(unusable) => Err(unusable),
            None => Ok(Arc::new(self.selected(selector).flat_map(members).collect())),
        }
    }

    fn selected(&self, selector: &Selector) -> impl Iterator<Item = &Contributor> {
        let all = || (0..self.contributors.len()).collect();
        let candidates = self.candidates(selector).unwrap_or_else(all);
        candidates
            .into_iter()
            .map(|position| &self.contributors[position])
            .filter(|found| selector.matches(&found.labels))
    }

    /// The contributors with the values that the selector needs. `None` if it needs no certain value.
    fn candidates(&self, selector: &Selector) -> Option<Vec<usize>> {
        let restrictions = selector.restrictions();
        let (label, values) = restrictions.iter().find_map(|(label, restriction)| match restriction {
            Restriction::OneOf(values) => Some((label, values)),
            Restriction::Present | Restriction::Absent => None,
        })?;
        let with_value = values.iter().filter_map(|value| self.by_label.get(label)?.get(value));
        Some(with_value.flatten().copied().collect())
    }
}

impl<Set> SharedSets<Set> {
    fn get_or_add(&self, id: String, selector: &Selector, find: impl FnOnce() -> Found<Set>) -> Found<Set> {
        let mut sets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = sets.get(&id).and_then(|(_, set)| set.upgrade()) {
            return Ok(known);
        }
        let found = find()?;
        sets.insert(id, (selector.clone(), Arc::downgrade(&found)));
        Ok(found)
    }

    fn remove_unused(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, (_, set)| set.strong_count() > 0);
    }
}

impl Contributor {
    fn new(objects: &Objects, key: &ResourceKey, object: &AnyResource) -> Option<Contributor> {
        let (labels, nets, ports) = match object {
            AnyResource::HostEndpoint(endpoint) => (
                objects.host_endpoint_labels(endpoint),
                &endpoint.spec.expected_ips,
                endpoint
                    .spec
                    .ports
                    .iter()
                    .map(|port| (port.name.clone(), port.protocol, port.port))
                    .collect(),
            ),
            AnyResource::WorkloadEndpoint(endpoint) => (
                objects.workload_endpoint_labels(endpoint),
                &endpoint.spec.ip_networks,
                endpoint
                    .spec
                    .ports
                    .iter()
                    .map(|port| (port.name.clone(), port.protocol, port.port))
                    .collect(),
            ),
            AnyResource::GlobalNetworkSet(set) => {
                (objects.network_set_labels(&set.metadata.labels, None), &set.spec.nets, Vec::new())
            }
            AnyResource::NetworkSet(set) => {
                let (labels, namespace) = (&set.metadata.labels, set.metadata.namespace.as_deref());
                (objects.network_set_labels(labels, namespace), &set.spec.nets, Vec::new())
            }
            _ => return None,
        };
        let unusable = (!objects.is_usable(key)).then(|| key.clone());
        let nets = nets.iter().filter_map(|net| parse_net(net)).collect();
        let labels = labels.into_iter().map(|(label, value)| (label.to_owned(), value.to_owned())).collect();
        Some(Contributor { unusable, labels, nets, ports })
    }

    fn named_ports(&self, name: &str) -> Vec<(u8, u16, IpAddr)> {
        let ports = self.ports.iter().filter(|(port_name, ..)| *port_name == name);
        let addresses = |(_, protocol, port): &(String, Protocol, u16)| {
            let (protocol, port) = (protocol.number(), *port);
            self.nets.iter().map(move |net| (protocol, port, net.addr()))
        };
        ports.flat_map(addresses).collect()
    }
}
