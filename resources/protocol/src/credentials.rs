//! Join tokens, and the credentials of clients. Only the response to its creation contains a secret.

use serde::{Deserialize, Serialize};

/// A list of tokens or credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct List<T> {
    /// The entries.
    pub items: Vec<T>,
}

/// The request for a join token.
#[derive(Debug, Default, Serialize, Deserialize)]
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
}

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
    /// The command for the new host.
    pub join: String,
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

/// How a client authenticates.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CredentialKind {
    /// With a client certificate, which is valid until it expires.
    #[default]
    Certificate,
    /// With a bearer token, which can be revoked.
    Token,
}

/// A bearer token without its secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialInfo {
    /// The public half of the token.
    pub id: String,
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
        #[serde(default)]
        id: String,
        /// The whole token.
        token: String,
    },
    /// A client certificate.
    Certificate {
        /// In PEM.
        certificate: String,
        /// In PEM; `None` if the client sent a certificate request.
        key: Option<String>,
    },
}
