//! `/cluster/tokens`: join tokens.
//!
//! Only the response to the request that creates a token contains the token. The store has its hash.

use appliance_cluster::access::token::JoinToken;
use appliance_cluster::address::parse_node_name;
use appliance_cluster::data_dir::taken_ports;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::peers::own_addresses::reachable_host;
use appliance_cluster::records::feature_level;
use appliance_cluster::records::{self, Other, TokenRecord, whole_seconds};
use appliance_planner::request::token_protection;
use appliance_protocol::credentials::{IssuedToken, TokenInfo, TokenRequest};
use appliance_registry::error::ApiError;
use appliance_resources::command::Command;
use appliance_resources::protection::check_label;
use appliance_resources::{Message, Reason, Status};
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use time::Duration;

use crate::admin::{conflict, create_record, decode, lifetime, rfc3339};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response::{self, warn};

const TTL_DEFAULT: Duration = Duration::HOUR;

const TTL_MAX: Duration = Duration::days(30);

/// A token for restricted hosts can be part of a disk image, because it gives no rights over the cluster.
const RESTRICTED_TTL_MAX: Duration = Duration::days(3_650);

/// Lower limit for `--ephemeral`, the silence after which a host is removed. A shorter silence can be a reboot.
const EPHEMERAL_SECONDS_MIN: u64 = 60;

/// Upper limit for join tokens.
const TOKENS_MAX: usize = 1_000;

const DESCRIPTION_BYTES_MAX: usize = 256;

/// Upper limit for the labels of a token.
const LABELS_MAX: usize = 64;

/// The only role that a token can have.
const ROLE: &str = "node";

/// Converts a record to its form in the API, which omits the hash.
pub(crate) fn info(token: TokenRecord) -> TokenInfo {
    TokenInfo {
        created: rfc3339(token.created),
        expires: rfc3339(token.expires),
        id: token.id,
        role: token.role,
        uses_left: token.uses_left,
        used_by: token.used_by,
        created_by: token.created_by,
        description: token.description,
        restricted: token.restricted,
        node_name: token.node_name,
        labels: token.labels,
        protect: token.protect,
        ephemeral_seconds: token.ephemeral_seconds,
    }
}

pub(crate) async fn create(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let request: TokenRequest = decode(body)?;
    let lifetime = token_lifetime(&request)?;
    check(&request)?;
    check_protection(&decode(body)?)?;

    let cluster = api.cluster();

    // A member that is too old would admit the host without the options of its token.
    if let Some(why) = feature_level::why_below_floor(cluster.records.reader())? {
        return Err(conflict(why));
    }

    let existing = cluster.records.list::<TokenRecord>(records::TOKENS).await?;
    if existing.len() >= TOKENS_MAX {
        let message = Message::from(format!("there are {TOKENS_MAX} tokens already; revoke some with "))
            .mention("token revoke");
        return Err(ApiError::new(409, Some(Reason::Conflict), message));
    }

    // Everything that can fail comes before the write, because only this response contains the token.
    let address = join_address(cluster)?;
    let closed_ports = api.registry.admits_only_members()?.then(|| {
        "only members can reach the ports of this cluster, so first admit the new host: appliance cluster-access --from NETWORK".to_owned()
    });
    let keys = cluster.keyring.keys().borrow().clone();
    let (pin, issuer) = (keys.pin(), keys.summary().map(|keys| keys.issuer).unwrap_or_default());
    let pin = pin.ok_or_else(|| Status::internal("the CA that issued this node's certificate is unknown"))?;

    let token = JoinToken::generate(pin).map_err(Status::internal)?;
    let created = whole_seconds(call.now);
    let record = TokenRecord {
        id: token.id.clone(),
        hash: token.secret.hash(),
        role: ROLE.to_owned(),
        created,
        expires: created + lifetime,
        uses_left: request.uses,
        used_by: Vec::new(),
        created_by: call.caller.name().to_owned(),
        description: request.description,
        restricted: request.restricted,
        node_name: request.node_name,
        labels: request.labels,
        protect: request.protect,
        ephemeral_seconds: request.ephemeral_seconds,
        ca: issuer,
        origin: call.caller.provenance.origin,
        revoked: false,
        other: Other::new(),
    };

    let mut action =
        format!("created {}token {}", if record.restricted { "restricted " } else { "" }, record.id);
    action.extend(record.node_name.iter().map(|name| format!(" for {name}")));
    action.extend(record.labels.iter().map(|(key, value)| format!(", {key}={value}")));
    create_record(api, call, records::token_key(&token.id), &record, &action, Vec::new()).await?;

    let name = record.node_name.iter().map(|name| format!(" --node-name {name}")).collect::<String>();
    let join = format!("appliance run --join {address}{name} --token {token}");
    let response =
        IssuedToken { info: info(record), token: token.to_string(), join, address: address.clone() };

    // Warn of everything that would keep a new host from connecting.
    let unreachable = reachable_host(&address).is_none().then(|| {
        format!(
            "other hosts cannot connect to {address}, the only known address of this cluster: restart this node with \
             --advertise-address, then create a new token"
        )
    });
    let missing_ports =
        cluster.alarms.messages_of(taken_ports::ALARM).into_iter().map(|alarm| alarm.to_string());
    let warnings = Vec::from_iter(unreachable.into_iter().chain(closed_ports).chain(missing_ports));
    Ok(warn(response::json(StatusCode::CREATED, &response), &warnings))
}

/// The requested lifetime. If only a restricted token may last that long, the error says so.
fn token_lifetime(request: &TokenRequest) -> Result<Duration, ApiError> {
    let as_restricted = lifetime(request.ttl_seconds, TTL_DEFAULT, RESTRICTED_TTL_MAX);
    if request.restricted {
        return as_restricted;
    }

    lifetime(request.ttl_seconds, TTL_DEFAULT, TTL_MAX).map_err(|error| match as_restricted {
        Ok(_) => {
            let why = error.status().why().then("; only a token with --restricted can live longer");
            Status::bad_field("ttlSeconds", why.to_string()).into()
        }
        Err(_) => error,
    })
}

/// Validates the token's field `protect` like a `protect` command, so that a mistake shows at once and not only when a host joins.
fn check_protection(request: &Value) -> Result<(), ApiError> {
    let command = json!({"spec": {"protect": request["protect"]}});
    Command::check_empty_lists(&command).map_err(Status::bad_request)?;

    let Some(spec) = Command::from_value(command).map_err(Status::bad_request)?.spec.protect else {
        return Ok(());
    };
    if !spec.labels.is_empty() {
        return Err(Status::bad_request("protect.labels: write the labels into the field labels").into());
    }
    token_protection(&spec).map(drop).map_err(|error| error.into_status(Status::bad_request).into())
}

fn check(request: &TokenRequest) -> Result<(), ApiError> {
    let invalid = |message: String| Err(Status::bad_request(message).into());
    for (key, value) in &request.labels {
        if let Err(why) = check_label(key, value) {
            return invalid(format!("labels: {why}"));
        }
    }
    match request {
        TokenRequest { labels, .. } if labels.len() > LABELS_MAX => {
            invalid(format!("labels: there are more than {LABELS_MAX}"))
        }
        TokenRequest { role: Some(role), .. } if role != ROLE => {
            invalid(format!("role: {role:?} is not supported; use {ROLE:?}"))
        }
        TokenRequest { uses: Some(0), .. } => {
            invalid("uses: must be at least 1, or null for no limit".to_owned())
        }
        TokenRequest { ephemeral_seconds: Some(..EPHEMERAL_SECONDS_MIN), .. } => invalid(
            "--ephemeral must be at least 1m, and should be longer than a reboot or an outage".to_owned(),
        ),
        TokenRequest { description, .. } if description.len() > DESCRIPTION_BYTES_MAX => {
            invalid(format!("description: is longer than {DESCRIPTION_BYTES_MAX} bytes"))
        }
        TokenRequest { node_name: Some(name), .. } => parse_node_name(name)
            .map(drop)
            .map_err(|why| Status::bad_field("nodeName", format!("{name:?} {why}")).into()),
        _ => Ok(()),
    }
}

/// The address for the join command. Loopback addresses are the last choice, because other hosts cannot connect to
/// them.
fn join_address(cluster: &ClusterHandle) -> Result<String, ApiError> {
    let addresses = cluster.api_addresses()?;
    if addresses.is_empty() && cluster.api_port.is_none() {
        let causes = Message::join(cluster.alarms.messages_of(taken_ports::ALARM), "\n");
        return Err(conflict(
            Message::from("no member has an API port at which a host could join: ").then(causes),
        ));
    }

    let found = addresses.iter().find(|address| reachable_host(address).is_some()).or(addresses.first());
    Ok(found.cloned().unwrap_or_else(|| "HOST:6443".to_owned()))
}
