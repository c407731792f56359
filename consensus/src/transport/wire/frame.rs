//! Writes and parses frames, the units in which members send everything on a connection.
//!
//! ```text
//!   length u32 | format u8 | kind u8 | crc32 u32 | body (length bytes)          numbers little-endian
//! ```
//!
//! The checksum covers the frame except itself. The length is checked before memory is allocated for it. After an
//! invalid frame the start of the next one is unknown, so the connection ends.

use bytes::{Buf, Bytes, BytesMut};

/// The only format so far. Every version must send hellos and rejections in it, so that any two versions understand why
/// they cannot connect.
const FORMAT: u8 = 1;

/// The size of the header.
pub(crate) const HEADER_BYTES: usize = 10;

/// The largest body, with room for the largest command.
pub(crate) const FRAME_BYTES_MAX: usize = 8 * 1_024 * 1_024;

/// What a frame contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The first frame of each side.
    Hello = 1,
    /// Why the sender ends the connection.
    Rejection = 2,
    /// Empty. It shows that the sender still runs.
    KeepAlive = 3,
    /// A raft message.
    Message = 4,
    /// A command for the leader.
    Propose = 5,
    /// For the leader: a change of the members, or a transfer of the leadership.
    Request = 6,
    /// The leader's answer to a command or a request that it refused.
    Refused = 7,
    /// The sender's status.
    Status = 8,
    /// For a replica: the status of the raft group.
    Group = 9,
    /// For the leader: what a node reports about itself.
    Report = 10,
    /// The leader has received a report.
    ReportReceived = 11,
    /// Other frames, compressed together. Only on the connections of replicas.
    Compressed = 12,
    /// A question to every node.
    Question = 13,
    /// The answer of a node to a question.
    Answer = 14,
    /// The raft message of a snapshot, before its chunks.
    Snapshot = 16,
    /// A part of the state.
    Chunk = 17,
    /// The length and checksum of all chunks.
    End = 18,
    /// The snapshot was checked and passed to raft.
    Accepted = 19,
}

impl Kind {
    fn of(byte: u8) -> Option<Kind> {
        const ALL: [Kind; 18] = [
            Kind::Hello,
            Kind::Rejection,
            Kind::KeepAlive,
            Kind::Message,
            Kind::Propose,
            Kind::Request,
            Kind::Refused,
            Kind::Status,
            Kind::Group,
            Kind::Report,
            Kind::ReportReceived,
            Kind::Compressed,
            Kind::Question,
            Kind::Answer,
            Kind::Snapshot,
            Kind::Chunk,
            Kind::End,
            Kind::Accepted,
        ];
        ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A received frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) body: Bytes,
}

/// Why a frame is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("frame of {size} bytes, more than {limit}")]
    TooLarge { size: usize, limit: usize },
    #[error("frame of format {0}, not {FORMAT}")]
    Format(u8),
    #[error("frame of unknown kind {0}")]
    Kind(u8),
    #[error("frame with a wrong checksum")]
    Checksum,
    #[error("compressed frame that cannot be decompressed")]
    Compression,
}

/// Appends a frame whose body `fill` appends. If `fill` fails, nothing is appended.
pub(crate) fn write<E>(
    out: &mut Vec<u8>,
    kind: Kind,
    fill: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    if let Err(error) = fill(out) {
        out.truncate(start);
        return Err(error);
    }

    let frame = &mut out[start..];
    let size = frame.len() - HEADER_BYTES;
    debug_assert!(size <= FRAME_BYTES_MAX, "the receiver rejects a body of {size} bytes");
    let length = u32::try_from(size).unwrap_or(u32::MAX);
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame[4] = FORMAT;
    frame[5] = kind as u8;

    let checksum = checksum(&frame[..6], &frame[HEADER_BYTES..]);
    frame[6..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    Ok(())
}

/// Appends a frame with this body.
pub(crate) fn write_body(out: &mut Vec<u8>, kind: Kind, body: &[u8]) {
    let filled: Result<(), std::convert::Infallible> = write(out, kind, |out| {
        out.extend_from_slice(body);
        Ok(())
    });
    let Ok(()) = filled;
}

/// The result of `split`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Split {
    /// The complete frame, removed from the buffer.
    Frame(Frame),
    /// The frame is not complete. At least this many bytes are missing.
    Missing(usize),
}

/// Removes the first frame from the buffer. A body longer than `limit` is an error as soon as the header is there.
pub(crate) fn split(buffer: &mut BytesMut, limit: usize) -> Result<Split, FrameError> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(Split::Missing(HEADER_BYTES - buffer.len()));
    };
    let [l0, l1, l2, l3, format, kind, c0, c1, c2, c3] = *header;
    let size = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    if format != FORMAT {
        return Err(FrameError::Format(format));
    }

    let kind = Kind::of(kind).ok_or(FrameError::Kind(kind))?;
    if size > limit {
        return Err(FrameError::TooLarge { size, limit });
    }

    let end = HEADER_BYTES + size;
    if buffer.len() < end {
        return Ok(Split::Missing(end - buffer.len()));
    }

    let expected = u32::from_le_bytes([c0, c1, c2, c3]);
    if checksum(&buffer[..6], &buffer[HEADER_BYTES..end]) != expected {
        return Err(FrameError::Checksum);
    }

    let mut frame = buffer.split_to(end).freeze();
    frame.advance(HEADER_BYTES);
    Ok(Split::Frame(Frame { kind, body: frame }))
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(header);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn framed(kind: Kind, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        write_body(&mut out, kind, body);
        out
    }

    #[test]
    fn format_of_a_frame_never_changes() {
        let bytes = framed(Kind::Status, b"body");
        assert_eq!(bytes, b"\x04\x00\x00\x00\x01\x08\xc6\x84\xa1\xebbody", "{bytes:02x?}");
    }

    #[test]
    fn frames_are_found_in_a_stream_that_arrives_in_pieces() {
        let mut stream = framed(Kind::Message, b"first");
        stream.extend(framed(Kind::KeepAlive, b""));
        let mut buffer = BytesMut::new();
        let mut seen = Vec::new();
        for byte in stream {
            buffer.extend_from_slice(&[byte]);
            if let Split::Frame(frame) = split(&mut buffer, 16).unwrap() {
                seen.push((frame.kind, frame.body));
            }
        }
        assert_eq!(seen, [(Kind::Message, Bytes::from_static(b"first")), (Kind::KeepAlive, Bytes::new())]);
    }

    #[test]
    fn incomplete_frame_reports_the_missing_bytes() {
        let frame = framed(Kind::Chunk, &[7; 100]);
        let missing = |have: usize| split(&mut BytesMut::from(&frame[..have]), 100).unwrap();
        assert_eq!(missing(0), Split::Missing(HEADER_BYTES));
        assert_eq!(missing(4), Split::Missing(6));
        assert_eq!(missing(HEADER_BYTES), Split::Missing(100));
        assert_eq!(missing(109), Split::Missing(1));
    }

    #[test]
    fn header_of_a_frame_that_is_too_large_is_an_error() {
        let frame = framed(Kind::Chunk, &[7; 101]);
        let refused = split(&mut BytesMut::from(&frame[..HEADER_BYTES]), 100);
        assert_eq!(refused, Err(FrameError::TooLarge { size: 101, limit: 100 }));
    }

    #[test]
    fn body_that_fails_appends_nothing() {
        let mut out = framed(Kind::KeepAlive, b"");
        let before = out.clone();
        let failed = write(&mut out, Kind::Message, |out| {
            out.push(1);
            Err("no")
        });
        assert_eq!(failed, Err("no"));
        assert_eq!(out, before);
    }

    proptest! {
        #[test]
        fn invalid_frames_neither_panic_nor_allocate(
            bytes in proptest::collection::vec(any::<u8>(), 0..400),
        ) {
            let mut buffer = BytesMut::from(&bytes[..]);
            let capacity = buffer.capacity();
            while let Ok(Split::Frame(frame)) = split(&mut buffer, FRAME_BYTES_MAX) {
                prop_assert!(frame.body.len() <= bytes.len());
            }
            prop_assert!(buffer.capacity() <= capacity);
        }

        #[test]
        fn every_changed_bit_is_an_error(body in proptest::collection::vec(any::<u8>(), 0..64), at: usize) {
            let mut bytes = framed(Kind::Propose, &body);
            let bit = at % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let split = split(&mut BytesMut::from(&bytes[..]), FRAME_BYTES_MAX);
            prop_assert!(!matches!(split, Ok(Split::Frame(_))), "bit {bit}: {split:?}");
        }
    }
}
