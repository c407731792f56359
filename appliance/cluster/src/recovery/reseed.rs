//! `appliance ctl node reseed`: replaces the lost or damaged data of a member by a copy from the other members.
//!
//! [`request`] writes a file to the data directory. The next start finds it before it opens the store, and joins the
//! cluster again as a new member that replaces the old one. The node needs a new member id, because it may have voted
//! in elections that its damaged log does not contain, and must not vote in them twice. The old data is moved aside,
//! not deleted. The host keeps enforcing its last policy.

use appliance_resources::Message;
use std::path::Path;
use std::time::Duration;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::node_identity::{self, IdentityError, NodeIdentity};
use crate::data_dir::{DataDir, DataDirError, layout};
use crate::join::client::{self, JoinError, JoiningNode};
use crate::peers::peers_file;
use crate::pki::key_files::KeyFiles;
use crate::records::author;
use crate::recovery::OperatorError;

/// The data that is moved aside.
const DATA: [&str; 3] = [layout::STORE, layout::WAL, layout::INCOMING];

/// Pause before all members are asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The error for a reseed of a node that the cluster has removed.
pub fn removed() -> Message {
    Message::from(
        "the cluster has removed this node, so no member sends it data; to use the host again, run ",
    )
    .mention("join")
}

/// Why a member's data was not replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReseedError {
    #[error("cannot replace the damaged data of this member by a copy from another member: {0}")]
    Join(#[from] JoinError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Asks the next start to replace the data. `reason` is for the log.
pub fn request(data_dir: &Path, reason: &str) -> Result<(), FileError> {
    files::write(&data_dir.join(layout::RESEED_REQUEST), format!("{reason}\n").as_bytes())
}

/// The reason of the request, if there is one.
pub fn requested(data_dir: &Path) -> Option<String> {
    let text = files::read_text(&data_dir.join(layout::RESEED_REQUEST)).ok()??;
    Some(text.trim().to_owned())
}

/// Asks the other members until one accepts this node as a new member, then moves the old data aside.
///
/// Waits without a time limit while no member can be reached.
pub async fn reseed(
    node: &JoiningNode<'_>,
    old: &NodeIdentity,
    reason: &str,
) -> Result<NodeIdentity, ReseedError> {
    tracing::error!(
        "replacing the data of this member by a copy from the other members: {reason}; the host keeps enforcing \
         its last rules"
    );
    let identity = loop {
        match node.replace(old).await {
            Err(error) if error.is_temporary() => {
                tracing::warn!(
                    "no other member can provide the data now: {error}; trying again. If the other members have no \
                     quorum without this member, run \"appliance recover\" on one of them. Then run \
                     \"appliance reset\" on this host, and join again"
                );
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => break result?,
        }
    };

    set_aside(node.data_dir)?;
    node_identity::save(node.data_dir, &identity)?;
    client::remove_unfinished(node.data_dir);
    files::remove(&node.data_dir.join(layout::RESEED_REQUEST))?;
    Ok(identity)
}

/// Moves the old data aside, and deletes the data that an earlier reseed moved aside: it would fill the disk.
fn set_aside(data_dir: &Path) -> Result<(), FileError> {
    let data: Vec<&str> = DATA.into_iter().filter(|name| data_dir.join(name).exists()).collect();
    if data.is_empty() {
        return Ok(());
    }
    for earlier in files::with_prefix(data_dir, layout::SET_ASIDE_PREFIX)? {
        files::remove_directory(&earlier)?;
    }

    let aside = data_dir.join(format!("{}{}", layout::SET_ASIDE_PREFIX, author::now_ms()));
    files::create_directory(&aside)?;
    for name in data {
        files::rename(&data_dir.join(name), &aside.join(name))?;
    }
    tracing::warn!("moved the old data of this member to {}", aside.display());
    Ok(())
}

/// Requests a reseed in the data directory of a stopped node, for example one that fails at every start. Returns the text for the operator.
pub fn request_while_stopped(path: &Path) -> Result<String, OperatorError> {
    let shown = path.display();
    let no_node = || {
        format!(
            "data directory {shown} does not belong to a node; name the directory that the node is started with"
        )
    };
    // `DataDir::open` would create a directory whose name was mistyped.
    if !path.is_dir() {
        return Err(no_node().into());
    }
    let data_dir = DataDir::open(path).map_err(|error| match error {
        DataDirError::Locked { process, .. } => format!(
            "data directory {shown} is in use by a running node, process {process}. To ask that node, repeat the \
             command without --data-dir. If the node fails at every start, stop it first: systemctl stop appliance"
        ),
        error => error.to_string(),
    })?;

    let identity = node_identity::load(data_dir.path())?.ok_or_else(no_node)?;
    if identity.removed {
        return Err(removed().to_string().into());
    }

    // To join again, the node needs its certificate and the address of another member.
    let name = &identity.node_name;
    let has_keys = KeyFiles::try_load(data_dir.path()).is_some();
    let has_peers = !peers_file::load_others(data_dir.path(), &identity).is_empty();
    if !has_keys || !has_peers {
        let missing = if has_peers { "readable certificate" } else { "address of another member" };
        return Err(format!(
            "data directory {shown} contains no {missing}, so {name} cannot copy the data from another member. If \
             the cluster has other members, run \"appliance member remove {name}\" and \"appliance token \
             create --node-name {name}\" on one of them (with --restricted for a restricted host), move this directory away, and run the printed command here. Otherwise use \
             \"appliance snapshot restore\""
        )
        .into());
    }

    request(data_dir.path(), "requested while the node was stopped")?;
    Ok(format!(
        "{name} copies the data from the other members at its next start (systemctl start appliance), and then \
         moves its old data aside. To cancel this, remove {}",
        data_dir.join(layout::RESEED_REQUEST).display()
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use time::OffsetDateTime;

    use super::*;
    use crate::data_dir::node_identity::NodeIdentity;
    use crate::peers::peers_file::MemberAddresses;
    use crate::pki::authority::Authority;
    use crate::records::MemberId;

    #[test]
    fn request_keeps_its_reason() {
        let directory = tempfile::tempdir().expect("tempdir");
        assert_eq!(requested(directory.path()), None);
        request(directory.path(), "the log is gone").expect("written");
        assert_eq!(requested(directory.path()).as_deref(), Some("the log is gone"));
    }

    #[test]
    fn only_the_newest_old_data_is_kept() {
        let directory = tempfile::tempdir().expect("tempdir");
        let older = directory.path().join(format!("{}1", layout::SET_ASIDE_PREFIX));
        fs::create_dir_all(older.join("store")).expect("made");
        fs::create_dir_all(directory.path().join("wal")).expect("made");
        fs::write(directory.path().join("wal/one"), "x").expect("written");
        set_aside(directory.path()).expect("moved");
        assert!(!directory.path().join("wal").exists() && !older.exists());
        let aside = || files::with_prefix(directory.path(), layout::SET_ASIDE_PREFIX).expect("listed");
        let kept = aside();
        assert_eq!(kept.len(), 1);
        assert!(kept[0].join("wal/one").exists());
        set_aside(directory.path()).expect("nothing to move");
        assert_eq!(aside(), kept);
    }

    fn write(directory: &Path, name: &str, text: &str) {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("made");
        fs::write(path, text).expect("written");
    }

    /// A member that lost its store, but has its identity, keys and peers.
    fn write_member(directory: &Path) -> NodeIdentity {
        let identity = NodeIdentity::founder("0".repeat(31) + "1", MemberId(1), "n1".to_owned());
        drop(DataDir::open(directory).expect("a data directory"));
        node_identity::save(directory, &identity).expect("saved");
        let peer = |id: u64| MemberAddresses {
            id: MemberId(id),
            name: format!("n{id}"),
            peer: vec![format!("10.0.0.{id}:2380")],
            api: vec![format!("10.0.0.{id}:6443")],
            site: String::new(),
        };
        peers_file::save(directory, &identity.cluster_id, &[peer(1), peer(2)]).expect("saved");
        let now = OffsetDateTime::now_utc();
        let authority = Authority::create(&identity.cluster_id, 1, now).expect("created").pem().clone();
        write(directory, "pki/ca.crt", &authority.certificate);
        write(directory, "pki/node.crt", &authority.certificate);
        write(directory, "pki/node.key", &authority.key);
        identity
    }

    fn refusal(directory: &Path) -> String {
        let error = request_while_stopped(directory).expect_err("refused").to_string();
        assert_eq!(requested(directory), None, "{error}");
        error
    }

    #[test]
    fn reseed_request_is_written_for_a_stopped_node_only() {
        let directory = tempfile::tempdir().expect("tempdir");
        write_member(directory.path());
        let running = DataDir::open(directory.path()).expect("locked");
        let error = refusal(directory.path());
        assert!(
            error.contains("in use by a running node") && error.contains("without --data-dir"),
            "{error}"
        );
        drop(running);
        let answer = request_while_stopped(directory.path()).expect("written");
        assert!(answer.starts_with("n1 copies"), "{answer}");
        assert_eq!(requested(directory.path()).as_deref(), Some("requested while the node was stopped"));
    }

    #[test]
    fn directory_without_identity_keys_or_peers_is_refused_with_advice() {
        let directory = tempfile::tempdir().expect("tempdir");
        let absent = directory.path().join("absent");
        assert!(refusal(&absent).contains("does not belong to a node"));
        assert!(!absent.exists());
        assert!(refusal(directory.path()).contains("does not belong to a node"), "an empty one");

        let identity = write_member(directory.path());
        write(directory.path(), "identity.json", "{");
        let error = refusal(directory.path());
        assert!(error.contains("identity.json") && error.contains("appliance member remove"), "{error}");
        node_identity::save(directory.path(), &identity.clone().into_removed()).expect("saved");
        assert!(refusal(directory.path()).contains("has removed this node"));
        node_identity::save(directory.path(), &identity).expect("saved");
        fs::remove_file(directory.path().join("pki/node.key")).expect("removed");
        let error = refusal(directory.path());
        assert!(error.contains("no readable certificate") && error.contains("member remove n1"), "{error}");
        fs::remove_file(directory.path().join("peers.json")).expect("removed");
        assert!(refusal(directory.path()).contains("no address of another member"));
    }
}
