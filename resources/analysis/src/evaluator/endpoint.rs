//! An endpoint of the host, prepared for evaluation: the policies that select it, sorted into stages and tiers, and its profiles. If one of
//! these objects is invalid, the stages that depend on it are closed.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use appliance_resources::packet::stage::{AtTheEnd, EndpointKind, PolicyClass, Stage, StageInfo};
use appliance_resources::protection::Scope;
use appliance_resources::{AnyResource, Kind, ResourceKey};

use super::address_set::{AddressSet, AddressUnion};
use super::cluster_policy::{ClusterPolicy, Placement};
use super::policies::{Profile, Rules, Tier};

/// An endpoint of the host.
pub(super) struct Endpoint {
    pub(super) key: ResourceKey,
    /// The source addresses of the workload.
    pub(super) sources: AddressUnion,
    /// The policies by stage. Stages without policies are missing.
    pub(super) tiers: BTreeMap<Stage, Vec<Tier>>,
    pub(super) profiles: Vec<Profile>,
    /// The stages that are closed, and the object that cannot be used.
    pub(super) closed: BTreeMap<Stage, ResourceKey>,
    /// The options of `protect` for guests and forwarding. `None` unless it is the endpoint of a protected host.
    pub(super) scope: Option<Scope>,
    /// Whether it denies nothing.
    pub(super) is_observed: bool,
    kind: EndpointKind,
}

impl Endpoint {
    /// Prepares the endpoint with this key. `None` if the object is no endpoint.
    pub(super) fn new(key: ResourceKey, cluster: &ClusterPolicy) -> Option<Endpoint> {
        let (objects, members) = (&cluster.objects, &cluster.members);
        let (kind, labels, names, nets) = match objects.get(&key)? {
            AnyResource::HostEndpoint(found) => {
                (EndpointKind::Host, objects.host_endpoint_labels(found), &found.spec.profiles, Vec::new())
            }
            AnyResource::WorkloadEndpoint(found) => {
                let (spec, labels) = (&found.spec, objects.workload_endpoint_labels(found));
                let nets = [&spec.ip_networks[..], &spec.allow_spoofed_source_prefixes].concat();
                (EndpointKind::Workload, labels, &spec.profiles, nets)
            }
            _ => return None,
        };

        // The error is the key of an object that cannot be used.
        let needed = names.iter().map(|name| ResourceKey::global(Kind::Profile, name));
        let profiles = objects.check(iter::once(key.clone()).chain(needed)).and_then(|()| {
            names.iter().map(|name| Profile::new(name, objects, members, cluster.now)).collect()
        });

        let mut endpoint = Endpoint {
            kind,
            scope: match objects.get(&key)? {
                AnyResource::HostEndpoint(found) => Scope::of(found),
                _ => None,
            },
            is_observed: matches!(objects.get(&key)?, AnyResource::HostEndpoint(found) if found.is_observed()),
            sources: AddressSet::parse(&nets).into(),
            tiers: BTreeMap::new(),
            profiles: Vec::new(),
            closed: BTreeMap::new(),
            key,
        };

        match profiles {
            Ok(profiles) => endpoint.profiles = profiles,
            Err(unusable) => {
                let apply_on_forward = false;
                endpoint.close(&unusable, apply_on_forward);
            }
        }

        for policy in cluster.selecting(&labels) {
            match cluster.rules(policy) {
                Ok(rules) => endpoint.add(&policy.placement, rules),
                Err(unusable) => endpoint.close(unusable, policy.placement.apply_on_forward),
            }
        }
        Some(endpoint)
    }

    /// The policies of a stage in their order, and then the profiles if they decide there.
    pub(super) fn rules(&self, stage: Stage) -> impl Iterator<Item = &Rules> {
        let policies = self.tiers.get(&stage).into_iter().flatten().flat_map(|tier| &tier.policies);
        policies.map(|policy| &**policy).chain(self.deciding_profiles(stage))
    }

    /// Like [`Endpoint::rules`], but without most of the policies that cannot match a packet for this port.
    pub(super) fn rules_for(&self, stage: Stage, port: u16) -> impl Iterator<Item = &Rules> {
        let tiers = self.tiers.get(&stage).into_iter().flatten();
        let policies = tiers.flat_map(move |tier| tier.policies_for(Some(port)));
        policies.map(|policy| &**policy).chain(self.deciding_profiles(stage))
    }

    /// Like [`Endpoint::rules`], with a list for each tier and each profile.
    pub(super) fn policy_lists(&self, stage: Stage) -> impl Iterator<Item = Vec<&Rules>> {
        let tiers = self.tiers.get(&stage).into_iter().flatten();
        let policies = tiers.map(|tier| tier.policies.iter().map(|policy| &**policy).collect());
        policies.chain(self.deciding_profiles(stage).map(|profile| vec![profile]))
    }

    fn deciding_profiles(&self, stage: Stage) -> impl Iterator<Item = &Rules> {
        self.profiles.iter().filter_map(move |profile| match profile {
            Profile::Found(rules) if stage.info().end == AtTheEnd::TiersAndProfiles => Some(rules),
            _ => None,
        })
    }

    pub(super) fn is_protected(&self) -> bool {
        self.scope.is_some()
    }

    /// Whether a policy applies in this stage, or would apply if it could be used.
    pub(super) fn has_policy(&self, stage: Stage) -> bool {
        self.tiers.contains_key(&stage) || self.closed.contains_key(&stage)
    }

    /// Adds a policy to the stages where it applies.
    fn add(&mut self, placement: &Placement, rules: &Arc<Rules>) {
        for stage in placement.stages.iter().copied().filter(|stage| stage.info().endpoint == self.kind) {
            let tiers = self.tiers.entry(stage).or_default();
            if tiers.last().is_none_or(|last| last.name != placement.tier) {
                tiers.push(Tier::new(Arc::clone(&placement.tier)));
            }
            tiers.last_mut().expect("a tier was added").add(rules, stage, placement.default_action);
        }
    }

    /// Closes the endpoint for packets to and from the host, and for forwarded packets if the policy applies to them.
    fn close(&mut self, unusable: &ResourceKey, apply_on_forward: bool) {
        // Untracked policy could deny established connections. Later stages are closed, also for packets that an untracked or
        // pre-DNAT policy accepts.
        let applies = |info: &StageInfo| match info.policies {
            PolicyClass::Normal => true,
            PolicyClass::Forward => apply_on_forward,
            PolicyClass::Untracked | PolicyClass::PreDnat => false,
        };
        for stage in Stage::ALL {
            if stage.info().endpoint == self.kind && applies(&stage.info()) {
                self.closed.entry(stage).or_insert_with(|| unusable.clone());
            }
        }
    }
}
