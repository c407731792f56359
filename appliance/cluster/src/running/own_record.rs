//! Keeps this member's own record up to date: its addresses, version, certificate, and whether its disk is nearly full.
//!
//! The member that added this node has written the first record. The founder of a cluster writes its own here, and so
//! does the only member of a cluster that was restored from a snapshot. If another process overwrites the record, a copy of this
//! member runs.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_consensus::transport::Incident;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_storage::{Compare, Key, Op};
use time::OffsetDateTime;
use tokio::sync::watch;

use crate::VERSION;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::raft_group;
use crate::peers::own_addresses::OwnAddresses;
use crate::pki::node_keys::KeySummary;
use crate::records::record_store::{self, RecordStoreError, TxnResult};
use crate::records::{self, MemberId, MemberRecord, RemovedRecord, author, feature_level};
use crate::retry::Retry;
use crate::status::disk_space::DiskSpace;

/// Between two checks when nothing changes. The default route is looked up at each.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Before the next attempt after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The longest pause before a record that another process has overwritten is written again. The pause doubles each time.
const OVERWRITTEN_PAUSE_MAX: Duration = Duration::from_secs(20);

/// The name of the alarm.
const ALARM: &str = "member-record";

/// The reason in the author of each write.
const REASON: &str = "a member's own record";

/// For the first write, which needs an elected leader.
const FIRST_WRITE: Retry = Retry { timeout: Duration::from_secs(10), pause: Duration::from_millis(50) };

/// Writes the record of the first member before its API starts: the first kubeconfig and join command contain its
/// address. After a failure, [`run`] tries again.
pub async fn write_first(cluster: &ClusterHandle, addresses: &OwnAddresses) {
    let keys = || cluster.keyring.keys().borrow().summary();
    let _ = FIRST_WRITE.run(UpdateError::is_temporary, || update(cluster, addresses, keys())).await;
}

/// Runs until it is aborted.
pub(crate) async fn run(
    cluster: ClusterHandle,
    mut addresses: OwnAddresses,
    open: watch::Receiver<AlwaysOpen>,
) {
    let mut record = cluster.records.watch(records::member_key(cluster.member));
    let mut keys = cluster.keyring.keys();
    // Parsing the certificates would be most of the work of each check.
    let mut summary = keys.borrow_and_update().summary();
    // The peer addresses in the record after the last successful update.
    let mut written_peer: Option<Vec<String>> = None;
    let mut overwritten_pause = Duration::ZERO;
    loop {
        if let Some(hosts) = addresses.update_from_route() {
            cluster.keyring.set_addresses(&hosts, addresses.server());
        }

        if let Some(other) = written_peer.take().and_then(|peer| overwritten(&cluster, &peer)) {
            // Another process has overwritten the record since this one wrote it.
            cluster.transport.suspect_copy();
            // The first time, the record may be from a copy that has been switched off since.
            if !overwritten_pause.is_zero() {
                cluster.transport.add_incident(Incident::Rival(other.peer));
            }
            tokio::time::sleep(overwritten_pause).await;
            overwritten_pause = (overwritten_pause * 2).clamp(RETRY_PAUSE, OVERWRITTEN_PAUSE_MAX);
        }

        let looked_up = open.borrow().outbound.clone();
        addresses.resolve_names(&looked_up);
        addresses.check_public();
        if keys.has_changed().unwrap_or_default() {
            summary = keys.borrow_and_update().summary();
        }

        let pause = match update(&cluster, &addresses, summary.clone()).await {
            Ok(()) => {
                written_peer = Some(addresses.peer().borrow().clone());
                cluster.alarms.clear(ALARM);
                CHECK_INTERVAL
            }
            Err(error) if error.is_temporary() => RETRY_PAUSE,
            Err(error) => {
                cluster.alarms.raise(ALARM, format!("the record of this member is not up to date: {error}"));
                RETRY_PAUSE
            }
        };
        tokio::select! {
            () = record.changed(pause) => {}
            Ok(()) = keys.changed() => keys.mark_changed(),
        }
    }
}

/// Returns the record of this member if another machine has written it: its addresses are not `peer`, or its hardware is not this host's.
fn overwritten(cluster: &ClusterHandle, peer: &[String]) -> Option<MemberRecord> {
    let record = cluster.records.get_local::<MemberRecord>(&records::member_key(cluster.member)).ok()??.value;
    (record.peer != *peer || record.hardware != cluster.hardware).then_some(record)
}

#[derive(Debug, thiserror::Error)]
enum UpdateError {
    #[error("its node name belongs to member {0}")]
    NameTaken(MemberId),
    #[error("this node has not received the newest records yet")]
    OldRecords,
    #[error(transparent)]
    Records(#[from] RecordStoreError),
}

impl UpdateError {
    fn is_temporary(&self) -> bool {
        match self {
            UpdateError::NameTaken(_) => false,
            UpdateError::OldRecords => true,
            UpdateError::Records(error) => error.is_temporary(),
        }
    }
}

/// Writes the record if it is missing or outdated.
async fn update(
    cluster: &ClusterHandle,
    addresses: &OwnAddresses,
    keys: Option<KeySummary>,
) -> Result<(), UpdateError> {
    let key = records::member_key(cluster.member);
    let Some(old) = cluster.records.get_local::<MemberRecord>(&key)? else {
        return create(cluster, addresses, key, keys).await;
    };
    let record = describe(old.value.clone(), cluster, addresses, keys);
    if record == old.value {
        return Ok(());
    }

    let put = record_store::put(key, &record)?;
    write(cluster, vec![old.unchanged()], vec![put]).await?;
    if record.peer != old.value.peer && !cluster.records.raft().status().is_replica {
        tokio::spawn(raft_group::announce_address(cluster.clone()));
    }
    if record.disk_low && !old.value.disk_low {
        tracing::warn!("the file system of {} is nearly full; free some space", cluster.data_dir.display());
    }
    Ok(())
}

/// The record with the current facts about this node. Without `keys`, it keeps what it says about the certificate.
fn describe(
    mut record: MemberRecord,
    cluster: &ClusterHandle,
    addresses: &OwnAddresses,
    keys: Option<KeySummary>,
) -> MemberRecord {
    if let Some(keys) = keys {
        record.key = keys.key_hash;
        record.trusts = keys.bundle_hash;
        record.issuer = keys.issuer;
        record.certificate_expires = Some(records::whole_seconds(keys.expires));
    }

    let disk = DiskSpace::of(&cluster.data_dir, cluster.records.reader());
    let mut unused_ports = BTreeSet::from([addresses.api_port, addresses.peer_port]);
    unused_ports.retain(|port| !cluster.restricted && !cluster.always_open.borrow().inbound.contains(port));
    MemberRecord {
        unused_ports,
        disk_low: disk.is_some_and(|disk| disk.is_low(record.disk_low)),
        peer: addresses.peer().borrow().clone(),
        api: addresses.api(),
        resolved: addresses.resolved.clone(),
        version: VERSION.to_owned(),
        protocol: appliance_consensus::transport::PROTOCOL,
        feature_level: feature_level::supported(),
        replica_only: cluster.replica_only,
        site: cluster.site.clone(),
        hardware: cluster.hardware.clone(),
        public: !cluster.restricted && addresses.has_public(),
        ..record
    }
}

/// Writes the first record, if this member is in Raft and was not removed.
async fn create(
    cluster: &ClusterHandle,
    addresses: &OwnAddresses,
    key: Key,
    keys: Option<KeySummary>,
) -> Result<(), UpdateError> {
    // This node has just joined.
    if keys.is_none() || !cluster.records.raft().status().is_in_group(cluster.member.0) {
        return Err(UpdateError::OldRecords);
    }
    cluster.records.catch_up().await?;
    let removed = records::removed_key(cluster.member);
    if cluster.records.get_local::<RemovedRecord>(&removed)?.is_some() {
        return Ok(());
    }

    let name_key = records::name_key(&cluster.node_name);
    let owner = cluster.records.get_local::<MemberId>(&name_key)?;
    if let Some(owner) = owner.filter(|owner| owner.value != cluster.member) {
        return Err(UpdateError::NameTaken(owner.value));
    }

    let record = MemberRecord::new(cluster.member, cluster.node_name.as_str(), OffsetDateTime::now_utc());
    let compare = vec![Compare::Absent { key: key.clone() }, Compare::Absent { key: removed }];
    let then = vec![
        record_store::put(key, &describe(record, cluster, addresses, keys))?,
        record_store::put(name_key, &cluster.member)?,
    ];
    write(cluster, compare, then).await
}

async fn write(cluster: &ClusterHandle, compare: Vec<Compare>, then: Vec<Op>) -> Result<(), UpdateError> {
    match cluster.records.txn(author::node(&cluster.node_name, REASON), compare, then).await? {
        TxnResult::Committed(_) => Ok(()),
        TxnResult::Conflict => Err(UpdateError::OldRecords),
    }
}
