//! What an exposure needs to know: the rules of each endpoint, which of them admit any client to a port, and the settings.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::Packet;
use appliance_resources::packet::stage::{AtTheEnd, InterfaceSide, Stage};
use appliance_resources::protection::Bridge;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, Kind, PolicyType, ResourceKey, TierAction};
use ipnet::IpNet;

use super::Evaluator;
use super::endpoint::Endpoint;
use super::paths::named;
use super::policies::{Profile, Rules};
use super::rule::Rule;
use super::trace::Steps;

/// A policy or profile, and the position of a rule in its list.
pub(crate) type RuleRef<'a> = (&'a ResourceKey, usize);

/// The stages of a packet for a process of the host.
pub(super) const TO_HOST: [Stage; 3] = [Stage::UntrackedIngress, Stage::PreDnat, Stage::Input];
pub(super) const FROM_HOST: [Stage; 2] = [Stage::UntrackedEgress, Stage::Output];

/// One HostEndpoint of the host.
pub(crate) struct OpenPorts<'a> {
    endpoint: &'a Endpoint,
    /// The tiers and profiles that a connection to the host meets.
    lists: OnceCell<Vec<RuleList<'a>>>,
}

/// The ingress rules of a tier or a profile. They have an index, because an exposure asks about the port of each.
#[derive(Default)]
struct RuleList<'a> {
    rules: Vec<(RuleRef<'a>, &'a Rule)>,
    /// The positions of the rules with exactly one port. `None` has all others.
    by_port: BTreeMap<Option<u16>, Vec<usize>>,
    denies_at_end: bool,
}

impl Evaluator {
    pub(crate) fn open_ports(&self) -> impl Iterator<Item = OpenPorts<'_>> {
        let endpoints = self.endpoints.values().filter(|endpoint| endpoint.key.kind == Kind::HostEndpoint);
        endpoints.map(|endpoint| OpenPorts { endpoint, lists: OnceCell::new() })
    }

    /// The same policy for clients that are not blocked.
    pub(crate) fn without_blocks(self) -> Evaluator {
        Evaluator { blocks: Arc::default(), ..self }
    }

    /// The same host while its kernel enforces nothing. It keeps its guest bridges.
    pub(crate) fn without_enforcement(mut self) -> Evaluator {
        for endpoint in self.endpoints.values_mut() {
            endpoint.is_observed = true;
        }
        self.interfaces.closes_unknown_workloads = false;
        Evaluator { cluster_access: None, ..self }
    }

    /// Whether a packet gets through, whatever happens to its reply.
    pub(crate) fn passes(&self, packet: Packet) -> bool {
        self.packet(packet, Steps::Omitted, false).verdict == Verdict::Allow
    }

    pub(crate) fn leads_to_guests(&self, interface: &str) -> bool {
        if self.scope().is_some() {
            self.bridge(interface).is_some()
        } else {
            Bridge::of(interface).is_some()
        }
    }

    /// The interfaces that have a HostEndpoint or that a rule names, with their addresses. `*` stands for all others.
    pub(crate) fn policed_interfaces(&self) -> BTreeMap<String, Vec<IpAddr>> {
        let mut interfaces = BTreeMap::new();
        for (name, _) in self.interfaces.own.iter().filter(|(_, key)| key.kind == Kind::HostEndpoint) {
            interfaces.insert(name.clone(), self.host.interfaces.get(name).cloned().unwrap_or_default());
        }
        if self.interfaces.any.is_some() || interfaces.is_empty() {
            interfaces
                .insert(ANY_INTERFACE.to_owned(), self.host.interfaces.values().flatten().copied().collect());
            for pattern in named([self, self], ANY_INTERFACE, PolicyType::Ingress, InterfaceSide::Arriving) {
                if self.bridge(pattern).is_none() {
                    interfaces.entry(pattern.to_owned()).or_default();
                }
            }
        }
        interfaces
    }

    /// The failsafe ports for incoming connections: protocol and port, and the clients and the interface if these are not all.
    pub(crate) fn failsafe_ports(&self) -> impl Iterator<Item = (u8, u16, Option<IpNet>, Option<String>)> {
        self.settings
            .failsafe_inbound
            .iter()
            .map(|open| (open.protocol, open.port, open.net, open.interface.clone()))
    }

    /// The DNS names of the clients that rules admit.
    pub(crate) fn client_names(&self) -> Vec<String> {
        let policies = self.endpoints.values().flat_map(|endpoint| endpoint.rules(Stage::Input));
        let names = policies.flat_map(|policy| &policy.ingress).flat_map(Rule::client_names);
        Vec::from_iter(names.cloned().collect::<BTreeSet<String>>())
    }

    /// The DNS names and patterns of the servers that rules admit.
    pub(crate) fn server_names(&self) -> Vec<String> {
        let policies = self.endpoints.values().flat_map(|endpoint| endpoint.rules(Stage::Output));
        let names = policies.flat_map(|policy| &policy.egress).flat_map(Rule::server_names);
        Vec::from_iter(names.cloned().collect::<BTreeSet<String>>())
    }

    pub(crate) fn has_cluster_access(&self) -> bool {
        self.cluster_access.is_some()
    }

    pub(crate) fn filters_ipv6(&self) -> bool {
        self.settings.applies_to_ipv6
    }

    pub(crate) fn cluster_ports(&self) -> impl Iterator<Item = u16> {
        self.host.always_open.inbound.iter().copied()
    }
}

impl<'a> OpenPorts<'a> {
    pub(crate) fn key(&self) -> &'a ResourceKey {
        &self.endpoint.key
    }

    /// The rules that allow or deny connections to the host, or those of the host, in their order.
    pub(crate) fn rules(&self, direction: PolicyType) -> impl Iterator<Item = RuleRef<'a>> {
        let (endpoint, is_ingress) = (self.endpoint, direction == PolicyType::Ingress);
        let stages = if is_ingress { &TO_HOST[..] } else { &FROM_HOST };
        stages.iter().flat_map(|stage| endpoint.rules(*stage)).flat_map(move |rules| {
            let deciding = if is_ingress { &rules.ingress } else { &rules.egress }.iter().enumerate();
            let deciding = deciding.filter(|(_, rule)| {
                matches!(rule.action, Action::Allow | Action::Deny) && !rule.is_expired()
            });
            deciding.map(|(index, _)| (&rules.key, index))
        })
    }

    /// The rules that admit some clients to a port of the host.
    pub(crate) fn allowing(&self, protocol: u8, port: u16) -> Vec<RuleRef<'a>> {
        let mut allowing = Vec::new();
        for list in self.lists.get_or_init(|| self.read_lists()) {
            if !list.follow(protocol, port, &mut allowing) {
                break;
            }
        }
        allowing
    }

    fn read_lists(&self) -> Vec<RuleList<'a>> {
        let mut lists = Vec::new();
        if TO_HOST.iter().any(|stage| self.endpoint.closed.contains_key(stage)) {
            return lists;
        }
        for stage in &TO_HOST {
            for tier in self.endpoint.tiers.get(stage).into_iter().flatten() {
                let denies_at_end =
                    stage.info().end != AtTheEnd::NextStage && tier.default_action == TierAction::Deny;
                lists.push(RuleList {
                    denies_at_end,
                    ..RuleList::new(tier.policies.iter().map(|policy| &**policy))
                });
            }
        }
        for profile in &self.endpoint.profiles {
            let Profile::Found(rules) = profile else { break };
            lists.push(RuleList::new([rules]));
        }
        lists
    }
}

impl<'a> RuleList<'a> {
    fn new(policies: impl IntoIterator<Item = &'a Rules>) -> RuleList<'a> {
        let mut list = RuleList::default();
        for policy in policies {
            for (index, rule) in
                policy.ingress.iter().enumerate().filter(|(_, rule)| rule.action != Action::Log)
            {
                list.by_port.entry(rule.only_port()).or_default().push(list.rules.len());
                list.rules.push(((&policy.key, index), rule));
            }
        }
        list
    }

    /// Collects the Allow rules that connections to a port can reach. Returns whether some get to the next list.
    fn follow(&self, protocol: u8, port: u16, allowing: &mut Vec<RuleRef<'a>>) -> bool {
        let mut positions = self.by_port.get(&None).cloned().unwrap_or_default();
        positions.extend(self.by_port.get(&Some(port)).into_iter().flatten());
        positions.sort();
        let mut some_pass = false;
        for position in positions {
            let (reference, rule) = self.rules[position];
            let Some(matches_all) = rule.matches_port(protocol, port) else { continue };
            if rule.action == Action::Allow {
                allowing.push(reference);
            }
            some_pass |= rule.action == Action::Pass;
            if matches_all {
                return some_pass;
            }
        }
        some_pass || !self.denies_at_end
    }
}
