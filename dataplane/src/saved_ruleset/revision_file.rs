//! The file `revision`, which records the store revision of the policy in the kernel. With it, a node that starts without a leader can
//! refuse a local store that is older than the rules that it already enforces.
//!
//! The file is written without `fsync`: a host that loses power also loses the table in the kernel.

use std::fs::{self, File};
use std::io::{self, Write};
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
    // After a crash, the end of a longer line can follow.
    let words = text.split_inclusive('\n').next().and_then(checksum::verify_line)?;
    let (revision, saved) = words.split_once(' ')?;

    Some(RevisionRecord { revision: revision.parse().ok()?, saved: saved == SAVED })
}

/// Writes the file, or deletes it if that fails, because an older revision would be wrong.
pub(super) fn write(directory: &Path, record: RevisionRecord) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let path = directory.join(REVISION_FILE);
    let saved = if record.saved { SAVED } else { UNSAVED };
    let line = checksum::append_to_line(&format!("{} {saved}", record.revision));
    // After a truncation to zero, ext4 writes the file out, and the next change would wait for the disk.
    let overwrite =
        |mut file: File| file.write_all(line.as_bytes()).and_then(|()| file.set_len(line.len() as u64));
    File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .and_then(overwrite)
        .inspect_err(|_| drop(fs::remove_file(&path)))
}
