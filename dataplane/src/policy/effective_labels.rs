//! Finds the labels that selectors see on an endpoint or a network set: its own labels, and those that its spec or its namespace implies.
//! The object also inherits the labels of the profiles that `profiles_of` names.

use appliance_resources::{AnyResource, Labels, labels};

/// The node of an endpoint.
pub(super) fn node_of(resource: &AnyResource) -> Option<&str> {
    match resource {
        AnyResource::HostEndpoint(endpoint) => Some(&endpoint.spec.node),
        AnyResource::WorkloadEndpoint(endpoint) => Some(&endpoint.spec.node),
        _ => None,
    }
}

/// The profiles from which the resource inherits labels.
pub(crate) fn profiles_of(resource: &AnyResource) -> Vec<String> {
    match resource {
        AnyResource::HostEndpoint(endpoint) => endpoint.spec.profiles.clone(),
        AnyResource::WorkloadEndpoint(endpoint) => endpoint.spec.profiles.clone(),
        // Calico has a profile with the labels of each namespace.
        AnyResource::NetworkSet(set) => {
            set.metadata.namespace.iter().map(|namespace| format!("kns.{namespace}")).collect()
        }
        _ => Vec::new(),
    }
}

/// The labels that selectors match. Namespace and service account labels of a workload come from its spec only, because
/// selectors trust them.
pub(crate) fn labels_of(resource: &AnyResource) -> Labels {
    let mut labels = resource.meta().labels.clone();
    if let AnyResource::NetworkSet(set) = resource {
        let namespace = set.metadata.namespace.clone().unwrap_or_default();
        labels.insert(labels::NAMESPACE.to_owned(), namespace.clone());
        labels.insert(labels::NAMESPACE_NAME.to_owned(), namespace);
    }

    if let AnyResource::WorkloadEndpoint(endpoint) = resource {
        labels.retain(|name, _| {
            !name.starts_with(labels::NAMESPACE_PREFIX) && !name.starts_with(labels::SERVICE_ACCOUNT_PREFIX)
        });
        let implied = [
            (labels::NAMESPACE, endpoint.metadata.namespace.as_deref().unwrap_or_default()),
            (labels::NAMESPACE_NAME, endpoint.metadata.namespace.as_deref().unwrap_or_default()),
            (labels::ORCHESTRATOR, &endpoint.spec.orchestrator),
            (labels::SERVICE_ACCOUNT, &endpoint.spec.service_account_name),
        ];
        let given = implied.into_iter().filter(|(_, value)| !value.is_empty());
        labels.extend(given.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    labels
}
