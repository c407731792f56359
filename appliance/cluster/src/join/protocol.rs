//! The JSON request of a node that joins, its validation, and the response of a member.
//!
//! Unauthenticated clients can send a request. Unknown fields are ignored. The protocol version is read first, so
//! that a request of a newer version is refused because of its version, and not because of its fields.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::address::{ADVERTISE_ADDRESSES_MAX, Host, JoinTarget, parse_member_address, parse_node_name};
use crate::clock;
use crate::data_dir::node_identity::cluster_number;
use crate::join::refusal::JoinRefusal;
use crate::peers::peers_file::MemberAddresses;
use crate::records::{JOIN_PROTOCOL, MemberId, MemberRecord};

/// The path of the request.
pub const PATH: &str = "/cluster/join";

/// The path at which the same request gets a [`JoinPreview`] and changes nothing.
pub const PREVIEW_PATH: &str = "/cluster/join-preview";

/// Maximum size of the response with a `JoinPreview`.
pub const PREVIEW_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The request of a node that wants to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// The join token; `None` if the certificate of the replaced member is the proof.
    #[serde(default)]
    pub token: Option<String>,
    /// A random id, which the node has chosen.
    pub member: MemberId,
    /// The node name.
    pub name: String,
    /// The certificate request, PEM.
    pub csr: String,
    /// The request for the certificate in `admin.kubeconfig`, PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) admin_csr: Option<String>,
    /// `host:port` for other members.
    pub peer: Vec<String>,
    /// `host:port` of its API.
    pub api: Vec<String>,
    /// The software version.
    pub version: String,
    /// The version of the protocol between members.
    pub protocol: u32,
    /// The feature level that it supports.
    #[serde(default)]
    pub feature_level: u32,
    /// The node's clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// The member on the same host that the new one replaces, because its data is lost. A node that belongs to the cluster
    /// names itself, to renew its certificates.
    #[serde(default)]
    pub replaces: Option<MemberId>,
    /// The node never enters the Raft group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replica_only: bool,
    /// The data of the replaced member was first used on other hardware, so it may be a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_moved: bool,
    /// The ports of the host's SSH server. A token with labels protects the host, and these ports then stay open.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ssh_ports: BTreeSet<u16>,
    /// Set by a node that does not join, because its data belongs to this other cluster. The member logs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) belongs_to: Option<String>,
}

/// The response to a node that has become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// The cluster id.
    pub cluster: String,
    /// The certificates of all trusted certificate authorities, PEM.
    pub(crate) ca_bundle: String,
    /// The new member's certificate, PEM.
    pub certificate: String,
    /// During a rotation, the certificate that the node shows to clients, PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) api_certificate: Option<String>,
    /// The answer to `admin_csr`, PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) admin_certificate: Option<String>,
    /// The key that decrypts the private key of the certificate authority in the store, base64. Only for a node in the
    /// Raft group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seal_key: Option<String>,
    /// If a recovery has created this cluster: the id of the old cluster, whose hosts can then join through the new member too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<String>,
    /// The members of the Raft group, and the new node. The node learns about all other members from the store.
    pub members: Vec<MemberAddresses>,
}

/// The response at `PREVIEW_PATH`: the data from which a node calculates the effect of its join. Every member can read this data anyway.
#[derive(Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "camelCase")]
pub enum JoinPreview {
    /// The join would be refused. Only a real join request gets the reason.
    Refused,
    /// The token is valid for this node.
    Admitted(Box<PlannedJoin>),
}

/// The cluster before a join, and what that join would write.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedJoin {
    /// The policy, with the members and their networks, in the format of the copy that each host keeps.
    pub policy: String,
    /// The record of the new member.
    pub member: MemberRecord,
    /// The objects with which the token would protect the host.
    pub objects: Vec<serde_json::Value>,
}

/// The fields that a request of every protocol version has.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Envelope {
    protocol: u32,
    version: String,
    pub(crate) token: Option<String>,
    pub(crate) name: String,
    pub(crate) csr: String,
}

impl JoinRequest {
    /// Parses a request and checks its protocol, clock, name and addresses. Does not decide whether the node may join.
    pub fn parse(body: &[u8], now: OffsetDateTime) -> Result<JoinRequest, JoinRefusal> {
        let malformed = |error: serde_json::Error| JoinRefusal::Malformed(error.to_string());
        let Envelope { protocol, version, .. } = serde_json::from_slice(body).map_err(malformed)?;
        if protocol != JOIN_PROTOCOL {
            let version = version.chars().filter(char::is_ascii_graphic).take(64).collect();
            return Err(JoinRefusal::Protocol { theirs: protocol, version });
        }

        let request: JoinRequest = serde_json::from_slice(body).map_err(malformed)?;
        parse_node_name(&request.name).map_err(|reason| {
            JoinRefusal::Malformed(format!("node name {:?} is invalid: {reason}", request.name))
        })?;
        for addresses in [&request.peer, &request.api] {
            if !(1..=ADVERTISE_ADDRESSES_MAX).contains(&addresses.len()) {
                return Err(JoinRefusal::Malformed(format!(
                    "a member has 1 to {ADVERTISE_ADDRESSES_MAX} addresses"
                )));
            }
        }
        if request.belongs_to.as_ref().is_some_and(|cluster| cluster_number(cluster).is_none()) {
            return Err(JoinRefusal::Malformed("belongsTo is not a cluster id".to_owned()));
        }

        let theirs = clock::from_ms(request.now_ms);
        if !clock::agree(theirs, now) {
            return Err(JoinRefusal::Clock { node: request.name, theirs, ours: now, wrong: None });
        }
        Ok(request)
    }

    /// Whether the node belongs to the cluster already and needs new certificates.
    pub(crate) fn is_renewal(&self) -> bool {
        self.replaces == Some(self.member)
    }

    /// The hosts in the addresses, without duplicates. They are the names in the certificate.
    pub fn hosts(&self) -> Result<Vec<Host>, JoinRefusal> {
        let mut hosts = Vec::new();
        for address in self.api.iter().chain(&self.peer) {
            let JoinTarget { host, .. } = parse_member_address(address)
                .map_err(|_| JoinRefusal::Malformed(format!("address {address:?} is not host:port")))?;
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        Ok(hosts)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};
    use time::macros::datetime;

    use super::*;

    pub(crate) const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);

    /// A valid request.
    pub(crate) fn request() -> JoinRequest {
        JoinRequest::parse(valid().to_string().as_bytes(), NOW).expect("valid")
    }

    fn valid() -> Value {
        json!({
            "token": "at1.x", "member": "00000000000000ff", "name": "n2", "csr": "",
            "peer": ["10.0.0.2:2380"], "api": ["[fd00::2]:6443", "10.0.0.2:6443"], "version": "9", "protocol": JOIN_PROTOCOL,
            "nowMs": u64::try_from(NOW.unix_timestamp()).expect("after 1970") * 1_000,
        })
    }

    /// HTTP status and text of the refusal of a request with this field.
    fn refusal(field: &str, value: Value) -> (u16, String) {
        let mut request = valid();
        request[field] = value;
        let refusal = JoinRequest::parse(request.to_string().as_bytes(), NOW).expect_err("refused");
        let text = refusal.to_string();
        (refusal.code().0, text)
    }

    #[test]
    fn hosts_of_a_request_are_listed_once() {
        let hosts: Vec<String> = request().hosts().expect("hosts").iter().map(Host::to_string).collect();
        assert_eq!(hosts, ["fd00::2", "10.0.0.2"]);
    }

    #[test]
    fn invalid_request_is_refused_with_its_code_and_reason() {
        let hour = u64::try_from(NOW.unix_timestamp()).expect("after 1970") * 1_000 + 3_600_000;
        for (field, value, code, reason) in [
            ("protocol", json!(2), 426, "version 9 of the new node has protocol 2"),
            ("nowMs", json!(hour), 412, "n2 shows 2026-11-20 13:00 UTC"),
            ("nowMs", json!(0), 412, "n2 shows 1970-01-01"),
            ("name", json!("-x"), 400, "node name"),
            ("member", json!("0"), 400, "16 hexadecimal"),
            ("peer", json!([]), 400, "1 to 16 addresses"),
            ("belongsTo", json!("\u{1b}[2J"), 400, "not a cluster id"),
        ] {
            let (found, text) = refusal(field, value);
            assert!(found == code && text.contains(reason), "{field}: {found} {text}");
        }
        let (code, text) = refusal("csr", json!(7));
        assert!(code == 400 && text.contains("string"), "{text}");
    }

    #[test]
    fn newer_request_is_refused_for_its_protocol_and_not_for_its_fields() {
        let newer = json!({"protocol": 7, "version": "12", "shape": "other"});
        let refusal = JoinRequest::parse(newer.to_string().as_bytes(), NOW).expect_err("refused");
        assert!(matches!(refusal, JoinRefusal::Protocol { theirs: 7, .. }), "{refusal}");
    }
}
