//! Encodes the changes and values of the history's archive with bincode, and compresses them.

use std::io;

use appliance_storage::Record;
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};

use super::released;

/// Maximum size after decompression. It protects the memory from a damaged record.
const DECODED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The first byte of data that is compressed with LZ4. Data with another first byte comes from an earlier version, which compressed with
/// zlib. That takes much longer for small changes.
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
    let encoded = match compressed {
        [] => return None,
        [LZ4, block @ ..] => {
            let (size, block) = lz4_flex::block::uncompressed_size(block).ok()?;
            lz4_flex::decompress(block, size.min(DECODED_BYTES_MAX)).ok()?
        }
        _ => released::decompress(compressed, DECODED_BYTES_MAX)?,
    };
    bincode::decode_from_slice(&encoded, ENCODING).ok().map(|(stored, _)| stored)
}

#[test]
fn change_of_an_earlier_version_can_be_read() {
    use std::io::Read;

    let author = appliance_storage::Author { name: "ana".into(), ..Default::default() };
    let change: super::StoredChange = (author, vec![("a".into(), None, None)]);
    let (encoded, mut zlib) = (bincode::encode_to_vec(&change, ENCODING).unwrap(), Vec::new());
    flate2::read::ZlibEncoder::new(&encoded[..], flate2::Compression::default())
        .read_to_end(&mut zlib)
        .unwrap();
    assert_eq!(decode_joined(&zlib), Some(change));
    assert_eq!(decode_joined::<super::StoredChange>(&[LZ4, 9, 0, 0, 0, 255]), None);
}
