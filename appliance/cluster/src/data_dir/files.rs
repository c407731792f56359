//! Reads and writes the small files in the data directory. Every error names the path.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Files and directories are private, because some contain keys.
pub(crate) const FILE_MODE: u32 = 0o600;
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

/// Upper limit for the size of a file that is read.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The same for the node's own JSON files. Some of them grow with the rules, the traffic or the members.
const JSON_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// A file or directory that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path}: {source}", path = .path.display())]
pub struct FileError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Returns a function for `map_err` that adds the failed action and the path to an I/O error.
pub fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    move |source| FileError { action, path: path.to_owned(), source }
}

/// Returns `None` if the file does not exist.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    read_up_to(path, FILE_BYTES_MAX)
}

fn read_up_to(path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, FileError> {
    let read = || -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let length = File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;

        if length as u64 <= bytes_max { Ok(bytes) } else { Err(io::ErrorKind::FileTooLarge.into()) }
    };
    if_exists(read()).map_err(cannot("read", path))
}

/// Returns `None` if the file does not exist.
pub fn read_text(path: &Path) -> Result<Option<String>, FileError> {
    let text = read(path)?.map(String::from_utf8).transpose();
    text.map_err(|error| cannot("read", path)(io::Error::other(error)))
}

/// Returns `None` if the file does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, FileError> {
    let value = read_up_to(path, JSON_BYTES_MAX)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    value.map_err(|error| cannot("read", path)(error.into()))
}

/// Replaces the file atomically and durably.
pub fn write(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write_with_mode(path, content, FILE_MODE)
}

/// The same for a file that is not private. It can also replace a program that runs.
pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> Result<(), FileError> {
    let temporary = path.with_extension("new");
    // A temporary file that a crash has left behind may have another mode.
    remove(&temporary)?;
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&temporary)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().map_err(cannot("write", path))?;
    sync_parent(path)
}

/// Adds a line to the file durably. The directory must exist.
pub fn append_line(path: &Path, line: &str) -> Result<(), FileError> {
    let append = || -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?;
        file.write_all(format!("{line}\n").as_bytes())?;
        file.sync_all()
    };
    append().map_err(cannot("write", path))?;
    sync_parent(path)
}

/// Replaces the file by the value as JSON.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), FileError> {
    let text = serde_json::to_string_pretty(value).map_err(|error| cannot("write", path)(error.into()))?;
    write(path, format!("{text}\n").as_bytes())
}

/// Removes a file durably. Returns whether it existed.
pub fn remove(path: &Path) -> Result<bool, FileError> {
    let removed = if_exists(fs::remove_file(path)).map_err(cannot("remove", path))?;
    if removed.is_some() {
        sync_parent(path)?;
    }
    Ok(removed.is_some())
}

pub(crate) fn exists(path: &Path) -> Result<bool, FileError> {
    path.try_exists().map_err(cannot("examine", path))
}

/// Creates a private directory, if it does not exist.
pub fn create_directory(path: &Path) -> Result<(), FileError> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path).map_err(cannot("create", path))
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_directory(path: &Path) -> Result<(), FileError> {
    if_exists(fs::remove_dir_all(path)).map(drop).map_err(cannot("remove", path))
}

/// Moves a file or directory durably.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), FileError> {
    fs::rename(from, to).map_err(cannot("move", from))?;
    sync_parent(to)?;
    sync_parent(from)
}

/// The entries of a directory whose names begin with `prefix`.
pub(crate) fn with_prefix(directory: &Path, prefix: &str) -> Result<Vec<PathBuf>, FileError> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(cannot("list", directory))?.into_iter();
    let found = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    Ok(found.map(|entry| entry.path()).collect())
}

/// The name of any entry of the directory for which `wanted` returns true.
pub(crate) fn find_name(
    directory: &Path,
    wanted: impl Fn(&str) -> bool,
) -> Result<Option<String>, FileError> {
    let paths = with_prefix(directory, "")?.into_iter();
    let mut names = paths.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    Ok(names.find(|name| wanted(name)))
}

/// Writes a file or the entries of a directory to disk.
pub(crate) fn sync(path: &Path) -> Result<(), FileError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(cannot("sync", path))
}

fn sync_parent(path: &Path) -> Result<(), FileError> {
    path.parent().map_or(Ok(()), sync)
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn replaced_file_is_private() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("key.pem");
        fs::write(directory.path().join("key.new"), "left by a crash").expect("written");
        for content in ["one", "two"] {
            write(&path, content.as_bytes()).expect("written");
            assert_eq!(read_text(&path).expect("readable").as_deref(), Some(content));
            assert_eq!(fs::metadata(&path).expect("exists").permissions().mode() & 0o777, FILE_MODE);
        }
        assert_eq!((remove(&path).ok(), remove(&path).ok()), (Some(true), Some(false)));
        assert_eq!(read(&path).expect("readable"), None);
    }

    #[test]
    fn error_names_the_action_and_the_path() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("peers.json");
        fs::write(&path, "{").expect("written");
        let error = read_json::<Vec<u8>>(&path).expect_err("refused").to_string();
        assert!(error.starts_with(&format!("cannot read {}: ", path.display())), "{error}");
    }
}
