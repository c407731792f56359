//! ClusterInformation: the identity of the cluster. Programs read only the object with the name `default`.

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, always},
    kind,
};
use crate::schema::object;

/// The type of our clusters. Calico's programs write the ClusterInformation again if its type does not contain `kdd`. They refuse to work if
/// `calicoVersion` is not their own version, so it stays empty.
pub const CLUSTER_TYPE: &str = "appliance,kdd";

kind! {
    /// The identity of the cluster. Only the object with the name default is used.
    ClusterInformation {
        /// The id of the cluster, and the software that runs it.
        spec: ClusterInformationSpec,
    }
}

impl Definition for ClusterInformation {
    const INFO: KindInfo = KindInfo {
        name: "ClusterInformation",
        plural: "clusterinformations",
        short_names: &["clusterinfo", "clusterinfos"],
        ctl_names: &["clusterinfo", "clusterinfos"],
        kubectl_columns: &[
            always("Version", Cell::Value("/spec/calicoVersion")),
            always("Ready", Cell::Value("/spec/datastoreReady")),
            always("Types", Cell::Value("/spec/clusterType")),
        ],
        ctl_columns: &[
            NAME,
            always("CLUSTERGUID", Cell::Value("/spec/clusterGUID")),
            always("CLUSTERTYPE", Cell::Value("/spec/clusterType")),
            always("CALICOVERSION", Cell::Value("/spec/calicoVersion")),
            always("DATASTOREREADY", Cell::Value("/spec/datastoreReady")),
        ],
        ..KindInfo::DEFAULT
    };
}

object! {
    /// The id of the cluster, and the software that runs it.
    pub struct ClusterInformationSpec {
        /// The id of the cluster: 32 hexadecimal digits that never change.
        "clusterGUID" => cluster_guid: String,
        /// The types of the cluster, separated by commas.
        "clusterType" => cluster_type: String,
        /// The version of Calico that wrote the object last.
        "calicoVersion" => calico_version: String,
        /// If this is false, Calico's programs ignore changes of the data.
        "datastoreReady" => datastore_ready: Option<bool>,
        /// The edition of Calico that wrote the object.
        "variant" => variant: String,
    }
}
