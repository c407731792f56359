//! The requests and responses for join tokens and for the credentials of clients. A secret is sent only once, in the response to the
//! request that creates it.

use std::collections::BTreeMap;

use appliance_resources::Message;
use appliance_resources::command::ProtectSpec;
use serde::{Deserialize, Serialize};

use crate::members::Done;
use crate::path;
use crate::request::{Administration, Encoded, Request, post};

/// Tells an administrator who lists or revokes credentials that old certificates have no record.
pub fn unrecorded_note() -> Message {
    Message::from("If this cluster is older than version 0.4.0, it may not know its oldest certificates. ")
        .then("They end only when they expire, or with their CA: ")
        .ctl("ca rotate")
}

/// A list of tokens or credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct List<T> {
    /// The entries.
    pub items: Vec<T>,
}

/// The request for a join token.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TokenRequest {
    /// The lifetime; `None` for the default.
    pub ttl_seconds: Option<u64>,
    /// How many hosts can join; `None` for no limit.
    pub uses: Option<u32>,
    /// Only `node` is supported.
    pub role: Option<String>,
    /// A note of the administrator.
    pub description: String,
    /// Whether the hosts are restricted.
    pub restricted: bool,
    /// The only node name that can join.
    pub node_name: Option<String>,
    /// The labels of the hosts, which are protected from the start if there are any.
    pub labels: BTreeMap<String, String>,
    /// The other options of the protection of the hosts.
    pub protect: Option<ProtectSpec>,
    /// The cluster removes a host after this many seconds of silence.
    pub ephemeral_seconds: Option<u64>,
}

post!(Administration, path::TOKENS, TokenRequest => IssuedToken);

/// A join token without its secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TokenInfo {
    /// The public half of the token.
    pub id: String,
    /// Always `node`.
    pub role: String,
    /// When it was created.
    pub created: String,
    /// When it expires.
    pub expires: String,
    /// `None` for no limit.
    pub uses_left: Option<u32>,
    /// The names of the last nodes that used it.
    pub used_by: Vec<String>,
    /// The user who created it.
    pub created_by: String,
    /// A note of the administrator.
    pub description: String,
    /// Whether the hosts are restricted.
    pub restricted: bool,
    /// The only node name that can join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The labels of the hosts that join.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The other options of the protection of the hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protect: Option<ProtectSpec>,
    /// The cluster removes a host after this many seconds of silence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ephemeral_seconds: Option<u64>,
}

/// The response to a [`TokenRequest`].
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IssuedToken {
    /// What the list shows, too.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// The whole token.
    pub token: String,
    /// The command that starts the node of the new host as a member.
    pub join: String,
    /// `host:port` of the API at which the new host joins.
    pub address: String,
}

/// The request for a credential.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CredentialRequest {
    /// The name of the user; `None` for the name of the role.
    pub user: Option<String>,
    /// `admin`, `operator` or `viewer`.
    pub role: String,
    /// The lifetime; `None` for the default.
    pub ttl_seconds: Option<u64>,
    /// What to issue.
    #[serde(default)]
    pub kind: CredentialKind,
    /// A certificate request in PEM, so that the key stays with the client.
    pub csr: Option<String>,
}

post!(Administration, path::CREDENTIALS, CredentialRequest => IssuedCredential);

/// How a client authenticates.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CredentialKind {
    /// With a client certificate.
    #[default]
    Certificate,
    /// With a bearer token.
    Token,
}

/// A credential without its secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialInfo {
    /// The id for its revocation.
    pub id: String,
    /// Whether it is a certificate or a bearer token.
    pub kind: CredentialKind,
    /// The name of its user.
    pub user: String,
    /// The role of its user.
    pub role: String,
    /// When it was created.
    pub created: String,
    /// When it expires.
    pub expires: String,
    /// The user who created it.
    pub created_by: String,
}

/// The request to revoke several credentials. Exactly one field is set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Revocation {
    /// All credentials of this user.
    pub user: Option<String>,
    /// All copies of the `admin.kubeconfig` of this member.
    pub host: Option<String>,
}

post!(Administration, path::REVOCATIONS, Revocation => Done);

/// The request to revoke one token or credential by its id.
pub enum Revoke<'a> {
    /// A join token.
    Token(&'a str),
    /// The credential of a client.
    Credential(&'a str),
}

impl Request for Revoke<'_> {
    type Class = Administration;
    type Response = Done;

    fn encode(&self) -> Encoded {
        Encoded::delete(match self {
            Revoke::Token(id) => path::item(path::TOKENS, id),
            Revoke::Credential(id) => path::item(path::CREDENTIALS, id),
        })
    }
}

/// The response to a [`CredentialRequest`].
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IssuedCredential {
    /// What the client authenticates with.
    #[serde(flatten)]
    pub secret: Option<Secret>,
    /// The certificates of all trusted CAs, in PEM.
    pub ca: String,
    /// When the credential expires.
    pub expires: String,
    /// The name of its user.
    pub user: String,
    /// The role of its user.
    pub role: String,
    /// The URLs of the API, with the responding member first.
    pub servers: Vec<String>,
}

/// The part of an [`IssuedCredential`] that depends on its kind.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Secret {
    /// A bearer token.
    Token {
        /// The id for its revocation.
        id: String,
        /// The whole token.
        token: String,
    },
    /// A client certificate.
    Certificate {
        /// The id for its revocation; `None` if it has no record of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<String>,
        /// In PEM.
        certificate: String,
        /// In PEM; `None` if the client sent a certificate request.
        key: Option<String>,
    },
}
