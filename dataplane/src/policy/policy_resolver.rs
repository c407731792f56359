//! Finds the policies of one endpoint in the order of evaluation.
//!
//! If a policy that selects the endpoint cannot be enforced, the endpoint denies everything except failsafe ports, and
//! forwarded packets too if the policy has applyOnForward.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::stage::PolicyClass;
use appliance_resources::{AnyResource, Kind, PolicyType, Refusal, ResourceKey, Tier, parse_net};
use ipnet::IpNet;

use crate::policy::active_policies::Policy;
use crate::policy::desired::{Endpoint, EndpointTier, ProfileRef, Rules};
use crate::policy::effective_labels::profiles_of;
use crate::policy::policy_sorter::{SortedTier, sort};
use crate::policy::prefix_set::outermost;
use crate::policy::profiles::Profiles;

/// The policies that select an endpoint. All endpoints that match the same selectors share it.
pub(crate) struct Selected<'a> {
    /// Those that have an effect or would have one, by rank.
    pub(crate) policies: Vec<&'a Policy>,
    /// The enforced ones for each direction in the order of evaluation, for the operator.
    pub(crate) listed: Arc<[Vec<Arc<Rules>>; 2]>,
    without_effect: Vec<&'a Policy>,
    /// The enforced ones with a problem, by key.
    unusable: Vec<&'a Policy>,
    /// With its tiers only.
    endpoint: Endpoint,
}

impl<'a> Selected<'a> {
    /// `policies` are sorted by rank. `is_any` is true for an endpoint that stands for all interfaces.
    pub(crate) fn new(
        mut policies: Vec<&'a Policy>,
        is_any: bool,
        tiers: &BTreeMap<&str, &Tier>,
    ) -> Selected<'a> {
        let is_without_effect = |policy: &mut &Policy| is_any && policy.is_in(PolicyClass::Untracked);
        let without_effect = policies.extract_if(.., is_without_effect).collect();
        let enforced = || policies.iter().copied().filter(|policy| !policy.is_staged);
        let is_usable = |policy: &&Policy| policy.prepared.problem().is_none();
        let mut unusable: Vec<&Policy> = enforced().filter(|policy| !is_usable(policy)).collect();
        unusable.sort_unstable_by_key(|policy| &policy.key);
        let all = by_class(&enforced().collect::<Vec<_>>(), tiers);
        let listed = [PolicyType::Ingress, PolicyType::Egress].map(|direction| {
            let listed = all.iter().filter(|(class, _)| **class != PolicyClass::Forward);
            listed
                .flat_map(|(_, tiers)| tiers)
                .flat_map(|tier| tier.policies(direction))
                .map(Policy::rules_or_none)
                .collect()
        });
        let usable = if unusable.is_empty() {
            all
        } else {
            by_class(&enforced().filter(is_usable).collect::<Vec<_>>(), tiers)
        };
        let mut endpoint = Endpoint { tiers: endpoint_tiers(usable), ..Endpoint::default() };
        if policies.iter().any(|policy| policy.is_staged) {
            add_staged(&mut endpoint, &policies.iter().copied().filter(is_usable).collect::<Vec<_>>(), tiers);
        }
        Selected { policies, listed: Arc::new(listed), without_effect, unusable, endpoint }
    }
}

/// One endpoint with its policies, and the report about them.
pub(crate) struct ResolvedEndpoint<'a> {
    pub(crate) endpoint: Endpoint,
    pub(crate) selected: Rc<Selected<'a>>,
    pub(crate) profiles: Vec<String>,
    /// Why the endpoint, or a part of it, is denied; empty if it is enforced as written.
    pub(crate) problem: String,
    pub(crate) refusals: Vec<Refusal>,
}

impl ResolvedEndpoint<'_> {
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
pub(crate) fn resolve<'a>(
    endpoint: &AnyResource,
    selected: &Rc<Selected<'a>>,
    profiles: &Profiles,
) -> ResolvedEndpoint<'a> {
    let listed_profiles = profiles_of(endpoint);
    let refs: Vec<ProfileRef> = listed_profiles.iter().map(|profile| profiles.reference(profile)).collect();
    let mut resolved = ResolvedEndpoint {
        endpoint: Endpoint {
            sources: sources_of(endpoint),
            is_observed: matches!(endpoint, AnyResource::HostEndpoint(endpoint) if endpoint.is_observed()),
            ..selected.endpoint.clone()
        },
        selected: Rc::clone(selected),
        profiles: listed_profiles,
        problem: String::new(),
        refusals: refs.iter().filter_map(|profile| missing(profile, &endpoint.key(), profiles)).collect(),
    };
    resolved.refusals.extend(selected.without_effect.iter().map(|policy| untracked_on_any(policy, endpoint)));
    for policy in &selected.unusable {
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

fn by_class<'a>(
    policies: &[&'a Policy],
    tiers: &BTreeMap<&str, &Tier>,
) -> BTreeMap<PolicyClass, Vec<SortedTier<'a>>> {
    let sorted = |class| sort(policies.iter().copied().filter(|policy| policy.is_in(class)), tiers);
    let by_class = PolicyClass::ALL.into_iter().map(|class| (class, sorted(class)));
    by_class.filter(|(_, tiers)| !tiers.is_empty()).collect()
}

fn endpoint_tiers(
    by_class: BTreeMap<PolicyClass, Vec<SortedTier<'_>>>,
) -> BTreeMap<PolicyClass, Vec<EndpointTier>> {
    by_class
        .into_iter()
        .map(|(class, tiers)| (class, tiers.iter().map(SortedTier::to_endpoint_tier).collect()))
        .collect()
}

/// Adds the tiers as they would be if the staged policies were enforced. Each replaces the enforced policy with its name.
fn add_staged(endpoint: &mut Endpoint, policies: &[&Policy], tiers: &BTreeMap<&str, &Tier>) {
    let with_enforced_key = |policy: &&Policy| {
        let key = &*policy.key;
        Some((ResourceKey { kind: key.kind.enforced_kind()?, ..key.clone() }, key.clone()))
    };
    let staged: BTreeMap<ResourceKey, ResourceKey> = policies.iter().filter_map(with_enforced_key).collect();
    let (mut replaced, kept): (Vec<&Policy>, Vec<&Policy>) =
        policies.iter().partition(|policy| staged.contains_key(&policy.key));
    let mut with_staged = by_class(&kept, tiers);
    with_staged.retain(|class, _| kept.iter().any(|policy| policy.is_staged && policy.is_in(*class)));
    endpoint.staged = endpoint_tiers(with_staged);
    replaced.sort_unstable_by_key(|policy| &policy.key);
    for policy in replaced.into_iter().filter(|policy| policy.is_in(PolicyClass::Normal)) {
        for (direction, applies) in
            [(PolicyType::Ingress, policy.ingress), (PolicyType::Egress, policy.egress)]
        {
            if applies {
                endpoint.replacing.entry(direction).or_default().extend(staged.get(&policy.key).cloned());
            }
        }
    }
}

/// Whether the endpoint stands for all interfaces.
pub(crate) fn is_any(endpoint: &AnyResource) -> bool {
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
