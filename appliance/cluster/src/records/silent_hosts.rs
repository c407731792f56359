//! The records of *silent* hosts, which are members without a connection to the cluster. The leader writes these records.
//!
//! The nodes report what they enforce only to the leader, which keeps the reports in memory. With these records, a later leader knows what
//! a silent host enforces, and every member knows without a request that the host is down.

use std::collections::BTreeMap;

use appliance_resources::compact::CollectMap;
use appliance_storage::Key;
use serde::{Deserialize, Serialize};

use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{MemberId, Other, SILENT};

/// A member without a connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SilentRecord {
    pub id: MemberId,
    /// Up to this revision, the host enforces every change that can affect it. `None` if no such revision is known.
    pub up_to_date: Option<u64>,
    /// The end of its connection in milliseconds since 1970, if a leader has seen it.
    pub since_ms: Option<u64>,
    /// The reading of the [silence clock](crate::members::silence_clock) at that time.
    #[serde(default)]
    pub counted_from: Option<u64>,
    #[serde(flatten)]
    pub other: Other,
}

pub fn key(id: MemberId) -> Key {
    Key::from(format!("{SILENT}{id}"))
}

/// All records, in the state of this member.
pub fn all(store: &RecordStore) -> Result<BTreeMap<MemberId, SilentRecord>, RecordStoreError> {
    let records = store.list_local::<SilentRecord>(SILENT)?;
    Ok(records.into_iter().map(|record| (record.value.id, record.value)).collect_map())
}
