//! The subcommands of `appliance ctl` that work on files, without a running node.

use std::path::Path;

use appliance_cli::Offline;
use serde_json::{Value, json};

use crate::data_dir::{DataDir, DataDirError, layout, node_identity};
use crate::members::peers_file;
use crate::pki::key_files::KeyFiles;
use crate::recovery::{OperatorError, reseed, restore};

pub(crate) const FUNCTIONS: Offline = Offline {
    try_modules: crate::node::host::try_modules,
    inspect: |file| restore::inspect(file).map_err(|error| error.to_string()),
    restore: |args| restore::restore(&args).map_err(|error| error.to_string()),
    reseed: |data_dir| request_reseed(data_dir).map_err(|error| error.to_string()),
};

/// Writes the request to replace the data of a node that does not start.
fn request_reseed(path: &Path) -> Result<Value, OperatorError> {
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
        return Err(reseed::REMOVED.into());
    }
    let name = &identity.node_name;
    let has_keys =
        KeyFiles::open(data_dir.path()).and_then(|files| files.load()).is_ok_and(|keys| keys.is_some());
    let has_peers = !peers_file::load_others(data_dir.path(), &identity).is_empty();
    if !has_keys || !has_peers {
        let missing = if has_peers { "readable certificate" } else { "address of another member" };
        return Err(format!(
            "data directory {shown} contains no {missing}, so {name} cannot copy the data from another member. If \
             the cluster has other members, run \"appliance ctl member remove {name}\" and \"appliance ctl token \
             create\" on one of them, move this directory away, and run the printed command here. Otherwise use \
             \"appliance ctl snapshot restore\""
        )
        .into());
    }
    reseed::request(data_dir.path(), "requested while the node was stopped")?;
    let message = format!(
        "{name} copies the data from the other members at its next start (systemctl start appliance), and then \
         moves its old data aside. To cancel this, remove {}",
        data_dir.join(layout::RESEED_REQUEST).display()
    );
    Ok(json!({"node": name, "message": message}))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use time::OffsetDateTime;

    use super::*;
    use crate::data_dir::node_identity::NodeIdentity;
    use crate::members::peers_file::MemberAddresses;
    use crate::members::records::MemberId;
    use crate::pki::authority::Authority;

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
        let error = request_reseed(directory).expect_err("refused").to_string();
        assert_eq!(reseed::requested(directory), None, "{error}");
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
        let answer = request_reseed(directory.path()).expect("written");
        assert_eq!(answer["node"], "n1");
        assert_eq!(
            reseed::requested(directory.path()).as_deref(),
            Some("requested while the node was stopped")
        );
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
        assert!(error.contains("identity.json") && error.contains("appliance ctl member remove"), "{error}");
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
