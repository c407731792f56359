//! The parsed rules of policies and profiles, and their order.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{Action, PolicyType, ResourceKey};
use ipnet::IpNet;

use crate::nft::{Family, PortRange};
use crate::policy::domains::Domains;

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
    order: Order,
    /// The hash of its name, which decides whether it begins a chunk or a section of a long list.
    pub(crate) name_hash: u32,
    /// The hash of the policy's selector: its key in `Structure::lists_by_selector`.
    pub(crate) selector_hash: u32,
}

impl Hash for Rules {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name_hash.hash(state);
    }
}

/// A hash that is the same in all versions: FNV-1a, whose high bits are the better ones.
pub(crate) fn name_hash(name: &str) -> u32 {
    name.bytes()
        .chain([0])
        .fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
        >> 16
}

impl Rules {
    /// Without any rule.
    pub(crate) fn empty(key: Arc<ResourceKey>, tier: &str, order: Order) -> Rules {
        let name_hash = name_hash(&key.name);
        Rules {
            key,
            tier: tier.to_owned(),
            ingress: Vec::new(),
            egress: Vec::new(),
            order,
            name_hash,
            selector_hash: 0,
        }
    }

    /// The order of evaluation inside a tier.
    pub(crate) fn by_rank(&self, other: &Rules) -> Ordering {
        self.order.compare(other.order).then_with(|| by_name(&self.key, &other.key))
    }

    /// The rules for one direction.
    pub fn rules(&self, direction: PolicyType) -> &[PolicyRule] {
        match direction {
            PolicyType::Ingress => &self.ingress,
            PolicyType::Egress => &self.egress,
        }
    }

    /// `tier/name`, or `tier/namespace/name`.
    pub(super) fn name_in_tier(&self) -> String {
        match &self.key.namespace {
            Some(namespace) => [&self.tier[..], "/", namespace, "/", &self.key.name].concat(),
            None => [&self.tier[..], "/", &self.key.name].concat(),
        }
    }

    /// Whether a rule for one direction passes.
    pub(crate) fn has_pass(&self, direction: PolicyType) -> bool {
        self.rules(direction).iter().any(|rule| rule.action == Action::Pass)
    }

    /// Whether it has only Allow rules for the destination before NAT, as the policy of `allow --address` has.
    pub(crate) fn only_opens_addresses(&self) -> bool {
        let opens = |rule: &PolicyRule| rule.is_before_nat && rule.action == Action::Allow;

        !self.ingress.is_empty() && self.egress.is_empty() && self.ingress.iter().all(opens)
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.key.kind.enforced_kind().is_some()
    }

    pub(crate) fn has_reject(&self) -> bool {
        self.ingress.iter().chain(&self.egress).any(|rule| rule.options.rejects)
    }

    /// Whether a rule for incoming packets has a limit.
    pub(crate) fn has_limit(&self) -> bool {
        self.ingress.iter().any(|rule| rule.options.limit.is_some())
    }

    /// The DNS names in its rules, each with the direction of its rule.
    pub(crate) fn domains(&self) -> impl Iterator<Item = (PolicyType, &Arc<Domains>)> {
        let clients = self.ingress.iter().flat_map(|rule| &rule.source.domains);
        let servers = self.egress.iter().flat_map(|rule| &rule.destination.domains);
        clients
            .map(|names| (PolicyType::Ingress, names))
            .chain(servers.map(|names| (PolicyType::Egress, names)))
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
    /// Whether `destination` is compared with the address and port that the client has used, before NAT. It then has only networks and
    /// port numbers.
    pub is_before_nat: bool,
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
    /// The interface on this side has one of these patterns.
    pub interfaces: Box<[String]>,
    /// The address belongs to one of these DNS names.
    pub domains: Option<Arc<Domains>>,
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

/// The `order` of a policy or a tier. What has none is last.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Order(f64);

impl Order {
    pub(crate) fn new(order: Option<f64>) -> Order {
        // Adding 0.0 turns -0.0 into 0.0.
        Order(order.unwrap_or(f64::INFINITY) + 0.0)
    }

    pub(crate) fn compare(self, other: Order) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

/// JSON has no NaN.
impl Eq for Order {}

/// The order of policies with the same `order`, as in Calico: by the text `name/namespace/kind`, so `x-1` comes before `x`.
pub fn by_name(left: &ResourceKey, right: &ResourceKey) -> Ordering {
    fn text(ResourceKey { kind, namespace, name }: &ResourceKey) -> impl Iterator<Item = u8> {
        [name, "/", namespace.as_deref().unwrap_or_default(), "/", kind.name()]
            .into_iter()
            .flat_map(str::bytes)
    }
    text(left).cmp(text(right))
}
