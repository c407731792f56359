//! Decides whether a new cluster that is created from a snapshot can keep the certificate authority (CA) of the
//! snapshot.

use std::collections::BTreeSet;
use std::path::Path;

use crate::data_dir::files;
use crate::pki::authority::is_from_rotation;
use crate::pki::ca_record::{Authorities, bundle};
use crate::pki::certificate::{Certificate, split_bundle};
use crate::pki::seal::SealKey;
use crate::records::CaRecord;

/// Decrypts the private key of the CA. To keep the CA, an operator may copy this file into an empty data directory.
pub(crate) const SEAL_KEY: &str = "pki/seal.key";

/// The CAs that this host trusted last.
const TRUSTED: &str = "pki/ca.crt";

/// What happens to the CA of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotCa {
    /// Certificates of the old cluster stay valid.
    Kept,
    /// This host cannot decrypt the private key. The cluster gets a new CA.
    KeyMissing,
    /// This host does not trust the CA any more, because a rotation replaced it. The cluster gets a new CA: the old
    /// private key may have been stolen.
    RotatedOut,
    /// The directory belongs to a node of another cluster, which has never had the CA. The cluster gets a new CA.
    OtherCluster,
}

impl SnapshotCa {
    /// Decides about the CA in `record`, from the keys in the data directory.
    ///
    /// This host must be able to decrypt the private key. For a backup, it must also still trust every CA in the record. The seal key does
    /// not show this, because a rotation can have kept it. Without `pki/ca.crt`, only the private key is checked.
    pub(crate) fn examine(data_dir: &Path, record: Option<&CaRecord>, is_backup: bool) -> SnapshotCa {
        let text = |name| files::read_text(&data_dir.join(name)).ok().flatten();
        let trusted = fingerprints(&split_bundle(&text(TRUSTED).unwrap_or_default()));
        let has_untrusted_ca =
            record.is_some_and(|record| !trusted.is_superset(&fingerprints(&bundle(record))));
        if is_backup && has_untrusted_ca && !trusted.is_empty() {
            let own = split_bundle(&text(TRUSTED).unwrap_or_default());
            let was_rotated =
                own.iter().filter_map(|pem| Certificate::from_pem(pem).ok()).any(|ca| is_from_rotation(&ca));
            return if was_rotated { SnapshotCa::RotatedOut } else { SnapshotCa::OtherCluster };
        }

        let seal = text(SEAL_KEY).and_then(|text| SealKey::from_base64(&text).ok());
        let has_key =
            record.zip(seal).is_some_and(|(record, seal)| Authorities::unseal(record, &seal).is_ok());
        if has_key { SnapshotCa::Kept } else { SnapshotCa::KeyMissing }
    }

    /// The result for the operator.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            SnapshotCa::Kept => "kept; the admin.kubeconfig of this host stays valid",
            SnapshotCa::KeyMissing => {
                "new, because pki/seal.key of the old cluster is missing: create all kubeconfigs again, beginning with \
                 admin.kubeconfig after the start"
            }
            SnapshotCa::OtherCluster => {
                "new, because this data directory has the keys of another cluster: create all kubeconfigs again, \
                 beginning with admin.kubeconfig after the start"
            }
            SnapshotCa::RotatedOut => {
                "new, because the CA of the snapshot was rotated out later: create all kubeconfigs again, \
                 beginning with admin.kubeconfig after the start"
            }
        }
    }
}

fn fingerprints(bundle: &[String]) -> BTreeSet<String> {
    bundle.iter().filter_map(|pem| Certificate::from_pem(pem).ok()).map(|read| read.fingerprint).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use time::OffsetDateTime;

    use super::*;
    use crate::pki::authority::Authority;
    use crate::pki::ca_record;

    #[test]
    fn ca_of_a_backup_is_kept_if_it_is_trusted_and_its_key_can_be_decrypted() {
        let folder = tempfile::tempdir().expect("tempdir");
        fs::create_dir(folder.path().join("pki")).expect("made");
        let seal = SealKey::generate().expect("a key");
        let now = OffsetDateTime::now_utc();
        let [old, new] =
            [1, 2].map(|generation| Authority::create("c", generation, now).expect("an authority"));
        let record = ca_record::first_record(&old, &seal).expect("a record");
        let newer = ca_record::first_record(&new, &seal).expect("a record");
        let rotating = CaRecord { previous: vec![record.current.clone()], ..newer.clone() };
        let trust = |certificates: &[&Authority]| {
            let text: String = certificates.iter().map(|one| one.pem().certificate.clone()).collect();
            fs::write(folder.path().join(TRUSTED), text).expect("written");
        };
        let check = |record| SnapshotCa::examine(folder.path(), Some(record), true);

        assert_eq!(check(&record), SnapshotCa::KeyMissing);
        fs::write(folder.path().join(SEAL_KEY), seal.to_base64()).expect("written");
        assert_eq!(check(&record), SnapshotCa::Kept, "an operator copied the key");
        trust(&[&old]);
        assert_eq!(check(&record), SnapshotCa::Kept);
        trust(&[&new, &old]);
        let unfinished = [check(&record), check(&newer), check(&rotating)];
        assert_eq!(unfinished, [SnapshotCa::Kept; 3], "an unfinished rotation");
        trust(&[&new]);
        assert_eq!(check(&record), SnapshotCa::RotatedOut);
        assert_eq!(check(&rotating), SnapshotCa::RotatedOut, "it would be trusted again");
        assert_eq!(check(&newer), SnapshotCa::Kept);
        trust(&[&Authority::create("other", 1, now).expect("an authority")]);
        assert_eq!(check(&record), SnapshotCa::OtherCluster);
    }
}
