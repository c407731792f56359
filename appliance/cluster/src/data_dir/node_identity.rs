//! `identity.json`: which member of which cluster this data directory belongs to.
//!
//! The file is written at the first start. Later it has priority over the flags, so a renamed host stays the same
//! member. It has a checksum: with one flipped bit in its name, a node would enforce the policy of another host.

use std::io;
use std::path::{Path, PathBuf};

use appliance_storage::ClusterId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::access::token::hex;
use crate::data_dir::files::{self, FileError, cannot};
use crate::data_dir::layout;
use crate::records::MemberId;

/// The file format that this version writes.
const FORMAT: u64 = 2;

/// The field with the checksum of all other fields.
const CHECKSUM: &str = "sum";

/// A cluster id is a UUID without dashes.
const CLUSTER_ID_DIGITS: usize = 32;

/// Which member this node is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeIdentity {
    format: u64,
    /// 32 hexadecimal digits, as in Calico's cluster GUID. Never changes.
    pub cluster_id: String,
    /// The Raft id.
    pub member_id: MemberId,
    /// Never changes.
    pub node_name: String,
    /// The address of the member that added this node; `None` for the founder of a cluster. While the log of a node
    /// that joined is empty, the node waits for the state of the cluster instead of creating a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined: Option<String>,
    /// The cluster from whose data a recovery has made this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<String>,
    /// Whether this member has a Raft log. Then a missing log or store means lost data, and not a first start.
    #[serde(rename = "formed")]
    pub has_log: bool,
    /// Whether the cluster has removed this member. Then the node only keeps enforcing its last policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

impl NodeIdentity {
    /// The first member of a new cluster, before it has a log.
    pub fn founder(cluster_id: String, member_id: MemberId, node_name: String) -> NodeIdentity {
        NodeIdentity {
            format: FORMAT,
            cluster_id,
            member_id,
            node_name,
            joined: None,
            recovered_from: None,
            has_log: false,
            removed: false,
        }
    }

    /// A new member of an existing cluster, before it has a log.
    pub fn joined(
        cluster_id: String,
        member_id: MemberId,
        node_name: String,
        added_by: String,
    ) -> NodeIdentity {
        NodeIdentity { joined: Some(added_by), ..NodeIdentity::founder(cluster_id, member_id, node_name) }
    }

    /// The same member of a cluster that was made from the data of another one.
    pub(crate) fn with_recovered_from(self, recovered_from: Option<String>) -> NodeIdentity {
        NodeIdentity { recovered_from, ..self }
    }

    /// The same member, now with a log.
    pub fn with_log(self) -> NodeIdentity {
        NodeIdentity { has_log: true, ..self }
    }

    /// The same node as the first member of a new cluster, which starts with the data of the old one. It keeps
    /// `joined`, so that a start with the `--join` flag of the earlier join is not refused.
    pub(crate) fn into_new_cluster(self, node_name: String) -> NodeIdentity {
        let founder = NodeIdentity::founder(new_cluster_id(), MemberId::random(), node_name);
        NodeIdentity { joined: self.joined, ..founder }
    }

    /// The same node after it has recovered this cluster.
    pub(crate) fn into_recovered(self) -> NodeIdentity {
        let recovered_from = Some(self.cluster_id.clone());
        let node_name = self.node_name.clone();
        NodeIdentity { recovered_from, ..self.into_new_cluster(node_name) }
    }

    /// The same node as the founder of a cluster that has no certificate authority yet.
    pub(crate) fn into_founder(self) -> NodeIdentity {
        NodeIdentity { joined: None, has_log: false, ..self }
    }

    /// The same member after the cluster has removed it.
    pub fn into_removed(self) -> NodeIdentity {
        NodeIdentity { removed: true, ..self }
    }

    /// The cluster id in the format of the store.
    pub(crate) fn store_cluster(&self) -> ClusterId {
        ClusterId(self.cluster_number().to_be_bytes())
    }

    /// The lower half of the cluster id, which the Raft log contains.
    pub(crate) fn log_cluster(&self) -> u64 {
        (self.cluster_number() & u128::from(u64::MAX)) as u64
    }

    /// The cluster id as a number. [`load`] has checked that it is one.
    pub fn cluster_number(&self) -> u128 {
        cluster_number(&self.cluster_id).unwrap_or_default()
    }
}

/// A random id for a new cluster.
pub fn new_cluster_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

/// Parses a cluster id.
pub fn cluster_number(id: &str) -> Option<u128> {
    let is_well_formed = id.len() == CLUSTER_ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_well_formed { u128::from_str_radix(id, 16).ok() } else { None }
}

/// Why the identity cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "{0}; without this file the host does not know which member it is: restore the file from a backup. Or, if \
         the cluster has other members, run \"appliance member remove\" for this host on one of them, then \
         \"appliance reset\" here, and join again"
    )]
    Unreadable(FileError),
    #[error(
        "{path} has format {found}, but this version reads formats up to {FORMAT}; install the version that wrote \
         the file, or a newer one"
    )]
    Format { path: PathBuf, found: u64 },
    #[error(transparent)]
    Write(#[from] FileError),
}

/// Reads the identity; `None` in a data directory that no node has used yet.
pub fn load(data_dir: &Path) -> Result<Option<NodeIdentity>, IdentityError> {
    let path = data_dir.join(layout::IDENTITY);
    let fields = files::read_json::<Value>(&path).map_err(IdentityError::Unreadable)?;
    let Some(mut fields) = fields else { return Ok(None) };
    // The format comes first, because a newer format may have fields that this version does not know.
    if let Some(found) = fields["format"].as_u64()
        && found != FORMAT
    {
        return Err(IdentityError::Format { path, found });
    }
    let identity = verify_checksum(&mut fields).and_then(|()| parse(fields));
    let unreadable = |reason| IdentityError::Unreadable(cannot("read", &path)(io::Error::other(reason)));
    identity.map(Some).map_err(unreadable)
}

/// Verifies and removes the checksum.
fn verify_checksum(fields: &mut Value) -> Result<(), String> {
    match fields.as_object_mut().and_then(|fields| fields.remove(CHECKSUM)) {
        Some(expected) if expected == checksum(fields) => Ok(()),
        _ => Err("the checksum does not match".to_owned()),
    }
}

fn parse(fields: Value) -> Result<NodeIdentity, String> {
    let identity: NodeIdentity = serde_json::from_value(fields).map_err(|error| error.to_string())?;
    if identity.member_id == MemberId(0) {
        return Err("the member id is zero".to_owned());
    }
    match cluster_number(&identity.cluster_id) {
        Some(_) => Ok(identity),
        None => Err(format!("clusterId must have {CLUSTER_ID_DIGITS} hexadecimal digits")),
    }
}

/// The checksum covers the fields, not the white space between them.
fn checksum(fields: &Value) -> String {
    hex(&Sha256::digest(fields.to_string()))
}

/// Writes the identity durably.
pub fn save(data_dir: &Path, identity: &NodeIdentity) -> Result<(), IdentityError> {
    let path = data_dir.join(layout::IDENTITY);
    let mut fields = serde_json::to_value(identity).map_err(|error| cannot("write", &path)(error.into()))?;
    fields[CHECKSUM] = checksum(&fields).into();
    Ok(files::write_json(&path, &fields)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founder() -> NodeIdentity {
        let cluster_id = "c0ffee00000000000000000000c0ffee".to_owned();
        NodeIdentity::founder(cluster_id, MemberId(7), "my-host".to_owned())
    }

    #[test]
    fn saved_identity_is_loaded() {
        let directory = tempfile::tempdir().expect("tempdir");
        assert_eq!(load(directory.path()).expect("reads"), None);
        for identity in [founder(), founder().with_log(), founder().into_removed()] {
            save(directory.path(), &identity).expect("saves");
            assert_eq!(load(directory.path()).expect("reads"), Some(identity));
        }
    }

    #[test]
    fn unreadable_identity_is_refused_with_the_reason() {
        let directory = tempfile::tempdir().expect("tempdir");
        for (text, reason) in [
            ("", "cannot read "),
            ("{\"format\":2}", "the checksum does not match"),
            ("{\"format\":3,\"later\":true}", "has format 3"),
        ] {
            std::fs::write(directory.path().join(layout::IDENTITY), text).expect("write");
            let error = load(directory.path()).expect_err("refused").to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn flipped_bit_does_not_change_the_identity() {
        let directory = tempfile::tempdir().expect("tempdir");
        let saved = founder().with_log();
        save(directory.path(), &saved).expect("saves");
        let file = directory.path().join(layout::IDENTITY);
        let intact = std::fs::read(&file).expect("read");
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&file, damaged).expect("write");
            // A flipped bit in the white space between fields does no harm.
            assert!(load(directory.path()).map_or(true, |read| read.as_ref() == Some(&saved)), "bit {bit}");
        }
        for length in 0..intact.len() - 1 {
            std::fs::write(&file, &intact[..length]).expect("write");
            load(directory.path()).expect_err("refused");
        }
        let renamed = String::from_utf8(intact).expect("text").replace("my-host", "my-hosu");
        std::fs::write(&file, renamed).expect("write");
        let error = load(directory.path()).expect_err("refused").to_string();
        assert!(
            error.contains("the checksum does not match") && error.contains("restore the file"),
            "{error}"
        );
    }
}
