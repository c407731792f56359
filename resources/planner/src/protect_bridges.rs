//! Decides when `protect` makes an endpoint apply to the bridges that its host recognises by facts.

use appliance_resources::HostEndpoint;
use appliance_resources::protection::{BRIDGES, Scope};

use crate::source::{PlanError, Source};

/// `is_changed` says whether the command writes the endpoint anyway. A repeated `protect` changes nothing on a host without guests.
pub(crate) fn include(
    source: &dyn Source,
    endpoint: &mut HostEndpoint,
    is_changed: bool,
) -> Result<(), PlanError> {
    let Some(scope) = Scope::of(endpoint).filter(|scope| !scope.finds_bridges) else { return Ok(()) };
    let network = source.network(&endpoint.spec.node)?.unwrap_or_default();
    let has_guests = network.interfaces.keys().any(|name| scope.bridge(name).is_some());

    // An older node would ignore the annotation, and its upgrade would then close something. Such a node reports no found bridge.
    if !network.found_bridges().is_empty() || ((is_changed || has_guests) && source.all_find_bridges()?) {
        endpoint.metadata.annotations.insert(BRIDGES.to_owned(), "found".to_owned());
    }
    Ok(())
}
