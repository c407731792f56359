//! Renews this node's certificates while it runs, and raises an alarm if an operator must act. On the leader, it also
//! continues a rotation of the certificate authority (CA).

use std::sync::Arc;
use std::time::Duration;

use time::OffsetDateTime;

use crate::join::client::renew_keys;
use crate::members::cluster_handle::ClusterHandle;
use crate::peers::peers_file::MemberAddresses;
use crate::pki::authority::IssueError;
use crate::pki::ca_rotation::{self, RotationError};
use crate::pki::certificate::Certificate;
use crate::pki::keyring::KeyringError;
use crate::records::record_store::{self, RecordStoreError, Versioned};
use crate::records::{self, CaPhase, CaRecord, MemberRecord, author};

/// Short, because an operator can correct the clock at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// During a rotation, which waits for every member, and until this node has received the records.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// The alarm is early, because only an operator can replace the CA.
const AUTHORITY_EXPIRES_SOON: time::Duration = time::Duration::days(365);

/// The names of the alarms.
const ALARM_KEYS: &str = "certificates";
const ALARM_AUTHORITY: &str = "authority";
const ALARM_ROTATION: &str = "rotation";
const ALARM_SEAL: &str = "seal-key";

/// Runs until it is aborted.
pub(crate) async fn run(cluster: ClusterHandle) {
    let mut record = cluster.records.watch(records::ca_key());
    let mut roles = cluster.records.raft().roles();
    loop {
        let interval = check(&cluster).await;
        let was_replica = roles.borrow_and_update().is_replica;
        tokio::select! {
            () = record.changed(interval) => {}
            // A node that enters the Raft group needs the seal key.
            true = async { roles.wait_for(|roles| roles.is_replica != was_replica).await.is_ok() } => {}
        }
    }
}

/// Returns the time until the next check.
async fn check(cluster: &ClusterHandle) -> Duration {
    let now = OffsetDateTime::now_utc();
    let own_key = records::member_key(cluster.member);
    let stored = cluster.records.get_local::<CaRecord>(&records::ca_key());
    let stored = stored.and_then(|ca| Ok(ca.zip(cluster.records.get_local::<MemberRecord>(&own_key)?)));
    let (record, own) = match stored {
        Ok(Some(stored)) => stored,
        // A node that has just joined has not received the records yet.
        Ok(None) => return SHORT_INTERVAL,
        Err(error) => {
            cluster.alarms.raise(ALARM_AUTHORITY, error.to_string());
            return CHECK_INTERVAL;
        }
    };
    let addresses = MemberAddresses::from(&own.value);
    check_seal(cluster, &addresses).await;
    check_keys(cluster, &addresses, &record, now).await;
    check_authority(cluster, &record.value, now);
    if cluster.records.raft().status().is_leader() {
        if let Err(error) = extend_authority(cluster, &record, now).await {
            tracing::warn!("cannot correct the dates of the CA: {error}");
        }
        match advance_rotation(cluster, &record).await {
            Ok(waiting) if waiting.is_empty() => cluster.alarms.clear(ALARM_ROTATION),
            Ok(waiting) => cluster.alarms.raise(ALARM_ROTATION, RotationError::Waiting(waiting).to_string()),
            Err(error) => tracing::warn!("cannot continue the rotation of the CA: {error}"),
        }
    }
    if record.value.phase == CaPhase::Stable { CHECK_INTERVAL } else { SHORT_INTERVAL }
}

/// A node has the seal key as long as it is in the Raft group.
async fn check_seal(cluster: &ClusterHandle, addresses: &MemberAddresses) {
    let is_replica = || cluster.records.raft().status().is_replica;
    let has_seal = cluster.keyring.seal().is_some();
    let changed = if is_replica() == has_seal {
        // A node that has just joined may not know its role yet.
        if cluster.records.catch_up().await.is_err() || is_replica() != has_seal {
            return;
        }
        if has_seal {
            cluster.keyring.set_seal(None).map_err(|error| error.to_string())
        } else {
            fetch_keys(cluster, addresses).await
        }
    } else {
        return cluster.alarms.clear(ALARM_SEAL);
    };
    match changed {
        Ok(()) => tracing::info!("{} the seal key", if has_seal { "deleted" } else { "received" }),
        Err(error) if has_seal => {
            cluster.alarms.raise(ALARM_SEAL, format!("this replica cannot delete pki/seal.key: {error}"));
        }
        Err(error) => cluster.alarms.raise(
            ALARM_SEAL,
            format!(
                "pki/seal.key is missing, and no other member has sent it: {error}; copy it from a backup"
            ),
        ),
    }
}

/// Gets new certificates from a member of the Raft group, and the seal key if this node is in the group.
async fn fetch_keys(cluster: &ClusterHandle, addresses: &MemberAddresses) -> Result<(), String> {
    let issued = renew_keys(cluster, addresses).await.map_err(|error| error.to_string())?;
    let keyring = Arc::clone(&cluster.keyring);
    let installed = tokio::task::spawn_blocking(move || {
        if let Some(seal) = issued.seal {
            keyring.set_seal(Some(seal))?;
        }
        keyring.install(issued.keys)
    });
    installed.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

async fn check_keys(
    cluster: &ClusterHandle,
    addresses: &MemberAddresses,
    record: &Versioned<CaRecord>,
    now: OffsetDateTime,
) {
    let (keyring, record) = (Arc::clone(&cluster.keyring), record.clone());
    let renewed = tokio::task::spawn_blocking(move || keyring.renew(&record, now)).await;
    let error = match renewed {
        Ok(Ok(reasons)) => {
            reasons.iter().for_each(|reason| tracing::info!("updated {reason}"));
            return cluster.alarms.clear(ALARM_KEYS);
        }
        Ok(Err(KeyringError::Issue(IssueError::NoKey))) => match fetch_keys(cluster, addresses).await {
            Ok(()) => {
                tracing::info!("received new certificates");
                return cluster.alarms.clear(ALARM_KEYS);
            }
            Err(error) => error,
        },
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    let summary = cluster.keyring.keys().borrow().summary();
    let text = match summary {
        Some(keys) => format!(
            "cannot renew the certificate of this member, which expires on {}: {error}",
            keys.expires.date()
        ),
        None => format!("this member has no valid certificate, and cannot get a new one: {error}"),
    };
    cluster.alarms.raise(ALARM_KEYS, text);
}

fn check_authority(cluster: &ClusterHandle, record: &CaRecord, now: OffsetDateTime) {
    let expires = Certificate::from_pem(&record.current.certificate).map(|read| read.not_after);
    match expires {
        Ok(expires) if expires - now < AUTHORITY_EXPIRES_SOON => cluster.alarms.raise(
            ALARM_AUTHORITY,
            format!(
                "the CA of the cluster expires on {}: replace it with \"appliance ctl ca rotate\"",
                expires.date()
            ),
        ),
        _ => cluster.alarms.clear(ALARM_AUTHORITY),
    }
}

/// Replaces a certificate of the CA that is not valid now.
async fn extend_authority(
    cluster: &ClusterHandle,
    record: &Versioned<CaRecord>,
    now: OffsetDateTime,
) -> Result<(), KeyringError> {
    let Some(seal) = cluster.keyring.seal() else { return Ok(()) };
    let Some(extended) = ca_rotation::extend(&record.value, &seal, now)? else { return Ok(()) };
    tracing::warn!(
        "the certificate of the CA is not valid by the clock of this host; it gets new dates, and keeps its key"
    );
    let put = record_store::put(record.key.clone(), &extended)?;
    let author = author::node(&cluster.node_name, "dates of the CA");
    cluster.records.txn(author, vec![record.unchanged()], vec![put]).await?;
    Ok(())
}

/// Takes the next step if it is due. Otherwise returns the members that the rotation waits for.
async fn advance_rotation(
    cluster: &ClusterHandle,
    record: &Versioned<CaRecord>,
) -> Result<Vec<String>, RecordStoreError> {
    if record.value.phase == CaPhase::Stable {
        return Ok(Vec::new());
    }
    let members = cluster.records.members_local()?;
    let Some(next) = ca_rotation::advance(&record.value, &members, false) else {
        return Ok(ca_rotation::waiting_for(&record.value, &members));
    };
    tracing::info!("rotation of the CA: {:?} is finished, now {:?}", record.value.phase, next.phase);
    let author = author::node(&cluster.node_name, "rotation of the CA");
    let put = record_store::put(record.key.clone(), &next)?;
    // After a conflict the step was taken already.
    cluster.records.txn(author, vec![record.unchanged()], vec![put]).await?;
    Ok(Vec::new())
}
