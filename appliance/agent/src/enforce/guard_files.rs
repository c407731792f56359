//! The files in which a host records what it has enforced: its last changes, and a copy of its policy.
//!
//! Each file exists twice. The one in the data directory survives a reboot. The one in the run directory lasts as long as the table in
//! the kernel, so it still describes that table after the data directory was deleted, or replaced by an older copy.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use appliance_cluster::data_dir::files::{self, FileError, cannot};
use appliance_cluster::data_dir::layout;
use appliance_dataplane::{TABLE, filtered_endpoints, saved_ruleset};

use super::applied_changes::AppliedChanges;
use super::policy_copy::PolicyCopy;

/// In the run directory: the version of the last change that was passed on to the kernel.
const LAST_CHANGE: &str = "last-change";

#[derive(Clone)]
pub struct GuardFiles {
    /// The folder of the saved ruleset.
    pub(super) on_disk: Folder,
    /// The run directory.
    pub(super) in_memory: Folder,
    nft: PathBuf,
}

#[derive(Clone)]
pub(super) struct Folder(PathBuf);

impl GuardFiles {
    pub fn new(data_dir: &Path, run_dir: &Path, nft: &Path) -> GuardFiles {
        GuardFiles {
            on_disk: Folder(data_dir.join(layout::DATAPLANE)),
            in_memory: Folder(run_dir.to_owned()),
            nft: nft.to_owned(),
        }
    }

    /// The changes that have led to the rules in the kernel.
    pub(super) fn changes(&self) -> Option<AppliedChanges> {
        if self.is_disk_behind() { self.in_memory.changes() } else { self.on_disk.changes() }
    }

    /// Whether the kernel has rules that the data directory does not know.
    pub(super) fn is_disk_behind(&self) -> bool {
        let Some(recent) = self.in_memory.changes() else { return false };

        self.on_disk.changes().is_none_or(|saved| {
            saved.cluster != recent.cluster || saved.last_revision() < recent.last_revision()
        })
    }

    /// Notes a change before it reaches the kernel. The other files follow within a second, unless the node crashes.
    pub(super) fn announce(&self, applied: &AppliedChanges) {
        // If the run directory cannot be written, the recorder reports that.
        let _ = fs::write(self.in_memory.0.join(LAST_CHANGE), applied.version());
    }

    /// Whether these are all changes that the kernel has.
    pub(super) fn is_complete(&self, applied: &AppliedChanges) -> bool {
        let announced = fs::read_to_string(self.in_memory.0.join(LAST_CHANGE)).ok();
        !applied.is_unknown() && announced.is_none_or(|version| version == applied.version())
    }

    /// The policy in the kernel, if there is a copy of it. The call blocks.
    pub(super) fn policy(&self, applied: &AppliedChanges) -> Option<PolicyCopy> {
        if !self.is_complete(applied) {
            return None;
        }

        [&self.on_disk, &self.in_memory]
            .into_iter()
            .find_map(|folder| PolicyCopy::read(folder.open_policy(applied)?))
    }

    pub(super) fn has_ruleset(&self) -> bool {
        self.on_disk.0.join(saved_ruleset::RULESET_FILE).exists()
    }

    pub(super) fn has_revision(&self) -> bool {
        self.on_disk.0.join(saved_ruleset::REVISION_FILE).exists()
    }

    /// One of the endpoints whose packets the kernel filters.
    pub(super) async fn endpoint_in_kernel(&self) -> Option<String> {
        filtered_endpoints::in_kernel(&self.nft, TABLE).await.ok()?.pop_first()
    }

    /// Whether the last rules close anything. If they cannot be read, they may do so.
    pub(super) async fn closes_anything(&self) -> bool {
        saved_ruleset::closes_anything(&self.nft, &self.on_disk.0, TABLE).await
    }

    pub(super) async fn save_ruleset_from_kernel(&self) {
        if let Err(error) = saved_ruleset::save_from_kernel(&self.nft, &self.on_disk.0, TABLE).await {
            tracing::error!(
                "cannot save the rules that the kernel has, so a reboot may open this host: {error}"
            );
        }
    }
}

impl Folder {
    fn changes(&self) -> Option<AppliedChanges> {
        files::read_json(&self.0.join(layout::APPLIED)).unwrap_or_else(|error| {
            tracing::warn!("ignoring a record of the changes that this host has enforced: {error}");
            None
        })
    }

    pub(super) fn write_changes(&self, applied: &AppliedChanges) -> Result<(), FileError> {
        files::create_directory(&self.0)?;
        files::write_json(&self.0.join(layout::APPLIED), applied)
    }

    pub(super) fn has_policy(&self, applied: &AppliedChanges) -> bool {
        self.open_policy(applied).is_some()
    }

    /// The first line of the file names the last change that the copy has. A copy from before that change may close less.
    fn open_policy(&self, applied: &AppliedChanges) -> Option<impl BufRead + use<>> {
        let mut file = BufReader::new(File::open(self.0.join(layout::ENFORCED_POLICY)).ok()?);
        let mut version = String::new();
        file.read_line(&mut version).ok()?;

        (version.trim_end() == applied.version()).then_some(file)
    }

    pub(super) fn write_policy(&self, applied: &AppliedChanges, policy: PolicyCopy) -> Result<(), FileError> {
        let path = self.0.join(layout::ENFORCED_POLICY);
        let mut content = format!("{}\n", applied.version()).into_bytes();
        policy.write(&mut content).map_err(cannot("write", &path))?;

        files::create_directory(&self.0)?;
        files::write(&path, &content)
    }
}
