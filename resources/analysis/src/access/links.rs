//! Finds the addresses that can occur in the packets of a host: its own, and those of the peers behind each interface.
//!
//! The search visits only these, so a table does not list clients at an interface where they cannot arrive. A [`Link`] is one interface with
//! its peers. The addresses are [`Samples`]: one for each group of addresses that the rules treat alike.
//!
//! A `Side` has the peers of one IP version at one interface. A *state* is one version of the policy.

use std::collections::BTreeSet;

use appliance_resources::address::{ByFamily, Family, Range, Ranges, range_of};
use appliance_resources::network::RouteKind;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::interface;
use ipnet::IpNet;

use super::inventory::Inventory;
use super::sets::{Samples, Sets};
use super::sides::{LINK_LOCAL, Side, client_ranges, stranger};
use super::state::State;

/// The addresses of one host, and its interfaces.
pub(super) struct Links {
    pub(super) own: ByFamily<Samples>,
    pub(super) all: Vec<Link>,
    /// Whether the routes and the NAT of the host choose the path of a packet. Otherwise a packet can take each path.
    pub(super) follows_routes: bool,
}

/// An interface, or a pattern that stands for interfaces.
pub(super) struct Link {
    pub(super) name: String,
    /// The peers whose packets can arrive here.
    pub(super) peers: ByFamily<Samples>,
    /// The peers to which a route leads.
    pub(super) routed: ByFamily<Samples>,
    /// Whether the policy names the interface, but no route uses it at present, as for a VPN that is down.
    pub(super) is_expected: bool,
    /// Whether machines in the internet can be among the peers.
    pub(super) has_strangers: bool,
    pub(super) workload: Option<String>,
    /// Whether the search omits the forwarded paths between this link and others of this kind, because it visits their halves.
    pub(super) is_separate: bool,
    /// Whether it stands only for the packets within a bridge.
    pub(super) is_only_bridged: bool,
}

impl Links {
    /// The links of a host with its present routes.
    pub(super) fn new(inventory: &Inventory, states: &[State<'_>], sets: &Sets) -> Links {
        let network = &inventory.network;
        let local = network.routing.routes.iter().filter(|route| route.kind == RouteKind::Local);
        let mut own = Vec::from_iter(network.links().map(|(_, net)| IpNet::from(net.addr())));
        own.extend(local.map(|route| route.to));
        own.retain(|net| !net.addr().is_loopback());
        let own = ByFamily::from_fn(|family| Vec::from_iter(own.iter().filter_map(|net| family.range(net))));

        // Link-local neighbours count only if IPv6 is not filtered. Otherwise they would add IPv6 to the rows of every host.
        let ignores_ipv6 = states.iter().any(|state| !state.evaluator.filters_ipv6());
        let mut sides = Side::all(inventory, &states[states.len() - 1].evaluator);
        for side in &mut sides {
            side.unrouted.retain(|range| {
                if *range == LINK_LOCAL { ignores_ipv6 } else { !own.get(side.family).is_empty() }
            });
        }
        sides.retain(|side| !side.routed.is_empty() || !side.unrouted.is_empty());

        let by_interface = sides.chunk_by(|one, next| one.interface == next.interface);
        let mut all = Vec::from_iter(by_interface.map(|sides| Link::routed(sides, states, sets)));

        // Add the interfaces that only the policy names.
        for name in BTreeSet::from_iter(states.iter().flat_map(|state| state.evaluator.named_interfaces())) {
            let is_port = network.interfaces.get(name).is_some_and(|found| found.port_of.is_some());
            if name != LOOPBACK
                && !is_port
                && !sides.iter().any(|side| interface::matches(name, side.interface))
            {
                all.push(Link::expected(name, &sides, states, sets));
            }
        }

        // Add the bridges that no route uses, for the packets within them.
        let bridges = Side::of_unrouted_bridges(network, &states[states.len() - 1].evaluator);
        for sides in bridges.chunk_by(|one, next| one.interface == next.interface) {
            if !all.iter().any(|link| link.is_expected && link.name == sides[0].interface) {
                all.push(Link {
                    is_only_bridged: true,
                    has_strangers: false,
                    ..Link::routed(sides, states, sets)
                });
            }
        }

        // A host without another IPv6 address is represented by a link-local one.
        let own = ByFamily::from_fn(|family| match (family, own.get(family).is_empty()) {
            (Family::V6, true) => sets.samples(&[range_of(&family.address(LINK_LOCAL.0).into())], family),
            _ => sets.samples(own.get(family), family),
        });
        Links { own, all, follows_routes: true }
    }

    /// Links without routes: any address can belong to the host, or be behind any of these interfaces.
    pub(super) fn without_routes(interfaces: &BTreeSet<&str>, states: &[State<'_>], sets: &Sets) -> Links {
        let any = ByFamily::from_fn(|family| sets.samples(family.addresses().as_slice(), family));

        let link = |name: &&str| {
            let workload = workload_name(name, states);
            // A workload cannot send from most addresses. One of them is enough to show that a state lacks this check.
            let samples = |family| {
                if workload.is_none() {
                    return any.get(family).clone();
                }
                let others = Ranges::of([0, stranger(family), family.select(0, LINK_LOCAL.0)]);
                sets.samples(
                    Ranges::union([&workload_addresses(name, states, family), &others]).as_slice(),
                    family,
                )
            };

            Link::with_samples(name, workload.as_deref(), samples)
        };

        let all = interfaces.iter().map(link).collect();
        Links { own: any, all, follows_routes: false }
    }

    /// Whether the same classes of addresses can occur at the same links.
    pub(super) fn is_like(&self, other: &Links) -> bool {
        let same = |one: &ByFamily<Samples>, other: &ByFamily<Samples>| {
            one.v4.has_classes_of(&other.v4) && one.v6.has_classes_of(&other.v6)
        };
        let same_link = |(one, other): (&Link, &Link)| {
            (&one.name, one.is_expected, one.has_strangers)
                == (&other.name, other.is_expected, other.has_strangers)
                && same(&one.peers, &other.peers)
                && same(&one.routed, &other.routed)
        };

        same(&self.own, &other.own)
            && self.all.len() == other.all.len()
            && self.all.iter().zip(&other.all).all(same_link)
    }
}

impl Link {
    /// The link for the sides of one interface.
    fn routed(sides: &[Side<'_>], states: &[State<'_>], sets: &Sets) -> Link {
        let name = sides[0].interface;
        let samples = |ranges_of: fn(&Side<'_>) -> Vec<Range>| {
            ByFamily::from_fn(|family| {
                let side = sides.iter().find(|side| side.family == family);
                sets.samples(&side.map(ranges_of).unwrap_or_default(), family)
            })
        };

        Link {
            name: name.to_owned(),
            peers: samples(|side| [&side.routed[..], &side.unrouted].concat()),
            routed: samples(|side| side.routed.clone()),
            is_expected: false,
            has_strangers: sides.iter().any(Side::has_strangers),
            workload: workload_name(name, states),
            is_separate: false,
            is_only_bridged: false,
        }
    }

    /// The link for an interface that the policy names and no route uses. Any peer may be behind it, unless it belongs to a workload.
    fn expected(name: &str, sides: &[Side<'_>], states: &[State<'_>], sets: &Sets) -> Link {
        let workload = workload_name(name, states);
        let samples = |family| {
            if workload.is_some() {
                sets.samples(workload_addresses(name, states, family).as_slice(), family)
            } else if sides.iter().any(|side| side.family == family) {
                sets.samples(&client_ranges(&states[0].network, family), family)
            } else {
                Samples::default()
            }
        };

        Link::with_samples(name, workload.as_deref(), samples)
    }

    /// A link whose clients are all expected, and are the same for routed packets.
    fn with_samples(name: &str, workload: Option<&str>, samples: impl Fn(Family) -> Samples) -> Link {
        Link {
            name: name.to_owned(),
            peers: ByFamily::from_fn(&samples),
            routed: ByFamily::from_fn(&samples),
            is_expected: true,
            has_strangers: false,
            workload: workload.map(str::to_owned),
            is_separate: false,
            is_only_bridged: false,
        }
    }
}

fn workload_addresses(interface: &str, states: &[State<'_>], family: Family) -> Ranges {
    let workloads = states.iter().filter_map(|state| state.evaluator.workload_at(interface));
    Ranges::new(workloads.flat_map(|(_, addresses)| addresses.ranges(family)))
}

fn workload_name(interface: &str, states: &[State<'_>]) -> Option<String> {
    states.iter().rev().find_map(|state| Some(state.evaluator.workload_at(interface)?.0.full_name()))
}
