//! Cuts a snapshot into chunks for its transfer, and calculates the checksum that the sender and the receiver compare at the end.

use std::io::{self, Write};

use tokio::sync::mpsc;

/// Bytes of one chunk.
pub(crate) const CHUNK_BYTES_MAX: usize = 256 * 1_024;

/// Chunks that wait between disk and network, on either side. So a snapshot of any size needs less than 2 MiB of
/// memory.
pub(crate) const CHUNKS_QUEUED_MAX: usize = 4;

/// Bytes of the body of an end frame.
const CHECKSUM_BYTES: usize = 12;

/// Length and CRC-32 of a snapshot's body. They show when a chunk is missing or repeated.
#[derive(Clone, Debug, Default)]
pub(crate) struct BodyChecksum {
    bytes: u64,
    hasher: crc32fast::Hasher,
}

impl BodyChecksum {
    pub(crate) fn add(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.hasher.update(chunk);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The body of the end frame.
    pub(crate) fn to_bytes(&self) -> [u8; CHECKSUM_BYTES] {
        let mut bytes = [0; CHECKSUM_BYTES];
        bytes[..8].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[8..].copy_from_slice(&self.hasher.clone().finalize().to_le_bytes());
        bytes
    }
}

/// Cuts what is written to it into chunks. It blocks while too many chunks wait.
pub(crate) struct ChunkWriter {
    chunks: mpsc::Sender<Vec<u8>>,
    chunk: Vec<u8>,
}

impl ChunkWriter {
    pub(crate) fn new(chunks: mpsc::Sender<Vec<u8>>) -> ChunkWriter {
        ChunkWriter { chunks, chunk: Vec::new() }
    }

    fn send(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.chunk);
        // Fails when the connection has ended.
        self.chunks.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.capacity() == 0 {
            self.chunk.reserve_exact(CHUNK_BYTES_MAX);
        }
        let taken = bytes.len().min(CHUNK_BYTES_MAX - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES_MAX {
            self.send()?;
        }
        Ok(taken)
    }

    /// Sends a chunk that is not full. Needed after the last write.
    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() { Ok(()) } else { self.send() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_contain_what_was_written() {
        let (sender, mut receiver) = mpsc::channel(16);
        let body: Vec<u8> = (0..CHUNK_BYTES_MAX * 2 + 77).map(|at| (at % 251) as u8).collect();
        let mut writer = ChunkWriter::new(sender);
        for part in body.chunks(100_003) {
            writer.write_all(part).unwrap();
        }
        writer.flush().unwrap();
        writer.flush().unwrap();
        drop(writer);

        let mut chunks = Vec::new();
        while let Ok(chunk) = receiver.try_recv() {
            chunks.push(chunk);
        }
        assert_eq!(chunks.iter().map(Vec::len).collect::<Vec<_>>(), [CHUNK_BYTES_MAX, CHUNK_BYTES_MAX, 77]);
        assert_eq!(chunks.concat(), body);
    }

    #[test]
    fn checksum_shows_missing_and_swapped_chunks() {
        let checksum = |chunks: &[&[u8]]| {
            let mut checksum = BodyChecksum::default();
            chunks.iter().for_each(|chunk| checksum.add(chunk));
            checksum.to_bytes()
        };
        assert_eq!(checksum(&[b"one", b"two"]), checksum(&[b"onetwo"]));
        assert_ne!(checksum(&[b"one", b"two"]), checksum(&[b"one"]));
        assert_ne!(checksum(&[b"one", b"two"]), checksum(&[b"two", b"one"]));
    }

    #[test]
    fn writing_fails_after_the_receiver_is_dropped() {
        let (sender, receiver) = mpsc::channel(1);
        drop(receiver);
        let mut writer = ChunkWriter::new(sender);
        assert!(writer.write_all(&vec![0; CHUNK_BYTES_MAX + 1]).is_err());
    }
}
