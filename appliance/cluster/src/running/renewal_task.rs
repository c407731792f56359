//! Renews this node's certificates while it runs, and raises an alarm if an operator must act. On the leader, it also
//! continues a rotation of the certificate authority (CA).

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use appliance_protocol::OpenEnum;
use appliance_resources::Message;
use time::OffsetDateTime;
use tokio::time::sleep;

use crate::join::client::renew_keys;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::rotation;
use crate::peers::peers_file::MemberAddresses;
use crate::pki::authority::IssueError;
use crate::pki::ca_record::{key_of, opens_all};
use crate::pki::ca_rotation::{self, waiting_message};
use crate::pki::certificate::Certificate;
use crate::pki::keyring::KeyringError;
use crate::pki::node_keys::Rights;
use crate::pki::seal::SealKey;
use crate::records::record_store::{self, RecordStoreError, Versioned};
use crate::records::{self, CaPhase, CaRecord, MemberRecord, author};

/// The usual time between two checks. It is short, because an operator can correct the clock at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The time between two checks on an idle replica, because parsing the certificates is slow. It is measured by the wall clock, so a
/// correction of that clock ends the wait.
const REPLICA_INTERVAL: Duration = Duration::from_secs(60);

/// The time between two checks during a rotation, which waits for every member, and until this node has received the records.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// The alarm about an expiring CA begins this early, because only an operator can replace the CA.
const AUTHORITY_EXPIRES_SOON: time::Duration = time::Duration::days(365);

/// The names of the alarms.
const ALARM_KEYS: &str = "certificates";
const ALARM_AUTHORITY: &str = "authority";
const ALARM_ROTATION: &str = "rotation";
const ALARM_SEAL: &str = "seal-key";

/// Runs until it is aborted.
pub(crate) async fn run(cluster: ClusterHandle) {
    let mut record = cluster.records.reader().watch_from_now(records::ca_key());
    let mut own = cluster.records.reader().watch_from_now(records::member_key(cluster.member));
    let mut roles = cluster.records.raft().roles();
    loop {
        let (checked, interval) = (OffsetDateTime::now_utc(), check(&cluster).await);
        let was_replica = roles.borrow_and_update().is_replica;

        let is_idle = was_replica
            && interval == CHECK_INTERVAL
            && cluster.alarms.messages().is_empty()
            && cluster.keyring.seal().is_none();
        let due = async {
            sleep(interval).await;
            while is_idle && (OffsetDateTime::now_utc() - checked).abs() < REPLICA_INTERVAL {
                sleep(interval).await;
            }
            cluster.transport.pause_if_rejected().await;
        };

        tokio::select! {
            () = due => {}
            () = record.changed() => {}

            // The member's record says which rights its certificates must have.
            () = own.changed() => {}
            // A node that enters the Raft group needs the seal key.
            true = async { roles.wait_for(|roles| roles.is_replica != was_replica).await.is_ok() } => {}
        }
    }
}

/// Checks the seal key, the certificates and the CA once. Returns the time until the next check.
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
    cluster.keyring.set_rights(Rights::from(&own.value));
    check_seal(cluster, &addresses, &record.value).await;
    check_keys(cluster, &addresses, &record, now).await;

    // A restricted host listens on no port, so the node restarts when its certificate changes that.
    match (cluster.restricted, cluster.keyring.keys().borrow().rights().is_restricted) {
        (false, true) => cluster.restart.request("this host is restricted now".to_owned()),
        (true, false) => cluster.restart.request("this host is not restricted any more".to_owned()),
        _ => {}
    }

    check_authority(cluster, &record.value, now);
    if cluster.records.raft().status().is_leader() {
        if let Err(error) = extend_authority(cluster, &record, now).await {
            tracing::warn!("cannot correct the dates of the CA: {error}");
        }
        if let Err(error) = replace_exposed(cluster, &record, now).await {
            tracing::warn!("cannot begin to replace the CA, whose key a stolen host may have: {error}");
        }
        match advance_rotation(cluster, &record).await {
            Ok(waiting) if waiting.is_empty() => cluster.alarms.clear(ALARM_ROTATION),
            Ok(waiting) => cluster.alarms.raise(ALARM_ROTATION, waiting_message(&waiting)),
            Err(error) => tracing::warn!("cannot continue the rotation of the CA: {error}"),
        }
    }
    if record.value.phase == CaPhase::Stable { CHECK_INTERVAL } else { SHORT_INTERVAL }
}

/// Fetches or deletes the seal keys, which decrypt the CAs in the store. A node must have those of all CAs while it is in the Raft group,
/// and none as a replica.
async fn check_seal(cluster: &ClusterHandle, addresses: &MemberAddresses, record: &CaRecord) {
    let is_replica = || cluster.records.raft().status().is_replica;
    let (seal, was_replica) = (cluster.keyring.seal(), is_replica());
    let is_complete = |seal: Option<&SealKey>| seal.is_some_and(|seal| opens_all(record, seal));
    let is_right = if was_replica { seal.is_none() } else { is_complete(seal.as_ref()) };
    if is_right {
        remove_old_seals(cluster, record);
        return cluster.alarms.clear(ALARM_SEAL);
    }

    // A node that has just joined may not know its role yet.
    if was_replica || seal.is_none() {
        let is_role_confirmed = cluster.records.catch_up().await.is_ok() && is_replica() == was_replica;
        if !is_role_confirmed {
            return;
        }
    }

    let changed = if was_replica {
        let deleted = cluster.keyring.change_seal(|_| None).map(|_| "deleted");
        deleted.map_err(|error| format!("this replica cannot delete pki/seal.key: {error}"))
    } else {
        let state = if seal.is_some() { "does not decrypt the key of the CA" } else { "is missing" };
        let received = fetch_keys(cluster, addresses, is_complete).await.map(|()| "received");
        received.map_err(|error| {
            format!("pki/seal.key {state}, and no other member has sent it: {error}; copy it from a backup")
        })
    };
    match changed {
        Ok(change) => tracing::info!("{change} the seal key"),
        Err(problem) => cluster.alarms.raise(ALARM_SEAL, problem),
    }
}

/// Deletes the keys of CAs that a finished rotation has replaced. A newer key may belong to a rotation that begins now.
fn remove_old_seals(cluster: &ClusterHandle, record: &CaRecord) {
    let seal = cluster.keyring.seal().filter(|seal| record.previous.is_empty() && seal.each().count() > 1);
    if let Some(last) = seal.and_then(|seal| key_of(&record.current, &seal))
        && let Err(error) = cluster.keyring.change_seal(|seal| seal.map(|seal| seal.until(&last)))
    {
        tracing::warn!("cannot delete an old seal key: {error}");
    }
}

/// Gets new certificates from a member of the Raft group, and the seal key if this node is in the group.
async fn fetch_keys(
    cluster: &ClusterHandle,
    addresses: &MemberAddresses,
    is_sufficient: impl Fn(Option<&SealKey>) -> bool,
) -> Result<(), String> {
    let issued = renew_keys(cluster, addresses, is_sufficient).await.map_err(|error| error.to_string())?;
    let keyring = Arc::clone(&cluster.keyring);
    let installed = tokio::task::spawn_blocking(move || {
        if let Some(seal) = issued.seal {
            keyring.add_seal(&seal)?;
        }
        keyring.install(issued.keys)
    });
    installed.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Renews the certificates if that is due. A node without the key of the CA asks a member of the Raft group.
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
        Ok(Err(KeyringError::Issue(IssueError::NoKey))) => {
            match fetch_keys(cluster, addresses, |_| true).await {
                Ok(()) => {
                    tracing::info!("received new certificates");
                    return cluster.alarms.clear(ALARM_KEYS);
                }
                Err(error) => error,
            }
        }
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

/// Raises the alarm if the CA expires soon, or if a stolen host may have the key of a trusted CA.
fn check_authority(cluster: &ClusterHandle, record: &CaRecord, now: OffsetDateTime) {
    let expires = Certificate::from_pem(&record.current.certificate).map(|read| read.not_after);
    match expires {
        Ok(expires) if expires - now < AUTHORITY_EXPIRES_SOON => cluster.alarms.raise(
            ALARM_AUTHORITY,
            Message::from(format!("the CA of the cluster expires on {}: ", expires.date()))
                .then("replace it with ")
                .mention("ca rotate"),
        ),
        _ if is_stolen_trusted(record) && cluster.records.raft().status().is_leader() => {
            let text = Message::from("a stolen host may have the key of a CA that is still trusted: follow ")
                .mention("ca status")
                .then(" until the rotation is finished");
            cluster.alarms.raise(ALARM_AUTHORITY, text);
        }
        _ => cluster.alarms.clear(ALARM_AUTHORITY),
    }
}

/// Whether a stolen host may have the key of any trusted CA.
fn is_stolen_trusted(record: &CaRecord) -> bool {
    let oldest_trusted = record.generation.saturating_sub(record.previous.len() as u64);
    record.exposed.is_some_and(|exposed| exposed >= oldest_trusted)
}

/// Begins a rotation after `member remove --stolen`. If another rotation was in progress, an operator must finish that first.
async fn replace_exposed(
    cluster: &ClusterHandle,
    record: &Versioned<CaRecord>,
    now: OffsetDateTime,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let is_due = ca_rotation::is_exposed(&record.value)
        && record.value.phase == CaPhase::Stable
        && record.value.previous.is_empty();
    if !is_due {
        return Ok(());
    }

    let Some(seal) = cluster.keyring.seal() else { return Ok(()) };
    let put = record_store::put(record.key.clone(), &rotation::begin(cluster, &record.value, seal, now)?)?;
    let author = author::node(&cluster.node_name, "a stolen host may have its key");
    cluster
        .records
        .audited(&author, "began a rotation of the CA", vec![record.unchanged()], vec![put])
        .await?;
    Ok(())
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
    cluster
        .records
        .audited(&author, "corrected the dates of the CA", vec![record.unchanged()], vec![put])
        .await?;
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
    let force = false;
    let Some(next) = ca_rotation::advance(&record.value, &members, force) else {
        return Ok(ca_rotation::waiting_for(&record.value, &members));
    };
    let action =
        format!("completed the step {} of the rotation of the CA", OpenEnum::Known(record.value.phase));
    let author = author::node(&cluster.node_name, "rotation of the CA");
    let put = record_store::put(record.key.clone(), &next)?;
    // After a conflict the step was taken already.
    cluster.records.audited(&author, &action, vec![record.unchanged()], vec![put]).await?;
    Ok(Vec::new())
}
