//! What this node should enforce, as a plain value.
//!
//! `Structure` becomes chains and rules. It is shared: if only set members changed, the next `Desired` holds the same
//! `Arc`, and no rule is rendered or compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use appliance_resources::expiry::Time;
use appliance_resources::protection::Bridge;
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::stage::PolicyClass;
use appliance_resources::{
    Action, EndpointReport, PolicyType, Refusal, ResourceKey, SettingReport, TierAction, UncoveredInterface,
};
use ipnet::IpNet;

use crate::nft::{ByFamily, Family, PortRange, RateLimit, Set, SetKind};

/// What this node should enforce, and the report about it.
#[derive(Clone, Debug, PartialEq)]
pub struct Desired {
    /// What becomes chains and rules.
    pub structure: Arc<Structure>,
    /// The kernel sets of every IP set that `structure` names, one for each family.
    pub sets: BTreeMap<SetId, ByFamily<Set>>,
    /// The report for the operator.
    pub report: Arc<DesiredReport>,
    /// Warnings to log once.
    pub notices: Vec<String>,
}

/// The part that becomes chains and rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Structure {
    /// The effective FelixConfiguration of this node.
    pub settings: Settings,
    /// The endpoints that apply to an interface, or will as soon as it exists.
    pub endpoints: BTreeMap<ResourceKey, Endpoint>,
    /// Endpoint by interface. An interface that an endpoint names is here before it exists, so that it is never open.
    pub interfaces: BTreeMap<String, ResourceKey>,
    /// The HostEndpoint `*`, which applies to all other interfaces.
    pub any_interface: Option<ResourceKey>,
    /// The VRFs that have the endpoint of a port, or `*`. A packet leaves through the VRF untracked, so a reply would look like a new
    /// connection. It is filtered afterwards, when it leaves through the port.
    pub vrfs: BTreeSet<String>,
    /// Whether the cluster has workload endpoints. Then workload interfaces without an endpoint are closed.
    pub has_workloads: bool,
    /// The networks of the ClusterAccess. `None`: everyone can reach the cluster's ports.
    pub cluster_access: Option<Vec<IpNet>>,
    /// If `any_interface` is the endpoint of a protected host: the bridges of its guests that have no endpoint.
    pub protected: Option<BTreeMap<String, Bridge>>,
    /// The sets with blocked addresses.
    pub blocks: BTreeMap<SetId, Blocked>,
    /// The policies and existing profiles of those endpoints, each once.
    pub rules: Vec<Arc<Rules>>,
    /// The IP sets of those rules, and the kinds of their kernel sets.
    pub sets: BTreeMap<SetId, ByFamily<SetKind>>,
    /// For the IP set of a selector: the shared sets that have its other addresses. Empty ones are left out.
    pub shared: BTreeMap<SetId, ByFamily<Vec<SetId>>>,
}

impl Structure {
    /// The IP set of each selector, as often as rules use it. An endpoint with staged policies repeats the rules of its tiers.
    pub(crate) fn address_sets(&self) -> impl Iterator<Item = &SetId> {
        let staged = self.endpoints.values().flat_map(|endpoint| endpoint.staged.values().flatten());
        let repeated = staged.flat_map(|tier| tier.ingress.policies.iter().chain(&tier.egress.policies));
        self.rules
            .iter()
            .chain(repeated)
            .filter(|rules| rules.summary.has_address_sets)
            .flat_map(|rules| rules.address_sets())
    }
}

/// Which blocked addresses a set has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blocked {
    /// Those without an end.
    Always,
    /// Those of all sets with an end, so that other addresses need only one lookup.
    Timed,
    /// Those with this end.
    Until(Time),
}

/// The default of `nftablesRefreshInterval`.
pub(crate) const REFRESH_INTERVAL: Option<Duration> = Some(Duration::from_secs(180));

/// The settings of FelixConfiguration that matter here, parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Ports of this host that no policy can close.
    pub failsafe_inbound: Vec<Failsafe>,
    /// Ports of other hosts that this host can always reach.
    pub failsafe_outbound: Vec<Failsafe>,
    /// Prefixes of workload interfaces. HostEndpoints never apply to them.
    pub workload_prefixes: Vec<String>,
    /// Workloads may send from the addresses in `allowSpoofedSourcePrefixes`.
    pub allow_spoofing: bool,
    /// Packets from a workload to this host are denied, even if policy allows them.
    pub drop_workload_to_host: bool,
    /// The UDP port of VXLAN, to which workloads may not send.
    pub blocked_vxlan_port: Option<u16>,
    /// Workloads may not send IP-in-IP packets.
    pub block_ipip: bool,
    /// The rules run after those of other firewalls.
    pub append: bool,
    /// The bits of the packet mark that the rules use.
    pub marks: Marks,
    /// Packets with an invalid connection tracking state go to the policies instead of being dropped.
    pub allow_invalid: bool,
    /// Policies apply to IPv6.
    pub ipv6: bool,
    /// The prefix for lines of Log rules, with the placeholders `%t %k %n %p`.
    pub log_prefix: String,
    /// The rate limit of each Log rule.
    pub log_rate: Option<RateLimit>,
    /// Denied packets are rejected with an ICMP error instead of dropped.
    pub reject: bool,
    /// How often the whole table is compared with the kernel; `None` for never.
    pub refresh_interval: Option<Duration>,
}

/// One bit of the packet mark for each purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    /// A Pass rule ended the tier.
    pub pass: u32,
    /// The packet is from this host and has a destination changed by NAT. It is filtered after routing.
    pub translated: u32,
    /// A policy before connection tracking or before NAT accepted the packet.
    pub accepted: u32,
}

/// A port that no policy can close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failsafe {
    /// The transport protocol's number.
    pub protocol: u8,
    /// The destination port.
    pub port: u16,
    /// The addresses of the other side; `None` for all.
    pub net: Option<IpNet>,
}

/// How the packets of an endpoint are filtered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// For each class of policies, the tiers that have one for this endpoint, in order.
    pub tiers: BTreeMap<PolicyClass, Vec<EndpointTier>>,
    /// The tiers as they would be with the staged policies, for the classes that have some. They only count packets.
    pub staged: BTreeMap<PolicyClass, Vec<EndpointTier>>,
    /// By direction, the staged policies that would replace one that applies today. If no policy is left, the profiles decide.
    pub replacing: BTreeMap<PolicyType, Vec<ResourceKey>>,
    /// Evaluated after the last tier.
    pub profiles: Vec<ProfileRef>,
    /// The classes in which everything except failsafe ports is denied, because a policy cannot be enforced.
    pub denied: BTreeSet<PolicyClass>,
    /// The source addresses that a workload may use.
    pub sources: Vec<IpNet>,
    /// Whether it denies nothing.
    pub is_observed: bool,
}

impl Endpoint {
    /// Denies everything except failsafe ports: packets to and from this host, and forwarded ones if policy applies to them.
    pub fn deny(&mut self) {
        self.denied.insert(PolicyClass::Normal);
        if self.tiers.keys().any(|class| *class != PolicyClass::Normal) {
            self.denied.insert(PolicyClass::Forward);
        }
    }
}

/// The policies of one tier that select one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointTier {
    /// Its name.
    pub name: String,
    /// What happens to a packet that no policy of the tier decided. It applies only in directions with a policy.
    pub default_action: TierAction,
    /// The policies for incoming packets, in order.
    pub ingress: Arc<PolicyList>,
    /// The policies for outgoing packets, in order.
    pub egress: Arc<PolicyList>,
}

impl EndpointTier {
    /// The list for one direction.
    pub fn list(&self, direction: PolicyType) -> &Arc<PolicyList> {
        match direction {
            PolicyType::Ingress => &self.ingress,
            PolicyType::Egress => &self.egress,
        }
    }

    /// The policies for one direction, in order.
    pub fn policies(&self, direction: PolicyType) -> &[Arc<Rules>] {
        &self.list(direction).policies
    }
}

/// Policies in order. Endpoints share the list, so what each of them needs to know about it is calculated once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyList {
    /// The policies.
    pub policies: Vec<Arc<Rules>>,
    /// Whether a rule in the direction of the list passes.
    pub has_pass: bool,
    /// Whether any rule has a limit.
    pub has_limit: bool,
}

impl PolicyList {
    pub(crate) fn new(policies: Vec<Arc<Rules>>, direction: PolicyType) -> PolicyList {
        let has_pass = policies.iter().any(|policy| policy.has_pass(direction));
        PolicyList { has_pass, has_limit: policies.iter().any(|policy| policy.summary.has_limit), policies }
    }
}

/// A profile that an endpoint lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProfileRef {
    /// It exists.
    Present(Arc<Rules>),
    /// It does not exist or cannot be enforced. Packets that reach it are denied.
    Missing(ResourceKey),
}

impl ProfileRef {
    /// The rules, if the profile exists.
    pub(crate) fn rules(&self) -> Option<&Arc<Rules>> {
        match self {
            ProfileRef::Present(rules) => Some(rules),
            ProfileRef::Missing(_) => None,
        }
    }
}

/// The parsed rules of one policy or profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The policy or profile.
    pub key: Arc<ResourceKey>,
    /// The policy's tier, or `profile` for a profile, for log lines.
    pub tier: String,
    /// For incoming packets.
    pub ingress: Vec<PolicyRule>,
    /// For outgoing packets.
    pub egress: Vec<PolicyRule>,
    /// What each change reads of all policies. Reading their rules instead would take most of the time of a change.
    pub(crate) summary: Summary,
}

/// Facts about a policy or profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) is_staged: bool,
    pub(crate) has_address_sets: bool,
    pub(crate) has_reject: bool,
    pub(crate) has_pass: bool,
    pub(crate) has_limit: bool,
    /// Decides where the sections of a long list end.
    pub(crate) name_hash: u32,
}

/// A hash that is the same in all versions: FNV-1a, whose high bits are the better ones.
pub(crate) fn name_hash(name: &str) -> u32 {
    name.bytes()
        .chain([0])
        .fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
        >> 16
}

impl Rules {
    pub(crate) fn new(
        key: Arc<ResourceKey>,
        tier: String,
        ingress: Vec<PolicyRule>,
        egress: Vec<PolicyRule>,
    ) -> Rules {
        let any = |is: fn(&PolicyRule) -> bool| ingress.iter().chain(&egress).any(is);
        let summary = Summary {
            is_staged: key.kind.enforced_kind().is_some(),
            has_address_sets: any(|rule| {
                [&rule.source, &rule.destination]
                    .iter()
                    .any(|side| side.set.is_some() || side.not_set.is_some())
            }),
            has_reject: any(|rule| rule.options.rejects),
            has_pass: any(|rule| rule.action == Action::Pass),
            has_limit: any(|rule| rule.options.limit.is_some()),
            name_hash: name_hash(&key.name),
        };
        Rules { key, tier, ingress, egress, summary }
    }

    /// The rules for one direction.
    pub fn rules(&self, direction: PolicyType) -> &[PolicyRule] {
        match direction {
            PolicyType::Ingress => &self.ingress,
            PolicyType::Egress => &self.egress,
        }
    }

    /// `tier/name`, or `tier/namespace/name`.
    fn name_in_tier(&self) -> String {
        match &self.key.namespace {
            Some(namespace) => [&self.tier[..], "/", namespace, "/", &self.key.name].concat(),
            None => [&self.tier[..], "/", &self.key.name].concat(),
        }
    }

    /// Whether a rule for one direction passes.
    pub(crate) fn has_pass(&self, direction: PolicyType) -> bool {
        self.summary.has_pass && self.rules(direction).iter().any(|rule| rule.action == Action::Pass)
    }

    /// The IP set of each selector in the rules, as often as it is used.
    pub(crate) fn address_sets(&self) -> impl Iterator<Item = &SetId> {
        let sides =
            self.ingress.iter().chain(&self.egress).flat_map(|rule| [&rule.source, &rule.destination]);
        sides.flat_map(|side| side.set.iter().chain(&side.not_set))
    }
}

/// One parsed rule. Its selectors have become IP sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyRule {
    /// What happens to a matching packet.
    pub action: Action,
    /// Reject, limit and expiry.
    pub options: RuleOptions,
    /// The only address family, if `ipVersion` or the name of an ICMP protocol restricts the rule to one.
    pub family: Option<Family>,
    /// The protocol's number.
    pub protocol: Option<u8>,
    /// Any protocol but this.
    pub not_protocol: Option<u8>,
    /// ICMP packets of this type and code.
    pub icmp: Option<IcmpMatch>,
    /// ICMP packets of other types and codes.
    pub not_icmp: Option<IcmpMatch>,
    /// Conditions on the source.
    pub source: EntityMatch,
    /// Conditions on the destination.
    pub destination: EntityMatch,
}

/// An ICMP type and an optional code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IcmpMatch {
    /// The type.
    pub kind: u8,
    /// The code; `None` for every code.
    pub code: Option<u8>,
}

/// Conditions on the source or destination. All must hold. An empty list is no condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntityMatch {
    /// The address is in one of these.
    pub nets: Vec<IpNet>,
    /// The address is in none of these.
    pub not_nets: Vec<IpNet>,
    /// The address is in this set.
    pub set: Option<SetId>,
    /// The address is not in this set.
    pub not_set: Option<SetId>,
    /// The port is one of these, or `named_ports` matches.
    pub ports: Vec<PortRange>,
    /// Address, protocol and port are in one of these sets, or `ports` matches.
    pub named_ports: Vec<SetId>,
    /// The port is none of these.
    pub not_ports: Vec<PortRange>,
    /// Address, protocol and port are in none of these sets.
    pub not_named_ports: Vec<SetId>,
}

/// Identifies an IP set by its content, so equal selectors share one set. `s:…` for addresses, `n:…` for named ports,
/// `l:…` for the network sets that selectors share, `b:…` for blocked addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SetId(pub Arc<str>);

impl SetId {
    pub(crate) fn shared(hash: u128) -> SetId {
        SetId(format!("l:{hash:x}").into())
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.0.starts_with("l:")
    }
}

impl fmt::Display for SetId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The report for the operator.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredReport {
    /// Every endpoint of this node, sorted by kind, namespace and name. [`DesiredReport::endpoints`] adds their policies.
    pub endpoints: Vec<EndpointReport>,
    /// For each endpoint, its policies for both directions. Their names are written only after the kernel has the change.
    pub policies: Vec<Arc<[Vec<Arc<Rules>>; 2]>>,
    /// Resources that are not enforced as written, sorted by kind and name.
    pub refusals: Vec<Refusal>,
    /// The open interfaces of a host that has endpoints.
    pub uncovered: Vec<UncoveredInterface>,
    /// The effective settings.
    pub settings: Vec<SettingReport>,
}

/// The names of policies in one report, with about 500 kB. Further endpoints have only their number.
const REPORTED_POLICIES_MAX: usize = 25_000;

impl DesiredReport {
    /// The endpoints, with `tier/policy` for each of their policies.
    pub fn endpoints(&self) -> Vec<EndpointReport> {
        let mut room = REPORTED_POLICIES_MAX;
        let with_policies = |(endpoint, policies): (&EndpointReport, &Arc<[Vec<Arc<Rules>>; 2]>)| {
            let count: usize = policies.iter().map(Vec::len).sum();
            let Some(left) = room.checked_sub(count) else {
                return EndpointReport { unlisted_policies: Some(count as u64), ..endpoint.clone() };
            };
            room = left;
            let [ingress_policies, egress_policies] =
                policies.each_ref().map(|list| list.iter().map(|policy| policy.name_in_tier()).collect());
            EndpointReport { ingress_policies, egress_policies, ..endpoint.clone() }
        };
        self.endpoints.iter().zip(&self.policies).map(with_policies).collect()
    }
}
