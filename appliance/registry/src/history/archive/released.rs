//! Reads the records that older releases wrote to the history's archive, which are compressed with zlib.

use std::io::Read;

/// Decompresses at most `bytes_max` bytes. `None` if the data is damaged.
pub(super) fn decompress(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    flate2::bufread::ZlibDecoder::new(compressed).take(bytes_max as u64).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}
