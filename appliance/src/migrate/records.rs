//! Migrates the records of the cluster that earlier releases have stored.

use appliance_cluster::faults;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::{HISTORY_LIMITED, author};
use appliance_registry::error::ApiError;
use appliance_registry::options::WriteOptions;
use appliance_registry::registry::{Current, Registry};
use appliance_registry::write::{Write, admission};
use appliance_resources::kinds::cluster_information::CLUSTER_TYPE;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Author, Key, Op};

/// The type that the first releases stored, together with their own version as `calicoVersion`.
const OLD_CLUSTER_TYPE: &str = "appliance";

/// Upper limit for the reports that one transaction deletes.
const REPORTS_DELETED_MAX: usize = 256;

pub(super) async fn migrate(cluster: &ClusterHandle, registry: &Registry) -> Result<(), ApiError> {
    let author = || author::node(&cluster.node_name, "migration of stored data");
    cluster.records.catch_up().await?;

    faults::crash_before("history");
    begin_limit_of_history(cluster, author()).await?;

    faults::crash_before("reports");
    while delete_stored_reports(cluster, author()).await? {}

    faults::crash_before("cluster-information");
    correct_cluster_information(registry, author()).await
}

/// Marks the revision from which the history has its default limit in bytes. The first releases had no such limit.
async fn begin_limit_of_history(cluster: &ClusterHandle, author: Author) -> Result<(), ApiError> {
    let key = Key::from(HISTORY_LIMITED);

    if cluster.records.reader().get(&key)?.is_none() {
        cluster.records.txn(author, Vec::new(), vec![Op::Put { key, value: b"true".to_vec() }]).await?;
    }
    Ok(())
}

/// Deletes some of the NodeReports that the first release wrote to the replicated store. Returns whether there were any.
async fn delete_stored_reports(cluster: &ClusterHandle, author: Author) -> Result<bool, ApiError> {
    let (_, reports) =
        cluster.records.reader().list(&Key::from(ResourceKey::prefix(Kind::NodeReport, None)))?;
    if reports.is_empty() {
        return Ok(false);
    }

    let deletions =
        reports.into_iter().take(REPORTS_DELETED_MAX).map(|report| Op::Delete { key: report.key });
    cluster.records.txn(author, Vec::new(), deletions.collect()).await?;
    Ok(true)
}

/// Replaces the old type and clears the version, because Calico's programs accept neither. Writes nothing if the object has another type.
async fn correct_cluster_information(registry: &Registry, author: Author) -> Result<(), ApiError> {
    let key = ResourceKey::global(Kind::ClusterInformation, "default");
    let plan = |current: &Current| {
        let mut resource = current.resource.clone();
        if let AnyResource::ClusterInformation(information) = &mut resource
            && information.spec.cluster_type == OLD_CLUSTER_TYPE
        {
            information.spec.cluster_type = CLUSTER_TYPE.to_owned();
            information.spec.calico_version.clear();
        }
        admission::update(resource, &current.resource)
    };

    let options = WriteOptions { manager: "appliance".to_owned(), ..WriteOptions::default() };
    match Write::by_node(registry, author).update(&key, &options, plan).await {
        // A new cluster has not created it yet.
        Err(error) if error.is_not_found() => Ok(()),
        written => written.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use appliance_server::harness::Harness;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn only_the_old_cluster_information_is_corrected() {
        let api = Harness::start().await;
        let correct =
            async || correct_cluster_information(&api.registry, author::node("n1", "test")).await.unwrap();
        let path = "clusterinformations/default";

        let old =
            json!({"spec": {"clusterGUID": "c0ffee", "clusterType": "appliance", "calicoVersion": "v0.1.0"}});
        api.merge(path, old).await;
        correct().await;
        assert_eq!(
            api.get(path).await.value()["spec"],
            json!({"clusterGUID": "c0ffee", "clusterType": "appliance,kdd"})
        );

        let changed =
            api.merge(path, json!({"spec": {"clusterType": "kdd,typha", "calicoVersion": "v3.32.1"}})).await;
        correct().await;
        assert_eq!(api.get(path).await.version(), changed.version());
    }
}
