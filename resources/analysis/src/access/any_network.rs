//! Runs the search in a network where any packet can take any path through a host.
//!
//! A plan has only the *cells* (sets of packets that the rules treat alike) that can occur with the present interfaces, addresses and routes.
//! Some results must also hold after the host has got further ones, as it does while it boots. The search for these has the same conditions
//! and decisions, but skips no cell.
//!
//! A forwarded path has two *halves*: the interface at which a packet arrives, and the one at which it leaves.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::ResourceKey;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::network::{HostNetwork, Routing};
use appliance_resources::packet::{LOOPBACK, Packet, UNPOLICED};
use appliance_resources::rule::interface;

use super::focus::Focus;
use super::inventory::Inventory;
use super::row::Way;
use super::search::HostSearch;
use super::state::State;
use crate::tracer::PreparedPolicy;

/// A bridge for containers, one for virtual machines, and the interface of a pod. Their programs can start later than the node.
const FUTURE_INTERFACES: [&str; 3] = ["docker0", "virbr0", "cali0"];

/// One host without its routes and without NAT. It forwards everything.
pub(crate) struct AnyNetwork<'a> {
    host: &'a str,
    inventory: Inventory,
}

impl<'a> AnyNetwork<'a> {
    /// The `present` network says which interfaces have an endpoint, and which lead to guests.
    pub(crate) fn new(host: &'a str, present: &HostNetwork) -> AnyNetwork<'a> {
        let network = HostNetwork { routing: Routing::default(), nat: Vec::new(), ..forwarding_all(present) };

        AnyNetwork { host, inventory: Inventory { network, ..Inventory::default() } }
    }

    /// The host with this policy, for clients that are not blocked.
    pub(crate) fn state<'s>(&'s self, policy: &'s PreparedPolicy) -> State<'s> {
        State::new(policy, self.host, &self.inventory.network).without_own_nat().without_blocks()
    }

    /// Calls `visit` with one packet of each cell in which the states can differ. Returns whether the search has reached no limit.
    ///
    /// It visits each half of a forwarded path alone, so a closed endpoint hides nothing at another one.
    pub(crate) fn visit_changes(
        &self,
        states: &[State<'_>],
        may_continue: &dyn Fn() -> bool,
        visit: impl Fn(&Packet),
    ) -> bool {
        let no_further_policy = |_: &ResourceKey| false;
        let Some(focus) = Focus::on_change(states, &no_further_policy) else { return true };

        let rules = states.iter().flat_map(|state| state.evaluator.all_rules());
        let named = BTreeSet::from_iter(rules.flat_map(|placed| placed.rule.interfaces()).flatten());
        let matters_to_other_half = |name: &str| {
            named.iter().any(|pattern| *pattern != ANY_INTERFACE && interface::matches(pattern, name))
                || states.iter().any(|state| state.evaluator.leads_to_guests(name))
        };

        // The two halves of a forwarded path are independent unless a rule names an interface. `UNPOLICED` stands for the other half.
        let mut interfaces = self.interfaces(states, &[]);
        let separate = Vec::from_iter(interfaces.iter().copied().filter(|name| !matters_to_other_half(name)));
        interfaces.insert(UNPOLICED);

        let mut search =
            HostSearch::at_interfaces(self.host, &self.inventory, states, &interfaces, &focus, may_continue);
        for link in &mut search.links.all {
            link.is_separate = separate.contains(&link.name.as_str());
        }
        for way in Way::ALL {
            search.cells(way, &|packets, _| visit(&packets[0]));
        }
        search.space.is_complete()
    }

    /// A search of the whole paths, from each interface to each other one.
    pub(super) fn search<'s>(&'s self, states: &'s [State<'s>], focus: &Focus) -> HostSearch<'s> {
        let interfaces = self.interfaces(states, &FUTURE_INTERFACES);

        HostSearch::at_interfaces(self.host, &self.inventory, states, &interfaces, focus, &|| true)
    }

    /// The interfaces and patterns that stand for all that the host can have.
    fn interfaces<'s>(&'s self, states: &'s [State<'_>], further: &[&'s str]) -> BTreeSet<&'s str> {
        let evaluators = || states.iter().map(|state| &state.evaluator);
        let mut names = BTreeSet::from([ANY_INTERFACE]);
        for evaluator in evaluators() {
            names.extend(evaluator.named_interfaces());
            names.extend(evaluator.scope().into_iter().flat_map(|scope| &scope.declared).map(String::as_str));
        }

        // A host can have hundreds of interfaces that the policy does not tell apart. One of each kind is enough.
        let kind_of = |name: &str| {
            let patterns = names.iter().copied().filter(|pattern| interface::matches(pattern, name));
            let roles = evaluators().map(|evaluator| evaluator.role_of(name));
            (Vec::from_iter(patterns), Vec::from_iter(roles))
        };

        let present = self.inventory.network.interfaces.keys().map(String::as_str);
        let mut by_kind: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for name in names
            .iter()
            .copied()
            .chain(present.filter(|name| *name != LOOPBACK))
            .chain(further.iter().copied())
        {
            // A packet between two bridges can get another verdict than a packet within one.
            let needed = if evaluators().any(|evaluator| evaluator.leads_to_guests(name)) { 2 } else { 1 };
            let alike = by_kind.entry(kind_of(name)).or_default();
            if alike.len() < needed {
                alike.insert(name);
            }
        }
        by_kind.into_values().flatten().collect()
    }
}

/// The same network after its administrator has switched all forwarding on.
pub(super) fn forwarding_all(network: &HostNetwork) -> HostNetwork {
    HostNetwork {
        forwards_ipv4: true,
        forwards_ipv4_only_at: BTreeSet::new(),
        forwards_ipv6: true,
        ..network.clone()
    }
}
