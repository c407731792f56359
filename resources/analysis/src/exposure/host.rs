//! The rules and services of each host, and the blocks.
//!
//! The *exposure* of a host lists its rules, its services, and to whom these are open. A *gap* lets packets bypass the policy, as an
//! interface without an endpoint does. A *preview* is the exposure after a change that is not stored yet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_planner::as_command;
use appliance_resources::blocks;
use appliance_resources::compact::CompactSort;
use appliance_resources::expiry::Time;
use appliance_resources::host::state::{GapKind, HostState, Protection};
use appliance_resources::nat::Nat;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::TCP;
use appliance_resources::protection::{PROTECTED, SSH_PORT};
use appliance_resources::{EnforcementState, Kind, Message, ResourceKey};
use serde::{Deserialize, Serialize};

use super::exemptions::Exemptions;
use super::forwarding::{Forwarding, open_container_networks};
use super::ineffective::Search;
use super::reach;
use super::rules::{EndpointExposure, FailsafePort, LastChange, Listing, RuleDrop};
use super::service::{OpenInterface, Service};
use crate::access::{AccessTable, Excerpts, Inventory, Side, State};
use crate::coverage::{Coverage, EndpointCoverage};
use crate::default_forwarding::UNNAMED_PROTOCOL;
use crate::evaluator::{EndpointTiers, Evaluator, OpenPorts};
use crate::tracer::PreparedPolicy;
use crate::words;

/// The exposure of one host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Exposure {
    /// Its HostEndpoints. Without one, all ports are open.
    pub endpoints: Vec<EndpointExposure>,
    /// The ports that no policy can close.
    pub failsafes: Vec<FailsafePort>,
    /// The API port and the peer port.
    pub cluster_ports: Vec<u16>,
    /// Whether a ClusterAccess limits who can reach these.
    pub has_cluster_access: bool,
    /// What else passes without a rule. `None` in a list of hosts that is no preview.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub without_rule: Option<Exemptions>,
    /// Whether `ipv6Support` is false, so that all ports are open for IPv6.
    pub ignores_ipv6: bool,
    /// The ports on which processes listen, and the published ones.
    pub services: Vec<Service>,
    /// The protocols without ports that it uses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub protocols: Vec<Service>,
    /// What it forwards. `None` if the host has not described its network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwarding: Option<Forwarding>,
    /// Its port forwards and its masquerading.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nat: Vec<ListedNat>,
    /// The hosts that its rules name, but which are behind NAT at another site.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub named_behind_nat: BTreeSet<String>,
    /// The other firewalls of the host that can drop packets.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub other_firewalls: BTreeSet<String>,
    /// The tiers of its endpoints, if the request asks for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tiers: Vec<EndpointTiers>,
}

/// A port forward, or masquerading.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListedNat {
    /// Its command, or else the name of its object.
    pub rule: String,
    /// When it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// Whether it has no effect for IPv6, because the host does not forward that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_ipv6_forwarding: bool,
    /// Those of its connections that another program drops.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub drops: Vec<RuleDrop>,
    /// The names of its NatPolicies, of which a whole address has two. Only the responding node knows them.
    #[serde(skip)]
    pub names: Vec<String>,
}

/// Whether an [`Exposure`] lists the rules. Those of all hosts together can be millions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// It does.
    WithRules,
    /// It does not.
    WithoutRules,
    /// It does not, but it has the forwarded paths, as those with rules or tiers have.
    WithPaths,
    /// It lists the tiers instead.
    WithTiers,
}

/// One host.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostExposure {
    /// The name of its node.
    pub name: String,
    /// How well it is protected. `None` if it has not answered; [`HostExposure::state`] works then too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_state: Option<HostState>,
    /// The trial of its last `protect`, if that has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired_trial: Option<String>,
    /// What its policy says.
    #[serde(flatten)]
    pub exposure: Exposure,
    /// Whether it has answered. If not, its services are not known.
    pub answered: bool,
    /// Why the kernel may not do what the policy says.
    pub problems: Vec<String>,
    /// The parts of those problems that are no gaps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<Message>,
    /// The interfaces without an endpoint, if others have one.
    pub open_interfaces: Vec<String>,
    /// The ports of its SSH server, if the request asks for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ssh_ports: Vec<u16>,
    /// In a preview: its DNS servers that may ask other servers than its resolvers, such as a recursive unbound.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub recursive_resolvers: BTreeSet<String>,
    /// The addresses from which it connects to other members, if it does not have them itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nat_addresses: Vec<IpAddr>,
    /// The proxy or load balancer through which it connects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay: Option<IpAddr>,
    /// The addresses of its interfaces, in a response about this host alone.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The present addresses of the DNS names in its incoming rules, in a response about this host alone.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub followed_names: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The last change of the settings with its failsafe ports, if the request asks for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failsafe_change: Option<LastChange>,
    /// Beside `access`, for one host without an endpoint: the endpoint that `protect` would give it, with its rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub future_endpoint: Option<EndpointExposure>,
    /// Who can reach what, if the request asks for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessTable>,
    /// Beside `access`: why some connections fail although that table admits them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<PortRemark>,
}

/// A program that does not accept the clients of its port, or a rule that lacks an address or an interface.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PortRemark {
    /// The protocol of the port, if the remark is about its sockets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<u8>,
    /// Whether a program listens on that port at all.
    pub has_program: bool,
    /// The remark, as a clause.
    pub text: String,
}

/// A blocked address or list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Block {
    /// The name of the list, or else the first address.
    pub name: String,
    /// Whether it is a list.
    pub list: bool,
    /// The number of its addresses and networks.
    pub entries: usize,
    /// The host to which it is limited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// When it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// With the flag `blocks`: the program that owns it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// With the flag `blocks`: its last change, if it is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<LastChange>,
    /// The name of its GlobalNetworkSet, or of the first one of a list.
    #[serde(skip)]
    pub set: String,
    /// With the flag `blocks`: whether the open trial adds or changes it.
    #[serde(default, rename = "isOnTrial", skip_serializing_if = "std::ops::Not::not")]
    pub is_on_trial: bool,
}

impl ListedNat {
    fn all(policy: &PreparedPolicy, network: &HostNetwork) -> Vec<ListedNat> {
        let listed = |nat: &Nat| {
            let key = ResourceKey::global(Kind::NatPolicy, &nat.name);
            let command = policy.objects().get(&key).and_then(as_command::of_policy);

            ListedNat {
                rule: command.unwrap_or_else(|| key.to_string()),
                expires: nat.end.map(|end| end.to_string()),
                lacks_ipv6_forwarding: network.lacks_ipv6_forwarding(nat),
                drops: Vec::new(),
                names: vec![nat.name.clone()],
            }
        };

        let mut all = Vec::from_iter(network.own_nat.iter().map(listed));
        // The sort is stable, so a rule with an end stays before the permanent one.
        all.compact_sort_by(|one, other| one.rule.cmp(&other.rule));

        // Entries with the same command and the same end become one, which gets the names of both.
        all.dedup_by(|next, kept| {
            let is_same = (&next.rule, &next.expires) == (&kept.rule, &kept.expires);
            if is_same {
                kept.names.append(&mut next.names);
            }
            is_same
        });
        all
    }
}

impl Exposure {
    /// The exposure of a host that has described itself.
    pub fn new(policy: &PreparedPolicy, node: &str, inventory: &Inventory, detail: Detail) -> Exposure {
        Exposure::of_change(None, policy, node, inventory, detail)
    }

    /// The same for a preview. With the policy `before` the change, it also says what closes.
    pub fn of_change(
        before: Option<&PreparedPolicy>,
        prepared: &PreparedPolicy,
        node: &str,
        sent: &Inventory,
        detail: Detail,
    ) -> Exposure {
        let state_of = |policy| State::new(policy, node, &sent.network).without_blocks();
        let state = state_of(prepared);
        let inventory = &*sent.with_own_nat(prepared, node);
        let search = Search { policy: prepared, node, network: &inventory.network };

        let mut exposure = Exposure::of_policy(&search, &state.evaluator, Some(&inventory.network), detail);
        exposure.examine(before.map(state_of), state, inventory, detail);
        exposure.nat = ListedNat::all(prepared, &inventory.network);
        exposure.other_firewalls.clone_from(&inventory.network.other_firewalls);

        let rules =
            exposure.endpoints.iter().flat_map(|endpoint| endpoint.rules.iter().chain(&endpoint.outgoing));
        exposure.named_behind_nat = prepared.named_behind_nat(node, rules.map(|listed| &listed.rule));
        exposure
    }

    /// The exposure of a host that has told only its ports, or nothing. It does not say to whom they are open.
    pub fn of_ports(policy: &PreparedPolicy, node: &str, ports: &[Service], detail: Detail) -> Exposure {
        let described = policy.network(node);
        let mut inventory = Inventory::assumed(policy.evaluator_of(node).policed_interfaces(), ports);
        inventory.network.resolvers.extend(described.into_iter().flat_map(|network| &network.resolvers));

        let state = State::new(policy, node, &inventory.network).without_own_nat().without_blocks();
        let search = Search { policy, node, network: &inventory.network };
        let mut exposure = Exposure::of_policy(&search, &state.evaluator, described, detail);

        let services = inventory.services();
        let sides = Side::all(&inventory, &state.evaluator);
        let states = [state];
        let excerpts = Excerpts::new(&states, &inventory, reach::ports(&services));

        for service in reach::examine(&excerpts, &inventory, &sides, &services) {
            let Service { protocol, port, process, published_as, redirected_to, open_on, .. } = service;
            // Unfiltered IPv6 is a gap, which the state of the host adds.
            let is_open = open_on.iter().any(|open| open.ip_version == 4 || !exposure.ignores_ipv6);
            exposure.services.push(Service {
                protocol,
                port,
                process,
                published_as,
                redirected_to,
                is_open,
                ..Service::default()
            });
        }
        exposure
    }

    /// Replaces what the policy says by what happens while the kernel does not enforce it.
    pub fn ignore_policy(
        &mut self,
        policy: &PreparedPolicy,
        node: &str,
        inventory: &Inventory,
        detail: Detail,
    ) {
        let inventory = &*inventory.with_own_nat(policy, node);
        let were_open: Vec<bool> = self.all_services().map(|service| service.is_open).collect();
        let state = State::new(policy, node, &inventory.network).without_blocks().without_enforcement();
        self.examine(None, state, inventory, detail);
        for (service, was_open) in self.all_services().zip(were_open) {
            service.is_open_by_gap = service.is_open && !was_open;
        }
    }

    /// Why a failsafe port is open, in the words for people. `protect` keeps no other TCP port open than those of SSH.
    pub fn purpose_of(&self, open: &FailsafePort) -> &'static str {
        let is_protected = self.endpoints.iter().any(|endpoint| endpoint.labels.contains_key(PROTECTED));
        let is_ssh = open.protocol == TCP && (is_protected || open.port == SSH_PORT);

        if is_ssh { words::SSH_STAYS_OPEN } else { words::ALWAYS_OPEN }
    }

    /// The ports, and then the protocols without ports.
    pub fn all_services(&mut self) -> impl Iterator<Item = &mut Service> {
        self.services.iter_mut().chain(&mut self.protocols)
    }

    /// What the policy says. The rules of an observed endpoint are described as they will apply after the observation.
    ///
    /// The network of `search` is that of the evaluator, which can be an assumed one. `described` is the real network.
    fn of_policy(
        search: &Search<'_>,
        evaluator: &Evaluator,
        described: Option<&HostNetwork>,
        detail: Detail,
    ) -> Exposure {
        let Search { policy, node, network } = *search;
        let after_observation = evaluator
            .has_observed_endpoint()
            .then(|| policy.evaluator_in(node, network).without_blocks().with_enforcement());
        let enforcing = after_observation.as_ref().unwrap_or(evaluator);

        let endpoints: Vec<OpenPorts<'_>> = enforcing.open_ports().collect();
        let listing = Listing { policy, network: described, endpoints: &endpoints };
        let listed = if detail == Detail::WithRules {
            listing.with_rules(&search.run(&endpoints))
        } else {
            listing.without_rules()
        };

        Exposure {
            endpoints: listed,
            failsafes: evaluator.failsafe_ports().map(|open| listing.failsafe(open)).collect(),
            cluster_ports: evaluator.cluster_ports().collect(),
            has_cluster_access: evaluator.has_cluster_access(),
            without_rule: (detail != Detail::WithoutRules).then(|| Exemptions::new(enforcing, described)),
            ignores_ipv6: !evaluator.filters_ipv6(),
            tiers: if detail == Detail::WithTiers { evaluator.endpoint_tiers() } else { Vec::new() },
            ..Exposure::default()
        }
    }

    /// Fills in the services, the protocols and the forwarding. `before` is the state before the change of a preview.
    fn examine(
        &mut self,
        before: Option<State<'_>>,
        state: State<'_>,
        inventory: &Inventory,
        detail: Detail,
    ) {
        let sides = Side::all(inventory, &state.evaluator);
        let bridges = Side::of_unrouted_bridges(&inventory.network, &state.evaluator);
        let forwarding = self.forwarding.insert(Forwarding::new(&state));

        if before.is_none() && detail != Detail::WithoutRules {
            forwarding.add_closed_interfaces(&state);
        }
        let open_networks = open_container_networks(&state);

        let services = inventory.services();
        let states = Vec::from_iter(before.into_iter().chain([state]));
        let excerpts =
            Excerpts::new(&states, inventory, reach::ports(&services).chain([(UNNAMED_PROTOCOL, 0)]));

        let services = reach::examine(&excerpts, inventory, &sides, &services).into_iter();
        (self.protocols, self.services) = services.partition(|service| service.port == 0);
        if detail != Detail::WithoutRules {
            forwarding.add_paths(&excerpts, &inventory.network, &sides, &bridges);
        }

        // A closed port is still reachable if its container is open at its own address.
        for service in self.services.iter_mut().filter(|service| !service.is_open) {
            let has_open_target = service
                .targets
                .iter()
                .any(|target| open_networks.iter().any(|net| net.contains(&target.ip())));
            if has_open_target {
                service.is_open = true;
                service.is_open_by_gap = true;
            }
        }
    }

    /// Marks the services that are open only because packets bypass the policy.
    pub(crate) fn add_gaps(&mut self, state: &HostState) {
        if !state.can_bypass_policy() {
            return;
        }
        let is_gap = |open: &OpenInterface| {
            (open.ip_version == 6 && state.has_gap(GapKind::Ipv6))
                || state.gaps.iter().any(|gap| gap.kind == GapKind::Interface && gap.name == open.interface)
        };
        // Without the network of the host, each gap may lead to each service.
        let is_described = self.forwarding.is_some();
        for service in self.all_services() {
            if is_described {
                service.is_open_by_gap |= service.is_open && service.open_on.iter().all(is_gap);
            } else if !service.is_open {
                service.is_open = true;
                service.is_open_by_gap = true;
            }
        }
    }
}

impl HostExposure {
    /// Sets the state, and opens the services that its gaps leave open.
    pub fn set_state(&mut self, state: HostState) {
        self.exposure.add_gaps(&state);
        self.host_state = Some(state);
    }

    /// The state of the host. If its node has not answered, the state follows from the other fields.
    pub fn state(&self) -> HostState {
        if let Some(state) = &self.host_state {
            return state.clone();
        }
        let mut state = self.assumed_coverage().state();
        if !self.answered {
            state.policy_may_be_old = true;
            if !state.is_unprotected() {
                state.protection = Protection::Unknown;
            }
        }
        state
    }

    /// The coverage of a host that has not answered, if each endpoint has the interface that it names.
    fn assumed_coverage(&self) -> Coverage {
        let mut coverage = Coverage {
            enforcement: EnforcementState::Enforcing,
            ignores_ipv6: self.exposure.ignores_ipv6,

            ..Coverage::default()
        };

        for listed in &self.exposure.endpoints {
            let endpoint = EndpointCoverage {
                interface_name: listed.interface.clone(),
                interfaces: vec![listed.interface.clone()],
                is_observed: listed.is_observed(),
                error: None,
            };
            coverage.endpoints.insert(listed.name.clone(), endpoint);
        }

        coverage
    }
}

/// The blocks that have not expired: first the lists, then the addresses that were blocked last.
pub fn blocks(policy: &PreparedPolicy, now: Time) -> Vec<Block> {
    let mut lists = BTreeMap::<&str, Block>::new();
    let mut single = Vec::new();
    for set in policy.objects().of_kind(Kind::GlobalNetworkSet).filter_map(|(_, object)| object.block()) {
        let end = Time::of(&set.metadata.annotations);
        if end.is_some_and(|end| end <= now) {
            continue;
        }

        let entries = set.spec.nets.len();
        let host = blocks::only_host(&set.metadata).cloned();
        let expires = end.map(|end| end.to_string());
        let block = Block { host, expires, set: set.metadata.name.clone(), ..Block::default() };
        match (set.metadata.labels.get(blocks::LIST), &set.spec.nets[..]) {
            (None, [only]) => single
                .push((&set.metadata.creation_timestamp, Block { name: only.clone(), entries, ..block })),
            (name, _) => {
                let name = name.unwrap_or(&set.metadata.name);
                lists
                    .entry(name)
                    .or_insert_with(|| Block { name: name.clone(), list: true, ..block })
                    .entries += entries;
            }
        }
    }

    single.sort_unstable_by(|(created, one), (other_created, other)| {
        other_created.cmp(created).then_with(|| one.name.cmp(&other.name))
    });
    lists.into_values().chain(single.into_iter().map(|(_, block)| block)).collect()
}
