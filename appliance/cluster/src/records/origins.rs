//! Records how much of an earlier cluster's history this cluster has. A recovery or a restore makes a new cluster, which the hosts of the
//! old one then join. Each of them must know whether the new cluster has the changes that it enforces.
//!
//! A recovery has the current data of the old cluster, so it records the last revision of that data. A snapshot can be of any age, and even
//! of a history that the old cluster gave up later. A restore that keeps the members therefore records [`UNKNOWN`], and each host compares
//! the restored rules with its own.

use appliance_storage::Op;

use crate::records::record_store::{self, RecordStore, RecordStoreError};
use crate::records::{ORIGINS, origin_key};

/// No revision of the earlier cluster is known to be in this one.
const UNKNOWN: u64 = 0;

/// The write that lets the hosts of `cluster` compare their rules.
pub(crate) fn put_unknown(cluster: &str) -> Result<Op, RecordStoreError> {
    record_store::put(origin_key(cluster), &UNKNOWN)
}

/// Whether the data of the cluster `recovered_from` came from a snapshot.
pub(crate) fn is_snapshot(
    records: &RecordStore,
    recovered_from: Option<&str>,
) -> Result<bool, RecordStoreError> {
    let Some(cluster) = recovered_from else { return Ok(false) };

    Ok(records.get_local::<u64>(&origin_key(cluster))?.is_some_and(|last| last.value == UNKNOWN))
}

/// Whether any earlier cluster is recorded as [`UNKNOWN`], so that this cluster descends from a restore that kept the members.
pub(crate) fn has_snapshot(records: &RecordStore) -> Result<bool, RecordStoreError> {
    Ok(records.list_local::<u64>(ORIGINS)?.iter().any(|last| last.value == UNKNOWN))
}
