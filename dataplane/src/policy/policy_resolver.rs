//! Finds the policies of one endpoint in the order of evaluation.
//!
//! If a policy that selects the endpoint cannot be enforced, the endpoint denies everything except failsafe ports, and
//! forwarded packets too if the policy has applyOnForward.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::stage::PolicyClass;
use appliance_resources::{AnyResource, Kind, PolicyType, Refusal, ResourceKey, Tier, parse_net};
use ipnet::IpNet;

use crate::policy::active_policies::Policy;
use crate::policy::desired::{Endpoint, EndpointTier, ProfileRef};
use crate::policy::effective_labels::profiles_of;
use crate::policy::policy_sorter::sort;
use crate::policy::prefix_set::outermost;
use crate::policy::profiles::Profiles;

/// One endpoint with its policies, and the report about them.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedEndpoint {
    pub(crate) endpoint: Endpoint,
    /// `tier/policy` in order, for the operator.
    pub(crate) ingress: Vec<String>,
    pub(crate) egress: Vec<String>,
    pub(crate) profiles: Vec<String>,
    /// Why the endpoint, or a part of it, is denied; empty if it is enforced as written.
    pub(crate) problem: String,
    pub(crate) refusals: Vec<Refusal>,
}

impl ResolvedEndpoint {
    /// Denies everything, because an object that the endpoint's policy depends on cannot be enforced.
    pub(crate) fn deny(&mut self, refusal: Refusal) {
        self.endpoint.deny();
        self.problem = format!(
            "{} {} cannot be enforced, everything is denied: {}",
            refusal.kind, refusal.name, refusal.reason
        );
        self.refusals.push(refusal);
    }
}

/// Resolves one endpoint.
pub(crate) fn resolve(
    endpoint: &AnyResource,
    selecting: &[&Policy],
    tiers: &BTreeMap<&str, &Tier>,
    profiles: &Profiles,
) -> ResolvedEndpoint {
    let (selecting, without_effect): (Vec<&Policy>, Vec<&Policy>) = selecting
        .iter()
        .copied()
        .partition(|policy| !is_any(endpoint) || !policy.classes.contains(&PolicyClass::Untracked));
    let is_staged = |policy: &&Policy| policy.key.kind.enforced_kind().is_some();
    let (staged, selecting): (Vec<&Policy>, Vec<&Policy>) = selecting.into_iter().partition(is_staged);
    let all = tiers_by_class(&selecting, tiers);
    let is_usable = |policy: &&Policy| policy.prepared.problem().is_none();
    let usable: Vec<&Policy> = selecting.iter().copied().filter(is_usable).collect();
    let staged: Vec<&Policy> = staged.into_iter().filter(is_usable).collect();
    let replacing = replacing(&usable, &staged);
    let staged = with_staged(&usable, &staged, tiers);
    let (ingress, egress) = (listed(&all, PolicyType::Ingress), listed(&all, PolicyType::Egress));
    let tiers = if usable.len() == selecting.len() { all } else { tiers_by_class(&usable, tiers) };
    let listed_profiles = profiles_of(endpoint);
    let refs: Vec<ProfileRef> = listed_profiles.iter().map(|profile| profiles.reference(profile)).collect();
    let mut resolved = ResolvedEndpoint {
        endpoint: Endpoint {
            tiers,
            staged,
            replacing,
            sources: sources_of(endpoint),
            is_observed: matches!(endpoint, AnyResource::HostEndpoint(endpoint) if endpoint.is_observed()),
            ..Endpoint::default()
        },
        ingress,
        egress,
        profiles: listed_profiles,
        problem: String::new(),
        refusals: refs.iter().filter_map(|profile| missing(profile, &endpoint.key(), profiles)).collect(),
    };
    resolved.refusals.extend(without_effect.into_iter().map(|policy| untracked_on_any(policy, endpoint)));
    for policy in &selecting {
        let Some(reason) = policy.prepared.problem() else { continue };
        let name = format!("{} {}", policy.key.kind, policy.key.full_name());
        if resolved.problem.is_empty() {
            resolved.problem = format!("{name} cannot be enforced, everything is denied: {reason}");
        }
        resolved.endpoint.denied.insert(PolicyClass::Normal);
        resolved.endpoint.denied.extend(policy.applies_on_forward.then_some(PolicyClass::Forward));
    }
    let absent: Vec<&str> = refs.iter().filter_map(ProfileRef::absent).collect();
    if !absent.is_empty() && resolved.problem.is_empty() {
        resolved.problem = format!("no profile {}: packets that reach it are denied", absent.join(", "));
    }
    resolved.endpoint.profiles = refs;
    resolved
}

fn tiers_by_class(
    selecting: &[&Policy],
    tiers: &BTreeMap<&str, &Tier>,
) -> BTreeMap<PolicyClass, Vec<EndpointTier>> {
    let sorted = |class| {
        let policies = selecting.iter().copied().filter(|policy| policy.classes.contains(&class));
        sort(&policies.collect::<Vec<_>>(), tiers)
    };
    let by_class = PolicyClass::ALL.into_iter().map(|class| (class, sorted(class)));
    by_class.filter(|(_, tiers)| !tiers.is_empty()).collect()
}

/// The tiers as they would be if the staged policies were enforced. Each replaces the enforced policy with its name.
/// Classes without a staged policy are left out.
fn with_staged(
    enforced: &[&Policy],
    staged: &[&Policy],
    tiers: &BTreeMap<&str, &Tier>,
) -> BTreeMap<PolicyClass, Vec<EndpointTier>> {
    let enforced_key = |staged: &&Policy| {
        let key = &staged.key;
        Some(ResourceKey { kind: key.kind.enforced_kind()?, ..key.clone() })
    };
    let replaced: BTreeSet<ResourceKey> = staged.iter().filter_map(enforced_key).collect();
    let kept = enforced.iter().filter(|policy| !replaced.contains(&policy.key));
    let mut by_class = tiers_by_class(&kept.chain(staged).copied().collect::<Vec<_>>(), tiers);
    by_class.retain(|class, _| staged.iter().any(|policy| policy.classes.contains(class)));
    by_class
}

/// By direction, the staged policies with the name of an enforced one that applies in this direction.
fn replacing(enforced: &[&Policy], staged: &[&Policy]) -> BTreeMap<PolicyType, Vec<ResourceKey>> {
    let enforced: BTreeMap<&ResourceKey, &Policy> =
        enforced.iter().map(|policy| (&policy.key, *policy)).collect();
    let mut replacing: BTreeMap<PolicyType, Vec<ResourceKey>> = BTreeMap::new();
    for policy in staged {
        let Some(kind) = policy.key.kind.enforced_kind() else { continue };
        let Some(replaced) = enforced.get(&ResourceKey { kind, ..policy.key.clone() }) else { continue };
        for (direction, applies) in
            [(PolicyType::Ingress, replaced.ingress), (PolicyType::Egress, replaced.egress)]
        {
            if applies && replaced.classes.contains(&PolicyClass::Normal) {
                replacing.entry(direction).or_default().push(policy.key.clone());
            }
        }
    }
    replacing
}

/// `tier/policy` for each policy that applies in one direction.
fn listed(tiers: &BTreeMap<PolicyClass, Vec<EndpointTier>>, direction: PolicyType) -> Vec<String> {
    let tiers =
        tiers.iter().filter(|(class, _)| **class != PolicyClass::Forward).flat_map(|(_, tiers)| tiers);
    let policies = |tier: &EndpointTier| -> Vec<String> {
        tier.policies(direction).iter().map(|key| format!("{}/{}", tier.name, key.full_name())).collect()
    };
    tiers.flat_map(policies).collect()
}

/// Whether the endpoint stands for all interfaces.
fn is_any(endpoint: &AnyResource) -> bool {
    matches!(endpoint, AnyResource::HostEndpoint(endpoint) if endpoint.spec.interface_name == ANY_INTERFACE)
}

/// As in Calico, untracked policy needs an endpoint with an interface of its own.
fn untracked_on_any(policy: &Policy, endpoint: &AnyResource) -> Refusal {
    let reason = format!(
        "doNotTrack has no effect on HostEndpoint {}, whose interfaceName is {ANY_INTERFACE:?}: create an endpoint for each \
         interface",
        endpoint.meta().name
    );
    Refusal { kind: policy.key.kind.name().to_owned(), name: policy.key.full_name(), reason }
}

/// The source addresses that a workload may use.
fn sources_of(endpoint: &AnyResource) -> Vec<IpNet> {
    let AnyResource::WorkloadEndpoint(endpoint) = endpoint else { return Vec::new() };
    let nets = endpoint.spec.ip_networks.iter().chain(&endpoint.spec.allow_spoofed_source_prefixes);
    outermost(&nets.filter_map(|net| parse_net(net)).collect::<Vec<IpNet>>())
}

fn missing(profile: &ProfileRef, endpoint: &ResourceKey, profiles: &Profiles) -> Option<Refusal> {
    let name = profile.absent()?;
    let why = profiles.problem(name).unwrap_or("it does not exist");
    let reason = format!(
        "{why}; {} {} lists it and denies the packets that reach it",
        endpoint.kind,
        endpoint.full_name()
    );
    Some(Refusal { kind: Kind::Profile.name().to_owned(), name: name.to_owned(), reason })
}

impl ProfileRef {
    /// The name, if the profile is missing.
    fn absent(&self) -> Option<&str> {
        match self {
            ProfileRef::Missing(key) => Some(&key.name),
            ProfileRef::Present(_) => None,
        }
    }
}
