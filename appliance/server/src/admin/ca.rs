//! `/cluster/ca`: the state of the certificate authority (CA), and its rotation.
//!
//! An administrator starts and finishes a rotation, and can force a step although some members are not ready. The
//! leader takes the other steps when all members are ready.

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::rotation;
use appliance_cluster::pki::authority::IssueError;
use appliance_cluster::pki::ca_rotation;
use appliance_cluster::pki::certificate::Certificate;
use appliance_cluster::pki::issuer::IssuerError;
use appliance_cluster::records::record_store::{self, TxnResult, Versioned};
use appliance_cluster::records::{self, CaPhase, CaRecord, MemberRecord};
use appliance_cluster::status::trust_notes;
use appliance_protocol::OpenEnum;
use appliance_protocol::ca::{CaCertificate, CaStatus, Rotate};
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::Message;
use bytes::Bytes;
use http::StatusCode;

use crate::admin::{decode, rfc3339};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

/// How often `rotate` tries its write, which fails if the leader changes the CA's record at the same time.
const ATTEMPTS: usize = 5;

pub(crate) async fn get(api: &Api) -> Answer {
    let cluster = api.cluster();
    let record = record(cluster).await?;
    Ok(response::json(StatusCode::OK, &status(cluster, &record.value)?))
}

/// Begins a rotation, forces its next step or finishes it, and responds with the new state.
pub(crate) async fn rotate(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let request: Rotate = decode(body)?;
    let cluster = api.cluster();
    for _ in 0..ATTEMPTS {
        let current = record(cluster).await?;
        let members = cluster.records.members_local()?;
        let next = step(cluster, call, &request, &current.value, &members)?;
        if next == current.value {
            return Ok(response::json(StatusCode::OK, &status(cluster, &next)?));
        }

        let put = record_store::put(current.key.clone(), &next)?;
        let action = match (request.finish, current.value.phase) {
            (true, _) => "finished the rotation of the CA",
            (false, CaPhase::Stable) => "began a rotation of the CA",
            (false, _) => "forced a step of the rotation of the CA",
        };
        if let TxnResult::Committed(_) =
            cluster.records.audited(&call.author()?, action, vec![current.unchanged()], vec![put]).await?
        {
            if request.finish {
                rotation::revoke_replaced(&cluster.records, &call.author()?, &next).await?;
            }
            return Ok(response::json(StatusCode::OK, &status(cluster, &next)?));
        }
    }
    Err(unavailable("the leader continues the rotation at the same time; try again").into())
}

/// The record after the requested step.
fn step(
    cluster: &ClusterHandle,
    call: &Call<'_>,
    request: &Rotate,
    record: &CaRecord,
    members: &[MemberRecord],
) -> Result<CaRecord, ApiError> {
    if request.finish {
        return Ok(ca_rotation::finish(record, members, request.force)?);
    }
    let is_forced = request.force && record.phase != CaPhase::Stable;
    Ok(match cluster.keyring.seal() {
        Some(seal) if is_forced => rotation::force(cluster, record, members, seal, call.now)?,
        Some(seal) => rotation::begin(cluster, record, seal, call.now)?,
        // This member has no CA keys. It can force only a step without a next CA, because it cannot tell whether that CA's key is lost.
        None if is_forced && record.next.is_none() => {
            ca_rotation::advance(record, members, is_forced).unwrap_or_else(|| record.clone())
        }
        None => return Err(IssuerError::Issue(IssueError::NoKey).into()),
    })
}

async fn record(cluster: &ClusterHandle) -> Result<Versioned<CaRecord>, ApiError> {
    let record = cluster.records.get::<CaRecord>(&records::ca_key()).await?;
    record.ok_or_else(|| IssuerError::NoAuthority.into())
}

fn status(cluster: &ClusterHandle, record: &CaRecord) -> Result<CaStatus, ApiError> {
    let certificate = |certificate: &str, state: &str| {
        let read = Certificate::from_pem(certificate).ok();
        let (sha256, not_after) = read.map(|read| (read.fingerprint, rfc3339(read.not_after))).unzip();
        CaCertificate { sha256, not_after, state: state.to_owned() }
    };
    let certificates = std::iter::once(certificate(&record.current.certificate, "current"))
        .chain(record.next.iter().map(|key| certificate(&key.certificate, "next")))
        .chain(record.previous.iter().map(|key| certificate(&key.certificate, "previous")))
        .collect();
    let mut message = message(record);
    let absent = trust_notes::names(cluster.records.absent_local()?.into_iter().map(|host| host.value.name));
    let accepts_old_ca = !record.previous.is_empty();
    if accepts_old_ca && let Some(names) = absent {
        message += format!(
            ". After --finish, the hosts that have not returned since the recovery need a join token: {names}"
        );
    }
    if ca_rotation::is_exposed(record) {
        message +=
            ". A stolen host may have the key of the newest CA, so the leader then begins another rotation";
    }
    let waiting_for = ca_rotation::waiting_for(record, &cluster.records.members_local()?);
    let phase = OpenEnum::Known(record.phase).to_string();
    Ok(CaStatus {
        generation: record.generation,
        phase,
        certificates,
        waiting_for,
        message: message.to_string(),
        message_parts: message,
    })
}

/// The state of the rotation, and what the administrator must do next.
fn message(record: &CaRecord) -> Message {
    match (record.phase, record.previous.is_empty()) {
        (CaPhase::Stable, true) => "no rotation is in progress".into(),
        (CaPhase::Stable, false) => Message::from(
            "all members use the new CA, and still accept certificates of the old CA. Create new kubeconfigs and \
             certificates for all clients. Then run ",
        )
        .mention("ca rotate --finish")
        .then(
            ", which makes the old ones and unused join tokens invalid. Bearer tokens stay valid, but need a new kubeconfig. \
             Then make a new backup with pki/seal.key, because the hosts would not return to an older one",
        ),
        (CaPhase::Distributing, _) => "the members receive the new CA; clients need no change yet".into(),
        (CaPhase::Issuing, _) => "the members receive certificates of the new CA; clients need no change yet".into(),
    }
}
