//! The revision of the policy in the kernel, on disk.
//!
//! The file is written without `fsync`: a host that loses power also loses the table in the kernel.

use std::fs;
use std::io;
use std::path::Path;

use crate::saved_ruleset::checksum;

/// The name of the file, in the directory of the saved ruleset.
pub const REVISION_FILE: &str = "revision";

/// `ruleset.nft` is the policy in the kernel.
const SAVED: &str = "saved";

/// `ruleset.nft` may be an older policy.
const UNSAVED: &str = "unsaved";

/// The content of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RevisionRecord {
    pub(super) revision: u64,
    /// Whether `ruleset.nft` is the policy in the kernel.
    pub(super) saved: bool,
}

/// The revision that this host enforced last; `None` if there is none or if the file is damaged.
pub fn last_revision(directory: &Path) -> Option<u64> {
    read(directory).map(|record| record.revision)
}

pub(super) fn read(directory: &Path) -> Option<RevisionRecord> {
    let text = fs::read_to_string(directory.join(REVISION_FILE)).ok()?;
    if let Some(words) = checksum::verify_line(&text) {
        let (revision, saved) = words.split_once(' ')?;
        return Some(RevisionRecord { revision: revision.parse().ok()?, saved: saved == SAVED });
    }
    // Older versions wrote only the revision.
    let revision = text.strip_suffix('\n')?.parse().ok()?;
    Some(RevisionRecord { revision, saved: false })
}

/// Writes the file, or deletes it if that fails, because an older revision would be wrong.
pub(super) fn write(directory: &Path, record: RevisionRecord) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let path = directory.join(REVISION_FILE);
    let saved = if record.saved { SAVED } else { UNSAVED };
    let line = checksum::append_to_line(&format!("{} {saved}", record.revision));
    fs::write(&path, line).inspect_err(|_| drop(fs::remove_file(&path)))
}
