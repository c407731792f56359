//! Builds the [`Author`] that is stored with each revision: who wrote it, from where, why and when.
//!
//! The time is read before a command is proposed, so that all members store the same.

use appliance_storage::{AUTHOR_FIELD_BYTES_MAX, Author};
use time::OffsetDateTime;

use crate::records::MemberId;

/// Where the rights of an author come from. [`Author`] has a fixed format without such fields, so they are appended to the address in its
/// `source`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// The node whose socket or files were used.
    pub host: Option<String>,
    /// The id of the certificate or bearer token.
    pub credential: Option<String>,
    /// The member on that host, or the one with whose rights the credential was created.
    pub origin: Option<MemberId>,
    /// The login behind a client of the socket, as one word.
    pub person: Option<String>,
}

impl Provenance {
    pub fn of_member(id: MemberId, name: &str) -> Provenance {
        Provenance { host: Some(name.to_owned()), origin: Some(id), ..Provenance::default() }
    }

    /// For example `unix:0 host=node1 origin=0123456789abcdef`.
    pub fn to_source(&self, address: &str) -> String {
        let origin = self.origin.map(|id| id.to_string());
        let fields = [
            ("host", &self.host),
            ("credential", &self.credential),
            ("origin", &origin),
            ("person", &self.person),
        ];
        let fields =
            fields.into_iter().filter_map(|(name, value)| Some(format!(" {name}={}", value.as_ref()?)));
        std::iter::once(address.to_owned()).chain(fields).collect()
    }

    /// Splits a source into its address and the rest. Older versions stored only the address.
    pub fn from_source(source: &str) -> (&str, Provenance) {
        let field =
            |name: &str| source.split(' ').find_map(|word| word.strip_prefix(name)).map(str::to_owned);
        let origin = field("origin=").and_then(|id| id.parse().ok());
        let address = source.split(' ').next().unwrap_or_default();
        (
            address,
            Provenance {
                host: field("host="),
                credential: field("credential="),
                origin,
                person: field("person="),
            },
        )
    }
}

/// The author of a write that this node makes itself. It has the user name of the node's certificate.
pub fn node(name: &str, reason: &str) -> Author {
    Author {
        name: format!("system:node:{name}"),
        source: Provenance { host: Some(name.to_owned()), ..Provenance::default() }.to_source("local"),
        reason: shortened(reason),
        time: now_ms(),
        request: None,
    }
}

/// The beginning of a text that the store accepts as a reason.
pub fn shortened(reason: &str) -> String {
    let mut ends = (0..=AUTHOR_FIELD_BYTES_MAX.min(reason.len())).rev();
    ends.find_map(|end| reason.get(..end)).unwrap_or_default().to_owned()
}

/// Milliseconds since 1970; zero for an earlier clock.
pub fn now_ms() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
}
