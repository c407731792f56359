//! The files below `<data-dir>/pki`, each with mode 0600.
//!
//! | file | content |
//! |---|---|
//! | `ca.crt` | the certificates of all trusted certificate authorities (CAs) |
//! | `node.crt`, `node.key` | the node's certificate and private key |
//! | `api.crt` | during a rotation: the certificate for clients, with the same private key |
//! | `admin.crt`, `admin.key` | the administrator's certificate and private key, as in `admin.kubeconfig`; not on a restricted host |
//! | `seal.key` | decrypts the private key of the CA in the store, one line for each CA; only on the members of the Raft group |
//!
//! After a crash, a certificate may not belong to its private key. [`crate::pki::renewal`] then replaces the
//! certificate.

use std::path::{Path, PathBuf};

use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::pki::authority::Pem;
use crate::pki::certificate::split_bundle;
use crate::pki::node_keys::NodeKeys;
use crate::pki::seal::{SealError, SealKey};

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyFilesError {
    #[error("{0}; the node cannot run without its keys: repair the file or its permissions")]
    File(#[from] FileError),
    #[error("invalid seal key {path}: {source}; copy the file from another member of the cluster")]
    Seal { path: PathBuf, source: SealError },
}

/// The directory of the files.
#[derive(Clone, Debug)]
pub struct KeyFiles {
    directory: PathBuf,
}

impl KeyFiles {
    /// Creates the directory if it is missing.
    pub fn open(data_dir: &Path) -> Result<KeyFiles, KeyFilesError> {
        let directory = data_dir.join(layout::PKI);
        files::create_directory(&directory)?;
        Ok(KeyFiles { directory })
    }

    /// The node's keys, for a caller that can continue without them. `None` if they are missing or unreadable.
    pub fn try_load(data_dir: &Path) -> Option<NodeKeys> {
        KeyFiles::open(data_dir).ok()?.load().ok()?
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Reads the node's keys; `None` if a required file is missing.
    pub fn load(&self) -> Result<Option<NodeKeys>, KeyFilesError> {
        let bundle = split_bundle(&self.read("ca.crt")?.unwrap_or_default());
        let Some(node) = self.pair("node")?.filter(|_| !bundle.is_empty()) else { return Ok(None) };
        Ok(Some(NodeKeys { bundle, node, api: self.read("api.crt")?, admin: self.pair("admin")? }))
    }

    /// Writes the node's keys. The trusted CAs come first: a node must not use a certificate of a new CA before it
    /// accepts such certificates from other members.
    pub fn save(&self, keys: &NodeKeys) -> Result<(), KeyFilesError> {
        self.write("ca.crt", &keys.bundle.concat())?;
        match &keys.api {
            Some(certificate) => self.write("api.crt", certificate)?,
            None => drop(files::remove(&self.path("api.crt"))?),
        }
        self.write("node.key", &keys.node.key)?;
        self.write("node.crt", &keys.node.certificate)?;
        if let Some(admin) = &keys.admin {
            self.write("admin.key", &admin.key)?;
            self.write("admin.crt", &admin.certificate)?;
        } else {
            files::remove(&self.path("admin.key"))?;
            files::remove(&self.path("admin.crt"))?;
        }
        Ok(())
    }

    pub fn seal(&self) -> Result<Option<SealKey>, KeyFilesError> {
        let key = self.read("seal.key")?.map(|text| SealKey::from_base64(&text)).transpose();
        key.map_err(|source| KeyFilesError::Seal { path: self.path("seal.key"), source })
    }

    pub(crate) fn has_seal(&self) -> Result<bool, KeyFilesError> {
        Ok(files::exists(&self.path("seal.key"))?)
    }

    pub(crate) fn save_seal(&self, seal: &SealKey) -> Result<(), KeyFilesError> {
        Ok(self.write("seal.key", &format!("{}\n", seal.to_base64()))?)
    }

    pub(crate) fn remove_seal(&self) -> Result<(), KeyFilesError> {
        Ok(files::remove(&self.path("seal.key")).map(drop)?)
    }

    /// A certificate and its private key; `None` if either is missing.
    pub(super) fn pair(&self, name: &str) -> Result<Option<Pem>, FileError> {
        let both = (self.read(&format!("{name}.crt"))?, self.read(&format!("{name}.key"))?);
        let (Some(certificate), Some(key)) = both else { return Ok(None) };
        Ok(Some(Pem { certificate, key }))
    }

    /// Invalid UTF-8 is replaced and not refused, because the caller detects and repairs damaged files.
    fn read(&self, name: &str) -> Result<Option<String>, FileError> {
        let bytes = files::read(&self.path(name))?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Does not write a file that has this content already.
    fn write(&self, name: &str, text: &str) -> Result<(), FileError> {
        match self.read(name) {
            Ok(Some(current)) if current == text => Ok(()),
            _ => files::write(&self.path(name), text.as_bytes()),
        }
    }
}
