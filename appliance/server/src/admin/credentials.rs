//! `/cluster/credentials`: client certificates and bearer tokens.
//!
//! Each credential has a record in the store, and deleting the record revokes it. Only the response to the request that creates a
//! credential contains its key or token.
//!
//! The *anchor* of a certificate names the record on which its validity depends. Without a quorum, no record can be written, so a new
//! certificate is anchored to the credential of its creator, and is revoked together with that credential.

use appliance_cluster::access::caller::{Anchor, Caller, Proof};
use appliance_cluster::access::role::Role;
use appliance_cluster::access::token::{BearerToken, client_role, new_credential_id};
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::{membership, restriction, rotation, theft};
use appliance_cluster::pki::authority::Profile;
use appliance_cluster::records::record_store::Versioned;
use appliance_cluster::records::{self, CaRecord, CredentialRecord, MemberRecord, Other, whole_seconds};
use appliance_protocol::credentials::{
    CredentialInfo, CredentialKind, CredentialRequest, IssuedCredential, Revocation, Secret,
};
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::{Message, Reason, Status};
use appliance_storage::Op;
use bytes::Bytes;
use http::StatusCode;
use time::{Duration, OffsetDateTime};

use crate::admin::{conflict, create_record, decode, lifetime, rfc3339, success};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

const TTL_DEFAULT: Duration = Duration::DAY;

const TTL_MAX: Duration = Duration::days(366);

/// Upper limit for bearer tokens and certificates together.
const CREDENTIALS_MAX: usize = 10_000;

/// Upper limit for the expired records that are deleted when a credential is created.
const DELETED_MAX: usize = 64;

/// Length limit of a common name in a certificate.
const USER_BYTES_MAX: usize = 64;

/// A new secret, the certificates of the trusted CAs, and when the secret expires.
type Issued = (Secret, String, OffsetDateTime);

/// Converts a record to its form in the API, which omits the hash.
pub(crate) fn info(credential: CredentialRecord) -> CredentialInfo {
    let CredentialRecord { id, hash, user, role, created, expires, created_by, .. } = credential;
    let kind = if hash.is_empty() { CredentialKind::Certificate } else { CredentialKind::Token };
    CredentialInfo { id, kind, user, role, created: rfc3339(created), expires: rfc3339(expires), created_by }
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
    let created = whole_seconds(call.now);
    let record = CredentialRecord {
        id: new_credential_id().map_err(Status::internal)?,
        hash: String::new(),
        ca: String::new(),
        user: user.clone(),
        role: request.role.clone(),
        created,
        expires: created + lifetime,
        created_by: call.caller.name().to_owned(),
        origin: call.caller.provenance.origin,
        other: Other::new(),
    };

    let (secret, ca, expires) = match request.kind {
        CredentialKind::Certificate => certificate(api, call, record, &role, request.csr.as_deref()).await?,
        CredentialKind::Token if request.csr.is_some() => {
            return Err(Status::bad_request("csr: not allowed for a bearer token").into());
        }
        CredentialKind::Token => token(api, call, record).await?,
    };
    let (secret, expires) = (Some(secret), rfc3339(expires));
    let response = IssuedCredential { secret, ca, expires, user, role: request.role, servers };
    Ok(response::json(StatusCode::CREATED, &response))
}

/// Revokes all credentials of a user, or the `admin.kubeconfig` of a host.
pub(crate) async fn revoke_several(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let (cluster, author) = (api.cluster(), call.author()?);
    match decode(body)? {
        Revocation { user: Some(user), host: None } => {
            let mut found = cluster.records.list::<CredentialRecord>(records::CREDENTIALS).await?;
            found.retain(|credential| credential.value.user == user);
            if found.is_empty() {
                return Err(ApiError::new(
                    404,
                    Some(Reason::NotFound),
                    format!("user {user:?} has no recorded credential"),
                ));
            }
            theft::revoke_all(&cluster.records, &author, &[], &found).await?;
            let ids: Vec<&str> = found.iter().map(|credential| credential.value.id.as_str()).collect();
            Ok(success(format!("the credentials of {user} are revoked: {}", ids.join(", "))))
        }
        Revocation { user: None, host: Some(host) } => {
            let member = membership::find(cluster, &host).await?;
            if cluster.records.host_local(member.id)?.is_some_and(|host| host.value.restricted) {
                return Err(conflict(format!("{member} is restricted, so it has no admin.kubeconfig")));
            }
            restriction::revoke_kubeconfig(cluster, &author, &member).await?;
            Ok(success(format!(
                "all copies of the admin.kubeconfig of {member} are revoked; its node writes a new one"
            )))
        }
        _ => Err(Status::bad_request("exactly one of user and host is needed").into()),
    }
}

/// The URLs of the API, with this member first.
fn servers(cluster: &ClusterHandle) -> Result<Vec<String>, ApiError> {
    let Some(own) = cluster.records.get_local::<MemberRecord>(&records::member_key(cluster.member))? else {
        return Err(unavailable("this member has just started, and its address is not stored yet").into());
    };

    // A kubeconfig needs a server, even while other programs have the API ports of all members.
    let mut addresses = cluster.api_addresses()?;
    if addresses.is_empty() {
        addresses = own.value.api;
    }
    Ok(addresses.iter().map(|address| format!("https://{address}")).collect())
}

/// Refuses a user name that is malformed, or reserved for nodes and local users such as root.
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

/// Issues a client certificate, and stores its record if the cluster has a quorum. `request` is the client's certificate signing request.
async fn certificate(
    api: &Api,
    call: &Call<'_>,
    record: CredentialRecord,
    role: &Role,
    request: Option<&str>,
) -> Result<Issued, ApiError> {
    let cluster = api.cluster();
    // This must also work without a quorum, because an administrator may need a certificate to repair the cluster.
    let has_quorum = match cluster.records.catch_up().await {
        Ok(_) => true,
        Err(error) if error.is_temporary() => false,
        Err(error) => return Err(error.into()),
    };
    let (member_uri, anchor) = match has_quorum {
        true => (None, Anchor::Credential(record.id.clone())),
        false => anchor_of_creator(cluster, call.caller)?,
    };

    let profile = Profile::Client {
        user: &record.user,
        group: role.group(),
        member_uri: member_uri.as_deref(),
        anchor: &anchor,
    };
    let issued =
        cluster.issuer().issue_client(&profile, record.expires - record.created, request, call.now).await?;
    let ca = cluster
        .records
        .get_local::<CaRecord>(&records::ca_key())?
        .map(|ca| rotation::current_fingerprint(&ca.value));
    let record = CredentialRecord { expires: issued.expires, ca: ca.unwrap_or_default(), ..record };

    if has_quorum {
        store(api, call, &record, "certificate").await?;
    } else {
        let (Caller { address, .. }, CredentialRecord { user, role, .. }) = (call.caller, &record);
        tracing::warn!(
            "{} at {address} has created an unlisted certificate for {user} as {role}",
            call.caller.name()
        );
        let warning = "the cluster has no quorum, so this certificate is not listed, and ends with the credential that has created it";
        call.warnings.add([warning.to_owned()]);
    }

    let id = has_quorum.then_some(record.id);
    Ok((
        Secret::Certificate { id, certificate: issued.certificate, key: issued.key },
        issued.bundle,
        issued.expires,
    ))
}

/// Returns the member URI and the anchor that make a new certificate valid only as long as the caller's own credential.
fn anchor_of_creator(cluster: &ClusterHandle, caller: &Caller) -> Result<(Option<String>, Anchor), ApiError> {
    Ok(match &caller.proof {
        Proof::Token(token) => (None, Anchor::Credential(token.id.clone())),
        Proof::Certificate { anchor, .. } => (caller.member.clone(), anchor.clone()),
        Proof::Connection => {
            let generation = cluster.own_record()?.map_or(0, |own| own.admin_generation);
            (Some(cluster.keyring.admin_uri()), Anchor::Member { generation })
        }
    })
}

async fn token(api: &Api, call: &Call<'_>, record: CredentialRecord) -> Result<Issued, ApiError> {
    let token = BearerToken::generate().map_err(Status::internal)?;
    let record = CredentialRecord { id: token.id.clone(), hash: token.secret.hash(), ..record };
    store(api, call, &record, "bearer token").await?;
    let ca = api.cluster().keyring.keys().borrow().bundle.concat();
    Ok((Secret::Token { id: record.id, token: token.to_string() }, ca, record.expires))
}

/// Writes the record of a new credential. `kind` names it in the audit log, such as "bearer token".
async fn store(api: &Api, call: &Call<'_>, record: &CredentialRecord, kind: &str) -> Result<(), ApiError> {
    let existing = api.cluster().records.list::<CredentialRecord>(records::CREDENTIALS).await?;
    let deletions = delete_expired(&existing, call.now.min(api.cluster().housekeeping_clock.now()));
    if existing.len() - deletions.len() >= CREDENTIALS_MAX {
        let message =
            Message::from(format!("there are {CREDENTIALS_MAX} credentials already; revoke some with "))
                .mention("credential revoke");
        return Err(conflict(message));
    }
    let CredentialRecord { id, user, role, .. } = record;
    let action = format!("created {kind} {id} for {user} as {role}");
    create_record(api, call, records::credential_key(id), record, &action, deletions).await
}

/// Deletes credentials that expired more than a day ago. This happens only when one is created, because a clock that
/// jumps ahead would expire all of them.
fn delete_expired(records: &[Versioned<CredentialRecord>], now: OffsetDateTime) -> Vec<Op> {
    let expired = records.iter().filter(|record| record.value.expires + Duration::DAY < now);
    expired.take(DELETED_MAX).map(|record| Op::Delete { key: record.key.clone() }).collect()
}
