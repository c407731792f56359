//! The results of `snapshot status` and `snapshot restore`, which work on files and not through the API.

use serde::Serialize;

/// What an operator needs to know to choose a snapshot file.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotSummary {
    /// The file itself.
    #[serde(flatten)]
    pub file: SnapshotFile,
    /// The time of its newest change.
    pub date: Option<String>,
    /// The names of its Nodes.
    pub hosts: Vec<String>,
    /// The hosts that are not protected.
    pub hosts_without_endpoint: Vec<String>,
    /// The number of rules, as the user has written them.
    pub rules: usize,
}

/// A verified snapshot file.
#[derive(Debug, Default, Serialize)]
pub struct SnapshotFile {
    /// The cluster id.
    pub cluster: Option<String>,
    /// The revision of the store.
    pub revision: u64,
    /// The revision up to which the history is deleted.
    pub compacted: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The number of records.
    pub records: u64,
    /// The size of the file.
    pub bytes: u64,
    /// The hash over all revisions.
    pub chain: String,
}

/// The new cluster of one member that a restore or a recovery has made.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    /// The new cluster id.
    pub cluster: String,
    /// The new member id.
    pub member: String,
    /// The node name.
    pub node: String,
    /// The revision of the new store.
    pub revision: u64,
    /// The number of records.
    pub records: u64,
    /// What has happened to the certificate authority.
    pub authority: String,
    /// Whether the certificate authority was replaced.
    #[serde(skip)]
    pub has_new_authority: bool,
    /// What has happened to the tokens.
    pub tokens: String,
    /// The data directory.
    pub data_dir: String,
    /// Where the earlier data is, if there was any.
    pub quarantine: Option<String>,
    /// With `--keep-members`: the hosts that may join by themselves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_hosts: Option<Vec<KeptHost>>,
}

/// A host in a snapshot that may join the restored cluster by itself.
#[derive(Clone, Debug, Default, Serialize)]
pub struct KeptHost {
    /// Its node name.
    pub name: String,
    /// Whether it is restricted.
    pub restricted: bool,
}
