//! The format of snapshots, which are written and read as streams.
//!
//! ```text
//! magic | frame … | SHA-256 of everything before        frame = kind (1), length (4), payload
//! ```
//!
//! The first frame is the head, with a checksum, the cluster and the state. Each row of the history and of the recent
//! requests follows in a frame, and the last frame has the number of rows. Only one frame is in memory at a time.
//!
//! A reader must not use the rows before it has received [`Frame::End`]. It uses only the head at once, to refuse a
//! snapshot of another cluster or an older state. That is why the head has its own checksum.

use std::io::{self, Read, Write};

use bincode::{Decode, Encode};
use ring::digest::{Context, SHA256};

use crate::{
    codec::{self, Kind},
    database::layout::Tree,
    error::SnapshotError,
    mvcc::state::State,
    options::ClusterId,
};

const MAGIC: &[u8; 8] = b"applsnap";
const HASH_BYTES: usize = 32;

/// Maximum size of a frame. Rows are smaller than 6 KiB.
const FRAME_BYTES_MAX: usize = 64 * 1024;

// The kinds of frames.
const FRAME_ROW: u8 = 2;
const FRAME_END: u8 = 3;
const FRAME_HEAD: u8 = 4;

/// The head of a snapshot.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct SnapshotHead {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) state: State,
}

#[derive(Encode, Decode)]
struct SnapshotRow {
    /// Whether the row belongs to the tree `sm` (recent requests) and not to `rev` (history).
    sm: bool,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// A frame after the head.
pub(crate) enum Frame {
    /// A row of the history or of the recent requests.
    Row { tree: Tree, key: Vec<u8>, value: Vec<u8> },
    /// The end. The number of rows and the hash over all bytes are correct.
    End,
}

/// Writes frames and hashes them. For long inputs, ring is twice as fast as sha2 on a processor without instructions for SHA-256.
pub(crate) struct FrameWriter<'a> {
    out: &'a mut dyn Write,
    hasher: Context,
    rows: u64,
    bytes: u64,
}

impl<'a> FrameWriter<'a> {
    /// Starts a snapshot.
    pub(crate) fn new(out: &'a mut dyn Write, head: &SnapshotHead) -> Result<FrameWriter<'a>, SnapshotError> {
        let mut frames = FrameWriter { out, hasher: Context::new(&SHA256), rows: 0, bytes: 0 };
        frames.write(MAGIC)?;
        let head = codec::encode(Kind::SnapshotHead, head);
        frames.frame(FRAME_HEAD, &[crc32fast::hash(&head).to_be_bytes().as_slice(), &head].concat())?;
        Ok(frames)
    }

    pub(crate) fn row(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> Result<(), SnapshotError> {
        self.rows += 1;
        let row = SnapshotRow { sm: tree == Tree::Sm, key: key.to_vec(), value: value.to_vec() };
        self.frame(FRAME_ROW, &codec::encode(Kind::SnapshotRow, &row))
    }

    /// Ends the snapshot. Returns its size in bytes.
    pub(crate) fn end(mut self) -> Result<u64, SnapshotError> {
        let rows = self.rows.to_be_bytes();
        self.frame(FRAME_END, &rows)?;
        let hash = self.hasher.clone().finish();
        self.write(hash.as_ref())?;
        Ok(self.bytes)
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> Result<(), SnapshotError> {
        self.write(&[kind])?;
        self.write(&(payload.len() as u32).to_be_bytes())?;
        self.write(payload)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes).map_err(|error| io_error("write snapshot", error))
    }
}

/// Reads frames and verifies them.
pub(crate) struct FrameReader<R> {
    stream: R,
    hasher: Context,
    rows: u64,
    /// What was read so far.
    pub(crate) bytes: u64,
}

impl<R: Read> FrameReader<R> {
    /// Reads the head.
    pub(crate) fn new(stream: R) -> Result<(FrameReader<R>, SnapshotHead), SnapshotError> {
        let mut frames = FrameReader { stream, hasher: Context::new(&SHA256), rows: 0, bytes: 0 };
        let mut magic = [0; MAGIC.len()];
        frames.read(&mut magic)?;
        if &magic != MAGIC {
            return Err(SnapshotError::Damaged("it is no snapshot".to_owned()));
        }
        let (kind, payload) = frames.frame()?;
        let head = match kind {
            FRAME_HEAD => verify_checksum(&payload)?,
            other => {
                return Err(SnapshotError::Damaged(format!(
                    "its first frame has kind {other}, and is no head"
                )));
            }
        };
        let head = codec::decode(Kind::SnapshotHead, head).map_err(SnapshotError::Damaged)?;
        Ok((frames, head))
    }

    /// Reads the next frame. There is none after `Frame::End`.
    pub(crate) fn next(&mut self) -> Result<Frame, SnapshotError> {
        let (kind, payload) = self.frame()?;
        match kind {
            FRAME_ROW => {
                let SnapshotRow { sm, key, value } =
                    codec::decode(Kind::SnapshotRow, &payload).map_err(SnapshotError::Damaged)?;
                self.rows += 1;
                Ok(Frame::Row { tree: if sm { Tree::Sm } else { Tree::Rev }, key, value })
            }
            FRAME_END if payload == self.rows.to_be_bytes() => self.check_hash(),
            FRAME_END => Err(SnapshotError::Damaged(format!(
                "it has {} rows, and its end has another number",
                self.rows
            ))),
            other => Err(SnapshotError::Damaged(format!("frame of unknown kind {other}"))),
        }
    }

    fn check_hash(&mut self) -> Result<Frame, SnapshotError> {
        let expected = self.hasher.clone().finish();
        let mut found = [0; HASH_BYTES];
        self.read(&mut found)?;
        if found != expected.as_ref() {
            return Err(SnapshotError::Damaged("its hash is wrong".to_owned()));
        }
        let more = self.stream.read(&mut [0]).map_err(|error| io_error("read snapshot", error))?;
        if more > 0 {
            return Err(SnapshotError::Damaged("other bytes follow its end".to_owned()));
        }
        Ok(Frame::End)
    }

    fn frame(&mut self) -> Result<(u8, Vec<u8>), SnapshotError> {
        let (mut kind, mut length) = ([0; 1], [0; 4]);
        self.read(&mut kind)?;
        self.read(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > FRAME_BYTES_MAX {
            let text = format!("frame of {length} bytes; at most {FRAME_BYTES_MAX}");
            return Err(SnapshotError::Damaged(text));
        }
        let mut payload = vec![0; length];
        self.read(&mut payload)?;
        Ok((kind[0], payload))
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), SnapshotError> {
        self.stream.read_exact(bytes).map_err(|error| io_error("read snapshot", error))?;
        self.hasher.update(&*bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }
}

/// Verifies the checksum of a head, and returns the rest.
fn verify_checksum(payload: &[u8]) -> Result<&[u8], SnapshotError> {
    let damaged = || SnapshotError::Damaged("the checksum of its head is wrong".to_owned());
    let (sum, head) = payload.split_first_chunk::<4>().ok_or_else(damaged)?;
    if sum == &crc32fast::hash(head).to_be_bytes() { Ok(head) } else { Err(damaged()) }
}

fn io_error(what: &str, error: io::Error) -> SnapshotError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return SnapshotError::Damaged("it is incomplete".to_owned());
    }
    // The errors of the decoder for gzip.
    if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData)
        && error.raw_os_error().is_none()
    {
        return SnapshotError::Damaged(error.to_string());
    }
    SnapshotError::Io { what: what.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head() -> SnapshotHead {
        SnapshotHead { cluster: Some(ClusterId([7; 16])), state: State { applied: 42, ..State::empty() } }
    }

    fn read(bytes: &[u8]) -> Result<SnapshotHead, SnapshotError> {
        let (mut frames, head) = FrameReader::new(bytes)?;
        assert!(matches!(frames.next(), Ok(Frame::End)), "a head and no rows");
        Ok(head)
    }

    #[test]
    fn every_flipped_bit_of_the_head_is_detected() {
        let mut bytes = Vec::new();
        FrameWriter::new(&mut bytes, &head()).unwrap().end().unwrap();
        assert_eq!(read(&bytes).unwrap().state, head().state);
        let end = bytes.len() - HASH_BYTES - (1 + 4 + 8);
        for at in 0..end {
            for bit in 0..8 {
                bytes[at] ^= 1 << bit;
                assert!(
                    matches!(FrameReader::new(bytes.as_slice()), Err(SnapshotError::Damaged(_))),
                    "byte {at}"
                );
                bytes[at] ^= 1 << bit;
            }
        }
    }
}
