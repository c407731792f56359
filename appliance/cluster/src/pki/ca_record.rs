//! The record of the certificate authorities (CAs) in the store: the CA that issues certificates, and the other CAs
//! that members trust during a rotation.
//!
//! The private keys in the record are encrypted. [`Authorities::unseal`] decrypts them each time they are needed.

use sha2::{Digest, Sha256};

use crate::access::token::hex;
use crate::pki::authority::{Authority, IssueError, Pem};
use crate::pki::certificate::{Certificate, InvalidCertificate};
use crate::pki::seal::{SealError, SealKey};
use crate::records::{CaKey, CaPhase, CaRecord, Other};

/// Why the CAs of a record cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error(
        "cannot encrypt or decrypt the private key of the CA: {0}; pki/seal.key must be the same on all members"
    )]
    Sealed(#[from] SealError),
    #[error("the CA in the store has an {0}")]
    Certificate(#[from] InvalidCertificate),
    #[error("the CA in the store is damaged: {0}")]
    Damaged(String),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// The CAs of a record.
#[derive(Debug)]
pub(crate) struct Authorities {
    /// Issues the certificates of members.
    pub(crate) current: Authority,
    /// During a rotation, issues the certificates that the API shows to clients.
    pub(crate) previous: Option<Authority>,
    /// The certificates of all trusted CAs, PEM.
    pub(crate) bundle: Vec<String>,
}

impl Authorities {
    /// Decrypts the CAs of a record. The next CA of a rotation is left out of the bundle until this member can decrypt it. The rotation
    /// waits until all members trust that CA, and so until the whole Raft group has its seal key.
    pub(crate) fn unseal(record: &CaRecord, seal: &SealKey) -> Result<Authorities, CaError> {
        let next = record.next.clone().filter(|next| key_of(next, seal).is_some());
        Ok(Authorities {
            current: unseal(&record.current, seal)?,
            previous: record.previous.first().map(|key| unseal(key, seal)).transpose()?,
            bundle: bundle(&CaRecord { next, ..record.clone() }),
        })
    }

    /// For a replica, which cannot decrypt the private keys.
    pub(crate) fn without_keys(record: &CaRecord) -> Result<Authorities, CaError> {
        let authority = |key: &CaKey| Authority::without_key(&key.certificate);
        Ok(Authorities {
            current: authority(&record.current)?,
            previous: record.previous.first().map(authority).transpose()?,
            bundle: bundle(record),
        })
    }
}

/// The record of a cluster with one CA.
pub(crate) fn first_record(authority: &Authority, seal: &SealKey) -> Result<CaRecord, CaError> {
    Ok(CaRecord {
        generation: 1,
        current: sealed(authority, seal)?,
        next: None,
        previous: Vec::new(),
        phase: CaPhase::Stable,
        exposed: None,
        other: Other::new(),
    })
}

pub(crate) fn sealed(authority: &Authority, seal: &SealKey) -> Result<CaKey, CaError> {
    let Pem { certificate, key } = authority.pem();
    let purpose = seal_purpose(&authority.certificate().fingerprint);
    Ok(CaKey { certificate: certificate.clone(), sealed_key: seal.seal(&purpose, key.as_bytes())? })
}

fn unseal(key: &CaKey, seal: &SealKey) -> Result<Authority, CaError> {
    let fingerprint = Certificate::from_pem(&key.certificate)?.fingerprint;
    let text = String::from_utf8(seal.open(&seal_purpose(&fingerprint), &key.sealed_key)?);
    let text = text.map_err(|_| CaError::Damaged("the private key is not PEM".to_owned()))?;
    Authority::from_pem(Pem { certificate: key.certificate.clone(), key: text }).map_err(CaError::Damaged)
}

/// The seal key among those in `seal` that decrypts this CA.
pub(crate) fn key_of(authority: &CaKey, seal: &SealKey) -> Option<SealKey> {
    seal.each().find(|key| unseal(authority, key).is_ok())
}

/// Whether these keys decrypt all CAs of the record.
pub(crate) fn opens_all(record: &CaRecord, seal: &SealKey) -> bool {
    std::iter::once(&record.current)
        .chain(&record.next)
        .chain(&record.previous)
        .all(|key| unseal(key, seal).is_ok())
}

/// The associated data for the encryption of a CA's key. It has the fingerprint, so that the key cannot be decrypted for another
/// certificate.
fn seal_purpose(fingerprint: &str) -> Vec<u8> {
    format!("appliance/ca/{fingerprint}").into_bytes()
}

/// The certificates of all trusted CAs. The CA that issues certificates comes first.
pub(crate) fn bundle(record: &CaRecord) -> Vec<String> {
    let keys = std::iter::once(&record.current).chain(&record.next).chain(&record.previous);
    keys.map(|key| key.certificate.clone()).collect()
}

/// A hash of a set of trusted CAs, independent of their order. Each member publishes the hash of the CAs that it
/// trusts, for the rotation.
pub(crate) fn bundle_hash(bundle: &[String]) -> String {
    let fingerprint = |pem: &String| Certificate::from_pem(pem).ok().map(|read| read.fingerprint);
    let mut fingerprints: Vec<String> = bundle.iter().filter_map(fingerprint).collect();
    fingerprints.sort();
    hex(&Sha256::digest(fingerprints.join(" ")))
}

#[cfg(test)]
mod tests {
    use time::OffsetDateTime;
    use time::macros::datetime;

    use super::*;

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);

    #[test]
    fn private_key_is_encrypted_for_one_certificate() {
        let seal = SealKey::generate().expect("randomness");
        let new =
            || first_record(&Authority::create("c0ffee", 1, NOW).expect("created"), &seal).expect("sealed");
        let record = new();
        let text = serde_json::to_string(&record).expect("JSON");
        assert!(!text.contains("PRIVATE") && !format!("{record:?}").contains("PRIVATE"));
        let authorities = Authorities::unseal(&record, &seal).expect("opens");
        assert_eq!(authorities.current.pem().certificate, record.current.certificate);

        let other_key = SealKey::generate().expect("randomness");
        let error = Authorities::unseal(&record, &other_key).expect_err("another key");
        assert!(matches!(error, CaError::Sealed(SealError::Undecryptable)), "{error}");
        let swapped = CaKey { certificate: new().current.certificate, ..record.current.clone() };
        let swapped = CaRecord { current: swapped, ..record };
        Authorities::unseal(&swapped, &seal).expect_err("another certificate");
    }
}
