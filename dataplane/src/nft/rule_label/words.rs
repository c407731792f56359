//! The words for objects and directions, which the labels of rules share with the names of chains.

use appliance_resources::{Kind, PolicyType, ResourceKey};

/// Kind, namespace and name of an object: `hep/h1-eth0`, `np/web/allow-ssh`.
pub(crate) fn object(key: &ResourceKey) -> String {
    let kind = short_kind(key.kind);
    match &key.namespace {
        Some(namespace) => [kind, namespace, &key.name].join("/"),
        None => [kind, &key.name].join("/"),
    }
}

/// Reads the result of [`object`].
pub(super) fn parse_object(word: &str) -> Option<ResourceKey> {
    let (short, name) = word.split_once('/')?;
    let kind = Kind::ALL.iter().copied().find(|kind| short_kind(*kind) == short)?;

    Some(match name.split_once('/') {
        Some((namespace, name)) => ResourceKey::namespaced(kind, namespace, name),
        None => ResourceKey::global(kind, name),
    })
}

/// Calico's short name of a kind, as in `%k` of `logPrefix`.
pub(crate) fn short_kind(kind: Kind) -> &'static str {
    match kind {
        Kind::HostEndpoint => "hep",
        Kind::WorkloadEndpoint => "wep",
        Kind::Profile => "pro",
        Kind::GlobalNetworkPolicy => "gnp",
        Kind::NetworkPolicy => "np",
        Kind::StagedGlobalNetworkPolicy => "sgnp",
        Kind::StagedNetworkPolicy => "snp",
        other => other.plural(),
    }
}

/// The direction in Calico's words.
pub(crate) fn direction(direction: PolicyType) -> &'static str {
    match direction {
        PolicyType::Ingress => "ingress",
        PolicyType::Egress => "egress",
    }
}

/// Reads the result of [`direction`].
pub(super) fn parse_direction(word: &str) -> Option<PolicyType> {
    [PolicyType::Ingress, PolicyType::Egress].into_iter().find(|known| direction(*known) == word)
}
