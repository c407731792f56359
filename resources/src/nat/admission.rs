//! The policy that lets the connections of a NatPolicy through a protected host. It is derived, and never stored.
//!
//! A protected host filters a connection to one of its addresses before NAT, so a port forward needs the rule of an `allow` for its
//! port. Masquerading needs that of an `allow --forward`. Endpoints that somebody has written in YAML get no such policy, because it
//! would take the decision away from their profiles.

use super::{Nat, NatAction};
use crate::address::Family;
use crate::kinds::policy_spec::DEFAULT_TIER;
use crate::packet::TCP;
use crate::protection::{FORWARD_TIER, PROTECTED};
use crate::rule::options::RuleOptions;
use crate::{
    Action, AnyResource, EntityRule, GlobalNetworkPolicy, Kind, ObjectMeta, PolicySpec, PolicyType, Port,
    Protocol, ProtocolName, ResourceKey, Rule,
};

/// The beginning of the name of such a policy. The name of the NatPolicy follows.
pub const PREFIX: &str = "appliance-nat-";

/// The key of the policy for the NatPolicy with this key. `None` for another kind.
pub fn key(nat: &ResourceKey) -> Option<ResourceKey> {
    let name = format!("{PREFIX}{}", nat.name);

    (nat.kind == Kind::NatPolicy).then(|| ResourceKey::global(Kind::GlobalNetworkPolicy, name))
}

/// The key of the NatPolicy from which the policy with this key is derived. `None` for any other object.
pub fn source(policy: &ResourceKey) -> Option<ResourceKey> {
    let name = policy.name.strip_prefix(PREFIX)?;

    (policy.kind == Kind::GlobalNetworkPolicy).then(|| ResourceKey::global(Kind::NatPolicy, name))
}

/// The policy for a NatPolicy, with its annotations. `None` for another kind, and for an object that the hosts ignore because it is
/// invalid or has fields of a newer version.
pub fn policy(object: &AnyResource) -> Option<AnyResource> {
    let AnyResource::NatPolicy(stored) = object else { return None };
    if object.validate().is_err() || !stored.metadata.unknown_fields.is_empty() {
        return None;
    }

    let nat = Nat::of(stored)?;
    let is_forwarded = nat.forward().is_none();
    let spec = PolicySpec {
        tier: if is_forwarded { FORWARD_TIER } else { DEFAULT_TIER }.to_owned(),
        apply_on_forward: is_forwarded,
        selector: format!("has({PROTECTED}) && ({})", stored.spec.selector),
        types: vec![PolicyType::Ingress],
        ingress: clients(&nat).into_iter().flat_map(|nets| rules(&nat, nets)).collect(),
        ..PolicySpec::default()
    };

    let annotations = stored.metadata.annotations.clone();
    let metadata = ObjectMeta { annotations, ..ObjectMeta::named(key(&object.key())?.name) };
    let mut policy = AnyResource::from(GlobalNetworkPolicy { metadata, spec });
    policy.set_defaults();
    Some(policy)
}

/// The networks for the source of each rule. A rule has only one IP version, unless it is for everybody.
fn clients(nat: &Nat) -> Vec<Vec<String>> {
    let by_family = Family::ALL.map(|family| nat.clients(family));
    if by_family.iter().all(|nets| nets.iter().any(|net| net.prefix_len() == 0)) {
        return vec![Vec::new()];
    }

    let named = by_family.into_iter().filter(|nets| !nets.is_empty());
    named.map(|nets| nets.iter().map(ToString::to_string).collect()).collect()
}

fn rules(nat: &Nat, nets: Vec<String>) -> Vec<Rule> {
    let rule = Rule {
        source: EntityRule { nets, interfaces: nat.on.clone(), ..EntityRule::default() },
        metadata: RuleOptions { expires: nat.end, ..RuleOptions::default() }.metadata(),
        ..Rule::new(Action::Allow)
    };

    match &nat.action {
        NatAction::Masquerade(out_on) => {
            vec![Rule {
                destination: EntityRule { interfaces: out_on.clone(), ..EntityRule::default() },
                ..rule
            }]
        }
        NatAction::Forward(forward) => {
            let ports = vec![Port::Range { min: *forward.ports.start(), max: *forward.ports.end() }];
            let with_protocol = |number: &u8| Rule {
                protocol: Some(Protocol::Name(if *number == TCP {
                    ProtocolName::Tcp
                } else {
                    ProtocolName::Udp
                })),
                destination: EntityRule { ports: ports.clone(), ..EntityRule::default() },
                ..rule.clone()
            };
            forward.protocols.iter().map(with_protocol).collect()
        }
    }
}
