//! Predicts whether a ruleset can be saved in a folder, so that a command can warn before the save is due.
//!
//! The probe runs before each change of the kernel, so it usually writes nothing. It is only a prediction: the save can still fail.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{
    Access, AtFlags, CWD, FallocateFlags, FileType, StatxAttributes, StatxFlags, access, fallocate, statvfs,
    statx,
};
use rustix::io::Errno;

use crate::saved_ruleset::script_files::{NEW_FILE, PREVIOUS_FILE, RULESET_FILE};

/// This file exists only for a moment.
const PROBE_FILE: &str = "probe";

/// Returns the error that a save would meet. `may_allocate` permits a short-lived file if the file system looks full.
pub(super) fn check(folder: &Path, may_allocate: bool) -> io::Result<()> {
    match access(folder, Access::WRITE_OK) {
        Err(error @ (Errno::ROFS | Errno::PERM)) => return Err(error.into()),
        // The save creates a missing folder, and `access` can ignore the capabilities of the process.
        Err(_) => return Ok(()),
        Ok(()) => {}
    }

    for name in [RULESET_FILE, NEW_FILE, PREVIOUS_FILE] {
        if is_irreplaceable(&folder.join(name)) {
            return Err(io::Error::other(format!("{name} cannot be replaced")));
        }
    }

    let bytes = fs::metadata(folder.join(RULESET_FILE)).map_or(0, |last| last.len()).max(1);
    if may_allocate && looks_full(folder, bytes) { allocate(folder, bytes) } else { Ok(()) }
}

/// Whether a rename over this path would fail: the file is immutable, append-only, a mount point or a directory.
fn is_irreplaceable(path: &Path) -> bool {
    let fixed = StatxAttributes::IMMUTABLE | StatxAttributes::APPEND | StatxAttributes::MOUNT_ROOT;

    statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::TYPE).is_ok_and(|file| {
        file.stx_attributes.intersects(fixed) || FileType::from_raw_mode(file.stx_mode.into()).is_dir()
    })
}

/// Whether the file system lacks `bytes` or a free inode. Root may still be able to write, because these numbers leave out the reserved
/// blocks.
fn looks_full(folder: &Path, bytes: u64) -> bool {
    statvfs(folder).is_ok_and(|free| {
        free.f_bavail.saturating_mul(free.f_frsize) < bytes || (free.f_files > 0 && free.f_favail == 0)
    })
}

/// Tests for free space by allocating `bytes` in a file that is already unlinked.
fn allocate(folder: &Path, bytes: u64) -> io::Result<()> {
    let path = folder.join(PROBE_FILE);
    let file = File::create(&path)?;
    fs::remove_file(path)?;

    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // Some file systems do not have this call.
        Err(_) | Ok(()) => Ok(()),
    }
}
