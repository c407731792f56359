//! The authenticated sender of an API request: who it is ([`Identity`]), how it has proved that ([`Proof`]), and from where it connects.
//!
//! A valid signature alone gives no rights. Each client certificate also names a record in the store, its [`Anchor`], and is accepted only
//! while that record allows it. That is how certificates are revoked.

use std::time::Instant;

use appliance_storage::Author;
use time::OffsetDateTime;

use super::role::Role;
use super::token::BearerToken;
use crate::records::author::Provenance;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    User { name: String, role: Role },
}

/// The record in the store on which a client certificate depends. The certificate names it in its organisational unit, for example
/// `credential:0123456789` or `generation:2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anchor {
    /// The certificate is valid while the credential with this id exists.
    Credential(String),
    /// The certificate is that of an `admin.kubeconfig`. It is valid while the member in its URI has this `admin_generation`. A certificate
    /// without a URI depends on no record.
    Member { generation: u32 },
}

impl Anchor {
    /// The anchor of a certificate without a unit, which includes all certificates of older versions.
    pub const FIRST: Anchor = Anchor::Member { generation: 0 };

    pub(crate) fn to_unit(&self) -> Option<String> {
        match self {
            Anchor::Credential(id) => Some(format!("credential:{id}")),
            Anchor::Member { generation: 0 } => None,
            Anchor::Member { generation } => Some(format!("generation:{generation}")),
        }
    }

    /// Parses the organisational unit of a certificate. An unknown unit counts as the id of a credential that does not exist.
    pub(crate) fn from_unit(unit: Option<&str>) -> Anchor {
        let Some(unit) = unit else { return Anchor::FIRST };
        match unit.strip_prefix("generation:").and_then(|number| number.parse().ok()) {
            Some(generation) => Anchor::Member { generation },
            None => Anchor::Credential(unit.trim_start_matches("credential:").to_owned()),
        }
    }
}

/// The proof of an identity, which decides how long it is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The uid of the process on a Unix socket, or no proof. Valid as long as the connection.
    Connection,
    /// A client certificate, until it expires or is revoked. `role` is the one in the certificate, even if it is not valid any more.
    Certificate { ends: OffsetDateTime, anchor: Anchor, role: Option<Role> },
    /// A bearer token, until it expires or is revoked.
    Token(BearerToken),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub identity: Identity,
    /// An IP address or `unix:<uid>`. It is stored with every revision that the caller writes.
    pub address: String,
    /// The URI in a member's certificate, which names the member.
    pub member: Option<String>,
    pub proof: Proof,
    /// Where the rights of the caller come from. The authentication of each request sets it.
    pub provenance: Provenance,
    /// When its connection was accepted.
    pub connected: Instant,
    /// Whether it connects from this host: over the Unix socket, or from an address of the host.
    pub is_local: bool,
}

impl Caller {
    /// The user name in messages and revisions.
    pub fn name(&self) -> &str {
        match &self.identity {
            Identity::Anonymous => "system:anonymous",
            Identity::User { name, .. } => name,
        }
    }

    /// The caller as the author of a revision.
    pub fn author(&self, reason: &str, now: OffsetDateTime) -> Author {
        Author {
            name: self.name().to_owned(),
            source: self.provenance.to_source(&self.address),
            reason: reason.to_owned(),
            // A clock before 1970 counts as 1970.
            time: u64::try_from(now.unix_timestamp_nanos() / 1_000_000).unwrap_or(0),
            request: None,
        }
    }

    /// Whether the caller is root, or the user of the node, and connects over the Unix socket.
    pub fn is_at_socket(&self) -> bool {
        self.is_local && self.proof == Proof::Connection && self.identity != Identity::Anonymous
    }

    /// `None` for an anonymous caller.
    pub fn role(&self) -> Option<&Role> {
        match &self.identity {
            Identity::Anonymous => None,
            Identity::User { role, .. } => Some(role),
        }
    }
}
