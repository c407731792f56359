//! The records of members, and of those that were removed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::host::sites::Visibility;
use appliance_resources::network::HostNetwork;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::member_id::MemberId;
use super::{Other, whole_seconds};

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
    /// The feature level that it supports.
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
    /// A hardware address of its host. With it, two copies of one member write different records and notice each other, even if they have
    /// the same IP address.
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
    /// The leader removes it after this many seconds of silence, unless it votes. It becomes a voter only if an operator promotes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_seconds: Option<u64>,
    /// The member with whose credentials its join token was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<MemberId>,
    /// How often the certificate in its `admin.kubeconfig` was revoked. Only a certificate with this number is valid.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub admin_generation: u32,
    /// The addresses from which its connections have come, the newest first. Other members write them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen: Vec<IpAddr>,
    /// The proxy or load balancer from which its last connection has come.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<IpAddr>,
    /// The ports in `peer` and `api` on which it does not listen. The policy applies to them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unused_ports: BTreeSet<u16>,
    /// Its host has a public address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// The `lastChange` of the lost changes that an operator has given up with `cluster resume`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed: Option<u64>,
    #[serde(flatten)]
    pub other: Other,
}

impl MemberRecord {
    /// Whether the leader may add the member to the Raft group by itself.
    pub(crate) fn may_vote(&self) -> bool {
        !self.demoted && !self.stays_replica() && !self.leaving && self.ephemeral_seconds.is_none()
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
            unused_ports: report.unused_ports,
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

    /// The ports on which the member listens, and which no policy closes.
    pub fn open_ports(&self) -> BTreeSet<u16> {
        if self.restricted {
            return BTreeSet::new();
        }
        let ports = self.peer.iter().chain(&self.api).filter_map(|address| port_of(address));
        ports.filter(|port| !self.unused_ports.contains(port)).collect()
    }

    /// Whether another program has the port of its API.
    pub(crate) fn lacks_api_port(&self) -> bool {
        self.api.iter().filter_map(|address| port_of(address)).any(|port| self.unused_ports.contains(&port))
    }

    /// How the other members see this one. `network` is the description of its host.
    pub fn visibility(&self, network: &HostNetwork) -> Visibility {
        if self.relay.is_some() {
            return Visibility::Relayed;
        }
        let advertised: BTreeSet<IpAddr> = self.socket_addresses().map(|address| address.ip()).collect();
        // Only the newest address counts. An earlier address of the other IP version may belong to a stranger by now.
        let mut seen = BTreeSet::from_iter(self.seen.first().copied());
        let is_behind_nat =
            seen.iter().any(|address| !advertised.contains(address) && !network.is_own(*address));
        if is_behind_nat {
            return Visibility::Translated(seen);
        }
        // The addresses of a restricted host are only its claims.
        if !self.restricted {
            seen.extend(advertised.into_iter().filter(|address| !address.is_loopback()));
        }
        Visibility::Direct(seen)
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
            ephemeral_seconds: None,
            origin: None,
            admin_generation: 0,
            seen: Vec::new(),
            relay: None,
            unused_ports: BTreeSet::new(),
            public: false,
            resumed: None,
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
    /// The protection of its host was deleted with it. If the host still receives that change, it keeps its last rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purged: bool,
    /// This field and the following ones are copied from the member's record. This one is `None` if a version before 0.7.0 has removed the
    /// member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restricted: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_seconds: Option<u64>,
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
            purged: false,
            restricted: None,
            ephemeral_seconds: None,
            always_restricted: false,
            token: None,
            keyless: false,
            origin: None,
            admin_generation: 0,
            other: Other::new(),
        }
    }

    /// Whether the member was restricted at its removal, or `None` if that is unknown.
    pub fn was_restricted(&self) -> Option<bool> {
        if self.always_restricted { Some(true) } else { self.restricted }
    }

    /// The tombstone of a member with a record.
    pub fn of(member: &MemberRecord, by: impl Into<String>, at: OffsetDateTime) -> RemovedRecord {
        let MemberRecord { keyless, always_restricted, origin, admin_generation, .. } = *member;
        RemovedRecord {
            token: member.token.clone(),
            restricted: Some(member.restricted),
            ephemeral_seconds: member.ephemeral_seconds,
            always_restricted,
            keyless,
            origin,
            admin_generation,
            ..RemovedRecord::new(&member.name, by, at)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use time::macros::datetime;

    use super::*;
    use crate::records::{decode, encode};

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
    fn tombstone_of_an_older_version_has_no_successor() {
        let before = br#"{"name":"n2","at":"2026-11-20T12:00:00Z","by":"root"}"#;
        let read: RemovedRecord = decode(before).expect("readable");
        assert_eq!(read.successor, None);
        assert_eq!(encode(&read).expect("encoded"), before, "written like the older version");
        let successor = RemovedRecord { successor: Some(MemberId(9)), ..read };
        assert_eq!(decode::<RemovedRecord>(&encode(&successor).expect("encoded")), Ok(successor));
    }
}
