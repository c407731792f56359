//! The cluster's own records in the replicated store: members, tokens, credentials and the certificate authority.
//!
//! Each record is a JSON object below [`PREFIX`], which the resource API does not show. Unknown fields are kept in
//! `other` and written back, so that a rolling upgrade loses nothing that a newer version added. Records contain
//! no secrets: tokens are hashed, and the authority's private key is encrypted.

pub mod audit;
pub mod author;
pub mod feature_level;
pub mod proposal;
pub mod record_store;
pub mod reported_addresses;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use appliance_resources::nat::NatRule;
use appliance_resources::{Labels, ObjectMeta};
use appliance_storage::Key;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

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

/// The last administrative action; see [`self::audit`].
pub const AUDIT: &str = "/appliance/v1/audit";

/// [`TokenRecord`], by token id.
pub const TOKENS: &str = "/appliance/v1/tokens/";

/// [`CredentialRecord`], by id.
pub const CREDENTIALS: &str = "/appliance/v1/credentials/";

/// [`AddressRecord`](self::reported_addresses::AddressRecord), by node name.
pub const ADDRESSES: &str = "/appliance/v1/addresses/";

/// [`NatRecord`], by node name.
pub const NAT: &str = "/appliance/v1/nat/";

/// [`CaRecord`]
pub(crate) const CA: &str = "/appliance/v1/ca";

/// The open trial of the registry, while there is one.
pub const OPEN_TRIAL: &str = "/appliance/v1/open-trial";

/// Changes with each write of policy while there are PolicyTests.
pub const TEST_GUARD: &str = "/appliance/v1/test-guard";

/// The prefix of old changes of policy, for the history of the registry.
pub const ARCHIVE: &str = "/appliance/v1/archive/";

/// Created by the upgrade that gave the history a limit in bytes. Older revisions do not count for the default limit.
pub const HISTORY_LIMITED: &str = "/appliance/v1/history-limited";

/// The feature level of the cluster; see [`self::feature_level`].
pub const FEATURE_LEVEL: &str = "/appliance/v1/feature-level";

/// The version of join requests. A node with another version cannot join.
pub const JOIN_PROTOCOL: u32 = 1;

/// Members that speak an older protocol with their peers have no feature levels.
pub(crate) const PROTOCOL_WITH_LEVELS: u32 = 2;

/// Members that speak an older protocol know neither replicas nor the reports of nodes.
pub(crate) const PROTOCOL_WITH_REPLICAS: u32 = 3;

/// Members that speak an older protocol cannot apply a [`Write`](appliance_storage::Command::Write).
pub(crate) const PROTOCOL_WITH_LARGE_VALUES: u32 = 4;

/// Members that speak an older protocol accept every write of a restricted host.
pub(crate) const PROTOCOL_WITH_RESTRICTIONS: u32 = 5;

/// Fields of newer versions.
pub type Other = BTreeMap<String, serde_json::Value>;

/// The Raft id of a member: random, not zero, never used again. Written as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// A random id. The cluster refuses one that was used before.
    pub fn random() -> MemberId {
        let (high, _) = uuid::Uuid::new_v4().as_u64_pair();
        let (_, low) = uuid::Uuid::new_v4().as_u64_pair();
        // Some bits of each half of a UUID are fixed. Combined, all are random.
        MemberId((high ^ low.rotate_left(32)).max(1))
    }
}

const MEMBER_ID_DIGITS: usize = 16;

/// The member id at the end of the URI in a certificate.
pub fn member_of_uri(uri: &str) -> Option<MemberId> {
    uri.rsplit('/').next()?.parse().ok()
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for MemberId {
    type Err = String;

    fn from_str(text: &str) -> Result<MemberId, String> {
        let digits = text.len() == MEMBER_ID_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            Ok(id) if digits && id != 0 => Ok(MemberId(id)),
            _ => Err(format!("a member id is {MEMBER_ID_DIGITS} hexadecimal digits and not zero")),
        }
    }
}

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MemberId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// A member. The member itself keeps a part of the record up to date: see [`MemberRecord::with_report`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberRecord {
    pub id: MemberId,
    /// Its node name.
    pub name: String,
    /// `host:port` for its peers.
    pub peer: Vec<String>,
    /// `host:port` of its API.
    pub api: Vec<String>,
    /// The addresses behind the names in `peer` and `api`, for traces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resolved: Vec<IpAddr>,
    /// SHA-256 of its public key, in hexadecimal. A repeated join request must have the same key.
    pub key: String,
    /// The version it runs.
    pub version: String,
    /// The version of the protocol between members that it speaks.
    pub protocol: u32,
    #[serde(with = "time::serde::rfc3339")]
    pub joined: OffsetDateTime,
    #[serde(default, skip_serializing_if = "Option::is_none", with = "time::serde::rfc3339::option")]
    pub certificate_expires: Option<OffsetDateTime>,
    /// Hash of the authorities that it trusts. A rotation waits until all members trust the next one.
    #[serde(default)]
    pub trusts: String,
    /// SHA-256 of the authority that issued its certificate. A rotation waits until all members use the new one.
    #[serde(default)]
    pub issuer: String,
    /// The feature level that it supports. Read it with [`MemberRecord::supported_level`].
    #[serde(default)]
    pub feature_level: u32,
    /// An operator has demoted it: it is not promoted automatically.
    #[serde(rename = "held", default, skip_serializing_if = "std::ops::Not::not")]
    pub demoted: bool,
    /// Its operator has set `--replica-only`: it never enters the Raft group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replica_only: bool,
    /// The site of its host. Replicas prefer to follow a member in their own site.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub site: String,
    /// A hardware address of its host. Two processes of one member overwrite each other's, also if they have the same IP address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hardware: String,
    /// The file system of its data directory is nearly full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_low: bool,
    /// It is being removed. The leader finishes an interrupted removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// It may only follow the cluster and report about itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// Its host has never had the seal key. Older versions did not record that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keyless: bool,
    /// Its host has never had the certificates of a server or an administrator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_restricted: bool,
    /// The id of the token with which its host has joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The member with whose credentials its join token was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<MemberId>,
    /// How often the certificate in its `admin.kubeconfig` was revoked. Only a certificate with this number is valid.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub admin_generation: u32,
    /// The addresses from which its connections have come, the newest first. Other members write them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen: Vec<IpAddr>,
    /// Its host has a public address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    #[serde(flatten)]
    pub other: Other,
}

impl MemberRecord {
    /// The feature level that the member supports. A member that went back to a version without levels keeps the field of the
    /// newer version, but writes its own protocol.
    pub(crate) fn supported_level(&self) -> u32 {
        if self.protocol < PROTOCOL_WITH_LEVELS { 0 } else { self.feature_level }
    }

    /// Whether the leader may add the member to the Raft group by itself.
    pub(crate) fn may_vote(&self) -> bool {
        !self.demoted && !self.stays_replica() && !self.leaving
    }

    /// Whether the member must not be in the Raft group.
    pub(crate) fn stays_replica(&self) -> bool {
        self.replica_only || self.restricted
    }

    /// This record with what a member may say about itself in `report`. The cluster decides about all other fields.
    pub(crate) fn with_report(self, report: MemberRecord) -> MemberRecord {
        MemberRecord {
            peer: report.peer,
            api: report.api,
            resolved: report.resolved,
            key: report.key,
            version: report.version,
            protocol: report.protocol,
            certificate_expires: report.certificate_expires,
            trusts: report.trusts,
            issuer: report.issuer,
            feature_level: report.feature_level,
            replica_only: report.replica_only,
            site: report.site,
            hardware: report.hardware,
            disk_low: report.disk_low,
            public: report.public,
            ..self
        }
    }

    /// Where others connect to the member, also by a name.
    pub fn socket_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.peer.iter().chain(&self.api).flat_map(|text| match text.parse() {
            Ok(address) => vec![address],
            Err(_) => self
                .resolved
                .iter()
                .filter_map(|address| Some(SocketAddr::new(*address, port_of(text)?)))
                .collect(),
        })
    }

    /// A record without addresses and certificate.
    pub fn new(id: MemberId, name: impl Into<String>, joined: OffsetDateTime) -> MemberRecord {
        MemberRecord {
            id,
            name: name.into(),
            peer: Vec::new(),
            api: Vec::new(),
            resolved: Vec::new(),
            key: String::new(),
            version: String::new(),
            protocol: appliance_consensus::transport::PROTOCOL_OLDEST,
            joined: whole_seconds(joined),
            certificate_expires: None,
            trusts: String::new(),
            issuer: String::new(),
            feature_level: 0,
            demoted: false,
            replica_only: false,
            site: String::new(),
            hardware: String::new(),
            disk_low: false,
            leaving: false,
            restricted: false,
            keyless: false,
            always_restricted: false,
            token: None,
            origin: None,
            admin_generation: 0,
            seen: Vec::new(),
            public: false,
            other: Other::new(),
        }
    }
}

/// The port in `host:port`.
pub fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The DNAT rules of the other tables on a host. Only traces and tests use them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NatRecord {
    pub rules: Vec<NatRule>,
    /// The interfaces that an `interfaceName` stands for, where these are others: after a rename, or below a bridge.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<String, Vec<String>>,
}

/// The tombstone of a removed member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemovedRecord {
    /// Its node name.
    pub name: String,
    #[serde(with = "time::serde::rfc3339")]
    pub at: OffsetDateTime,
    /// The user who removed it.
    pub by: String,
    /// The member that replaced it on the same host. `None`: the host was removed from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<MemberId>,
    /// The member that has joined with its name while it was absent. That may be the same host, but its certificates do not follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namesake: Option<MemberId>,
    /// An administrator has reported it as stolen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stolen: bool,
    /// As in the member's record, like the following fields.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_restricted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keyless: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<MemberId>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub admin_generation: u32,
    #[serde(flatten)]
    pub other: Other,
}

impl RemovedRecord {
    /// A tombstone without a successor.
    pub fn new(name: impl Into<String>, by: impl Into<String>, at: OffsetDateTime) -> RemovedRecord {
        RemovedRecord {
            name: name.into(),
            at: whole_seconds(at),
            by: by.into(),
            successor: None,
            namesake: None,
            stolen: false,
            always_restricted: false,
            token: None,
            keyless: false,
            origin: None,
            admin_generation: 0,
            other: Other::new(),
        }
    }

    /// The same for a member with a record.
    pub fn of(member: &MemberRecord, by: impl Into<String>, at: OffsetDateTime) -> RemovedRecord {
        let MemberRecord { keyless, always_restricted, origin, admin_generation, .. } = *member;
        RemovedRecord {
            token: member.token.clone(),
            always_restricted,
            keyless,
            origin,
            admin_generation,
            ..RemovedRecord::new(&member.name, by, at)
        }
    }
}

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
    /// `None`: no limit.
    pub uses_left: Option<u32>,
    /// The names of the last nodes that used it.
    #[serde(default)]
    pub used_by: Vec<String>,
    /// The user who created it.
    pub created_by: String,
    #[serde(default)]
    pub description: String,
    /// The hosts that join with it are restricted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// The fingerprint of the CA that it pins. The record is deleted with that CA.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// The only node name that can join with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The labels of the hosts that join with it. If there are any, the hosts are protected.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The member whose socket or `admin.kubeconfig` created it, directly or through other credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<MemberId>,
    #[serde(flatten)]
    pub other: Other,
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
    /// The newest authority whose key a stolen host may have. The leader replaces it.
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

pub fn nat_key(node_name: &str) -> Key {
    Key::from(format!("{NAT}{node_name}"))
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

pub fn ca_key() -> Key {
    Key::from(CA)
}

/// The last part of a record's key.
pub fn id_of(key: &Key) -> Option<&str> {
    key.as_str().and_then(|key| key.rsplit('/').next())
}

/// Records have times without fractions of a second.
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
    use serde_json::json;
    use time::macros::datetime;

    use super::*;

    fn member() -> MemberRecord {
        MemberRecord {
            peer: vec!["10.0.0.1:2380".to_owned()],
            api: vec!["10.0.0.1:6443".to_owned()],
            key: "00".repeat(32),
            version: "0.1.0".to_owned(),
            certificate_expires: Some(datetime!(2027-02-18 12:00 UTC)),
            trusts: "11".repeat(32),
            issuer: "22".repeat(32),
            ..MemberRecord::new(MemberId(0xc0ffee), "node-1", datetime!(2026-11-20 12:00 UTC))
        }
    }

    #[test]
    fn member_record_has_the_documented_form() {
        let value = serde_json::to_value(member()).expect("JSON");
        assert_eq!(value["id"], "0000000000c0ffee");
        assert_eq!(value["joined"], "2026-11-20T12:00:00Z");
        assert_eq!(value["certificateExpires"], "2027-02-18T12:00:00Z");
        assert_eq!(decode::<MemberRecord>(&encode(&member()).expect("encoded")), Ok(member()));
    }

    #[test]
    fn unknown_fields_are_kept() {
        let mut value = serde_json::to_value(member()).expect("JSON");
        value["zone"] = json!({"rack": 7});
        let read: MemberRecord = decode(value.to_string().as_bytes()).expect("lenient");
        let written = serde_json::to_value(&read).expect("JSON");
        assert_eq!(written["zone"]["rack"], 7);
    }

    #[test]
    fn known_field_with_a_wrong_type_is_an_error() {
        for (field, odd) in
            [("id", json!(7)), ("id", json!("0")), ("peer", json!("one")), ("joined", json!("now"))]
        {
            let mut value = serde_json::to_value(member()).expect("JSON");
            value[field] = odd;
            decode::<MemberRecord>(value.to_string().as_bytes()).expect_err(field);
        }
    }

    #[test]
    fn member_id_has_sixteen_digits_and_is_not_zero() {
        assert_eq!("00000000000000ff".parse(), Ok(MemberId(255)));
        for odd in ["", "ff", "0000000000000000", "+000000000000001", "00000000000000fg", "000000000000000ff"]
        {
            odd.parse::<MemberId>().expect_err(odd);
        }
    }

    #[test]
    fn tombstone_of_an_older_version_has_no_successor() {
        let before = br#"{"name":"n2","at":"2026-11-20T12:00:00Z","by":"root"}"#;
        let read: RemovedRecord = decode(before).expect("readable");
        assert_eq!(read.successor, None);
        assert_eq!(encode(&read).expect("encoded"), before, "written like the older version");
        let successor = RemovedRecord { successor: Some(MemberId(9)), ..read };
        assert_eq!(decode::<RemovedRecord>(&encode(&successor).expect("encoded")), Ok(successor));
    }

    #[test]
    fn keys_have_the_prefix_and_end_with_the_id() {
        let id = MemberId(1);
        for key in [member_key(id), name_key("n"), removed_key(id), token_key("t"), ca_key()] {
            assert!(key.starts_with(&Key::from(PREFIX)), "{key}");
        }
        assert_eq!(id_of(&member_key(id)), Some("0000000000000001"));
    }
}
