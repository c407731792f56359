//! Encodes the changes and values of the history's archive with bincode, and compresses them.

use std::io;

use appliance_storage::Record;
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};

/// Maximum size after decompression. It protects the memory from a damaged record.
const DECODED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The first byte of the data, which says that it is compressed with LZ4.
const LZ4: u8 = 4;

const ENCODING: Configuration<LittleEndian, Varint, Limit<DECODED_BYTES_MAX>> =
    bincode::config::standard().with_limit();

pub(crate) fn encode(stored: impl Encode) -> io::Result<Vec<u8>> {
    let encoded = bincode::encode_to_vec(stored, ENCODING).map_err(io::Error::other)?;
    Ok([&[LZ4][..], &lz4_flex::compress_prepend_size(&encoded)].concat())
}

/// Joins the records among which the encoded data was divided, and decodes it. `None` if they are missing or incomplete.
pub(crate) fn decode<T: Decode<()>>(parts: &[Record]) -> Option<T> {
    decode_joined(&parts.iter().map(|part| &*part.value).collect::<Vec<_>>().concat())
}

fn decode_joined<T: Decode<()>>(compressed: &[u8]) -> Option<T> {
    let (size, block) = lz4_flex::block::uncompressed_size(compressed.strip_prefix(&[LZ4])?).ok()?;
    let encoded = lz4_flex::decompress(block, size.min(DECODED_BYTES_MAX)).ok()?;
    bincode::decode_from_slice(&encoded, ENCODING).ok().map(|(stored, _)| stored)
}
