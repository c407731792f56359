//! Deletes the NodeReports that older releases wrote to the replicated store. The leader keeps the reports of this version in a store
//! of its own ([`crate::status::node_reports`]).

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Op};

use crate::members::cluster_handle::ClusterHandle;
use crate::records::author;
use crate::records::feature_level::{self, REPLICAS};
use crate::records::record_store::RecordStoreError;

/// Upper limit for the reports that one transaction deletes.
const REPORTS_DELETED_MAX: usize = 256;

/// Deletes one batch of stored reports, once no member writes them any more.
pub(super) async fn delete_stored_reports(cluster: &ClusterHandle) -> Result<(), RecordStoreError> {
    let reader = cluster.records.reader();
    if feature_level::of_cluster(reader)? < REPLICAS {
        return Ok(());
    }
    let (_, reports) = reader.list(&Key::from(ResourceKey::global(Kind::NodeReport, "").path()))?;
    let then: Vec<Op> =
        reports.into_iter().take(REPORTS_DELETED_MAX).map(|report| Op::Delete { key: report.key }).collect();
    if !then.is_empty() {
        let author = author::node(&cluster.node_name, "reports of older versions");
        cluster.records.txn(author, Vec::new(), then).await?;
    }
    Ok(())
}
