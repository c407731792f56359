//! `/cluster/credentials`: client certificates and bearer tokens.
//!
//! A certificate has no record and is valid until it expires. A bearer token has a record, whose deletion revokes the
//! token. Only the response to the request that creates a credential contains its key or token.

use appliance_cluster::access::role::Role;
use appliance_cluster::access::token::{BearerToken, client_role};
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::record_store::Versioned;
use appliance_cluster::records::{self, CredentialRecord, MemberRecord, Other, whole_seconds};
use appliance_protocol::credentials::{
    CredentialInfo, CredentialKind, CredentialRequest, IssuedCredential, Secret,
};
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::{Reason, Status};
use appliance_storage::Op;
use bytes::Bytes;
use http::StatusCode;
use time::{Duration, OffsetDateTime};

use crate::admin::{create_record, decode, lifetime, rfc3339};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

const TTL_DEFAULT: Duration = Duration::DAY;

const TTL_MAX: Duration = Duration::days(366);

/// Upper limit for bearer tokens.
const CREDENTIALS_MAX: usize = 1_000;

/// Upper limit for the expired records that are deleted when a token is created.
const DELETED_MAX: usize = 64;

/// Length limit of a common name in a certificate.
const USER_BYTES_MAX: usize = 64;

/// A new secret, the certificates of the trusted CAs, and when the secret expires.
type Issued = (Secret, String, OffsetDateTime);

/// A bearer token without its hash.
pub(crate) fn info(credential: CredentialRecord) -> CredentialInfo {
    let CredentialRecord { id, user, role, created, expires, created_by, .. } = credential;
    CredentialInfo { id, user, role, created: rfc3339(created), expires: rfc3339(expires), created_by }
}

pub(crate) async fn create(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let request: CredentialRequest = decode(body)?;
    let role = client_role(&request.role).ok_or_else(|| {
        let message = format!("role: {:?} is not one of admin, operator, viewer", request.role);
        ApiError::from(Status::bad_request(message))
    })?;
    let user = request.user.clone().unwrap_or_else(|| request.role.clone());
    check_user(&user)?;
    let lifetime = lifetime(request.ttl_seconds, TTL_DEFAULT, TTL_MAX)?;
    // Everything that can fail comes before the write, because only this response contains the credential.
    let servers = servers(api.cluster())?;
    let (secret, ca, expires) = match request.kind {
        CredentialKind::Certificate => {
            certificate(api, call, &user, &role, lifetime, request.csr.as_deref()).await?
        }
        CredentialKind::Token if request.csr.is_some() => {
            return Err(Status::bad_request("csr: not allowed for a bearer token").into());
        }
        CredentialKind::Token => token(api, call, user.clone(), request.role.clone(), lifetime).await?,
    };
    let (secret, expires) = (Some(secret), rfc3339(expires));
    let response = IssuedCredential { secret, ca, expires, user, role: request.role, servers };
    Ok(response::json(StatusCode::CREATED, &response))
}

/// The URLs of the API, with this member first.
fn servers(cluster: &ClusterHandle) -> Result<Vec<String>, ApiError> {
    if cluster.records.get_local::<MemberRecord>(&records::member_key(cluster.member))?.is_none() {
        return Err(unavailable("this member has just started, and its address is not stored yet").into());
    }
    Ok(cluster.api_addresses()?.iter().map(|address| format!("https://{address}")).collect())
}

/// Refuses names that are reserved for nodes and for root.
fn check_user(user: &str) -> Result<(), ApiError> {
    let is_printable = user.chars().all(|c| !c.is_control() && !c.is_whitespace());
    if user.is_empty() || user.len() > USER_BYTES_MAX || !is_printable {
        let message = format!("user: must have 1 to {USER_BYTES_MAX} bytes and no spaces");
        return Err(Status::bad_request(message).into());
    }
    if user.starts_with("system:") || user.starts_with("uid:") || user == "root" {
        return Err(Status::bad_request(format!("user: {user:?} is reserved")).into());
    }
    Ok(())
}

async fn certificate(
    api: &Api,
    call: &Call<'_>,
    user: &str,
    role: &Role,
    lifetime: Duration,
    request: Option<&str>,
) -> Result<Issued, ApiError> {
    let issued = api.cluster().issuer().issue_client(user, role, lifetime, request, call.now).await?;
    tracing::info!(
        "{} at {} has created a certificate for user {user} in group {}, valid until {}",
        call.caller.name(),
        call.caller.address,
        role.group(),
        issued.expires
    );
    Ok((
        Secret::Certificate { certificate: issued.certificate, key: issued.key },
        issued.bundle,
        issued.expires,
    ))
}

async fn token(
    api: &Api,
    call: &Call<'_>,
    user: String,
    role: String,
    lifetime: Duration,
) -> Result<Issued, ApiError> {
    let cluster = api.cluster();
    let existing = cluster.records.list::<CredentialRecord>(records::CREDENTIALS).await?;
    let then = delete_expired(&existing, call.now);
    if existing.len() - then.len() >= CREDENTIALS_MAX {
        let message = format!(
            "there are {CREDENTIALS_MAX} credentials already; revoke some with \"appliance ctl credential revoke\""
        );
        return Err(ApiError::new(409, Some(Reason::Conflict), message));
    }
    let token = BearerToken::generate().map_err(Status::internal)?;
    let created = whole_seconds(call.now);
    let record = CredentialRecord {
        id: token.id.clone(),
        hash: token.secret.hash(),
        user,
        role,
        created,
        expires: created + lifetime,
        created_by: call.caller.name().to_owned(),
        other: Other::new(),
    };
    create_record(api, call, records::credential_key(&token.id), &record, then).await?;
    let ca = cluster.keyring.keys().borrow().bundle.concat();
    Ok((Secret::Token { id: record.id, token: token.to_string() }, ca, record.expires))
}

/// Deletes tokens that expired more than a day ago. This happens only when a token is created, because a clock that
/// jumps ahead would expire all tokens.
fn delete_expired(records: &[Versioned<CredentialRecord>], now: OffsetDateTime) -> Vec<Op> {
    let expired = records.iter().filter(|record| record.value.expires + Duration::DAY < now);
    expired.take(DELETED_MAX).map(|record| Op::Delete { key: record.key.clone() }).collect()
}
