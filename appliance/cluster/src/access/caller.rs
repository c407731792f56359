//! The sender of a request.

use std::time::Instant;

use appliance_storage::Author;
use time::OffsetDateTime;

use super::role::Role;
use super::token::BearerToken;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    User { name: String, role: Role },
}

/// The proof of an identity, which decides how long it is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The uid of the process on a Unix socket, or no proof. Valid as long as the connection.
    Connection,
    /// A client certificate, until it expires.
    Certificate { ends: OffsetDateTime },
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
            source: self.address.clone(),
            reason: reason.to_owned(),
            // A clock before 1970 counts as 1970.
            time: u64::try_from(now.unix_timestamp_nanos() / 1_000_000).unwrap_or(0),
            request: None,
        }
    }

    /// `None` for an anonymous caller.
    pub fn role(&self) -> Option<&Role> {
        match &self.identity {
            Identity::Anonymous => None,
            Identity::User { role, .. } => Some(role),
        }
    }
}
