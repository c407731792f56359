//! Warns of written policies whose selector matches no endpoint, and of rules whose selector matches no address.
//!
//! An operator usually writes the policy before the first endpoint, so there are no such warnings while the cluster has no endpoint.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_dataplane::policy::{address_selector, endpoint_selector};
use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::selector::Restriction;
use appliance_resources::{
    FieldWarning, Kind, Message, PolicySpec, Profile, Protocol, ReportedAddresses, ResourceKey, Rule,
    Selector,
};
use serde::Deserialize;

use super::objects::{Labelled, OBJECTS_MAX, Objects};
use super::{WARNINGS_MAX, Written};

/// Maximum number of comparisons of a selector with an object. They take about 0.1 seconds.
const COMPARISONS_MAX: usize = 1_000_000;

/// With more endpoints or network sets of a kind, comparing them would take most of the time of each write of a policy.
const COMPARED_OBJECTS_MAX: usize = 5_000;

pub(super) fn check(objects: &Objects<'_>, written: &Written<'_>, matcher: &Matcher<'_>) -> Vec<Message> {
    let of_kinds = |kinds: &'static [Kind]| kinds.iter().flat_map(|kind| written.of_kind(*kind));
    let policies = || of_kinds(&[Kind::GlobalNetworkPolicy, Kind::NetworkPolicy]);
    let writes_rules = policies().chain(written.of_kind(Kind::Profile)).next().is_some();
    if !writes_rules || matcher.is_empty() {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for key in policies() {
        let Some(Policy { spec }) = objects.get(key) else { continue };
        warnings.extend(matcher.unused_policy(key, &spec));
        warnings.extend(matcher.unused_rules(key, &spec.ingress, &spec.egress));
        if warnings.len() >= WARNINGS_MAX {
            return warnings;
        }
    }
    for key in written.of_kind(Kind::Profile) {
        let Some(Profile { spec, .. }) = objects.get(key) else { continue };
        warnings.extend(matcher.unused_rules(key, &spec.ingress, &spec.egress));
    }
    warnings
}

/// The part of a policy that the checks need.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Policy {
    spec: PolicySpec,
}

/// Compares selectors and port names with all endpoints and network sets, which it reads at their first use. If they cannot be read, and
/// after too many comparisons, everything counts as a match, so that no wrong warning appears.
pub(crate) struct Matcher<'a> {
    objects: &'a Objects<'a>,
    endpoints: OnceCell<Option<Vec<Arc<Labelled>>>>,
    /// The endpoints and network sets that have an address.
    with_addresses: OnceCell<Option<Vec<Arc<Labelled>>>>,
    /// The numbers of the protocols of each port name.
    ports: OnceCell<BTreeMap<String, BTreeSet<u8>>>,
    comparisons_left: Cell<usize>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(objects: &'a Objects<'a>) -> Matcher<'a> {
        Matcher {
            objects,
            endpoints: OnceCell::new(),
            with_addresses: OnceCell::new(),
            ports: OnceCell::new(),
            comparisons_left: Cell::new(COMPARISONS_MAX),
        }
    }

    /// Whether the cluster has no endpoint.
    pub(crate) fn is_empty(&self) -> bool {
        self.all_endpoints().is_some_and(<[_]>::is_empty)
    }

    /// The endpoints with the labels that selectors see. Each counts as a comparison, so the list can end early.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Labelled> {
        self.all_endpoints().unwrap_or_default().iter().map(Arc::as_ref).take_while(|_| self.may_compare())
    }

    /// Whether an endpoint has a port with this name, for this protocol if there is one.
    pub(crate) fn has_port(&self, name: &str, protocol: Option<Protocol>) -> bool {
        let Some(endpoints) = self.all_endpoints() else { return true };
        let ports = self.ports.get_or_init(|| {
            let mut ports: BTreeMap<String, BTreeSet<u8>> = BTreeMap::new();
            for port in endpoints.iter().flat_map(|endpoint| &endpoint.spec.ports) {
                ports.entry(port.name.clone()).or_default().insert(port.protocol.number());
            }
            ports
        });
        ports
            .get(name)
            .is_some_and(|known| protocol.is_none_or(|protocol| known.contains(&protocol.number())))
    }

    /// A warning about a policy that applies to no endpoint.
    fn unused_policy(&self, key: &ResourceKey, spec: &PolicySpec) -> Option<Message> {
        let selector = endpoint_selector(spec, key.namespace.as_deref())?;
        let selects = |is_suitable: fn(&Labelled) -> bool| {
            self.any(self.all_endpoints(), |endpoint| {
                is_suitable(endpoint) && selector.matches(&endpoint.metadata.labels)
            })
        };
        let any_endpoint = |_: &Labelled| true;
        let of_one_host_interface =
            |endpoint: &Labelled| endpoint.is_host() && endpoint.spec.interface_name != ANY_INTERFACE;

        if !selects(any_endpoint) {
            let text = format!("{key}: the selector matches no endpoint at present");
            Some(Message::from(text).about(key, if spec.selector.is_empty() { "" } else { "spec.selector" }))
        } else if spec.do_not_track && !selects(of_one_host_interface) {
            let text = "has no effect at present: it needs a HostEndpoint for one interface, and the selector matches none";
            Some(FieldWarning::new("spec.doNotTrack", text).in_object(key))
        } else if spec.pre_dnat && !selects(Labelled::is_host) {
            let text = "has no effect at present: it needs a HostEndpoint, and the selector matches none";
            Some(FieldWarning::new("spec.preDNAT", text).in_object(key))
        } else {
            None
        }
    }

    /// Warnings about the rules with a selector for no address.
    fn unused_rules(&self, key: &ResourceKey, ingress: &[Rule], egress: &[Rule]) -> Vec<Message> {
        let mut warnings = Vec::new();
        for (direction, rules) in [("ingress", ingress), ("egress", egress)] {
            for (index, rule) in rules.iter().enumerate() {
                for (side, entity) in [("source", &rule.source), ("destination", &rule.destination)] {
                    let Some(selector) = address_selector(entity, key.namespace.as_deref()) else { continue };
                    if !self.matches_address(&selector) {
                        let text = format!(
                            "matches no packet at present, because its {side} selects no \
                             network set and no endpoint whose addresses are known (expectedIPs, or reported by its host)"
                        );
                        warnings.push(
                            FieldWarning::new(format!("spec.{direction}[{index}]"), text).in_object(key),
                        );
                    }
                }
            }
        }
        warnings
    }

    fn matches_address(&self, selector: &Selector) -> bool {
        let matches = |object: &Labelled| selector.matches(&object.metadata.labels);

        self.matches_indexed_set(selector) || self.any(self.with_addresses(), matches)
    }

    /// Whether the index by label has a network set that the selector matches. Most rules name a set by one label, so this saves the
    /// comparison with all objects.
    fn matches_indexed_set(&self, selector: &Selector) -> bool {
        let matches = |set: &Arc<Labelled>| {
            let set = Arc::clone(set).with_inherited_labels(&BTreeMap::new());
            self.may_compare()
                && set.has_addresses(&ReportedAddresses::default())
                && selector.matches(&set.metadata.labels)
        };

        selector.restrictions().iter().any(|(label, restriction)| match restriction {
            Restriction::OneOf(values) => values
                .iter()
                .any(|value| self.objects.has_set_with((label, value), COMPARED_OBJECTS_MAX, matches)),
            Restriction::Present | Restriction::Absent => false,
        })
    }

    /// The comparisons of a selector with an object so far.
    #[cfg(test)]
    pub(super) fn comparisons(&self) -> usize {
        COMPARISONS_MAX - self.comparisons_left.get()
    }

    /// Whether one of the objects matches. Also true if the objects are not known, or the comparisons are used up.
    fn any(&self, objects: Option<&[Arc<Labelled>]>, matches: impl Fn(&Labelled) -> bool) -> bool {
        objects.is_none_or(|objects| objects.iter().any(|object| !self.may_compare() || matches(object)))
    }

    /// Counts one comparison, and returns whether it is within [`COMPARISONS_MAX`].
    fn may_compare(&self) -> bool {
        let left = self.comparisons_left.get();
        self.comparisons_left.set(left.saturating_sub(1));
        left > 0
    }

    fn all_endpoints(&self) -> Option<&[Arc<Labelled>]> {
        let read = || {
            let profiles = self.objects.labelled(Kind::Profile, OBJECTS_MAX)?;
            let profiles =
                profiles.into_iter().map(|profile| (profile.metadata.name.clone(), profile)).collect_map();
            self.read([Kind::HostEndpoint, Kind::WorkloadEndpoint], &profiles)
        };
        self.endpoints.get_or_init(read).as_deref()
    }

    fn with_addresses(&self) -> Option<&[Arc<Labelled>]> {
        let read = || {
            let mut all = self.read([Kind::GlobalNetworkSet, Kind::NetworkSet], &BTreeMap::new())?;
            all.extend_from_slice(self.all_endpoints()?);
            let reported = self.objects.reported_addresses()?;
            all.retain(|object| object.has_addresses(&reported));
            Some(all)
        };
        self.with_addresses.get_or_init(read).as_deref()
    }

    fn read(
        &self,
        kinds: [Kind; 2],
        profiles: &BTreeMap<String, Arc<Labelled>>,
    ) -> Option<Vec<Arc<Labelled>>> {
        let mut all = Vec::new();
        for kind in kinds {
            let objects = self.objects.labelled(kind, COMPARED_OBJECTS_MAX)?;
            all.extend(objects.into_iter().map(|object| object.with_inherited_labels(profiles)));
        }
        Some(all)
    }
}
