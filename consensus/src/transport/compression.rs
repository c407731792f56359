//! Compresses the frames on the connections of replicas, which can have slow and metered links.
//!
//! The frames of one write are compressed together, so several small changes cost little more than one.

use bytes::BytesMut;
use lz4_flex::block::{compress_into, decompress, get_maximum_output_size};

use super::wire::frame::{self, FRAME_BYTES_MAX, FrameError, Kind};

/// Frames with fewer bytes in total are sent uncompressed.
const BYTES_MIN: usize = 200;

/// The size of the field at the start of the body, which holds the length of the frames before compression.
const LENGTH_BYTES: usize = 4;

/// Replaces the frames in `out`, starting at `from`, by one compressed frame, if that is shorter.
pub(crate) fn compress(out: &mut Vec<u8>, from: usize) {
    let frames = &out[from..];
    if frames.len() < BYTES_MIN || frames.len() > FRAME_BYTES_MAX {
        return;
    }
    let mut body = vec![0; LENGTH_BYTES + get_maximum_output_size(frames.len())];
    let length = u32::try_from(frames.len()).unwrap_or(u32::MAX);
    body[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    let Ok(compressed) = compress_into(frames, &mut body[LENGTH_BYTES..]) else { return };
    if compressed + LENGTH_BYTES < frames.len() {
        out.truncate(from);
        frame::write_body(out, Kind::Compressed, &body[..LENGTH_BYTES + compressed]);
    }
}

/// The frames in the body of a compressed frame.
pub(crate) fn decompress_frames(body: &[u8]) -> Result<BytesMut, FrameError> {
    let (length, compressed) = body.split_first_chunk::<LENGTH_BYTES>().ok_or(FrameError::Compression)?;
    let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
    // Checked before the memory is allocated.
    if length > FRAME_BYTES_MAX {
        return Err(FrameError::TooLarge { size: length, limit: FRAME_BYTES_MAX });
    }
    let frames = decompress(compressed, length).map_err(|_| FrameError::Compression)?;
    Ok(BytesMut::from(&frames[..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::transport::wire::frame::{HEADER_BYTES, Split, split};

    #[test]
    fn frames_are_compressed_together_and_restored() {
        let mut out = Vec::new();
        frame::write_body(&mut out, Kind::KeepAlive, b"");
        let from = out.len();
        for number in 0..10 {
            frame::write_body(&mut out, Kind::Message, format!("policy {number} allows port 443").as_bytes());
        }
        let frames = out[from..].to_vec();

        compress(&mut out, from);

        assert!(out.len() - from < frames.len() / 2, "{} of {} bytes", out.len() - from, frames.len());
        let mut buffer = BytesMut::from(&out[from..]);
        let Ok(Split::Frame(frame)) = split(&mut buffer, FRAME_BYTES_MAX) else { panic!("a frame") };
        assert_eq!(
            (frame.kind, decompress_frames(&frame.body).as_deref()),
            (Kind::Compressed, Ok(&frames[..]))
        );
    }

    #[test]
    fn random_bytes_stay_as_they_are() {
        let mut out = vec![0; 1_000];
        getrandom::fill(&mut out).expect("random bytes");
        let before = out.clone();
        compress(&mut out, 0);
        assert_eq!(out, before);
    }

    #[test]
    fn claimed_length_is_limited() {
        let body = [u32::MAX.to_le_bytes().to_vec(), vec![0; HEADER_BYTES]].concat();
        assert!(matches!(decompress_frames(&body), Err(FrameError::TooLarge { .. })));
    }

    proptest! {
        #[test]
        fn invalid_bytes_do_not_panic(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = decompress_frames(&body);
        }
    }
}
