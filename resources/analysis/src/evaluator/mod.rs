//! Calculates what policy does with a packet, without a network and without a kernel.
//!
//! ```text
//!   objects ─► ClusterPolicy ─► Interfaces ─► Endpoint: tiers and profiles by stage ─┐
//!   host    ─► Settings                                                              ├─► stages ─► Evaluation
//!   packet  ─────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! [`Evaluator::new`] prepares the objects once: it parses selectors, sorts tiers and policies, and finds the members of
//! selectors. [`Evaluator::evaluate`] then leads a packet through the stages of [`appliance_resources::packet::stage`].
//!
//! `difference` finds the rules that differ between two evaluators of a host. `explanation` names the rules that decide about a packet
//! or match it. `open_ports` evaluates sample packets of each rule. For a search, `conditions` lists what can decide about a packet,
//! `division` divides the packets by that, and `outline` finds the hosts with the same policy.
//!
//! The rules in the kernel are calculated by other code from the same table of stages. Tests compare both with each other,
//! so the evaluator must not use that code.

mod address_classes;
mod address_set;
mod area;
mod blocks;
mod cluster_policy;
mod conditions;
mod difference;
mod division;
mod endpoint;
mod explanation;
mod forwarding;
mod host;
mod interfaces;
mod kernel_forwarding;
mod link_local;
mod members;
mod named_connections;
mod objects;
mod open_ports;
mod outline;
mod own_nat;
mod policies;
mod protected_host;
mod region;
mod rule;
mod selector_index;
mod selectors;
mod ssh_limits;
mod stages;
mod tier_order;
mod trace;
mod visit;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::packet::{ConnectionState, ICMP, ICMP_V6, Packet, SCTP, TCP};
use appliance_resources::rule::verdict::Verdict;

use self::blocks::Blocks;
use self::endpoint::Endpoint;
use self::host::Settings;
use self::interfaces::Interfaces;
use self::own_nat::OwnNat;
pub(crate) use self::{
    address_classes::AddressClasses,
    address_set::AddressUnion,
    area::Dimension,
    cluster_policy::ClusterPolicy,
    conditions::PlacedRule,
    difference::{Difference, without_same_ends},
    division::divide,
    explanation::{Explanation, MatchingRule, Passage},
    objects::{AllLabels, Objects},
    open_ports::OpenPorts,
    outline::PolicyOutline,
    region::Region,
    rule::Rule,
    trace::Steps,
};
pub use self::{
    address_set::AddressSet,
    forwarding::OwnTranslation,
    host::Host,
    kernel_forwarding::KernelForwarding,
    objects::Changes,
    tier_order::{EndpointTiers, ListedTier, TierOrder},
    trace::{
        Condition, ConnectionEvaluation, EntityCondition, Evaluation, Reason, RuleResult, RuleStep,
        StageTrace,
    },
};

pub(crate) use self::link_local::LinkLocalHosts;
use self::rule::Seen;
#[cfg(test)]
pub(crate) use self::visit::COMPARED_RULES;
use appliance_resources::packet::stage::{Stage, StageInfo};
use appliance_resources::{AnyResource, Kind, ResourceKey};
use ipnet::IpNet;

/// The policy of one host, prepared for many packets.
pub struct Evaluator {
    host: Host,
    settings: Arc<Settings>,
    interfaces: Interfaces,
    endpoints: BTreeMap<ResourceKey, Endpoint>,
    has_untracked_policy: bool,
    /// The networks of the ClusterAccess, if there is one.
    cluster_access: Option<Vec<IpNet>>,
    blocks: Arc<Blocks>,
    /// The port forwards and the masquerading of the host.
    nat: OwnNat,
    link_local_hosts: Arc<LinkLocalHosts>,
    /// Whether each source has used up each limit.
    exceeds_limits: bool,
}

impl Evaluator {
    /// Prepares the objects of the whole cluster for one host.
    ///
    /// The objects are as they are stored, with their defaults. A HostEndpoint without `expectedIPs` adds no addresses to
    /// selectors, as in Calico. To add those that its host reports, call [`appliance_resources::ReportedAddresses::complete`] first.
    pub fn new<'a>(host: Host, objects: impl IntoIterator<Item = &'a AnyResource>) -> Evaluator {
        Evaluator::in_cluster(host, &cluster_with(objects))
    }

    /// The same at a time, for rules and blocks that expire.
    pub fn at<'a>(now: Time, host: Host, objects: impl IntoIterator<Item = &'a AnyResource>) -> Evaluator {
        let cluster = cluster_with(objects);
        Evaluator::in_cluster(host, &cluster.at(now).unwrap_or(cluster))
    }

    /// The same policy for a source that has used up all limits.
    #[must_use]
    pub fn over_limits(self) -> Evaluator {
        Evaluator { exceeds_limits: true, ..self }
    }

    /// The same policy, whose selectors also match the link-local addresses of these hosts.
    pub(crate) fn with_link_local(self, link_local_hosts: Arc<LinkLocalHosts>) -> Evaluator {
        Evaluator { link_local_hosts, ..self }
    }

    /// The link-local addresses of the protected hosts on the link of an interface.
    pub(crate) fn link_local_hosts_at(&self, interface: &str) -> Vec<IpAddr> {
        self.link_local_hosts.at_interface(interface, &self.host.links)
    }

    /// The packet as the rules of one stage see it.
    fn seen<'p>(&'p self, packet: &'p Packet, info: &StageInfo) -> Seen<'p> {
        let seen = Seen::new(packet, info);
        let labels =
            |end: SocketAddr, interface| self.link_local_hosts.labels(end.ip(), interface, &self.host.links);

        Seen {
            link_local_hosts: [labels(seen.source, seen.arriving), labels(seen.destination, seen.leaving)],
            ..seen
        }
    }

    /// The blocked addresses of one IP version.
    pub(crate) fn blocked(&self, family: Family) -> impl Iterator<Item = Range> {
        self.blocks.all.ranges(family)
    }

    /// The sets that block an address.
    pub(crate) fn blocks_of(&self, address: IpAddr) -> impl Iterator<Item = &ResourceKey> {
        self.blocks.with_address(address)
    }

    /// The addresses that reach the ports of the cluster even if they belong to no member.
    pub(crate) fn cluster_clients(&self, family: Family) -> Ranges {
        match &self.cluster_access {
            Some(nets) => Ranges::new(nets.iter().filter_map(|net| family.range(net))),
            None => family.addresses(),
        }
    }

    /// Prepares one of many hosts, which share most of the preparation in `cluster`.
    pub(crate) fn in_cluster(host: Host, cluster: &ClusterPolicy) -> Evaluator {
        let settings = cluster.settings(&host.name);
        let interfaces = Interfaces::new(&host, &settings, &cluster.objects);
        let prepare = |key: ResourceKey| Some((key.clone(), Endpoint::new(key, cluster)?));
        let endpoints: BTreeMap<_, _> = interfaces.endpoints().into_iter().filter_map(prepare).collect();
        let has_untracked_policy = endpoints.values().any(|endpoint| {
            endpoint.has_policy(Stage::UntrackedIngress) || endpoint.has_policy(Stage::UntrackedEgress)
        });
        let cluster_access =
            cluster.objects.of_kind(Kind::ClusterAccess).find_map(|(_, object)| match object {
                AnyResource::ClusterAccess(access) => Some(access.spec.parsed_nets()),
                _ => None,
            });

        let scope = interfaces.any.as_ref().and_then(|key| endpoints.get(key)?.scope.as_ref());
        let with_resolvers =
            scope.and_then(|scope| settings.with_resolvers(scope, &host.always_open.resolvers));
        let settings = with_resolvers.map_or(settings, Arc::new);

        Evaluator {
            blocks: cluster.blocks(&host.name),
            nat: OwnNat::new(cluster.nat_of(&host.name)),
            host,
            settings,
            interfaces,
            endpoints,
            has_untracked_policy,
            cluster_access,
            link_local_hosts: Arc::default(),
            exceeds_limits: false,
        }
    }

    /// Leads a connection through the host: its first packet, and the answer to it.
    ///
    /// The answer to a tracked packet belongs to an established connection. If an untracked policy accepted the packet,
    /// connection tracking does not know the connection, and the answer needs rules of its own.
    pub fn evaluate_connection(&self, first: &Packet) -> ConnectionEvaluation<'_> {
        self.connection(first, Steps::Recorded)
    }

    /// Only the verdict of [`Evaluator::evaluate_connection`].
    pub fn verdict(&self, first: &Packet) -> Verdict {
        self.connection(first, Steps::Omitted).verdict()
    }

    pub(crate) fn connection(&self, first: &Packet, steps: Steps) -> ConnectionEvaluation<'_> {
        if self.bypasses_rules(first) {
            return ConnectionEvaluation { request: Evaluation::bridged(first), reply: None };
        }

        let mut connection = self.connection_in_stages(first, steps);
        self.limit_forwarding(&mut connection.request);
        if connection.request.verdict == Verdict::Deny {
            connection.reply = None;
        }
        connection
    }

    /// Whether a packet passes a bridge of the host without meeting any rule. The clients of a masquerading send to the host instead.
    pub(crate) fn bypasses_rules(&self, first: &Packet) -> bool {
        self.host.forwarding.as_ref().is_some_and(|kernel| kernel.bypasses_rules(first))
            && self.own_translation(first).is_none()
    }

    /// What the policy alone does with a connection, whether or not the host forwards it.
    pub(crate) fn connection_in_stages(&self, first: &Packet, steps: Steps) -> ConnectionEvaluation<'_> {
        let is_reply = false;
        let request = self.packet(first.clone(), steps, is_reply);
        let is_tracked = !request.skips_tracking && first.connection != ConnectionState::Untracked;
        let reply_state = match is_tracked {
            true => ConnectionState::Established,
            // Only UDP and protocols that the kernel does not know can begin a connection with an answer.
            false if matches!(first.protocol, TCP | SCTP | ICMP | ICMP_V6) => ConnectionState::Invalid,
            false => ConnectionState::New,
        };

        // Only untracked policy and the checks of workloads can deny a packet of an established connection.
        let needs_reply =
            !is_tracked || self.has_untracked_policy || self.interfaces.closes_unknown_workloads;
        let reply = match request.verdict {
            Verdict::Allow if steps == Steps::Omitted && !needs_reply => None,
            Verdict::Allow => {
                request.packet.reply(reply_state).map(|reply| self.packet(reply, steps, is_tracked))
            }
            Verdict::Deny => None,
        };
        ConnectionEvaluation { request, reply }
    }
}

fn cluster_with<'a>(objects: impl IntoIterator<Item = &'a AnyResource>) -> ClusterPolicy {
    ClusterPolicy::default()
        .with_changes(objects.into_iter().map(|object| (object.key(), Some(object.clone()))).collect_map())
}

#[cfg(test)]
pub(crate) mod tests;
