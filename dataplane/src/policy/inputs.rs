//! The first step of the policy calculation: validates each `Update`, and keeps the last state of the resources that this node needs whole.
//!
//! The API has validated the resources already, but an older version may have accepted what this one refuses. Status
//! and revision are removed first, so that a status write never causes a calculation.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::blocks::ban::Ban;
use appliance_resources::node_configuration::is_setting_of_other_node;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{
    AnyResource, InterfaceAddresses, Kind, NodeStatus, ObjectMeta, Refusal, ResourceKey,
};

use crate::policy::effective_labels::node_of;

/// The kinds with a `PolicySpec`.
pub(crate) const POLICIES: [Kind; 4] = [
    Kind::GlobalNetworkPolicy,
    Kind::NetworkPolicy,
    Kind::StagedGlobalNetworkPolicy,
    Kind::StagedNetworkPolicy,
];

/// The current state of one resource or host. An update may be repeated, and a newer one replaces all older ones.
#[derive(Clone, Debug)]
pub enum Update {
    /// The resource exists. Boxed, because the kinds differ much in size.
    Set(Box<AnyResource>),
    /// Like `Set`, for a resource that is decoded only when its turn comes. Thousands of decoded resources would need several times the
    /// memory of their values, and the allocator could not return that memory afterwards.
    Encoded {
        /// Its key.
        key: ResourceKey,
        /// Its value in the store.
        value: Arc<[u8]>,
        /// Decodes the value. `None` counts as a deletion.
        decode: fn(&ResourceKey, &[u8]) -> Option<AnyResource>,
    },
    /// The GlobalNetworkSet exists, and is a ban: a block of one address that a program such as fail2ban has added.
    Ban {
        /// Its name.
        name: String,
        /// Its content.
        ban: Ban,
    },
    /// No ban exists, except those of the following updates.
    NoBans,
    /// The timed bans that were found in the kernel, which the store may have lost in a crash (`reconciler::kept_bans`). They are enforced
    /// beside those of the store, and replace the previous list.
    KeptBans(Vec<Ban>),
    /// The resource does not exist or cannot be decoded.
    Deleted(ResourceKey),
    /// What a host reports about its interfaces.
    Addresses {
        /// The name of its node.
        node: String,
        /// Its addresses. None if it does not report any more.
        interfaces: InterfaceAddresses,
    },
}

/// The resources that this node needs whole. `active_policies` has the usable policies in a smaller form, and `ip_sets` the endpoints of
/// other nodes. The settings of other nodes are not kept.
#[derive(Clone, Debug)]
pub(crate) struct Inputs {
    node: String,
    resources: BTreeMap<Kind, BTreeMap<ResourceKey, StoredResource>>,
    /// A second index of the resources that cannot be enforced as written, so that no calculation must search all endpoints of the cluster
    /// for them.
    unusable: BTreeMap<ResourceKey, StoredResource>,
}

/// One resource and whether it is valid.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StoredResource {
    /// It can be used.
    Valid(Arc<AnyResource>),
    /// It failed validation.
    Invalid {
        /// The resource as it is in the store.
        resource: Arc<AnyResource>,
        /// All validation errors.
        reason: String,
    },
}

impl StoredResource {
    /// The resource as it is in the store.
    pub(crate) fn resource(&self) -> &Arc<AnyResource> {
        match self {
            StoredResource::Valid(resource) | StoredResource::Invalid { resource, .. } => resource,
        }
    }

    /// Why it cannot be enforced as written.
    pub(crate) fn problem(&self) -> Option<String> {
        match self {
            StoredResource::Valid(resource) => newer_fields(resource.meta()),
            StoredResource::Invalid { reason, .. } => Some(reason.clone()),
        }
    }

    /// The resource, if it may be used.
    pub(crate) fn valid(&self) -> Option<&Arc<AnyResource>> {
        matches!(self, StoredResource::Valid(_)).then(|| self.resource())
    }
}

/// The effect of one update.
#[derive(Clone, Debug)]
pub(crate) struct ResourceChange {
    pub(crate) key: ResourceKey,
    /// The state before; `None` if the resource did not exist, or was usable and not kept.
    pub(crate) before: Option<StoredResource>,
    /// The state now; `None` if the resource does not exist.
    pub(crate) now: Option<StoredResource>,
}

impl ResourceChange {
    /// A log line, if the resource is invalid for a reason that was not logged before.
    pub(crate) fn notice(&self) -> Option<String> {
        let Some(StoredResource::Invalid { reason, .. }) = &self.now else { return None };
        if matches!(&self.before, Some(StoredResource::Invalid { reason: known, .. }) if known == reason) {
            return None;
        }
        let (kind, name) = (self.key.kind.name(), self.key.full_name());
        Some(format!("Validation failed for {kind} {name}, {}: {reason}", consequence(self.key.kind)))
    }
}

impl Inputs {
    pub(crate) fn new(node: &str) -> Inputs {
        Inputs { node: node.to_owned(), resources: BTreeMap::new(), unusable: BTreeMap::new() }
    }

    /// Stores a resource, or its absence. Returns `None` if it is certain that nothing changed that matters for enforcement.
    pub(crate) fn on_resource(
        &mut self,
        key: ResourceKey,
        resource: Option<AnyResource>,
    ) -> Option<ResourceChange> {
        let now = resource.map(|resource| validated(without_status(resource)));
        let is_ignored = matches!(key.kind, Kind::NodeReport | Kind::ClusterInformation);
        let is_staged = key.kind.enforced_kind().is_some();
        let has_effect = key.kind.info().no_effect.is_none() || is_staged;
        if is_ignored || !has_effect {
            return None;
        }

        let earlier_unusable = match &now {
            Some(now) if now.problem().is_some() => self.unusable.insert(key.clone(), now.clone()),
            _ => self.unusable.remove(&key),
        };
        if POLICIES.contains(&key.kind) {
            return Some(ResourceChange { key, before: earlier_unusable, now });
        }

        let kept = now.as_ref().filter(|now| !self.is_of_other_node(&key, now.resource()));
        let known = self.resources.entry(key.kind).or_default();
        let before = match kept {
            Some(now) => known.insert(key.clone(), now.clone()),
            None => known.remove(&key),
        };
        let before = before.or(earlier_unusable);

        // The earlier state of an endpoint of another node is not known here.
        let may_delete_endpoint =
            now.is_none() && matches!(key.kind, Kind::HostEndpoint | Kind::WorkloadEndpoint);
        (before != now || may_delete_endpoint).then_some(ResourceChange { key, before, now })
    }

    fn is_of_other_node(&self, key: &ResourceKey, resource: &AnyResource) -> bool {
        match node_of(resource) {
            // The labels of the endpoint with that name select the NAT, whichever node it names.
            Some(node) => node != self.node && *key != endpoint_key(&self.node),
            None => is_setting_of_other_node(key, &self.node),
        }
    }

    /// One resource that is kept, even if it is invalid.
    pub(crate) fn get(&self, key: &ResourceKey) -> Option<&AnyResource> {
        Some(self.resources.get(&key.kind)?.get(key)?.resource().as_ref())
    }

    /// The kept resources of one kind, with the invalid ones.
    pub(crate) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&ResourceKey, &AnyResource)> {
        let known = self.resources.get(&kind).into_iter().flatten();
        known.map(|(key, known)| (key, known.resource().as_ref()))
    }

    /// Why a resource cannot be enforced as written.
    pub(crate) fn problem(&self, key: &ResourceKey) -> Option<String> {
        self.unusable.get(key)?.problem()
    }

    /// The resources with a problem.
    pub(crate) fn unusable(&self) -> impl Iterator<Item = (&ResourceKey, &AnyResource)> {
        self.unusable.iter().map(|(key, known)| (key, known.resource().as_ref()))
    }

    /// The invalid resources, by kind and name.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = Refusal> {
        self.unusable.iter().filter_map(|(key, known)| match known {
            StoredResource::Valid(_) => None,
            StoredResource::Invalid { reason, .. } => Some(Refusal {
                kind: key.kind.name().to_owned(),
                name: key.full_name(),
                reason: format!("Validation failed, {}: {reason}", consequence(key.kind)),
            }),
        })
    }
}

/// Words for the log and the report: what this node does about an invalid resource. Calico ignores such a resource, which can open a host
/// or empty a block list.
fn consequence(kind: Kind) -> &'static str {
    match kind {
        Kind::GlobalNetworkPolicy | Kind::NetworkPolicy => "denying the endpoints its selector picks",
        Kind::HostEndpoint => "denying its traffic",
        Kind::GlobalNetworkSet | Kind::NetworkSet | Kind::Tier => "denying the endpoints that use it",
        Kind::FelixConfiguration | Kind::Node | Kind::ClusterAccess => "using it as it is",
        _ => "treating as missing",
    }
}

fn validated(resource: AnyResource) -> StoredResource {
    let errors = resource.validate().err().unwrap_or_default();
    let mut reasons: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
    if matches!(resource.kind(), Kind::GlobalNetworkPolicy | Kind::NetworkPolicy | Kind::Profile) {
        reasons.extend(newer_fields(resource.meta()));
    }
    let resource = Arc::new(resource);
    if reasons.is_empty() {
        StoredResource::Valid(resource)
    } else {
        StoredResource::Invalid { resource, reason: reasons.join("; ") }
    }
}

/// Why an object cannot be enforced as written although it is valid: a newer version put fields into it that this
/// version does not know. Without them a rule could match more packets than its author wants, so nothing is enforced
/// in part:
///
/// | object | what is denied, failsafe ports aside |
/// |---|---|
/// | GlobalNetworkPolicy, NetworkPolicy | the endpoints that it selects |
/// | Profile | what reaches the profile, as if it were missing |
/// | Tier | the endpoints that have a policy in it |
/// | HostEndpoint, WorkloadEndpoint | the endpoint |
/// | GlobalNetworkSet, NetworkSet | the endpoints that have a policy with a selector for it |
///
/// An invalid object has the same effect. Unknown settings of a Node or FelixConfiguration are ignored. A setting that older versions must
/// not ignore needs a feature level.
pub(crate) fn newer_fields(metadata: &ObjectMeta) -> Option<String> {
    let fields = metadata.unknown_fields.in_spec();
    let fields = fields.join(", ");
    (!fields.is_empty()).then(|| format!("this version does not know {fields}; upgrade this host"))
}

fn without_status(mut resource: AnyResource) -> AnyResource {
    let meta = resource.meta_mut();
    meta.resource_version = None;
    meta.generation = None;
    match &mut resource {
        AnyResource::Tier(tier) => tier.status = Default::default(),
        AnyResource::Node(node) => node.status = NodeStatus::default(),
        _ => {}
    }
    resource
}
