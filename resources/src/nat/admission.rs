//! Derives the policy that lets the connections of a NatPolicy through a protected host. For example, a forward of 8080/tcp gets a
//! GlobalNetworkPolicy that allows 8080/tcp. The derived policy is never stored.
//!
//! A protected host filters a connection to one of its addresses before NAT, so a port forward needs the rule of an `allow` for its
//! port. Masquerading needs that of an `allow --forward`. Endpoints that somebody has written in YAML get no such policy, because it
//! would take the decision away from their profiles.
//!
//! The derived policy has the *usual* name `appliance-nat-NAME`, by which scripts and saved counters know it. If a user stores a policy
//! with that name, the derived one gets the *fallback* name `appliance-nat-NAME..derived`, which no stored policy can have.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::{Masquerading, Nat, NatAction};
use crate::address::Family;
use crate::expiry::LATEST;
use crate::kinds::policy_spec::DEFAULT_TIER;
use crate::packet::TCP;
use crate::protection::{FORWARD_TIER, PROTECTED};
use crate::rule::options::RuleOptions;
use crate::{
    Action, AnyResource, EntityRule, GlobalNetworkPolicy, Kind, ObjectMeta, PolicySpec, PolicyType, Port,
    Protocol, ProtocolName, ResourceKey, Rule, Selector,
};

/// The beginning of the name of such a policy. The name of the NatPolicy follows.
const PREFIX: &str = "appliance-nat-";

/// The end of a fallback name. Two dots are invalid in a stored name, and keep the policy's place among those that are sorted by name.
const FALLBACK_SUFFIX: &str = "..derived";

/// The key of a NatPolicy, and the two keys that its policy can have.
pub struct Keys {
    /// The NatPolicy.
    pub nat: ResourceKey,
    /// A stored policy can have this key too.
    pub usual: ResourceKey,
    /// The key while a stored policy has the usual one.
    pub fallback: ResourceKey,
}

impl Keys {
    /// Finds all three keys from one of them, whether or not the objects exist. `None` for any other key.
    pub fn of(key: &ResourceKey) -> Option<Keys> {
        let name = match key.kind {
            Kind::NatPolicy => key.name.as_str(),
            Kind::GlobalNetworkPolicy => nat_name(&key.name)?,
            _ => return None,
        };

        Some(Keys {
            nat: ResourceKey::global(Kind::NatPolicy, name),
            usual: ResourceKey::global(Kind::GlobalNetworkPolicy, [PREFIX, name].concat()),
            fallback: ResourceKey::global(
                Kind::GlobalNetworkPolicy,
                [PREFIX, name, FALLBACK_SUFFIX].concat(),
            ),
        })
    }
}

/// The usual key of the policy for the NatPolicy with this key. `None` for another kind.
pub fn key(nat: &ResourceKey) -> Option<ResourceKey> {
    Keys::of(nat).filter(|keys| keys.nat == *nat).map(|keys| keys.usual)
}

/// The name of the NatPolicy whose policy can have this name.
pub fn nat_name(policy: &str) -> Option<&str> {
    policy.strip_suffix(FALLBACK_SUFFIX).unwrap_or(policy).strip_prefix(PREFIX)
}

/// The key of the NatPolicy from which this policy is derived. `None` for any other object.
pub fn source(policy: &AnyResource) -> Option<ResourceKey> {
    if !policy.meta().is_derived {
        return None;
    }

    let name = nat_name(&policy.meta().name)?;

    Some(ResourceKey::global(Kind::NatPolicy, name))
}

/// The policy for a NatPolicy, with its annotations. `None` for another kind, and for an object that the hosts ignore because it is
/// invalid or has fields of a newer version.
///
/// An invalid policy would close its hosts, so each valid NatPolicy must give a valid one.
pub fn policy(object: &AnyResource, key: &ResourceKey) -> Option<AnyResource> {
    let AnyResource::NatPolicy(stored) = object else { return None };
    if object.validate().is_err() || !stored.metadata.unknown_fields.is_empty() {
        return None;
    }

    let mut nat = Nat::of(stored)?;

    // `10.0.0.1` and `10.0.0.1/32` are the same network, which a rule must not have twice.
    let mut seen = BTreeSet::new();
    nat.from.retain(|net| seen.insert(*net));

    // An end on the last permitted day, written in a time zone west of UTC, can be later than the limit.
    nat.end = nat.end.map(|end| end.min(LATEST.into()));

    // The added parentheses can exceed the parser's limit for the depth. That happens only if the selector has redundant ones, which its
    // canonical text omits.
    let mut selector = among_protected(&stored.spec.selector);
    if selector.parse::<Selector>().is_err() {
        selector = among_protected(&stored.spec.selector.parse::<Selector>().ok()?.canonical());
    }

    let annotations = stored.metadata.annotations.clone();
    let metadata = ObjectMeta { annotations, is_derived: true, ..ObjectMeta::named(&key.name) };
    Some(build(metadata, selector, &nat))
}

/// Restricts a selector to the endpoints of protected hosts.
fn among_protected(selector: &str) -> String {
    format!("has({PROTECTED}) && ({selector})")
}

fn build(metadata: ObjectMeta, selector: String, nat: &Nat) -> AnyResource {
    // Masqueraded connections are filtered as forwarded ones. A port forward is filtered before NAT, as a connection to the host.
    let is_masquerading = nat.forward().is_none();
    let spec = PolicySpec {
        tier: if is_masquerading { FORWARD_TIER } else { DEFAULT_TIER }.to_owned(),
        apply_on_forward: is_masquerading,
        selector,
        types: vec![PolicyType::Ingress],
        ingress: clients(nat).into_iter().flat_map(|nets| rules(nat, nets)).collect(),
        ..PolicySpec::default()
    };

    let mut policy = AnyResource::from(GlobalNetworkPolicy { metadata, spec });
    policy.set_defaults();
    policy
}

/// The networks for the source of each rule. A rule has only one IP version, unless it is for everybody.
fn clients(nat: &Nat) -> Vec<Vec<String>> {
    let by_family = Family::ALL.map(|family| nat.clients(family));
    let is_for_everybody = by_family.iter().all(|nets| nets.iter().any(|net| net.prefix_len() == 0));
    if is_for_everybody {
        return vec![Vec::new()];
    }

    let named = by_family.into_iter().filter(|nets| !nets.is_empty());
    named.map(|nets| nets.iter().map(ToString::to_string).collect()).collect()
}

/// The Allow rules for the clients in `nets`.
fn rules(nat: &Nat, nets: Vec<String>) -> Vec<Rule> {
    let rule = Rule {
        source: EntityRule { nets, interfaces: nat.on.clone(), ..EntityRule::default() },
        metadata: RuleOptions { expires: nat.end, ..RuleOptions::default() }.metadata(),
        ..Rule::new(Action::Allow)
    };

    match &nat.action {
        NatAction::Masquerade(Masquerading { out_on, .. }) => {
            vec![Rule {
                destination: EntityRule { interfaces: out_on.clone(), ..EntityRule::default() },
                ..rule
            }]
        }
        NatAction::Forward(forward) => {
            let nets = Vec::from_iter(forward.public.map(|address| IpNet::from(address).to_string()));
            if forward.is_whole_address() {
                return vec![Rule { destination: EntityRule { nets, ..EntityRule::default() }, ..rule }];
            }

            let ports = vec![Port::Range { min: *forward.ports.start(), max: *forward.ports.end() }];
            let with_protocol = |number: &u8| Rule {
                protocol: Some(Protocol::Name(if *number == TCP {
                    ProtocolName::Tcp
                } else {
                    ProtocolName::Udp
                })),
                destination: EntityRule { nets: nets.clone(), ports: ports.clone(), ..EntityRule::default() },
                ..rule.clone()
            };
            forward.protocols.iter().map(with_protocol).collect()
        }
    }
}
