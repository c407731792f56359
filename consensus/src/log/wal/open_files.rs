//! Notices when a file of the log is deleted, moved, replaced or overwritten.
//!
//! Writes and syncs of an open file still succeed after that, although the next start will not find the data.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// This many bytes at the end of the last write are compared with the file. They contain the checksum of a record.
const COMPARED_BYTES: usize = 8;

/// The files that raft-engine has open.
#[derive(Default)]
pub(super) struct OpenFiles {
    /// The device and the inode of each file.
    inodes: BTreeMap<PathBuf, (u64, u64)>,
    last_write: Option<LastWrite>,
    /// A file that was found to be overwritten. It is remembered, because unlike a moved file it cannot return.
    overwritten: Option<PathBuf>,
}

/// The last bytes that the log has written, and their place. `cp` keeps the inode of its target, so only the content shows that an older
/// copy has replaced a file.
struct LastWrite {
    path: PathBuf,
    file: Arc<File>,
    offset: u64,
    bytes: [u8; COMPARED_BYTES],
}

impl OpenFiles {
    pub(super) fn add(&mut self, path: &Path) -> io::Result<()> {
        self.inodes.insert(path.to_owned(), inode(path)?);
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) {
        self.inodes.remove(path);
        self.last_write.take_if(|write| write.path == path);
    }

    /// Notes a write that has ended at the offset `end`.
    pub(super) fn written(&mut self, path: &Path, file: Arc<File>, bytes: &[u8], end: u64) {
        // Check the previous write first, because the new bytes would hide that the earlier ones are gone.
        self.check_last_write();
        self.last_write = bytes.last_chunk().map(|bytes| LastWrite {
            path: path.to_owned(),
            file,
            offset: end - COMPARED_BYTES as u64,
            bytes: *bytes,
        });
    }

    /// A path at which the next start would not find what the log has written.
    pub(super) fn find_lost(&mut self) -> Option<PathBuf> {
        if let Some((path, _)) = self.inodes.iter().find(|(path, open)| inode(path).ok() != Some(**open)) {
            return Some(path.clone());
        }
        self.check_last_write();
        self.overwritten.clone()
    }

    fn check_last_write(&mut self) {
        if let Some(write) = self.last_write.take_if(|write| write.is_overwritten()) {
            self.overwritten = Some(write.path);
        }
    }
}

impl LastWrite {
    fn is_overwritten(&self) -> bool {
        let mut found = [0; COMPARED_BYTES];
        self.file.read_exact_at(&mut found, self.offset).is_err() || found != self.bytes
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    path.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}
