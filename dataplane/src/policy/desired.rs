//! What this node should enforce, as a plain value.
//!
//! `Structure` becomes chains and rules. It is shared: if only set members changed, the next `Desired` holds the same
//! `Arc`, and no rule is rendered or compared.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use appliance_resources::expiry::Time;
use appliance_resources::nat::Nat;
use appliance_resources::packet::stage::{AtTheEnd, PolicyClass, StageInfo};
use appliance_resources::protection::{Bridge, Outgoing, Scope, SshLimits};
use appliance_resources::{PolicyType, ResourceKey, TierAction};
use ipnet::IpNet;

use crate::nft::{ByFamily, RateLimit, Set, SetKind};

pub use crate::policy::desired_report::DesiredReport;
pub use crate::policy::domains::Domains;
pub use crate::policy::policy_list::PolicyList;
pub use crate::policy::rules::{EntityMatch, IcmpMatch, PolicyRule, Rules, SetId};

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
    /// The VRF devices whose outgoing packets are not filtered at the VRF, but afterwards at its port. At the VRF a packet is
    /// untracked, so a reply would look like a new connection. These are the VRFs that have the endpoint of one of their ports, or `*`.
    pub vrfs: BTreeSet<String>,
    /// Whether the cluster has workload endpoints. Then workload interfaces without an endpoint are closed.
    pub has_workloads: bool,
    /// The networks of the ClusterAccess. `None`: everyone can reach the cluster's ports.
    pub cluster_access: Option<Vec<IpNet>>,
    /// `None` unless `any_interface` is the endpoint of a protected host.
    pub protected: Option<Protected>,
    /// The port forwards and the masquerading of this host, in the order of their precedence.
    pub nat: Vec<Nat>,
    /// With port forwards: the interfaces that have an address, so that a packet can leave where it has arrived.
    pub routed_interfaces: BTreeSet<String>,
    /// The sets with blocked addresses.
    pub blocks: BTreeMap<SetId, Blocked>,
    /// On a host that limits SSH: the IP sets that are too large to name particular clients.
    pub sets_of_everybody: BTreeSet<SetId>,
    /// The policies of those endpoints, each once.
    pub policies: Arc<PolicyList>,
    /// The same for their existing profiles.
    pub profiles: Vec<Arc<Rules>>,
    /// The IP sets of those rules, and the kinds of their kernel sets.
    pub sets: BTreeMap<SetId, ByFamily<SetKind>>,
    /// For the IP set of a selector: the shared sets that have its other addresses. Empty ones are left out.
    pub shared: BTreeMap<SetId, ByFamily<Vec<SetId>>>,
    /// For the IP set of a selector: the link-local addresses of its hosts. Empty ones are left out.
    pub link_local: BTreeMap<SetId, LinkLocal>,
    /// For each selector, by its hash: how many different lists contain its policies. `rule_renderer::sections` uses this to share work
    /// between endpoints.
    pub(crate) lists_by_selector: BTreeMap<u32, usize>,
}

/// The link-local addresses of other hosts, each with the interfaces of this host at which it belongs to them.
pub type LinkLocal = BTreeMap<IpAddr, BTreeSet<String>>;

impl Structure {
    /// All policies and profiles.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &Arc<Rules>> {
        self.policies.iter().chain(&self.profiles)
    }

    /// The setting of `protect --outgoing`. Any other host counts as open.
    pub(crate) fn outgoing(&self) -> Outgoing {
        self.protected.as_ref().map_or(Outgoing::Open, |host| host.outgoing)
    }

    /// Whether any packet can be rejected instead of dropped.
    pub(crate) fn rejects(&self) -> bool {
        self.settings.reject
            || self.policies.has_reject()
            || self.profiles.iter().any(|rules| rules.has_reject())
    }
}

/// What the rules of a protected host depend on, besides its policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protected {
    /// The settings in its endpoint.
    pub scope: Scope,
    /// The bridges of its guests that have no endpoint.
    pub bridges: BTreeMap<String, Bridge>,
    /// The bridges of containers that have a name of their own and no endpoint.
    pub named_bridges: Vec<String>,
    /// With `Forwarding::Guests`: the names and patterns of the interfaces without an endpoint that lead only to containers, virtual machines or pods.
    pub guests: BTreeSet<String>,
    /// With `Forwarding::Guests`: the other bridges without an endpoint.
    pub other_bridges: Vec<String>,
    /// What happens to its outgoing connections without a rule. The policy enforces that, so only the records depend on this.
    pub outgoing: Outgoing,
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
    /// What the SSH options of `protect` mean for rules and blocks.
    pub ssh: SshLimits,
    /// The lowest port of SSH, if `protect` has closed the host.
    pub ssh_port: Option<u16>,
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
    /// Denied packets are rejected instead of dropped.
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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failsafe {
    /// The transport protocol's number.
    pub protocol: u8,
    /// The destination port.
    pub port: u16,
    /// The addresses of the other side; `None` for all.
    pub net: Option<IpNet>,
    /// The pattern of the interface; `None` for all.
    pub interface: Option<String>,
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
    /// Whether the tier denies the packets of a stage that none of its rules has matched.
    pub(crate) fn denies_at_the_end(&self, stage: &StageInfo) -> bool {
        self.default_action == TierAction::Deny
            && stage.end != AtTheEnd::NextStage
            && !self.policies(stage.direction()).only_opens(stage.policies)
    }

    /// The policies for one direction, in order.
    pub fn policies(&self, direction: PolicyType) -> &Arc<PolicyList> {
        match direction {
            PolicyType::Ingress => &self.ingress,
            PolicyType::Egress => &self.egress,
        }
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
