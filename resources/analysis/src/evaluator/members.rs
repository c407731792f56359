//! Finds the *members* of the selectors in rules: the addresses and named ports of the objects that a selector matches.
//!
//! All endpoints and network sets of the cluster contribute, not only those of the host. A selector does not copy their networks, because a
//! list can have a million. It refers to each large set. Neighbouring small sets form a *run*, whose networks are joined into one set, so
//! that a packet needs few lookups. Selectors share these joined sets too.
//!
//! A *contributor* is an endpoint or a network set. Its *position* is its index in the list of all contributors.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use appliance_resources::selector::Restriction;
use appliance_resources::{AnyResource, Kind, Labels, Protocol, ResourceKey, Selector, parse_net};

use super::address_set::{AddressSet, AddressUnion, PortSet};
use super::objects::Objects;

/// Small sets are joined up to about this number of networks, so that a selector needs few lookups.
const JOINED_MAX: usize = 1_024;

/// A set with this number of networks is not joined with others, unless its selector has few networks.
const LARGE: usize = 256;

/// Finds the members of selectors. Rules with the same selector share one set.
#[derive(Default)]
pub(super) struct Members {
    contributors: Vec<Contributor>,
    /// The positions of the contributors, by label and value.
    by_label: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
    addresses: SharedSets<AddressUnion>,
    /// The joined networks of several contributors, by their positions.
    joined: Mutex<BTreeMap<Vec<usize>, Weak<AddressSet>>>,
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
    addresses: Arc<AddressSet>,
    /// The number of its run. Only contributors of one run are joined.
    run: usize,
    /// Each named port with each address.
    ports: Vec<(String, Protocol, u16, IpAddr)>,
}

impl Members {
    pub(super) fn new(objects: &Objects) -> Members {
        let mut contributors: Vec<_> =
            objects.all().filter_map(|(key, object)| Contributor::new(objects, key, object)).collect();
        let mut by_label: BTreeMap<String, BTreeMap<String, Vec<usize>>> = BTreeMap::new();

        // A new run begins when the networks exceed the limit. A large set counts as above the limit, so it gets a run of its own.
        let (mut run, mut networks) = (0, 0);
        for (position, contributor) in contributors.iter_mut().enumerate() {
            let size = if contributor.addresses.len() < LARGE {
                contributor.addresses.len()
            } else {
                JOINED_MAX + 1
            };
            networks += size;
            if networks > JOINED_MAX {
                (run, networks) = (run + 1, size);
            }
            contributor.run = run;
            for (label, value) in contributor.labels.clone() {
                by_label.entry(label).or_default().entry(value).or_default().push(position);
            }
        }
        Members { contributors, by_label, ..Members::default() }
    }

    /// The addresses of all objects that the selector matches.
    pub(super) fn addresses(&self, selector: &Selector) -> Found<AddressUnion> {
        self.addresses.get_or_add(selector.canonical(), selector, || self.find_addresses(selector))
    }

    /// The ports with this name of all endpoints that the selector matches.
    pub(super) fn ports(&self, selector: &Selector, name: &str) -> Found<PortSet> {
        let id = format!("{name} {}", selector.canonical());
        self.ports.get_or_add(id, selector, || {
            let selected = self.selected(selector)?.into_iter();
            Ok(Arc::new(
                selected.flat_map(|position| self.contributors[position].named_ports(name)).collect(),
            ))
        })
    }

    /// Reuses the address sets of an earlier state that still have the same members, and returns them.
    pub(super) fn reuse_unchanged(&self, earlier: &Members) -> Vec<Arc<AddressUnion>> {
        let used = earlier.addresses.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.reuse_joined(earlier);
        let mut unchanged = Vec::new();
        for (id, (selector, set)) in used {
            let Some(set) = set.upgrade() else { continue };
            if self.find_addresses(&selector).is_ok_and(|now| now == set)
                && let Ok(shared) = self.addresses.get_or_add(id, &selector, || Ok(set))
            {
                unchanged.push(shared);
            }
        }
        unchanged
    }

    /// Removes the selectors of rules that do not exist any more.
    pub(super) fn remove_unused(&self) {
        self.addresses.remove_unused();
        self.ports.remove_unused();
        self.joined.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, set| set.strong_count() > 0);
    }

    /// Takes over the joined sets of an earlier state. Otherwise each revision would add a copy of the small sets, while unchanged selectors
    /// keep theirs.
    fn reuse_joined(&self, earlier: &Members) {
        // A joined set is kept if it is still in use, and all of its contributors are unchanged. Their positions can have moved.
        let identity = |found: &Contributor| Arc::as_ptr(&found.addresses);
        let now: BTreeMap<_, usize> = self.contributors.iter().map(identity).zip(0..).collect();
        let moved = |(positions, set): (&Vec<usize>, &Weak<AddressSet>)| {
            let positions = positions
                .iter()
                .map(|position| now.get(&identity(&earlier.contributors[*position])).copied());
            Some((positions.collect::<Option<_>>()?, set.upgrade().as_ref().map(Arc::downgrade)?))
        };
        let kept =
            earlier.joined.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(moved).collect();
        *self.joined.lock().unwrap_or_else(PoisonError::into_inner) = kept;
    }

    fn find_addresses(&self, selector: &Selector) -> Found<AddressUnion> {
        let mut selected = self.selected(selector)?;
        selected.retain(|position| self.contributors[*position].addresses.len() > 0);
        let networks: usize =
            selected.iter().map(|position| self.contributors[*position].addresses.len()).sum();
        // A small result does not depend on the runs, so it stays equal if other objects change.
        let together = |one: &usize, next: &usize| {
            networks <= JOINED_MAX || self.contributors[*one].run == self.contributors[*next].run
        };
        Ok(Arc::new(AddressUnion(
            selected.chunk_by(together).map(|positions| self.join(positions)).collect(),
        )))
    }

    /// The addresses of these contributors as one set.
    fn join(&self, positions: &[usize]) -> Arc<AddressSet> {
        if let [only] = positions {
            return Arc::clone(&self.contributors[*only].addresses);
        }
        let mut joined = self.joined.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = joined.get(positions).and_then(Weak::upgrade) {
            return known;
        }

        let set = Arc::new(AddressSet::union(
            positions.iter().map(|position| &*self.contributors[*position].addresses),
        ));
        joined.insert(positions.to_vec(), Arc::downgrade(&set));
        set
    }

    /// The positions of the contributors that the selector matches, in order.
    fn selected(&self, selector: &Selector) -> Result<Vec<usize>, ResourceKey> {
        let mut selected =
            self.candidates(selector).unwrap_or_else(|| (0..self.contributors.len()).collect());
        selected.retain(|position| selector.matches(&self.contributors[*position].labels));
        let unusable = selected.iter().find_map(|position| self.contributors[*position].unusable.clone());
        selected.sort_unstable();
        match unusable {
            Some(key) => Err(key),
            None => Ok(selected),
        }
    }

    /// The contributors that have a label value which the selector requires. `None` if it requires no particular value.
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
        let (labels, nets, ports): (_, _, Vec<_>) = match object {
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
            AnyResource::GlobalNetworkSet(set) if object.block().is_none() => {
                (objects.network_set_labels(&set.metadata.labels, None), &set.spec.nets, Vec::new())
            }
            AnyResource::NetworkSet(set) => {
                let (labels, namespace) = (&set.metadata.labels, set.metadata.namespace.as_deref());
                (objects.network_set_labels(labels, namespace), &set.spec.nets, Vec::new())
            }
            _ => return None,
        };

        // One invalid endpoint must not close all hosts. Its addresses count as far as they can be read.
        let is_set = matches!(key.kind, Kind::GlobalNetworkSet | Kind::NetworkSet);
        let unusable = (is_set && !objects.is_usable(key)).then(|| key.clone());
        let with_addresses = |(name, protocol, port): &(String, Protocol, u16)| -> Vec<_> {
            nets.iter()
                .filter_map(|net| Some((name.clone(), *protocol, *port, parse_net(net)?.addr())))
                .collect()
        };

        let ports = ports.iter().flat_map(with_addresses).collect();
        let labels = labels.into_iter().map(|(label, value)| (label.to_owned(), value.to_owned())).collect();
        Some(Contributor { unusable, labels, addresses: Arc::clone(objects.addresses(key)?), run: 0, ports })
    }

    fn named_ports(&self, name: &str) -> Vec<(u8, u16, IpAddr)> {
        let ports = self.ports.iter().filter(|(port_name, ..)| *port_name == name);
        ports.map(|(_, protocol, port, address)| (protocol.number(), *port, *address)).collect()
    }
}
