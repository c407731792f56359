//! Distinguishes an incomplete last write from other damage.
//!
//! Each record is durable before the next one is written. So a power failure can only damage the last record of the
//! last file. If a valid record follows a damaged one, the log has lost acknowledged writes, and the member must not
//! start.
//!
//! The entries of a record follow its header, and end with a CRC-32 before the footer.

use super::headers::RecordHeader;

/// Bytes before the entries of a record.
const HEADER: usize = RecordHeader::BYTES;

/// Bytes of the checksum after the entries.
const CHECKSUM: usize = 4;

/// Returns the offset of the first valid record after `from`. `files` calls this before it lets raft-engine truncate a file at `from`.
pub(super) fn valid_record_after(file: &[u8], from: usize) -> Option<usize> {
    // The unused end of a file consists of zeros.
    let end = file.iter().rposition(|byte| *byte != 0)? + 1;
    (from + 1..end.saturating_sub(HEADER)).find(|at| is_valid_record(&file[*at..]))
}

fn is_valid_record(bytes: &[u8]) -> bool {
    let Some(RecordHeader { footer, .. }) = RecordHeader::parse(bytes, bytes.len()) else { return false };
    // A record without entries has no checksum here, and no acknowledged write either.
    if footer <= HEADER + CHECKSUM {
        return false;
    }
    let (entries, checksum) = bytes[HEADER..footer].split_at(footer - HEADER - CHECKSUM);
    crc32fast::hash(entries).to_le_bytes() == checksum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(entries: &[u8]) -> Vec<u8> {
        let footer = HEADER + entries.len() + CHECKSUM;
        let mut bytes = (((footer + 3) as u64) << 8).to_be_bytes().to_vec();
        bytes.extend((footer as u64).to_be_bytes());
        bytes.extend(entries);
        bytes.extend(crc32fast::hash(entries).to_le_bytes());
        bytes.extend([1, 2, 3]);
        bytes
    }

    #[test]
    fn zeros_and_half_a_record_are_an_incomplete_write() {
        assert_eq!(valid_record_after(&[0; 4_096], 0), None);

        let mut torn = record(&[7; 500]);
        torn.truncate(300);
        torn.resize(4_096, 0);
        assert_eq!(valid_record_after(&torn, 0), None);
    }

    #[test]
    fn valid_record_after_a_damaged_one_is_found() {
        let mut file = record(&[7; 500]);
        file[20] ^= 1;
        let second = file.len();
        file.extend(record(&[9; 100]));
        file.resize(4_096, 0);

        assert_eq!(valid_record_after(&file, 0), Some(second));
    }

    #[test]
    fn missing_sector_in_the_last_record_is_an_incomplete_write() {
        let mut torn = record(&[7; 1_500]);
        torn[..512].fill(0);
        torn.resize(4_096, 0);

        assert_eq!(valid_record_after(&torn, 0), None);
    }
}
