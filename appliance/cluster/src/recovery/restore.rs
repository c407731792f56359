//! `appliance ctl snapshot restore`: makes the data directory of a new one-node cluster from a snapshot file.
//!
//! No node may run in the directory. The data of an earlier node is moved aside, never deleted. A directory with
//! other files is refused.

use std::fs::File;
use std::path::{Path, PathBuf};

use appliance_dataplane::saved_ruleset::REVISION_FILE;
use appliance_protocol::snapshot::Restored;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Record};

use crate::address::parse_node_name;
use crate::data_dir::files::{self, FileError, cannot};
use crate::data_dir::node_identity::{self, NodeIdentity};
use crate::data_dir::{DataDir, layout};
use crate::host;
use crate::records::MemberId;
use crate::recovery::OperatorError;
use crate::recovery::kept_members::{KeepMembers, KeptMembers};
use crate::recovery::new_cluster::{RecoveryPlan, check_node_exists};
use crate::recovery::snapshot_ca::SEAL_KEY;
use crate::recovery::snapshot_file;
use crate::recovery::staging::{self, Staging};

/// What a data directory may contain without an identity.
const EXPECTED: [&str; 6] =
    [layout::LOCK, "lost+found", layout::PKI, layout::SNAPSHOTS, layout::DATAPLANE, layout::PEERS];

/// With a shorter jump, revisions that were written after the snapshot could be used again.
const REVISION_JUMP_MIN: u64 = 1_000_000;

/// What to restore, and where.
pub struct Options {
    pub file: PathBuf,
    pub data_dir: PathBuf,
    /// By default the name in the data directory, or the host name.
    pub node_name: Option<String>,
    /// How many revisions are skipped after the highest known one.
    pub revision_jump: u64,
    pub keep_members: Option<KeepMembers>,
}

/// Verifies a snapshot file of any release, and returns the current records of the wanted keys.
pub fn records(file: &Path, wanted: impl Fn(&Key) -> bool) -> Result<Vec<Record>, OperatorError> {
    Ok(snapshot_file::read(file, wanted)?.records)
}

/// The name that the node would get. Fails if the restore would refuse that name for a snapshot with these records.
pub fn planned_name(options: &Options, records: &[Record]) -> Result<String, OperatorError> {
    let stored = node_identity::load(&options.data_dir)?;
    let name = node_name(options, stored.as_ref())?;

    if is_default_name(options, stored.as_ref()) {
        check_node_exists(records, &name)?;
    }
    Ok(name)
}

/// The hosts that would return by themselves, if the options ask for that.
pub fn kept_members(options: &Options) -> Result<Option<KeptMembers>, OperatorError> {
    let Some(request) = &options.keep_members else { return Ok(None) };
    let nodes = Key::from(ResourceKey::prefix(Kind::Node, None));
    let name = planned_name(options, &records(&options.file, |key| key.starts_with(&nodes))?)?;

    request.check(&options.file, &options.data_dir, &name).map(Some)
}

/// Makes the data directory of a new one-node cluster. After an error the directory is unchanged.
pub fn restore(options: &Options) -> Result<Restored, OperatorError> {
    if options.revision_jump < REVISION_JUMP_MIN {
        return Err(format!(
            "--revision-jump {} is too little: clients could see a revision again with other data; use at least \
             {REVISION_JUMP_MIN}, or omit the flag",
            options.revision_jump
        )
        .into());
    }
    // A damaged file is refused before the directory is created.
    let no_records = |_: &Key| false;
    snapshot_file::read(&options.file, no_records)?;
    let kept = kept_members(options)?;
    accept_seal_key(&options.data_dir)?;

    let data_dir = DataDir::open(&options.data_dir)?;
    let data_dir = data_dir.path();
    staging::finish(data_dir)?;

    let stored = node_identity::load(data_dir)?;
    if stored.is_none()
        && let Some(example) = unexpected_file(data_dir)?
    {
        return Err(format!(
            "data directory {} contains {example} but no identity.json, so it does not belong to a stopped node; \
             name an empty directory",
            data_dir.display()
        )
        .into());
    }

    let is_default_name = is_default_name(options, stored.as_ref());
    let node_name = node_name(options, stored.as_ref())?;
    let predecessor = stored.as_ref().map(|stored| stored.member_id);
    let identity = match stored {
        Some(stored) => stored.into_new_cluster(node_name),
        None => NodeIdentity::founder(node_identity::new_cluster_id(), MemberId::random(), node_name),
    };
    let identity = identity.with_recovered_from(kept.as_ref().map(|kept| kept.cluster.clone()));

    let plan = RecoveryPlan {
        data_dir,
        identity: &identity,
        predecessor,
        revision_jump: options.revision_jump,
        is_backup: true,
        is_default_name,
        kept: kept.as_ref(),
    };
    let made = plan.run(&options.file, Staging::begin(data_dir)?)?;

    // Forget the enforced revision. The new store has higher revisions, so the node could take it for a continuation of the old one.
    files::remove(&data_dir.join(layout::DATAPLANE).join(REVISION_FILE))?;
    Ok(made)
}

/// Whether nobody has chosen the node's name, so that the snapshot must have a node with it. With `--keep-members`, a stored name counts as
/// not chosen either: on a new machine, the package has started a node under the host name.
fn is_default_name(options: &Options, stored: Option<&NodeIdentity>) -> bool {
    options.node_name.is_none() && (stored.is_none() || options.keep_members.is_some())
}

/// The name in the arguments, or that of the earlier node in the directory, or else the host name.
fn node_name(options: &Options, stored: Option<&NodeIdentity>) -> Result<String, OperatorError> {
    let name = options.node_name.clone().or_else(|| stored.map(|stored| stored.node_name.clone()));
    let name = name.unwrap_or_else(|| host::name().to_lowercase());
    let invalid = |reason: String| {
        format!("\"{name}\" is not a valid node name: it {reason}; name the node with --node-name")
    };
    Ok(parse_node_name(&name).map_err(invalid)?)
}

/// Accepts a directory into which an operator has copied the seal key, to keep the CA. [`DataDir::open`] accepts
/// directories that are empty or have a lock file, so this creates one.
fn accept_seal_key(data_dir: &Path) -> Result<(), FileError> {
    let lock = data_dir.join(layout::LOCK);
    if !data_dir.join(SEAL_KEY).is_file() || lock.exists() || unexpected_file(data_dir)?.is_some() {
        return Ok(());
    }
    File::create_new(&lock).map(drop).map_err(cannot("create", &lock))
}

/// A file that only the directory of an earlier node, or of another program, contains.
fn unexpected_file(data_dir: &Path) -> Result<Option<String>, FileError> {
    files::find_name(data_dir, |name| {
        !EXPECTED.contains(&name) && !name.starts_with(layout::QUARANTINE_PREFIX)
    })
}
