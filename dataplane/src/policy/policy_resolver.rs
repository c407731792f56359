//! Finds the policies of one endpoint in the order of evaluation.
//!
//! If a policy that selects the endpoint cannot be enforced, the endpoint denies everything except failsafe ports, and
//! forwarded packets too if the policy has applyOnForward.
//!
//! A *scope* is the selector of a policy, and whether it is untracked. Endpoints with the same scopes have the same policies.

use std::collections::BTreeMap;
use std::rc::Rc;

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::stage::PolicyClass;
use appliance_resources::{AnyResource, Kind, PolicyType, Refusal, ResourceKey, Tier, parse_net};
use ipnet::IpNet;

use crate::policy::active_policies::{ActivePolicies, Scopes};
use crate::policy::desired::{Endpoint, ProfileRef};
use crate::policy::desired_report::EndpointPolicies;
use crate::policy::effective_labels::profiles_of;
use crate::policy::parsed::Policy;
use crate::policy::policy_list::Edit;
use crate::policy::prefix_set::outermost;
use crate::policy::profiles::Profiles;
use crate::policy::selected::Selected;

/// The policies of an endpoint, sorted into their tiers. All endpoints with the same scopes share one.
pub(crate) struct Tiered<'a> {
    pub(crate) scopes: &'a Scopes,
    /// The policies for the report, which include those that cannot be enforced.
    pub(crate) listed: EndpointPolicies,
    selected: &'a Selected,
    /// The part of the result that depends only on the policies. [`resolve`] completes a copy for each endpoint.
    endpoint: Endpoint,
}

impl<'a> Tiered<'a> {
    pub(crate) fn new(
        scopes: &'a Scopes,
        selected: &'a Selected,
        all: &ActivePolicies,
        tiers: &BTreeMap<&str, &Tier>,
    ) -> Tiered<'a> {
        let mut with_unusable = selected.enforced.clone();
        selected.unusable.values().for_each(|policy| with_unusable.edit(Edit::Add, policy));

        // A policy for forwarded packets is in another class too, and must be listed only once.
        let mut by_class = with_unusable.sorted(tiers);
        by_class.remove(&PolicyClass::Forward);
        let lists =
            |direction| by_class.values().flatten().map(|tier| tier.policies(direction).clone()).collect();
        let listed =
            EndpointPolicies { ingress: lists(PolicyType::Ingress), egress: lists(PolicyType::Egress) };

        let endpoint = Endpoint { tiers: selected.enforced.sorted(tiers), ..Endpoint::default() };
        let mut tiered = Tiered { scopes, listed, selected, endpoint };
        tiered.add_staged(all, tiers);
        tiered
    }

    /// Adds the tiers as they would be if the staged policies were enforced. Each replaces the enforced policy with its name.
    fn add_staged(&mut self, all: &ActivePolicies, tiers: &BTreeMap<&str, &Tier>) {
        let mut lists = self.selected.enforced.clone();
        for (key, staged) in &self.selected.staged {
            lists.edit(Edit::Add, staged);

            let replaced = key
                .kind
                .enforced_kind()
                .and_then(|kind| all.stored(&ResourceKey { kind, ..(**key).clone() }));
            let applies =
                |policy: &&Policy| self.scopes.contains(&policy.scope) && policy.problem().is_none();
            let Some(replaced) = replaced.filter(applies) else { continue };
            lists.edit(Edit::Remove, replaced);
            if replaced.classes().any(|class| class == PolicyClass::Normal) {
                for direction in replaced.directions() {
                    self.endpoint.replacing.entry(direction).or_default().push((**key).clone());
                }
            }
        }

        self.endpoint.staged = lists.sorted(tiers);
        self.endpoint.staged.retain(|_, tiers| {
            tiers.iter().any(|tier| tier.ingress.has_staged() || tier.egress.has_staged())
        });
    }
}

/// One endpoint with its policies, and the report about them.
pub(crate) struct ResolvedEndpoint<'a> {
    pub(crate) endpoint: Endpoint,
    pub(crate) tiered: Rc<Tiered<'a>>,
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
    tiered: &Rc<Tiered<'a>>,
    all: &ActivePolicies,
    profiles: &Profiles,
) -> ResolvedEndpoint<'a> {
    let listed_profiles = profiles_of(endpoint);
    let refs: Vec<ProfileRef> = listed_profiles.iter().map(|profile| profiles.reference(profile)).collect();
    let mut resolved = ResolvedEndpoint {
        endpoint: Endpoint {
            sources: sources_of(endpoint),
            is_observed: matches!(endpoint, AnyResource::HostEndpoint(endpoint) if endpoint.is_observed()),
            ..tiered.endpoint.clone()
        },
        tiered: Rc::clone(tiered),
        profiles: listed_profiles,
        problem: String::new(),
        refusals: refs
            .iter()
            .filter_map(|profile| refusal_if_missing(profile, &endpoint.key(), profiles))
            .collect(),
    };

    resolved.refusals.extend(
        all.without_effect(&endpoint.key(), endpoint).map(|policy| untracked_on_any(policy, endpoint)),
    );

    // An unusable policy closes the endpoint.
    for policy in tiered.selected.unusable.values() {
        let Some(reason) = policy.problem() else { continue };
        let name = format!("{} {}", policy.key.kind, policy.key.full_name());
        if resolved.problem.is_empty() {
            resolved.problem = format!("{name} cannot be enforced, everything is denied: {reason}");
        }
        resolved.endpoint.denied.insert(PolicyClass::Normal);
        if policy.applies_on_forward {
            resolved.endpoint.denied.insert(PolicyClass::Forward);
        }
    }

    let absent: Vec<&str> = refs.iter().filter_map(ProfileRef::absent).collect();
    if !absent.is_empty() && resolved.problem.is_empty() {
        resolved.problem = format!("no profile {}: packets that reach it are denied", absent.join(", "));
    }
    resolved.endpoint.profiles = refs;
    resolved
}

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

/// The refusal for a profile that an endpoint lists. `None` if the profile is present.
fn refusal_if_missing(profile: &ProfileRef, endpoint: &ResourceKey, profiles: &Profiles) -> Option<Refusal> {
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
