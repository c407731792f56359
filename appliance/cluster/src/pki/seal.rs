//! The seal key, which encrypts the private key of the certificate authority (CA) in the store.
//!
//! The content of the store is also in snapshots and on the network, so the store has the private key only in encrypted
//! form. The seal key is on the disks of the voters and learners (`pki/seal.key`). A node receives it when it enters the Raft
//! group, and deletes it when it leaves the group. A stolen replica cannot issue certificates.
//!
//! Each rotation adds a key, so a stolen one does not decrypt the next CA. Until the rotation is finished, a member has both.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// The key size of ChaCha20-Poly1305.
const KEY_BYTES: usize = 32;

/// The seal keys of a member, the newest first. There is at least one.
#[derive(Clone, PartialEq, Eq)]
pub struct SealKey(Vec<[u8; KEY_BYTES]>);

/// Does not print the key.
impl fmt::Debug for SealKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealKey(…)")
    }
}

/// Why data could not be encrypted or decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("the kernel returned no random bytes")]
    NoRandomness,
    #[error("it was encrypted with another key, or is damaged")]
    Undecryptable,
    #[error("it must have {KEY_BYTES} bytes in base64")]
    NoKey,
}

impl SealKey {
    pub fn generate() -> Result<SealKey, SealError> {
        let mut bytes = [0; KEY_BYTES];
        getrandom::fill(&mut bytes).map_err(|_| SealError::NoRandomness)?;
        Ok(SealKey(vec![bytes]))
    }

    /// One line for each key.
    pub(crate) fn to_base64(&self) -> String {
        self.0.iter().map(|key| STANDARD.encode(key)).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn from_base64(text: &str) -> Result<SealKey, SealError> {
        let lines = text.trim_start_matches('\u{feff}').split_whitespace();
        let keys: Option<Vec<_>> = lines.map(|line| STANDARD.decode(line).ok()?.try_into().ok()).collect();
        keys.filter(|keys| !keys.is_empty()).map(SealKey).ok_or(SealError::NoKey)
    }

    /// Merges two lists: first the keys that only `newer` has, and then the keys of `self`.
    pub(crate) fn with(&self, newer: &SealKey) -> SealKey {
        SealKey(newer.0.iter().filter(|key| !self.0.contains(key)).chain(&self.0).copied().collect())
    }

    /// Each key by itself.
    pub(crate) fn each(&self) -> impl Iterator<Item = SealKey> {
        self.0.iter().map(|key| SealKey(vec![*key]))
    }

    /// The keys from the newest one down to `last`, or all keys if `last` is not among them.
    pub(crate) fn until(&self, last: &SealKey) -> SealKey {
        let end = self.each().position(|key| key == *last).map_or(self.0.len(), |position| position + 1);
        SealKey(self.0[..end].to_vec())
    }

    /// Encrypts `plain` with the newest key. Only [`SealKey::open`] with the same `purpose` decrypts it.
    ///
    /// The result begins with the random nonce. A cluster encrypts only a few keys, so nonces do not repeat.
    pub fn seal(&self, purpose: &[u8], plain: &[u8]) -> Result<String, SealError> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(|_| SealError::NoRandomness)?;
        let mut sealed = plain.to_vec();
        cipher(self.0.first().ok_or(SealError::NoKey)?)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(purpose), &mut sealed)
            .map_err(|_| SealError::Undecryptable)?;
        Ok(STANDARD.encode([&nonce[..], &sealed].concat()))
    }

    /// Decrypts what [`SealKey::seal`] returned.
    pub fn open(&self, purpose: &[u8], sealed: &str) -> Result<Vec<u8>, SealError> {
        let bytes = STANDARD.decode(sealed).map_err(|_| SealError::Undecryptable)?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>().ok_or(SealError::Undecryptable)?;
        let open = |key| {
            let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
            Some(cipher(key).ok()?.open_in_place(nonce, Aad::from(purpose), &mut sealed).ok()?.to_vec())
        };
        self.0.iter().find_map(open).ok_or(SealError::Undecryptable)
    }
}

fn cipher(key: &[u8; KEY_BYTES]) -> Result<LessSafeKey, SealError> {
    Ok(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| SealError::NoKey)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> SealKey {
        SealKey::generate().expect("randomness")
    }

    #[test]
    fn sealed_data_opens_only_with_the_same_key_and_purpose() {
        let (key, other) = (key(), key());
        let sealed = key.seal(b"ca", b"the private key").expect("sealed");

        assert!(!sealed.contains("private"));
        assert_eq!(key.open(b"ca", &sealed).as_deref(), Ok(&b"the private key"[..]));
        assert_eq!(other.open(b"ca", &sealed), Err(SealError::Undecryptable));
        assert_eq!(key.open(b"cb", &sealed), Err(SealError::Undecryptable));
        assert_ne!(key.seal(b"ca", b"the private key").expect("sealed"), sealed, "the nonce is random");
    }

    #[test]
    fn changed_or_truncated_data_does_not_open() {
        let key = key();
        let sealed = STANDARD.decode(key.seal(b"p", b"text").expect("sealed")).expect("base64");
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(
                key.open(b"p", &STANDARD.encode(&changed)),
                Err(SealError::Undecryptable),
                "byte {at}"
            );
            assert_eq!(key.open(b"p", &STANDARD.encode(&sealed[..at])), Err(SealError::Undecryptable));
        }
        assert_eq!(key.open(b"p", "no base64!"), Err(SealError::Undecryptable));
    }

    #[test]
    fn key_is_read_from_its_file_and_never_printed() {
        let key = key();
        assert_eq!(SealKey::from_base64(&format!("{}\n", key.to_base64())).as_ref(), Ok(&key));
        assert_eq!(format!("{key:?}"), "SealKey(…)");
        for invalid in ["", "c2hvcnQ=", "!"] {
            assert_eq!(SealKey::from_base64(invalid), Err(SealError::NoKey), "{invalid}");
        }
    }
}
