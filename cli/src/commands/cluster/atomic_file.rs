//! A file that appears at its path only when it is complete, for snapshots and kubeconfigs. Only its owner can read it.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// A file that is being written under a temporary name in its folder. Dropping it deletes it.
pub(super) struct AtomicFile {
    file: NamedTempFile,
    path: PathBuf,
    replace: bool,
}

impl AtomicFile {
    /// Creates the temporary file. Without `replace`, an existing file at `path` is an error.
    pub(super) fn create(path: &Path, replace: bool) -> Result<AtomicFile, String> {
        if !replace && path.symlink_metadata().is_ok() {
            return Err(already_exists(path));
        }
        let file =
            NamedTempFile::new_in(folder(path)).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(AtomicFile { file, path: path.to_path_buf(), replace })
    }

    /// Moves the file to its path and syncs it to disk.
    pub(super) fn publish(self) -> Result<(), String> {
        let path = &self.path;
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::AlreadyExists => already_exists(path),
            _ => format!("{}: {error}", path.display()),
        };
        self.file.as_file().sync_all().map_err(failed)?;
        let moved = if self.replace { self.file.persist(path) } else { self.file.persist_noclobber(path) };
        moved.map_err(|error| failed(error.error))?;
        File::open(folder(path)).and_then(|folder| folder.sync_all()).map_err(failed)
    }
}

fn folder(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn already_exists(path: &Path) -> String {
    format!("{}: the file exists; replace it with --force", path.display())
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
