//! Protects raft-engine from two fields of a log file that have no checksum: the alignment of the file, and the compression of a record.
//! They are checked here before raft-engine reads the file.
//!
//! Both are 0 in our logs. With another value, raft-engine calculates the size of a buffer from damaged data. If this
//! allocation fails, the process aborts at every start, and the member cannot fetch a new copy.
//!
//! A file of raft-engine 0.4 begins with a fixed text and 8 bytes with the version. In version 2, 8 bytes with the alignment
//! follow, and then the records. raft-engine uses version 1 for a file whose header was lost in a power failure.

use std::io::{self, BufReader, ErrorKind, Read, Seek};

/// Bytes of the fixed text and the version.
const FILE_START_BYTES: usize = 61;

/// Bytes of the alignment.
const ALIGNMENT_BYTES: usize = 8;

/// The offset of the compression in a record.
const COMPRESSION_OFFSET: usize = 7;

/// The first bytes of a record: 7 with the length, 1 with the compression, and 8 with the offset of the footer.
pub(super) struct RecordHeader {
    /// Bytes of the whole record.
    length: usize,
    is_compressed: bool,
    /// The offset of the footer, which follows the entries.
    pub(super) footer: usize,
}

impl RecordHeader {
    pub(super) const BYTES: usize = 16;

    /// Returns `None` if raft-engine does not accept the header. `available` is the size of the file from the header on.
    pub(super) fn parse(bytes: &[u8], available: usize) -> Option<RecordHeader> {
        let word = |at: usize| Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let length = usize::try_from(word(0)? >> 8).ok()?;
        let footer = usize::try_from(word(8)?).ok()?;
        let compression = bytes[COMPRESSION_OFFSET];

        let is_valid = compression <= 1 && length <= available && (Self::BYTES..=length).contains(&footer);
        is_valid.then_some(RecordHeader { length, is_compressed: compression == 1, footer })
    }
}

/// Returns the offset of the first alignment or compression field that is not 0. raft-engine finds all other damage itself.
pub(super) fn damaged_field(file: impl Read + Seek, size: usize) -> io::Result<Option<usize>> {
    let mut file = BufReader::new(file);
    let mut at = FILE_START_BYTES;
    match read::<FILE_START_BYTES>(&mut file)? {
        // The last byte is the version.
        Some([.., 1]) => {}
        Some([.., 2]) => {
            if read::<ALIGNMENT_BYTES>(&mut file)?.is_some_and(|alignment| alignment != [0; ALIGNMENT_BYTES])
            {
                return Ok(Some(at));
            }
            at += ALIGNMENT_BYTES;
        }
        _ => return Ok(None),
    }

    while let Some(bytes) = read::<{ RecordHeader::BYTES }>(&mut file)?
        && let Some(record) = RecordHeader::parse(&bytes, size.saturating_sub(at))
    {
        if record.is_compressed {
            return Ok(Some(at + COMPRESSION_OFFSET));
        }
        file.seek_relative((record.length - RecordHeader::BYTES) as i64)?;
        at += record.length;
    }
    Ok(None)
}

/// Returns `None` at the end of the file.
fn read<const BYTES: usize>(file: &mut impl Read) -> io::Result<Option<[u8; BYTES]>> {
    let mut bytes = [0; BYTES];
    match file.read_exact(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        result => result.map(|()| Some(bytes)),
    }
}
