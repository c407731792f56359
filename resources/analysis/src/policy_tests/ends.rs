//! Finds the addresses for the two *ends* of a case in a PolicyTest, its `from` and its `to`. An end names networks, one HostEndpoint, or a
//! selector. The result also says which selected endpoints have no known address, so that the case cannot pass without testing them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::str::FromStr;

use appliance_resources::address::Family;
use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::{AnyResource, Kind, PolicyTestEnd, ResourceKey, Selector, parse_net};

use super::boundaries::Boundaries;
use crate::evaluator::AllLabels;
use crate::tracer::PreparedPolicy;

/// Finds the addresses in one state of the cluster.
pub(super) struct Ends<'a> {
    policy: &'a PreparedPolicy,
    endpoints: Vec<Endpoint<'a>>,
    pub(super) boundaries: &'a Boundaries,
    /// The cached results, because many cases have the same ends.
    known: RefCell<BTreeMap<(Side, Wanted<'a>), Rc<End>>>,
}

/// Which end is meant. A host behind NAT can have another address as a client than as a server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Client,
    Server,
}

/// The one field of a [`PolicyTestEnd`] that is set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted<'a> {
    Nets(&'a [String]),
    Endpoint(&'a str),
    Selector(&'a str),
}

/// A HostEndpoint or a WorkloadEndpoint that an end can select.
struct Endpoint<'a> {
    key: &'a ResourceKey,
    labels: AllLabels<'a>,
    nets: &'a [String],
    /// Its node, if it is for all interfaces.
    whole_host: Option<&'a str>,
    /// Its node, if it is the endpoint of `protect`.
    protected_host: Option<&'a str>,
}

/// The clients or the servers of a case.
#[derive(Default, PartialEq)]
pub(super) struct End {
    /// The addresses to try.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Whether one of its networks has only guests of a host.
    pub(super) names_guests: bool,
    /// A selected endpoint whose addresses are not known.
    pub(super) unknown: Option<ResourceKey>,
    /// The same for the endpoint of `protect`, which cannot name addresses.
    pub(super) unreported: Option<ResourceKey>,
    /// For the IP versions 4 and 6: a selected endpoint without a known address of this version.
    pub(super) without_version: BTreeMap<u8, ResourceKey>,
}

impl<'a> Ends<'a> {
    pub(super) fn new(policy: &'a PreparedPolicy, boundaries: &'a Boundaries) -> Ends<'a> {
        let objects = policy.objects();
        let endpoint = |(key, object): (&'a ResourceKey, &'a AnyResource)| {
            let (labels, nets) = match object {
                AnyResource::HostEndpoint(found) => {
                    (objects.host_endpoint_labels(found), &found.spec.expected_ips)
                }
                AnyResource::WorkloadEndpoint(found) => {
                    (objects.workload_endpoint_labels(found), &found.spec.ip_networks)
                }
                _ => return None,
            };
            let protected_host = match object {
                AnyResource::HostEndpoint(found) if found.is_protected() => Some(found.spec.node.as_str()),
                _ => None,
            };
            let whole_host = match object {
                AnyResource::HostEndpoint(found) if found.spec.interface_name == ANY_INTERFACE => {
                    Some(found.spec.node.as_str())
                }
                _ => None,
            };
            Some(Endpoint { key, labels, nets, whole_host, protected_host })
        };

        Ends {
            policy,
            endpoints: objects.all().filter_map(endpoint).collect(),
            boundaries,
            known: RefCell::default(),
        }
    }

    pub(super) fn get(&self, side: Side, end: &'a PolicyTestEnd) -> Rc<End> {
        let wanted = match end {
            _ if !end.nets.is_empty() => Wanted::Nets(&end.nets),
            _ if !end.endpoint.is_empty() => Wanted::Endpoint(&end.endpoint),
            _ => Wanted::Selector(&end.selector),
        };
        self.known
            .borrow_mut()
            .entry((side, wanted))
            .or_insert_with(|| Rc::new(self.find(side, wanted)))
            .clone()
    }

    /// The addresses of all these ends.
    pub(super) fn addresses(
        &self,
        ends: impl Iterator<Item = (Side, &'a PolicyTestEnd)>,
    ) -> BTreeSet<IpAddr> {
        // Ends with the same side and text share one cached `Rc`. With its pointer as the key, their addresses are read only once.
        let different =
            ends.map(|(side, end)| self.get(side, end)).map(|end| (Rc::as_ptr(&end), end)).collect_map();
        different.values().flat_map(|end| &end.addresses).copied().collect()
    }

    fn find(&self, side: Side, wanted: Wanted<'_>) -> End {
        match wanted {
            Wanted::Nets(nets) => {
                let nets = nets.iter().filter_map(|net| parse_net(net));
                let names_guests = nets.clone().any(|net| self.policy.has_only_guests(net));
                End {
                    names_guests,
                    addresses: nets.flat_map(|net| self.boundaries.parts(net)).collect(),
                    ..End::default()
                }
            }
            Wanted::Endpoint(name) => self
                .of_endpoints(side, |found| found.key.kind == Kind::HostEndpoint && found.key.name == name),
            Wanted::Selector(text) => {
                let Ok(selector) = Selector::from_str(text) else { return End::default() };
                self.of_endpoints(side, |found| {
                    selector.matches_with(&|label| found.labels.get(label).copied())
                })
            }
        }
    }

    /// The addresses of the selected endpoints, and those of the endpoints that cannot be tested.
    fn of_endpoints(&self, side: Side, is_selected: impl Fn(&Endpoint<'a>) -> bool) -> End {
        let mut end = End::default();
        for endpoint in self.endpoints.iter().filter(|endpoint| is_selected(endpoint)) {
            let mut addresses: Vec<IpAddr> =
                endpoint.nets.iter().filter_map(|net| parse_net(net)).map(|net| net.addr()).collect();
            if let Some(host) = endpoint.whole_host {
                addresses.retain(|address| !self.policy.is_only_for_guests(host, *address));
            }

            // An endpoint without addresses cannot be tested, unless it is that of `protect`, whose host reports them.
            if endpoint.nets.is_empty() {
                match endpoint.protected_host {
                    None => end.unknown = Some(endpoint.key.clone()),
                    // Until the host has reported its addresses, a write must not open it without a test.
                    Some(host) => addresses = self.policy.addresses_of(host),
                }
            }

            let mut is_unreported = endpoint.nets.is_empty() && addresses.is_empty();

            // As a client, a protected host behind NAT can have the address of its *site*: the public one of its NAT router.
            if let (Side::Client, Some(host)) = (side, endpoint.protected_host) {
                if self.policy.awaits_site(host, &endpoint.labels) {
                    // A `site-of:` set selects the host, but it is no member yet. So the address that the rules will match is not known.
                    addresses.clear();
                    is_unreported = true;
                } else {
                    addresses = self.policy.client_addresses(host, addresses);
                    is_unreported &= addresses.is_empty();
                }
            }

            if is_unreported && endpoint.protected_host.is_some() {
                end.unreported = Some(endpoint.key.clone());
            }

            let is_missing = |wanted: &u8| addresses.iter().all(|found| version(found) != *wanted);
            for missing in [4, 6].into_iter().filter(is_missing) {
                end.without_version.entry(missing).or_insert_with(|| endpoint.key.clone());
            }
            end.addresses.extend(addresses);
        }
        end
    }
}

/// The IP version: 4 or 6.
pub(super) fn version(address: &IpAddr) -> u8 {
    Family::of_address(*address).version()
}
