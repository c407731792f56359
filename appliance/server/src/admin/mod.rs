//! The administration API below `/cluster/`: members, tokens, certificates, snapshots and recovery.
//!
//! [`cluster_route`] parses the path and checks the role of the client. This file calls the handler.
//!
//! A new command needs its types in `resources/protocol`, its route and role in `request/cluster_route.rs`, a handler in this folder, and a
//! row in `auth/matrix_tests.rs`. If it can change the rules of a host, it also needs a plan in [`plans`]. In `cli`, it needs arguments in
//! `src/args/cluster.rs` and a file in `src/commands/cluster`.

pub(crate) mod ca;
pub(crate) mod credentials;
pub(crate) mod feature_level;
pub(crate) mod host_changes;
pub(crate) mod join;
pub(crate) mod join_forward;
#[cfg(test)]
mod join_tests;
pub(crate) mod lifetime;
pub(crate) mod members;
pub(crate) mod open;
pub(crate) mod ping;
pub(crate) mod plans;
pub(crate) mod questions;
mod quorum_site;
pub(crate) mod recovery;
pub(crate) mod removal;
pub(crate) mod restriction;
#[cfg(test)]
mod restriction_tests;
pub(crate) mod resume;
pub(crate) mod snapshot_download;
pub(crate) mod status;
pub(crate) mod stolen;
pub(crate) mod switch;
#[cfg(test)]
mod tests;
pub(crate) mod tokens;
mod unapplied_token;

use appliance_cluster::records::author::Provenance;
use appliance_cluster::records::record_store::{self, TxnResult};
use appliance_cluster::records::{self, reported_addresses, retired_tokens};
use appliance_protocol::credentials::List;
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::{Message, Reason, Status};
use appliance_storage::{Compare, Key, Op};
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use self::lifetime::lifetime;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::cluster_route::{self, Access, ClusterTarget};
use crate::response::body::{self, ApiBody, RequestBody};
use crate::{enforcement, queries, response};

/// Size limit of a request body. It is enough for a certificate request, and small because unauthenticated clients can ask to join.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Answers a request below `/cluster/`.
pub(crate) async fn respond<B: RequestBody>(
    api: &Api,
    call: &Call<'_>,
    target: &ClusterTarget,
    body: B,
) -> Answer {
    // A restricted host may not send requests to the other nodes, so it refuses a ping whatever the role of its client.
    let is_cut_off = api.cluster().restricted && *target == ClusterTarget::Ping;
    if is_cut_off || !cluster_route::allows(call.caller, target) {
        let message =
            format!("User {:?} cannot {} path {:?}", call.caller.name(), target.verb(), call.path());
        let message =
            if target.access() == Access::Admin { message + ": this needs the role admin" } else { message };
        return Err(Status::forbidden_path(message).into());
    }

    let limit =
        if *target == ClusterTarget::Questions { questions::REQUEST_BYTES_MAX } else { REQUEST_BYTES_MAX };
    let body = body::read_up_to(body, limit).await?;

    match target {
        ClusterTarget::ListTokens => list_records(api, records::TOKENS, tokens::info).await,
        ClusterTarget::CreateToken => tokens::create(api, call, &body).await,
        ClusterTarget::RevokeToken(id) => revoke_token(api, call, id).await,
        ClusterTarget::Authority => ca::get(api).await,
        ClusterTarget::RotateAuthority => ca::rotate(api, call, &body).await,
        ClusterTarget::ListCredentials => list_records(api, records::CREDENTIALS, credentials::info).await,
        ClusterTarget::CreateCredential => credentials::create(api, call, &body).await,
        ClusterTarget::RevokeCredential(id) => {
            let key = records::credential_key(id);
            revoke(api, call, key.clone(), vec![Op::Delete { key }], &format!("credential {id}")).await
        }
        ClusterTarget::RevokeCredentials => credentials::revoke_several(api, call, &body).await,
        ClusterTarget::Status => status::get(api, call).await,
        ClusterTarget::Hosts => status::get_hosts(api, call).await,
        ClusterTarget::Enforcement => {
            queries::authorise(call)?;
            enforcement::get(api, call).await
        }
        ClusterTarget::Addresses => {
            let reported = reported_addresses::all(api.cluster().records.reader())?;
            Ok(response::json(StatusCode::OK, &reported))
        }
        ClusterTarget::Join => join::post(api, call, &body).await,
        ClusterTarget::JoinPreview => Box::pin(join::preview(api, call, &body)).await,
        ClusterTarget::Plan => Box::pin(plans::post(api, call, &body)).await,
        ClusterTarget::Promote(member) => members::promote(api, call, member).await,
        ClusterTarget::Demote(member) => members::demote(api, call, member, &body).await,
        ClusterTarget::Remove(member) => members::remove(api, call, member).await,
        ClusterTarget::RemoveSeveral => removal::post(api, call, &body).await,
        ClusterTarget::Replace(name) => members::replace(api, call, name, &body).await,
        ClusterTarget::Restrict(member) => restriction::restrict(api, call, member, &body).await,
        ClusterTarget::Unrestrict(member) => restriction::unrestrict(api, call, member).await,
        ClusterTarget::RemoveStolen(member) => stolen::remove(api, call, member, &body).await,
        ClusterTarget::TransferLeadership => members::transfer(api, call, &body).await,
        ClusterTarget::RaiseFeatureLevel => feature_level::raise(api, call, &body).await,
        ClusterTarget::Ping => ping::ping(api, call, &body).await,
        ClusterTarget::Questions => questions::pass_on(api, &body).await,
        ClusterTarget::Recover => recovery::recover(api, call, &body).await,
        ClusterTarget::Resume => resume::post(api, call, &body).await,
        ClusterTarget::Reseed => recovery::reseed(api, call),
        ClusterTarget::Switch => switch::post(api, call, &body).await,
        ClusterTarget::Open => open::post(api, call),
        ClusterTarget::Snapshot => snapshot_download::get(api, call).await,
    }
}

/// Lists all records below `prefix`. `info` converts each to its form in the API.
async fn list_records<T: DeserializeOwned, I: Serialize>(
    api: &Api,
    prefix: &str,
    info: fn(T) -> I,
) -> Answer {
    let records = api.cluster().records.list::<T>(prefix).await?;
    let items = records.into_iter().map(|record| info(record.value)).collect();
    Ok(response::json(StatusCode::OK, &List { items }))
}

/// Creates a record whose key contains a random id. `then` are other writes of the same transaction.
async fn create_record<T: Serialize>(
    api: &Api,
    call: &Call<'_>,
    key: Key,
    record: &T,
    action: &str,
    mut then: Vec<Op>,
) -> Result<(), ApiError> {
    then.push(record_store::put(key.clone(), record)?);
    // The caller's own credential or host may be revoked during the request. The write then fails, so that no new credential remains.
    let is_unrevoked = match &call.caller.provenance {
        Provenance { credential: Some(id), .. } => Some(Compare::Exists { key: records::credential_key(id) }),
        Provenance { origin, .. } => origin.map(|id| Compare::Absent { key: records::removed_key(id) }),
    };
    let compare = [Compare::Absent { key }].into_iter().chain(is_unrevoked).collect();
    match api.cluster().records.audited(&call.author()?, action, compare, then).await? {
        TxnResult::Committed(_) => Ok(()),
        TxnResult::Conflict => {
            Err(unavailable("the credentials of this request have changed; try again").into())
        }
    }
}

/// Revokes the token or the credential at `key` with the writes `then`. `name` is for the response.
async fn revoke(api: &Api, call: &Call<'_>, key: Key, then: Vec<Op>, name: &str) -> Answer {
    match api
        .cluster()
        .records
        .audited(&call.author()?, &format!("revoked {name}"), vec![Compare::Exists { key }], then)
        .await?
    {
        TxnResult::Committed(_) => Ok(success(format!("{name} is revoked"))),
        TxnResult::Conflict => Err(not_found(name)),
    }
}

/// Revokes a join token. An expired token can be revoked too, because an approval would still admit its holder.
async fn revoke_token(api: &Api, call: &Call<'_>, id: &str) -> Answer {
    let store = &api.cluster().records;
    store.catch_up().await?;

    let name = format!("token {id}");
    match retired_tokens::find(store, id)?.filter(|token| !token.value.revoked) {
        Some(token) => {
            revoke(api, call, token.key, retired_tokens::revoke(&token.value)?.to_vec(), &name).await
        }
        None => Err(not_found(&name)),
    }
}

fn not_found(name: &str) -> ApiError {
    ApiError::new(404, Some(Reason::NotFound), format!("there is no {name}"))
}

fn success(message: String) -> http::Response<ApiBody> {
    response::json(
        StatusCode::OK,
        &Status { status: "Success".to_owned(), code: 200, message, ..Status::default() },
    )
}

fn rfc3339(time: OffsetDateTime) -> String {
    time.format(&Rfc3339).unwrap_or_default()
}

fn conflict(message: impl Into<Message>) -> ApiError {
    ApiError::new(409, Some(Reason::Conflict), message)
}

/// Decodes a request. An empty body means the defaults.
fn decode<T: DeserializeOwned>(body: &Bytes) -> Result<T, ApiError> {
    let text: &[u8] = if body.is_empty() { b"{}" } else { body };
    // serde would accept an array with the fields in their order.
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err(Status::bad_request("invalid request: the body is not a JSON object").into());
    }
    serde_json::from_slice(text)
        .map_err(|error| Status::bad_request(format!("invalid request: {error}")).into())
}
