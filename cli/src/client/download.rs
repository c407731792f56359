//! Downloads a snapshot and verifies it.
//!
//! The last 32 bytes of a snapshot are the SHA-256 of everything before them. Without this check, a truncated download
//! would look like a backup.

use std::io::Write;
use std::time::Duration;

use appliance_protocol::header::REVISION_HEADER;
use hyper::body::Incoming;
use sha2::{Digest, Sha256};

use super::Client;
use super::response::next_data;
use crate::console::progress::Activity;
use crate::error::ClientError;

/// A download that receives nothing for this long is cancelled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Length of the hash at the end.
const HASH_BYTES: usize = 32;
/// A complete download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Downloaded {
    /// The revision of the snapshot, as the node reported it in a header.
    pub(crate) revision: u64,
    pub(crate) bytes: u64,
}

impl Client {
    /// Downloads a snapshot into `out`. After an error, the written bytes must not be used.
    pub(crate) async fn download(&self, path: &str, out: &mut dyn Write) -> Result<Downloaded, ClientError> {
        let (response, _sender) = self.open(path).await?;
        let revision =
            response.headers().get(REVISION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        let revision =
            revision.ok_or_else(|| ClientError::InvalidResponse("it has no revision".to_owned()))?;
        let activity = self.progress().begin("downloading the snapshot");
        let bytes = copy(response.into_body(), out, &activity).await?;
        Ok(Downloaded { revision, bytes })
    }
}

/// Copies the body to `out` and verifies its hash. Returns the number of bytes.
async fn copy(mut body: Incoming, out: &mut dyn Write, activity: &Activity) -> Result<u64, ClientError> {
    let mut hash = HashCheck::default();
    while let Some(data) = next_data(&mut body, IDLE_TIMEOUT).await? {
        hash.update(&data);
        activity.update(format_args!("downloaded {} MB", hash.bytes / 1_000_000));
        out.write_all(&data).map_err(ClientError::Output)?;
    }
    out.flush().map_err(ClientError::Output)?;
    hash.verify()
}

/// Hashes everything except the last 32 bytes, which it keeps for the comparison.
#[derive(Default)]
struct HashCheck {
    hasher: Sha256,
    last: Vec<u8>,
    bytes: u64,
}

impl HashCheck {
    fn update(&mut self, data: &[u8]) {
        self.bytes += data.len() as u64;
        self.last.extend_from_slice(data);
        let hashed = self.last.len().saturating_sub(HASH_BYTES);
        self.hasher.update(&self.last[..hashed]);
        self.last.drain(..hashed);
    }

    fn verify(self) -> Result<u64, ClientError> {
        if self.last.len() == HASH_BYTES && self.hasher.finalize().as_slice() == self.last {
            return Ok(self.bytes);
        }
        Err(ClientError::InvalidResponse(
            "the hash of the snapshot does not match: the download is incomplete or damaged; nothing was saved, try again"
                .to_string(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_valid(pieces: &[&[u8]]) -> bool {
        let mut hash = HashCheck::default();
        pieces.iter().for_each(|piece| hash.update(piece));
        hash.verify().is_ok()
    }

    #[test]
    fn truncated_or_damaged_snapshot_is_rejected() {
        let content = b"some rows of a store".repeat(9);
        let sha256 = Sha256::digest(&content);
        assert!(is_valid(&[&content, &sha256]));
        assert!(is_valid(&[&content[..7], &content[7..], &sha256[..1], &sha256[1..]]));
        let whole = [content.as_slice(), &sha256].concat();
        assert!(is_valid(&whole.chunks(5).collect::<Vec<_>>()));
        for cut in [0, 1, 31, 32, content.len(), whole.len() - 1] {
            assert!(!is_valid(&[&whole[..cut]]), "cut at {cut}");
        }
        let mut damaged = whole.clone();
        damaged[3] ^= 1;
        assert!(!is_valid(&[&damaged]));
    }
}
