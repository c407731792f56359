//! The file system that `Wal` gives to raft-engine. It wraps the normal one, and adds two checks for damage while the log is opened.
//!
//! Before raft-engine reads a file, [`super::headers`] checks the fields that have no checksum. Then raft-engine truncates
//! the last file at the first record that it cannot read. [`super::tail`] allows this only for an incomplete last write.
//!
//! The file system also tells [`OpenFiles`] what raft-engine opens and writes.

use std::{
    fs::File,
    io::{Error, ErrorKind, Read as _, Result, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

#[cfg(not(test))]
use raft_engine::env::DefaultFileSystem as BaseFiles;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use super::{headers, open_files::OpenFiles, tail};
use crate::panics::lock;
#[cfg(test)]
use crate::sim::TestFiles as BaseFiles;

/// raft-engine's file system with the checks.
#[derive(Clone, Default)]
pub(crate) struct WalFiles(Arc<Mutex<OpenFiles>>);

impl WalFiles {
    /// Returns a file of the log that was deleted, moved, replaced or overwritten while it was open.
    pub(super) fn find_lost(&self) -> Option<PathBuf> {
        lock(&self.0).find_lost()
    }
}

/// One file of the log.
pub(crate) struct WalFile {
    base: Arc<<BaseFiles as FileSystem>::Handle>,
    path: PathBuf,
}

impl WalFile {
    fn damaged(&self, offset: usize, detail: &str) -> Error {
        let path = self.path.display();
        let message =
            format!("{path} is damaged at byte {offset}, {detail}; restore the data directory from a backup");
        Error::new(ErrorKind::InvalidData, message)
    }
}

impl FileSystem for WalFiles {
    type Handle = WalFile;
    type Reader = <BaseFiles as FileSystem>::Reader;
    type Writer = WalWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<WalFile> {
        let file = WalFile { base: BaseFiles.create(&path)?.into(), path: path.as_ref().to_owned() };
        lock(&self.0).add(&file.path)?;
        Ok(file)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> Result<WalFile> {
        let file =
            WalFile { base: BaseFiles.open(&path, permission)?.into(), path: path.as_ref().to_owned() };
        lock(&self.0).add(&file.path)?;
        match headers::damaged_field(BaseFiles.new_reader(file.base.clone())?, file.file_size()?)? {
            Some(offset) => Err(file.damaged(offset, "in a header")),
            None => Ok(file),
        }
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        lock(&self.0).remove(path.as_ref());
        BaseFiles.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        lock(&self.0).remove(from.as_ref());
        BaseFiles.rename(from, to)
    }

    fn new_reader(&self, file: Arc<WalFile>) -> Result<Self::Reader> {
        BaseFiles.new_reader(file.base.clone())
    }

    fn new_writer(&self, file: Arc<WalFile>) -> Result<Self::Writer> {
        Ok(WalWriter {
            base: BaseFiles.new_writer(file.base.clone())?,
            path: file.path.clone(),
            for_reading: File::open(&file.path)?.into(),
            files: self.clone(),
        })
    }
}

impl Handle for WalFile {
    /// Cuts off an incomplete last write, and fails if a valid record follows `offset`. raft-engine calls this only while it opens the log.
    /// Later it truncates files through its writer.
    fn truncate(&self, offset: usize) -> Result<()> {
        let mut bytes = Vec::new();
        BaseFiles.new_reader(self.base.clone())?.read_to_end(&mut bytes)?;
        if let Some(valid) = tail::valid_record_after(&bytes, offset) {
            return Err(self.damaged(offset, &format!("and valid entries follow at byte {valid}")));
        }
        self.base.truncate(offset)
    }

    fn file_size(&self) -> Result<usize> {
        self.base.file_size()
    }

    fn sync(&self) -> Result<()> {
        self.base.sync()
    }
}

/// Writes one file of the log.
pub(crate) struct WalWriter {
    base: <BaseFiles as FileSystem>::Writer,
    path: PathBuf,
    /// A second descriptor, with which `OpenFiles` reads the last write back.
    for_reading: Arc<File>,
    files: WalFiles,
}

impl Write for WalWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let length = self.base.write(bytes)?;
        let end = self.base.stream_position()?;
        lock(&self.files.0).written(&self.path, self.for_reading.clone(), &bytes[..length], end);
        Ok(length)
    }

    fn flush(&mut self) -> Result<()> {
        self.base.flush()
    }
}

impl Seek for WalWriter {
    fn seek(&mut self, position: SeekFrom) -> Result<u64> {
        self.base.seek(position)
    }
}

impl WriteExt for WalWriter {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.base.truncate(offset)
    }

    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        self.base.allocate(offset, size)
    }
}
