//! Splits a blob of any length into rows of at most 6 KiB, and joins them again.
//!
//! sled moves a page that is larger than a quarter of its segment into a file that it never syncs, so no row may be large.
//! Each row carries a format byte and a checksum over its key and its bytes, because sled does not detect all damage, and a
//! row under the wrong key is damage too.

use std::borrow::Cow;

use crate::{
    codec::FORMAT,
    database::layout::{Row, Tree},
};

/// Maximum size of the value of a row, header included. Together with its key a row stays under 6 KiB.
pub(crate) const ROW_BYTES_MAX: usize = 6 * 1024 - 64;

/// Format byte and checksum.
const HEADER_BYTES: usize = 1 + 4;
/// The first chunk begins with the length of the blob.
const LENGTH_BYTES: usize = 4;
const CHUNK_BYTES: usize = ROW_BYTES_MAX - HEADER_BYTES;

/// The rows that store a blob.
pub(crate) fn put_rows(tree: Tree, prefix: &[u8], blob: &[u8]) -> impl Iterator<Item = Row> + use<> {
    split(prefix, blob).into_iter().map(move |(key, value)| Row { tree, key, value: Some(value) })
}

/// The rows that delete a blob of this length.
pub(crate) fn delete_rows(tree: Tree, prefix: &[u8], length: usize) -> impl Iterator<Item = Row> {
    (0..parts(length)).map(move |part| Row { tree, key: part_key(prefix, part), value: None })
}

/// Splits a blob into keys and values of rows. Each key is `prefix` and the number of the part.
pub(crate) fn split(prefix: &[u8], blob: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (first, mut rest) = blob.split_at(blob.len().min(CHUNK_BYTES - LENGTH_BYTES));
    let mut head = Vec::with_capacity(LENGTH_BYTES + first.len());
    // The size limit of a command keeps blobs far below 4 GiB.
    head.extend((blob.len() as u32).to_be_bytes());
    head.extend(first);
    let mut rows = vec![encode_row(part_key(prefix, 0), &head)];
    while !rest.is_empty() {
        let (chunk, after) = rest.split_at(rest.len().min(CHUNK_BYTES));
        rows.push(encode_row(part_key(prefix, rows.len() as u16), chunk));
        rest = after;
    }
    rows
}

/// The key of one part.
pub(crate) fn part_key(prefix: &[u8], part: u16) -> Vec<u8> {
    [prefix, &part.to_be_bytes()].concat()
}

/// The number of rows of a blob of this length.
fn parts(length: usize) -> u16 {
    1 + length.saturating_sub(CHUNK_BYTES - LENGTH_BYTES).div_ceil(CHUNK_BYTES) as u16
}

/// The key of the first row of a blob, and the blob. Most blobs have one row, and are not copied.
type Blob<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

/// Joins blobs from rows that arrive in key order.
#[derive(Default)]
pub(crate) struct BlobReader {
    incomplete: Option<IncompleteBlob>,
}

struct IncompleteBlob {
    first_key: Vec<u8>,
    /// The length of the complete blob.
    length: usize,
    bytes: Vec<u8>,
    parts: u16,
}

impl BlobReader {
    /// Adds the next row. Returns a blob if this row completes it.
    pub(crate) fn push<'a>(&mut self, key: &'a [u8], value: &'a [u8]) -> Result<Option<Blob<'a>>, String> {
        let chunk = decode_row(key, value)?;
        let blob = match self.incomplete.take() {
            None => {
                let Some((length, bytes)) = chunk.split_first_chunk::<LENGTH_BYTES>() else {
                    return Err(format!("row {} is too short", key.escape_ascii()));
                };
                let length = u32::from_be_bytes(*length) as usize;
                if bytes.len() == length {
                    return Ok(Some((Cow::Borrowed(key), Cow::Borrowed(bytes))));
                }
                IncompleteBlob { first_key: key.to_vec(), length, bytes: bytes.to_vec(), parts: 1 }
            }
            Some(mut blob) => {
                let expected = blob.next_key();
                if key != expected {
                    return Err(format!("row {} is missing", expected.escape_ascii()));
                }
                blob.bytes.extend(chunk);
                blob.parts += 1;
                blob
            }
        };

        if blob.bytes.len() > blob.length || blob.parts > parts(blob.length) {
            return Err(format!("row {} exceeds the length of its blob", key.escape_ascii()));
        }
        if blob.bytes.len() == blob.length {
            return Ok(Some((Cow::Owned(blob.first_key), Cow::Owned(blob.bytes))));
        }
        self.incomplete = Some(blob);
        Ok(None)
    }

    /// Checks that the last blob is complete.
    pub(crate) fn finish(self) -> Result<(), String> {
        match self.incomplete {
            None => Ok(()),
            Some(blob) => Err(format!("row {} is missing", blob.next_key().escape_ascii())),
        }
    }
}

impl IncompleteBlob {
    fn next_key(&self) -> Vec<u8> {
        part_key(&self.first_key[..self.first_key.len().saturating_sub(2)], self.parts)
    }
}

fn encode_row(key: Vec<u8>, chunk: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let mut value = Vec::with_capacity(HEADER_BYTES + chunk.len());
    value.push(FORMAT);
    value.extend(checksum(&key, chunk).to_be_bytes());
    value.extend(chunk);
    (key, value)
}

/// Checks the format and the checksum of a row.
pub(crate) fn check(key: &[u8], value: &[u8]) -> Result<(), String> {
    decode_row(key, value).map(|_| ())
}

fn decode_row<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], String> {
    let [format, sum @ ..] = value else { return Err(format!("row {} is empty", key.escape_ascii())) };
    let Some((sum, chunk)) = sum.split_first_chunk::<4>() else {
        return Err(format!("row {} is too short", key.escape_ascii()));
    };
    if *format != FORMAT {
        return Err(format!("row {} has format {format}", key.escape_ascii()));
    }
    if u32::from_be_bytes(*sum) != checksum(key, chunk) {
        return Err(format!("row {} fails its checksum", key.escape_ascii()));
    }
    Ok(chunk)
}

fn checksum(key: &[u8], chunk: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(chunk);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn join(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u8>, String> {
        let mut reader = BlobReader::default();
        for (key, value) in rows {
            if let Some((_, blob)) = reader.push(key, value)? {
                return Ok(blob.into_owned());
            }
        }
        reader.finish().map(|()| Vec::new())
    }

    #[test]
    fn rows_are_small_enough_for_sled_to_sync() {
        for length in [0, 1, CHUNK_BYTES - LENGTH_BYTES, CHUNK_BYTES, 2 * CHUNK_BYTES, 1_500_000] {
            let rows = split(&[7; 12], &vec![0xab; length]);
            assert_eq!(rows.len(), parts(length) as usize, "{length} bytes");
            assert!(rows.iter().all(|(key, value)| key.len() + value.len() <= 6 * 1024), "{length} bytes");
            assert_eq!(join(&rows).unwrap().len(), length);
        }
    }

    #[test]
    fn row_under_the_wrong_key_fails_its_checksum() {
        let a = split(b"a", b"same length");
        let b = split(b"b", b"same-length");
        assert!(join(&[(a[0].0.clone(), b[0].1.clone())]).unwrap_err().contains("checksum"));
    }

    proptest! {
        #[test]
        fn every_flipped_bit_is_detected(length in 0usize..15_000, at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut rows = split(b"key", &vec![0x5a; length]);
            let row = at.index(rows.len());
            let byte = at.index(rows[row].1.len());
            rows[row].1[byte] ^= 1 << bit;
            prop_assert!(join(&rows).is_err());
        }
    }
}
