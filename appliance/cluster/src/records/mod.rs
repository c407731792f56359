//! The cluster's own records in the replicated store: members, tokens, credentials and the certificate authority.
//!
//! Each record is a JSON object below [`PREFIX`], which the resource API does not show. Unknown fields are kept in
//! `other` and written back, so that a rolling upgrade loses nothing that a newer version added. Records contain
//! no secrets: tokens are hashed, and the authority's private key is encrypted.

pub mod audit;
pub mod author;
mod credentials;
pub mod feature_level;
pub mod host_network;
mod member_id;
mod members;
pub mod origins;
pub mod proposal;
pub mod record_store;
pub mod reported_addresses;
pub mod retired_tokens;
pub mod silent_hosts;

use std::collections::BTreeMap;

use appliance_resources::ObjectMeta;
use appliance_storage::Key;
use serde::Serialize;
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub use self::credentials::{CaKey, CaPhase, CaRecord, CredentialRecord, TokenRecord};
pub use self::member_id::{MemberId, member_of_uri};
pub use self::members::{MemberRecord, RemovedRecord, port_of};

/// The prefix of all records.
pub(crate) const PREFIX: &str = "/appliance/v1/";

/// [`MemberRecord`], by member id.
pub const MEMBERS: &str = "/appliance/v1/members/";

/// The [`MemberId`] that has a node name. One key for each name, so that two joins cannot both take it.
pub(crate) const NAMES: &str = "/appliance/v1/names/";

/// [`RemovedRecord`], by member id. Never deleted, because a member id must not be used again.
pub const REMOVED: &str = "/appliance/v1/removed/";

/// The [`MemberRecord`] of a host that has not returned after a recovery, by member id. It is no member until it joins again.
pub const ABSENT: &str = "/appliance/v1/absent/";

/// [`silent_hosts::SilentRecord`], by member id.
pub const SILENT: &str = "/appliance/v1/silent/";

/// The reading of the [silence clock](crate::members::silence_clock) in seconds. That clock measures how long hosts are disconnected.
pub const SILENCE_CLOCK: &str = "/appliance/v1/silence-clock";

/// The fingerprint of the only host that may join with a name, by node name; see [`crate::join::replacement`].
pub(crate) const REPLACEMENTS: &str = "/appliance/v1/replacements/";

/// The last administrative action; see [`self::audit`].
pub const AUDIT: &str = "/appliance/v1/audit";

/// [`TokenRecord`], by token id.
pub const TOKENS: &str = "/appliance/v1/tokens/";

/// The [`TokenRecord`] of a token that has ended, by token id; see [`retired_tokens`].
pub(crate) const RETIRED_TOKENS: &str = "/appliance/v1/retired-tokens/";

/// [`CredentialRecord`], by id.
pub const CREDENTIALS: &str = "/appliance/v1/credentials/";

/// [`AddressRecord`](self::reported_addresses::AddressRecord), by node name.
pub const ADDRESSES: &str = "/appliance/v1/addresses/";

/// [`host_network::NetworkRecord`], by node name. In older versions, it has only the DNAT rules.
pub const NETWORKS: &str = "/appliance/v1/nat/";

/// The ports to which the SSH server of a host has moved, by member id. The leader deletes the record when it has opened them.
pub const SSH_MOVES: &str = "/appliance/v1/ssh-moves/";

/// [`CaRecord`]
pub(crate) const CA: &str = "/appliance/v1/ca";

/// The open trial of the registry, while there is one.
pub const OPEN_TRIAL: &str = "/appliance/v1/open-trial";

/// The trials of `protect` that have expired, by node name.
pub const EXPIRED_PROTECTIONS: &str = "/appliance/v1/expired-protections/";

/// The last attempt to download a list, by its name.
pub const LIST_DOWNLOADS: &str = "/appliance/v1/list-downloads/";

/// While PolicyTests exist, each write of policy changes this record, so that two concurrent writes cannot break a test together.
pub const TEST_GUARD: &str = "/appliance/v1/test-guard";

/// The prefix of old changes of policy, for the history of the registry.
pub const ARCHIVE: &str = "/appliance/v1/archive/";

/// The parts of writes that are too large for one command, by upload id and number. They are not JSON.
pub const UPLOADS: &str = "/appliance/v1/uploads/";

/// The migration creates this record. Older revisions do not count for the default limit of the history.
pub const HISTORY_LIMITED: &str = "/appliance/v1/history-limited";

/// After a recovery or a restore: up to which revision this cluster has the data of an earlier one, by that cluster's id; see [`origins`].
pub(crate) const ORIGINS: &str = "/appliance/v1/origins/";

/// The feature level of the cluster; see [`self::feature_level`].
pub const FEATURE_LEVEL: &str = "/appliance/v1/feature-level";

/// The version of join requests. A node with another version cannot join.
pub const JOIN_PROTOCOL: u32 = 1;

/// The fields of a record that this version does not know. They are written back unchanged.
pub type Other = BTreeMap<String, serde_json::Value>;

/// Why a value cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("is not readable by this version: {0}")]
pub struct RecordError(pub String);

pub(crate) fn encode<T: Serialize>(record: &T) -> Result<Vec<u8>, RecordError> {
    serde_json::to_vec(record).map_err(|error| RecordError(error.to_string()))
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RecordError> {
    serde_json::from_slice(bytes).map_err(|error| RecordError(error.to_string()))
}

pub fn member_key(id: MemberId) -> Key {
    Key::from(format!("{MEMBERS}{id}"))
}

pub fn name_key(node_name: &str) -> Key {
    Key::from(format!("{NAMES}{node_name}"))
}

pub fn network_key(node_name: &str) -> Key {
    Key::from(format!("{NETWORKS}{node_name}"))
}

pub fn ssh_move_key(id: MemberId) -> Key {
    Key::from(format!("{SSH_MOVES}{id}"))
}

pub fn removed_key(id: MemberId) -> Key {
    Key::from(format!("{REMOVED}{id}"))
}

pub fn absent_key(id: MemberId) -> Key {
    Key::from(format!("{ABSENT}{id}"))
}

pub fn token_key(id: &str) -> Key {
    Key::from(format!("{TOKENS}{id}"))
}

pub fn credential_key(id: &str) -> Key {
    Key::from(format!("{CREDENTIALS}{id}"))
}

pub fn origin_key(cluster_id: &str) -> Key {
    Key::from(format!("{ORIGINS}{cluster_id}"))
}

pub fn ca_key() -> Key {
    Key::from(CA)
}

/// The last part of a record's key.
pub fn id_of(key: &Key) -> Option<&str> {
    key.as_str().and_then(|key| key.rsplit('/').next())
}

/// Drops the fraction of a second, which the times in records do not have.
pub fn whole_seconds(time: OffsetDateTime) -> OffsetDateTime {
    time.replace_nanosecond(0).unwrap_or(time)
}

/// The metadata of an object that a member writes without the registry.
pub(crate) fn new_metadata(name: &str) -> ObjectMeta {
    ObjectMeta {
        uid: Some(uuid::Uuid::new_v4().to_string()),
        creation_timestamp: whole_seconds(OffsetDateTime::now_utc()).format(&Rfc3339).ok(),
        ..ObjectMeta::named(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_prefix_and_end_with_the_id() {
        let id = MemberId(1);
        for key in [member_key(id), name_key("n"), removed_key(id), token_key("t"), ca_key()] {
            assert!(key.starts_with(&Key::from(PREFIX)), "{key}");
        }
        assert_eq!(id_of(&member_key(id)), Some("0000000000000001"));
    }
}
