//! `peers.json`: a copy of the members' addresses.
//!
//! The store has the same data. A node whose store is empty or damaged finds the other members in this file.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::address::Host;
use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::data_dir::node_identity::NodeIdentity;
use crate::peers::own_addresses::reachable_host;
use crate::records::{MemberId, MemberRecord};

/// The format of `peers.json`.
const FORMAT: u32 = 1;

/// A member and its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberAddresses {
    pub id: MemberId,
    /// The node name.
    pub name: String,
    /// Each `host:port` at which the other members connect to it.
    pub peer: Vec<String>,
    /// `host:port` of its API.
    pub api: Vec<String>,
    /// The name of the member's site. Empty if none is configured.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub site: String,
}

impl From<&MemberRecord> for MemberAddresses {
    fn from(record: &MemberRecord) -> MemberAddresses {
        let MemberRecord { id, name, peer, api, site, .. } = record.clone();
        MemberAddresses { id, name, peer, api, site }
    }
}

/// `peers.json`
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PeersFile {
    format: u32,
    cluster: String,
    members: Vec<MemberAddresses>,
}

/// Reads all members, including this one. Returns none from a file that is missing, damaged, or of another cluster.
pub fn load(data_dir: &Path, cluster: &str) -> Vec<MemberAddresses> {
    match files::read_json::<PeersFile>(&data_dir.join(layout::PEERS)) {
        Ok(Some(file)) if file.format == FORMAT && file.cluster == cluster => file.members,
        Ok(_) => Vec::new(),
        Err(error) => {
            tracing::warn!("{error}");
            Vec::new()
        }
    }
}

/// Reads the other members.
pub fn load_others(data_dir: &Path, identity: &NodeIdentity) -> Vec<MemberAddresses> {
    let members = load(data_dir, &identity.cluster_id).into_iter();
    members.filter(|peer| peer.id != identity.member_id).collect()
}

/// Reads this member's own addresses and DNS names, without those to which other hosts cannot connect.
pub fn load_own_hosts(data_dir: &Path, identity: &NodeIdentity) -> Vec<Host> {
    let members = load(data_dir, &identity.cluster_id);
    let own = members.iter().filter(|peer| peer.id == identity.member_id).flat_map(|own| &own.api);
    own.filter_map(|address| reachable_host(address)).collect()
}

pub(crate) fn save(data_dir: &Path, cluster: &str, members: &[MemberAddresses]) -> Result<(), FileError> {
    let file = PeersFile { format: FORMAT, cluster: cluster.to_owned(), members: members.to_owned() };
    files::write_json(&data_dir.join(layout::PEERS), &file)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn peer(id: u64, host: &str) -> MemberAddresses {
        MemberAddresses {
            id: MemberId(id),
            name: format!("n{id}"),
            peer: vec![format!("{host}:2380")],
            api: vec![format!("{host}:6443")],
            site: String::new(),
        }
    }

    pub(crate) fn peers() -> [MemberAddresses; 3] {
        [peer(1, "10.0.0.1"), peer(2, "[fd00::2]"), peer(3, "localhost")]
    }

    #[test]
    fn peers_file_is_read_for_its_own_cluster_only() {
        let directory = tempfile::tempdir().expect("tempdir");
        assert_eq!(load(directory.path(), "c0ffee"), []);
        save(directory.path(), "c0ffee", &peers()).expect("saved");
        assert_eq!(load(directory.path(), "c0ffee"), peers());
        assert_eq!(load(directory.path(), "other"), []);
    }

    #[test]
    fn damaged_peers_file_loses_no_member_silently() {
        let directory = tempfile::tempdir().expect("tempdir");
        let file = directory.path().join(layout::PEERS);
        std::fs::write(&file, "{").expect("write");
        assert_eq!(load(directory.path(), "c0ffee"), []);
        save(directory.path(), "c0ffee", &peers()).expect("saved");
        let intact = std::fs::read(&file).expect("read");
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&file, damaged).expect("write");
            // An address may be wrong until the store is read. Members are all there, or the file is not used.
            let members = load(directory.path(), "c0ffee").len();
            assert!([0, 3].contains(&members), "{members} members after bit {bit}");
        }
    }
}
