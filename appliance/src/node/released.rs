//! Corrects the ClusterInformation that older releases have stored, because Calico's programs do not accept its type and its version.

use appliance_registry::error::ApiError;
use appliance_registry::options::WriteOptions;
use appliance_registry::registry::{Current, Registry};
use appliance_registry::write::{Write, admission};
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::Author;

/// The type that older versions stored, together with their own version as `calicoVersion`.
const OLD_CLUSTER_TYPE: &str = "appliance";

/// Replaces the old type by `cluster_type`, and clears the version. Writes nothing if the object has another type.
pub(super) async fn correct_cluster_information(
    registry: &Registry,
    author: Author,
    cluster_type: &str,
) -> Result<(), ApiError> {
    let key = ResourceKey::global(Kind::ClusterInformation, "default");
    let plan = |current: &Current| {
        let mut resource = current.resource.clone();
        if let AnyResource::ClusterInformation(information) = &mut resource
            && information.spec.cluster_type == OLD_CLUSTER_TYPE
        {
            information.spec.cluster_type = cluster_type.to_owned();
            information.spec.calico_version.clear();
        }
        admission::update(resource, &current.resource)
    };

    let options = WriteOptions { manager: "appliance".to_owned(), ..WriteOptions::default() };
    match Write::by_node(registry, author).update(&key, &options, plan).await {
        // A client has deleted it since.
        Err(error) if error.is_not_found() => Ok(()),
        written => written.map(drop),
    }
}
