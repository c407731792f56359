//! Reads a file with addresses exactly, or not at all. `ctl` uses it for `-f`, and the node for downloads.
//!
//! `table`, `json` and `ipset` divide a file into records. `role` says what the name of a column or field means, and `record` turns
//! the values of one record into networks.

mod ipset;
mod json;
mod record;
mod role;
mod table;
#[cfg(test)]
mod tests;

use std::io::Read;

use appliance_resources::text;
use flate2::read::MultiGzDecoder;
use ipnet::IpNet;

use self::record::Collector;
pub use self::record::FileError;

/// The first bytes of gzip.
pub const GZIP: &[u8] = b"\x1f\x8b";

/// The first bytes of zip, xz, zstd and bzip2.
const OTHER_ARCHIVES: [&[u8]; 4] = [b"PK\x03\x04", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd", b"BZh9"];

/// A decoded JSON value needs much more memory than its text, so a document can have one for so many bytes of the limit.
const BYTES_PER_JSON_VALUE: usize = 16;

/// The content of a file.
#[derive(Debug)]
pub struct ListFile {
    /// Sorted, without repetitions, and not empty.
    pub nets: Vec<IpNet>,
    /// What may be a mistake. The text follows the name of the file.
    pub warning: Option<String>,
}

/// Reads a file that has at most `bytes_max` bytes, also when it is unpacked.
pub fn parse(bytes: &[u8], bytes_max: usize) -> Result<ListFile, FileError> {
    if bytes.len() > bytes_max {
        return Err(FileError::of_file(format!("has more than {bytes_max} bytes")));
    }
    let text = if bytes.starts_with(GZIP) { decode(&unpack(bytes, bytes_max)?)? } else { decode(bytes)? };
    let mut collector = Collector::default();
    if text.trim_start().starts_with(['{', '[']) {
        json::read(&text, bytes_max / BYTES_PER_JSON_VALUE, &mut collector)?;
    } else if ipset::is_saved_set(&text) {
        ipset::read(&text, &mut collector)?;
    } else {
        table::read(&text, &mut collector)?;
    }
    let warning = collector.warning();
    Ok(ListFile { nets: collector.finish()?, warning })
}

fn unpack(bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, FileError> {
    let mut unpacked = Vec::new();
    let result = MultiGzDecoder::new(bytes).take(bytes_max as u64 + 1).read_to_end(&mut unpacked);
    result.map_err(|error| FileError::of_file(format!("is no complete gzip file: {error}")))?;
    if unpacked.len() > bytes_max {
        return Err(FileError::of_file(format!("has more than {bytes_max} bytes when it is unpacked")));
    }
    Ok(unpacked)
}

fn decode(bytes: &[u8]) -> Result<String, FileError> {
    if OTHER_ARCHIVES.iter().any(|start| bytes.starts_with(start)) {
        return Err(FileError::of_file("is compressed, but not with gzip; unpack it first".to_owned()));
    }
    // Comments and ignored columns can have any encoding.
    let text = text::decode(bytes).or_else(|_| text::decode(String::from_utf8_lossy(bytes).as_bytes()));
    text.map_err(|error| FileError::at(error.line, error.to_string()))
}
