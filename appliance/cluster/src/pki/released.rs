//! Takes over the certificate authority (CA) of an older release, which kept its private key unencrypted in `pki/ca.key`.
//!
//! At the first start after the upgrade, the keyring reads that CA and writes it to the store, encrypted. It then removes the old files.

use crate::data_dir::files;
use crate::pki::authority::Pem;
use crate::pki::ca_record;
use crate::pki::certificate::Certificate;
use crate::pki::key_files::{KeyFiles, KeyFilesError};
use crate::records::CaRecord;

/// The files that only older releases write. The private key of the CA is removed first.
const OLD_FILES: [&str; 3] = ["ca.key", "server.key", "server.crt"];

/// The CA in `ca.crt` and `ca.key`. `None` in a data directory of this version, which has only `ca.crt`.
pub(super) fn read_authority(key_files: &KeyFiles) -> Result<Option<Pem>, KeyFilesError> {
    Ok(key_files.pair("ca")?)
}

/// Removes the old files, once the store has the CA in `record`. The private key of another CA stays, with a warning.
pub(super) fn remove_authority(key_files: &KeyFiles, record: &CaRecord) -> Result<(), KeyFilesError> {
    let Some(old) = read_authority(key_files)? else { return remove_files(key_files).map(drop) };

    let key = rcgen::KeyPair::from_pem(&old.key).ok().map(|key| key.public_key_raw().to_vec());
    let is_ours =
        |pem: &String| Certificate::from_pem(pem).is_ok_and(|ca| Some(&ca.public_key) == key.as_ref());

    if !ca_record::bundle(record).iter().any(is_ours) {
        tracing::warn!(
            "{} contains the unencrypted private key of another CA, which this node does not use; remove the file",
            key_files.path("ca.key").display()
        );
    } else if remove_files(key_files)? {
        tracing::info!("removed the unencrypted private key of the CA; the store contains it encrypted");
    }
    Ok(())
}

/// Returns whether there were any.
fn remove_files(key_files: &KeyFiles) -> Result<bool, KeyFilesError> {
    let mut removed = false;
    for name in OLD_FILES {
        removed |= files::remove(&key_files.path(name))?;
    }
    Ok(removed)
}
