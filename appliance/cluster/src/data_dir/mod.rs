//! The data directory: private, and locked by one process at a time.
//!
//! [`layout`] lists what is in it. A directory with foreign files is refused and not changed: making `/` or a home
//! directory private would break the host.

pub mod consent;
pub mod files;
pub mod hardware;
pub mod layout;
pub mod left_open;
pub mod node_identity;
pub mod taken_ports;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use appliance_dataplane::saved_ruleset::REVISION_FILE;

use self::files::{DIRECTORY_MODE, FILE_MODE, FileError, cannot};

/// What a new data directory may contain: the folder that a new file system has, and the last ruleset of this host, which stays when an
/// operator moves everything else out.
const ALLOWED: [&str; 2] = ["lost+found", layout::DATAPLANE];

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("data directory {path} is not a directory; name another with --data-dir")]
    NotADirectory { path: PathBuf },
    #[error(
        "data directory {path} contains files of other programs, such as {example}; name an empty directory with \
         --data-dir"
    )]
    Foreign { path: PathBuf, example: String },
    #[error(
        "data directory {path} is in use: appliance runs there as process {process}; stop it, or name another \
         directory with --data-dir. To let that node join a cluster, use \"appliance join\""
    )]
    Locked { path: PathBuf, process: String },
    #[error(
        "{0}; make the data directory writable, or name another with --data-dir. The systemd unit can write a new data \
         directory after \"appliance install\""
    )]
    File(#[from] FileError),
}

/// A data directory, locked until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing, makes it private and locks it.
    pub fn open(path: &Path) -> Result<DataDir, DataDirError> {
        let nearest_existing = path.ancestors().find(|ancestor| ancestor.exists());
        if nearest_existing.is_some_and(|existing| !existing.is_dir()) {
            return Err(DataDirError::NotADirectory { path: path.to_owned() });
        }
        files::create_directory(path)?;
        let path = path.canonicalize().map_err(cannot("resolve", path))?;
        refuse_foreign(&path)?;
        let lock = lock(&path)?;
        let private = fs::Permissions::from_mode(DIRECTORY_MODE);
        fs::set_permissions(&path, private).map_err(cannot("set the mode of", &path))?;
        Ok(DataDir { path, _lock: lock })
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path.join(name)
    }

    /// Deletes everything except the last ruleset.
    pub fn reset(&self) -> Result<(), FileError> {
        for path in files::with_prefix(&self.path, layout::QUARANTINE_PREFIX)? {
            files::remove_directory(&path)?;
        }
        files::remove_directory(&self.join(layout::JOINING))?;
        self.delete_member()
    }

    /// Deletes the data of the member. The identity is the last file, so that the next start sees an interruption.
    pub(crate) fn delete_member(&self) -> Result<(), FileError> {
        let identity = self.join(layout::IDENTITY);
        for path in self.member_files()?.iter().filter(|path| **path != identity) {
            if path.is_dir() {
                files::remove_directory(path)?;
            } else {
                files::remove(path)?;
            }
        }

        // The enforced revision belongs to the old cluster, and says nothing about the revisions of another one.
        files::remove(&self.join(layout::DATAPLANE).join(REVISION_FILE))?;
        files::sync(&self.path)?;
        files::remove(&identity).map(drop)
    }

    /// The files and folders that belong to the current member.
    pub fn member_files(&self) -> Result<Vec<PathBuf>, FileError> {
        let mut others = files::with_prefix(&self.path, layout::QUARANTINE_PREFIX)?;
        others.extend(ALLOWED.into_iter().chain([layout::LOCK, layout::JOINING]).map(|name| self.join(name)));
        Ok(files::with_prefix(&self.path, "")?.into_iter().filter(|path| !others.contains(path)).collect())
    }

    /// Whether a node has used this directory. [`DataDir::open`] would create one whose name was mistyped.
    pub fn exists(path: &Path) -> bool {
        path.join(layout::LOCK).is_file() || path.join(layout::DATAPLANE).exists()
    }
}

/// Refuses a directory without a lock file that contains files of other programs.
pub fn refuse_foreign(path: &Path) -> Result<(), DataDirError> {
    // The lock must be a file: `/var` and `/run` have a folder with this name.
    if path.join(layout::LOCK).is_file() {
        return Ok(());
    }

    // A running node can write the addresses of its peers after the directory was emptied.
    match files::find_name(path, |name| !ALLOWED.contains(&name) && name != layout::PEERS)? {
        Some(example) => Err(DataDirError::Foreign { path: path.to_owned(), example }),
        None => Ok(()),
    }
}

fn lock(directory: &Path) -> Result<File, DataDirError> {
    let path = directory.join(layout::LOCK);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(FILE_MODE)
        .open(&path)
        .map_err(cannot("open", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut process = String::new();
            // The process id is only for the message.
            let _ = file.take(32).read_to_string(&mut process);
            let id = process.trim();
            let process = if id.is_empty() { "unknown".to_owned() } else { id.to_owned() };
            return Err(DataDirError::Locked { path: directory.to_owned(), process });
        }
        Err(TryLockError::Error(source)) => return Err(cannot("lock", &path)(source).into()),
    }
    let written = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    written.map_err(cannot("write", &path))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("exists").permissions().mode() & 0o777
    }

    #[test]
    fn new_directory_is_private() {
        let parent = tempfile::tempdir().expect("tempdir");
        let data = DataDir::open(&parent.path().join("a/b")).expect("opens");
        assert_eq!(mode(data.path()), 0o700);
    }

    #[test]
    fn existing_data_directory_is_made_private() {
        let parent = tempfile::tempdir().expect("tempdir");
        let path = parent.path().join("d");
        drop(DataDir::open(&path).expect("opens"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("chmod");
        let data = DataDir::open(&path).expect("opens again");
        assert_eq!(mode(data.path()), 0o700);
    }

    #[test]
    fn second_process_is_refused_with_the_id_of_the_first() {
        let parent = tempfile::tempdir().expect("tempdir");
        let first = DataDir::open(parent.path()).expect("opens");
        let refusal = DataDir::open(parent.path()).expect_err("locked").to_string();
        assert!(refusal.contains(&format!("process {};", std::process::id())), "{refusal}");

        drop(first);
        DataDir::open(parent.path()).expect("free again");
    }

    #[test]
    fn foreign_directory_is_refused_and_not_changed() {
        let parent = tempfile::tempdir().expect("tempdir");
        fs::write(parent.path().join("thesis.tex"), "x").expect("write");
        fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o755)).expect("chmod");

        let refusal = DataDir::open(parent.path()).expect_err("foreign").to_string();

        assert!(refusal.contains("thesis.tex"), "{refusal}");
        assert_eq!(mode(parent.path()), 0o755);
        assert!(!parent.path().join(layout::LOCK).exists());
    }

    #[test]
    fn directory_with_only_the_last_ruleset_is_accepted() {
        let parent = tempfile::tempdir().expect("tempdir");
        fs::create_dir(parent.path().join(layout::DATAPLANE)).expect("made");
        DataDir::open(parent.path()).expect("opens");
    }

    #[test]
    fn file_instead_of_a_directory_is_refused() {
        let parent = tempfile::tempdir().expect("tempdir");
        let path = parent.path().join("file");
        fs::write(&path, "x").expect("write");
        for path in [path.clone(), path.join("below")] {
            let refusal = DataDir::open(&path).expect_err("refused").to_string();
            assert!(refusal.contains("is not a directory"), "{refusal}");
        }
    }

    #[test]
    fn folder_named_lock_does_not_make_var_a_data_directory() {
        let var = tempfile::tempdir().unwrap();
        fs::create_dir(var.path().join("lock")).unwrap();
        assert!(
            matches!(DataDir::open(var.path()), Err(DataDirError::Foreign { .. }))
                && !DataDir::exists(var.path())
        );
    }
}
