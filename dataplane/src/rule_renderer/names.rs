//! Names of chains and sets.
//!
//! A chain has the name of its object and its use: `hep/h1-eth0/input`, `gnp/allow-ssh/ingress`. A long name is cut and
//! ends with a hash. Only cut names have the maximum length, so no other object can have the same chain name. Sets are
//! named by a hash of their content, because they have no name in the API.

use appliance_resources::packet::stage::{OnDeny, Stage};
use appliance_resources::rule::options::Limit;
use appliance_resources::{PolicyType, ResourceKey};
use ipnet::IpNet;
use sha2::{Digest as _, Sha256};

use crate::nft::filters::{FILTER, UNION};
use crate::nft::rule_label::words::{self, object};
use crate::nft::ruleset::DNS;
use crate::nft::{Family, Rule, SetKind, Side, rule_text};
use crate::policy::desired::Domains;
use crate::policy::desired::SetId;

/// The beginning of the names of the chains and sets that only NAT uses.
pub(crate) const NAT_PREFIX: &str = "nat";

/// The kernel accepts 255 bytes, but shorter names are easier to read.
const NAME_BYTES: usize = 100;
/// 80 bits, so that two different texts never have the same hash in practice.
const HASH_CHARACTERS: usize = 20;
/// The first letter of a set that selectors share.
const SHARED: char = 'l';
/// The first letter of a set for the `nets` of a rule.
const LITERAL: char = 'n';
/// The beginning of a set with blocked addresses.
pub(crate) const BLOCKED: &str = "blocked";
/// The beginning of a set that tells whether a limit is full.
pub(crate) const FULL_LIMIT: &str = "full_";

/// The last segment in the name of a part of a long list begins with this.
pub(crate) const PART: &str = "part-";

/// The map from interface to endpoint chain.
pub(crate) fn dispatch(stage: Stage) -> String {
    format!("endpoints/{}", stage.info().name)
}

/// The chain of one endpoint.
pub(crate) fn endpoint(stage: Stage, key: &ResourceKey) -> String {
    bounded(&object(key), &["/", stage.info().name].concat())
}

/// The chain that counts what the staged policies of one tier would deny to an endpoint.
pub(crate) fn staged(stage: Stage, key: &ResourceKey, tier: usize) -> String {
    of_endpoint(stage, key, &format!("staged-{tier}"))
}

/// The name of a staged policy in the labels of rules. Short enough that no label cuts it.
pub(crate) fn staged_label(key: &ResourceKey) -> String {
    bounded(&object(key), "")
}

/// The chain of one policy or profile. There is a second one if some stages reject packets and others drop them.
pub(crate) fn rules(key: &ResourceKey, direction: PolicyType, deny: OnDeny) -> String {
    let suffix = match (direction, deny) {
        (PolicyType::Ingress, OnDeny::Drop) => "/ingress",
        (PolicyType::Ingress, OnDeny::DenyAction) => "/ingress-reject",
        (PolicyType::Egress, OnDeny::Drop) => "/egress",
        (PolicyType::Egress, OnDeny::DenyAction) => "/egress-reject",
    };
    bounded(&object(key), suffix)
}

/// The chain that applies the limit of one rule.
pub(crate) fn limit(key: &ResourceKey, direction: PolicyType, index: usize) -> String {
    bounded(&object(key), &format!("/{}/limit-{index}", words::direction(direction)))
}

/// The set with the sources that a rate limit has seen. Each member of the set stores the limit, so a changed limit needs a new set.
pub(crate) fn sources(chain: &str, limit: Limit, family: Family) -> String {
    format!("limit{}_{}", digit(family), hash(&format!("{chain} {limit}")))
}

/// The set that has members while the [`sources`] of a limit are full.
pub(crate) fn full_limit(chain: &str, limit: Limit) -> String {
    format!("{FULL_LIMIT}{}", hash(&format!("{chain} {limit}")))
}

/// The chain for a list of alternatives. The name depends on the content, so rules with the same list share the chain.
pub(crate) fn alternatives(rules: &[Rule]) -> String {
    let texts = Vec::from_iter(rules.iter().map(|rule| rule_text::exprs(&rule.exprs)));

    format!("any/{}", hash(&texts.join("\n")))
}

/// The chain for a part of the long list in the chain `owner`. `id` distinguishes it from the other parts.
pub(crate) fn part(owner: &str, level: usize, id: &str) -> String {
    format!("{owner}/{PART}{level}-{}", hash(id))
}

/// The set with the ports of a part.
pub(crate) fn ports_of(part: &str) -> String {
    format!("{FILTER}ports_{}", hash(part))
}

/// The set with the `nets` of a part.
pub(crate) fn nets_of(part: &str, side: Side, family: Family) -> String {
    format!("{FILTER}nets{}_{}", digit(family), hash(&format!("{part} {side:?}")))
}

/// The set with the addresses of the selectors in a part.
pub(crate) fn selected_of(part: &str, side: Side, family: Family) -> String {
    format!("{UNION}{}_{}", digit(family), hash(&format!("{part} {side:?}")))
}

/// The beginning of the names of the parts of a tier, which endpoints share.
pub(crate) fn tier(name: &str, stage: &str) -> String {
    bounded(&format!("tier/{name}"), &format!("/{stage}"))
}

/// The same for a later section of the tier, which begins with the policy `first`.
pub(crate) fn section(tier: &str, first: &ResourceKey) -> String {
    format!("{tier}/{:.8}", hash(&object(first)))
}

/// Another chain of an endpoint in one stage.
pub(crate) fn of_endpoint(stage: Stage, key: &ResourceKey, purpose: &str) -> String {
    bounded(&object(key), &format!("/{}/{purpose}", stage.info().name))
}

/// The kernel set of an IP set. The name depends on the kind, because the kind of a kernel set cannot change.
pub(crate) fn ip_set(id: &SetId, kind: SetKind) -> String {
    if let (Some(blocked), SetKind::Addresses(family) | SetKind::Nets(family)) =
        (id.0.strip_prefix("b:"), kind)
    {
        return format!("{BLOCKED}{}_{blocked}", digit(family));
    }
    let letter = if id.is_shared() { SHARED } else { 's' };
    let prefix = match kind {
        SetKind::Addresses(family)
        | SetKind::Sources(family)
        | SetKind::Learned(family)
        | SetKind::Packets(family, _) => {
            format!("{letter}{}", digit(family))
        }
        SetKind::Nets(family) => format!("{letter}{}n", digit(family)),
        SetKind::AddressPorts(family) => format!("p{}", digit(family)),
        SetKind::ProtocolPorts => "p".to_owned(),
        SetKind::Families | SetKind::RecordedFamilies => "f".to_owned(),
    };
    format!("{prefix}_{}", hash(&id.0))
}

/// The kernel set for the `nets` of a rule. The name depends on the content: a changed list becomes a new set, which is
/// filled before a rule uses it.
pub(crate) fn literal(family: Family, nets: &[IpNet]) -> (String, SetKind) {
    let text: Vec<String> = nets.iter().map(IpNet::to_string).collect();
    let name = format!("{LITERAL}{}_{}", digit(family), hash(&text.join(",")));
    let single = nets.iter().all(|net| net.prefix_len() == net.max_prefix_len());
    (name, if single { SetKind::Addresses(family) } else { SetKind::Nets(family) })
}

/// The kernel set with the addresses that responses have given for these patterns.
pub(crate) fn learned(domains: &Domains, family: Family) -> String {
    format!("{DNS}learned{}_{:016x}", digit(family), domains.id())
}

/// The kernel set with the addresses that the node's own lookups have given for these names.
pub(crate) fn followed(domains: &Domains, family: Family) -> String {
    format!("{DNS}followed{}_{:016x}", digit(family), domains.id())
}

/// Whether this is a shared set, the `nets` of a rule, or a set of blocked addresses. Such a name does not depend on a selector.
pub(crate) fn is_network_list(set: &str) -> bool {
    may_be_loaded_later(set) || has_letter(set, LITERAL)
}

/// Whether a boot may load the members of this set after the rules. `missing_lists` keeps the policy closed meanwhile.
pub(crate) fn may_be_loaded_later(set: &str) -> bool {
    set.starts_with(BLOCKED) || has_letter(set, SHARED)
}

fn has_letter(set: &str, letter: char) -> bool {
    set.strip_prefix(letter).is_some_and(|rest| rest.starts_with(Family::ALL.map(digit)))
}

fn digit(family: Family) -> char {
    match family {
        Family::V4 => '4',
        Family::V6 => '6',
    }
}

/// Joins a name and a suffix. If the result would reach [`NAME_BYTES`], the name is cut and ends with its hash.
fn bounded(name: &str, suffix: &str) -> String {
    let room = NAME_BYTES - suffix.len();
    if name.len() < room {
        return [name, suffix].concat();
    }
    let kept: String = name.chars().filter(char::is_ascii).take(room - HASH_CHARACTERS - 1).collect();
    format!("{kept}_{}{suffix}", hash(name))
}

fn hash(text: &str) -> String {
    let digest = Sha256::digest(text.as_bytes());
    format!("{digest:.HASH_CHARACTERS$x}")
}

#[cfg(test)]
mod tests {
    use appliance_resources::Kind;

    use super::*;

    #[test]
    fn cut_name_cannot_be_the_name_of_another_policy() {
        let policy = |name: &str| {
            let key = ResourceKey::global(Kind::GlobalNetworkPolicy, name);
            rules(&key, PolicyType::Ingress, OnDeny::Drop)
        };
        let cut = policy(&"a".repeat(253));
        assert_eq!(cut.len(), NAME_BYTES);
        assert_ne!(cut, policy(&"a".repeat(252)));
        let imitation = cut.strip_prefix("gnp/").and_then(|cut| cut.strip_suffix("/ingress")).unwrap();
        assert_ne!(policy(imitation), cut, "a policy with the cut name gets a hash too");
        assert_eq!(policy("allow-ssh"), "gnp/allow-ssh/ingress");
    }

    #[test]
    fn objects_with_the_same_name_have_different_chains() {
        let global = ResourceKey::global(Kind::GlobalNetworkPolicy, "web");
        let namespaced = ResourceKey::namespaced(Kind::NetworkPolicy, "shop", "web");
        let names = [global, namespaced].map(|key| rules(&key, PolicyType::Egress, OnDeny::DenyAction));
        assert_eq!(names, ["gnp/web/egress-reject", "np/shop/web/egress-reject"]);
        let endpoint = endpoint(Stage::OutputTranslated, &ResourceKey::global(Kind::HostEndpoint, "h1-eth0"));
        assert_eq!(endpoint, "hep/h1-eth0/output-translated");
    }

    #[test]
    fn set_of_another_kind_has_another_name() {
        let name = |kind: fn(Family) -> SetKind| ip_set(&SetId("s:x".into()), kind(Family::V4));
        assert_ne!(name(SetKind::Addresses), name(SetKind::Nets));
        assert_ne!(name(SetKind::Addresses), name(SetKind::AddressPorts));
    }
}
