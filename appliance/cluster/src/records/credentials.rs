//! The records of join tokens, of credentials for the API, and of the certificate authority.

use appliance_resources::Labels;
use appliance_resources::command::ProtectSpec;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::Other;
use super::member_id::MemberId;

/// A join token. The record is enough to check a token, but not to use it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenRecord {
    /// The public half of the token.
    pub id: String,
    /// SHA-256 of its secret half, in hexadecimal.
    pub hash: String,
    /// Always `node`.
    pub role: String,
    #[serde(with = "time::serde::rfc3339")]
    pub created: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub expires: OffsetDateTime,
    /// How many more nodes can join with it. `None` means no limit.
    pub uses_left: Option<u32>,
    /// The names of the last nodes that used it.
    #[serde(default)]
    pub used_by: Vec<String>,
    /// The user who created it.
    pub created_by: String,
    #[serde(default)]
    pub description: String,
    /// Whether the hosts that join with it are restricted, which means that they enforce the policy but cannot change it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// The fingerprint of the CA that the token tells a joining node to trust. The record is deleted with that CA.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// The only node name that can join with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The labels of the hosts that join with it. If there are any, the hosts are protected.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The other options of `protect` for these hosts. If this is set, the hosts are protected even without labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protect: Option<ProtectSpec>,
    /// The leader removes a host that has joined with this token after it has been silent for this many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_seconds: Option<u64>,
    /// The member whose socket or `admin.kubeconfig` created it, directly or through other credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<MemberId>,
    /// Whether the token was revoked. The record of such a token is among the `retired_tokens`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
    #[serde(flatten)]
    pub other: Other,
}

impl TokenRecord {
    /// The protection of a host that joins with this token, if it gets one.
    pub fn protection(&self) -> Option<ProtectSpec> {
        let options =
            self.protect.clone().or_else(|| (!self.labels.is_empty()).then(ProtectSpec::default))?;

        Some(ProtectSpec { labels: self.labels.clone(), ..options })
    }
}

/// A bearer token or a client certificate for the API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CredentialRecord {
    /// The public half of the token.
    pub id: String,
    /// SHA-256 of its secret half, in hexadecimal. Empty for a certificate, which contains the id.
    pub hash: String,
    /// The fingerprint of the CA of a certificate. The record is deleted with that CA.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// The user that it authenticates.
    pub user: String,
    /// `admin`, `operator` or `viewer`.
    pub role: String,
    #[serde(with = "time::serde::rfc3339")]
    pub created: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub expires: OffsetDateTime,
    /// The user who created it.
    pub created_by: String,
    /// The member whose socket or `admin.kubeconfig` created it, directly or through other credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<MemberId>,
    #[serde(flatten)]
    pub other: Other,
}

/// The certificate authority. Its private key is encrypted with a key that only the members' disks have.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaRecord {
    /// The number of the authority, from 1. Each rotation adds one.
    pub generation: u64,
    /// Issues certificates.
    pub current: CaKey,
    /// Will issue certificates as soon as all members trust it.
    pub next: Option<CaKey>,
    /// Until a rotation is finished: still trusted, and still issues the certificates that clients see.
    #[serde(default)]
    pub previous: Vec<CaKey>,
    /// The current step of a rotation.
    pub phase: CaPhase,
    /// The generation of the newest authority whose key a stolen host may have. The leader replaces that authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed: Option<u64>,
    #[serde(flatten)]
    pub other: Other,
}

/// The certificate and private key of one authority.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaKey {
    /// PEM.
    pub certificate: String,
    /// The encrypted private key, base64.
    pub(crate) sealed_key: String,
}

/// The steps of a rotation of the certificate authority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CaPhase {
    /// No rotation.
    #[default]
    Stable,
    /// Members begin to trust the next authority.
    Distributing,
    /// Members get certificates of the new authority.
    Issuing,
}
