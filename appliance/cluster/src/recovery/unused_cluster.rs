//! Lets the settings `join` and `token` take effect on a node that has formed a cluster of its own, but was never used.
//!
//! The package starts the node at once, so that is the state in which cloud-init or a disk image finds it. The node deletes the empty
//! cluster, and then starts like a new one. Its saved ruleset stays.

use std::path::PathBuf;

use appliance_consensus::{Config as RaftConfig, offline};
use appliance_storage::{Key, Reader, Store, StoreOptions};

use crate::access::token::{JoinToken, TokenText};
use crate::data_dir::files::{self, FileError};
use crate::data_dir::node_identity::{self, NodeIdentity};
use crate::data_dir::{DataDir, layout};
use crate::peers::peers_file;
use crate::pki::key_files::KeyFiles;
use crate::records::{ABSENT, CREDENTIALS, MEMBERS, TOKENS};
use crate::recovery::OperatorError;

/// Gives up the data of the node if the token belongs to another cluster, and nothing would be lost. `has_objects` says whether a user has
/// written something into the store. The call blocks.
pub fn mark(
    data_dir: &DataDir,
    token: &TokenText,
    has_objects: impl FnOnce(&NodeIdentity, &Reader) -> bool,
) -> Result<(), OperatorError> {
    let Some(identity) = node_identity::load(data_dir.path())? else { return Ok(()) };
    if !is_alone(data_dir, &identity) || !is_of_other_cluster(data_dir, token) {
        return Ok(());
    }

    let store = open_store(data_dir, &identity)?;
    let reader = store.reader();
    let has_records = [ABSENT, TOKENS, CREDENTIALS].iter().any(|prefix| reader.has_any(&Key::from(*prefix)));
    if has_records || reader.count(&Key::from(MEMBERS), 2) > 1 || has_objects(&identity, &reader) {
        return Ok(());
    }
    drop((reader, store));

    tracing::info!(
        "this node has no rules and no other members, so it gives up its own cluster for that of the setting join"
    );
    files::create_directory(&data_dir.join(layout::JOINING))?;
    Ok(files::write(&marker(data_dir), b"")?)
}

/// Deletes the data that [`mark`] has given up, also after a crash.
pub fn finish(data_dir: &DataDir) -> Result<(), FileError> {
    if !files::exists(&marker(data_dir))? {
        return Ok(());
    }

    data_dir.delete_member()?;
    files::remove_directory(&data_dir.join(layout::JOINING))?;
    files::sync(data_dir.path())
}

/// The file that marks the data as given up. It is in a folder that the deletion spares, so it exists until the deletion is complete.
fn marker(data_dir: &DataDir) -> PathBuf {
    data_dir.join(layout::JOINING).join("unused-cluster")
}

fn is_alone(data_dir: &DataDir, identity: &NodeIdentity) -> bool {
    let is_founder = identity.has_log && identity.joined.is_none() && !identity.removed;

    is_founder && peers_file::load_others(data_dir.path(), identity).is_empty()
}

/// Whether the token names another CA than that of this node. The first host of a cluster can have the same settings as the hosts that join
/// it, and must keep its cluster.
fn is_of_other_cluster(data_dir: &DataDir, token: &TokenText) -> bool {
    let own = KeyFiles::try_load(data_dir.path()).and_then(|keys| keys.pin());

    match (own, token.0.trim().parse::<JoinToken>()) {
        (Some(own_pin), Ok(token)) => own_pin != token.pin,
        _ => false,
    }
}

/// The store with all entries of the log. The only voter commits each of them at its next start anyway.
fn open_store(data_dir: &DataDir, identity: &NodeIdentity) -> Result<Store, OperatorError> {
    let options = StoreOptions { cluster: Some(identity.store_cluster()), ..StoreOptions::default() };
    let mut store = Store::open(&data_dir.join(layout::STORE), options)?;

    let raft = RaftConfig {
        cluster: identity.log_cluster(),
        ..RaftConfig::new(identity.member_id.0, data_dir.path())
    };
    offline::replay(&raft, &mut store).map_err(|error| error.to_string())?;
    Ok(store)
}
