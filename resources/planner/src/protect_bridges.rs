//! Decides when `protect` adds two annotations that extend the protection of a host. `appliance/bridges` extends it to container bridges
//! without a well-known name, which the host finds by itself. `appliance/pods` extends it to Calico's pods.
//!
//! An older node would ignore these annotations, and its upgrade would then close something. So they are added only once the nodes
//! understand them.
//!
//! The `Scope` of an endpoint says what its protection covers.

use appliance_resources::HostEndpoint;
use appliance_resources::kinds::felix_configuration::DEFAULT_INTERFACE_PREFIX;
use appliance_resources::protection::{BRIDGES, PODS, Scope};

use crate::source::{PlanError, Source};

/// Adds the annotations for bridges and for pods to an endpoint that lacks them. `prefixes` is the setting `interfacePrefix` of the host.
///
/// `is_changed` says whether the command writes the endpoint anyway. If not, the annotations are added only for a host with guests or pods,
/// so that a repeated `protect` changes nothing elsewhere.
pub(crate) fn include(
    source: &dyn Source,
    endpoint: &mut HostEndpoint,
    prefixes: Option<&str>,
    is_changed: bool,
) -> Result<(), PlanError> {
    let Some(scope) = Scope::of(endpoint).filter(|scope| !scope.is_current()) else { return Ok(()) };
    let network = source.network(&endpoint.spec.node)?.unwrap_or_default();
    let has_guests = network.interfaces.keys().any(|name| scope.bridge(name).is_some());
    let has_pods = network.prefix_in_use(prefixes.unwrap_or(DEFAULT_INTERFACE_PREFIX)).is_some();
    let annotations = &mut endpoint.metadata.annotations;

    // Bridges. A host that reports a found bridge understands the annotation, because an older node reports none.
    let reports_found_bridge = !network.found_bridges().is_empty();
    let wants_bridges = is_changed || has_guests;
    let annotates_bridges = reports_found_bridge || (wants_bridges && source.all_find_bridges()?);
    if annotates_bridges {
        annotations.insert(BRIDGES.to_owned(), "found".to_owned());
    }

    // Pods. A new annotation for bridges also causes a write. `scope` still describes the endpoint before it.
    let is_bridge_annotation_new = annotates_bridges && !scope.finds_bridges;
    let wants_pods = is_changed || is_bridge_annotation_new || has_pods;
    if wants_pods && source.all_filter_pods()? {
        annotations.insert(PODS.to_owned(), "filtered".to_owned());
    }
    Ok(())
}
