//! The file system of raft-engine, with two additional checks at its start.
//!
//! Before raft-engine reads a file, [`super::headers`] checks the fields that have no checksum. Then raft-engine truncates
//! the last file at the first record that it cannot read. [`super::tail`] allows this only for an incomplete last write.

use std::{
    io::{Error, ErrorKind, Read as _, Result},
    path::{Path, PathBuf},
    sync::Arc,
};

#[cfg(not(test))]
use raft_engine::env::DefaultFileSystem as BaseFiles;
use raft_engine::env::{FileSystem, Handle, Permission};

use super::{headers, tail};
#[cfg(test)]
use crate::sim::TestFiles as BaseFiles;

/// raft-engine's file system with the checks.
pub(crate) struct WalFiles;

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
    type Writer = <BaseFiles as FileSystem>::Writer;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<WalFile> {
        Ok(WalFile { base: BaseFiles.create(&path)?.into(), path: path.as_ref().to_owned() })
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> Result<WalFile> {
        let file =
            WalFile { base: BaseFiles.open(&path, permission)?.into(), path: path.as_ref().to_owned() };
        match headers::damaged_field(BaseFiles.new_reader(file.base.clone())?, file.file_size()?)? {
            Some(offset) => Err(file.damaged(offset, "in a header")),
            None => Ok(file),
        }
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        BaseFiles.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        BaseFiles.rename(from, to)
    }

    fn new_reader(&self, file: Arc<WalFile>) -> Result<Self::Reader> {
        BaseFiles.new_reader(file.base.clone())
    }

    fn new_writer(&self, file: Arc<WalFile>) -> Result<Self::Writer> {
        BaseFiles.new_writer(file.base.clone())
    }
}

impl Handle for WalFile {
    /// raft-engine calls this only at its start. Later it truncates files through its writer.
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
