//! Reads the addresses of a list from a file: plain text, CSV, JSON or the output of `ipset save`, also with gzip. `ctl` uses it for `-f`,
//! and the node for downloads. A file whose meaning is not clear is refused, because a wrong guess could block or admit the wrong networks.
//!
//! An *entry* is an address, a network or a range. A *record* is the values that describe one entry, such as the cells of a row. `table`,
//! `json` and `ipset` divide a file into records, and `rows` finds the ends of a table's rows. `role` says what the name of a column or
//! field means, and `record` turns the values of one record into networks.

mod ipset;
mod json;
mod record;
mod role;
mod rows;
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

/// A JSON document may have one value for each this many bytes of the size limit, because a decoded value needs much more memory than its
/// text.
const BYTES_PER_JSON_VALUE: usize = 16;

/// Upper limit for the skipped lines of a file. The file is read again after each.
const SKIPPED_LINES_MAX: usize = 10;

/// The number of valid networks that a file needs for each skipped line after the first.
const NETS_PER_SKIPPED_LINE: usize = 10;

/// The content of a file.
#[derive(Debug)]
pub struct ListFile {
    /// Sorted, without repetitions, and not empty.
    pub nets: Vec<IpNet>,
    /// What may be a mistake. The text follows the name of the file.
    pub warning: Option<String>,
    /// Which lines were skipped. The text follows the name of the file.
    pub skipped: Option<String>,
}

/// What happens to a line that is no entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BadLines {
    /// The file is refused.
    Refuse,
    /// A few are left out. With many, the file is probably damaged or has another format, so it is refused.
    Skip,
}

impl BadLines {
    /// The meaning of `--skip-bad-lines`.
    pub fn skipped_if(flag: bool) -> BadLines {
        if flag { BadLines::Skip } else { BadLines::Refuse }
    }
}

/// Reads a file that has at most `bytes_max` bytes, also when it is unpacked.
pub fn parse(bytes: &[u8], bytes_max: usize, bad_lines: BadLines) -> Result<ListFile, FileError> {
    if bytes.len() > bytes_max {
        return Err(FileError::of_file(format!("has more than {bytes_max} bytes")));
    }
    let text = if bytes.starts_with(GZIP) { decode(&unpack(bytes, bytes_max)?)? } else { decode(bytes)? };

    match read(&text, bytes_max) {
        // The errors of a saved set are about its meaning, such as an exception that the list would lose.
        Err(first) if bad_lines == BadLines::Skip && !ipset::is_saved_set(&text) => {
            read_without_bad_lines(text, bytes_max, first)
        }
        result => result,
    }
}

fn read(text: &str, bytes_max: usize) -> Result<ListFile, FileError> {
    let mut collector = Collector::default();
    if text.trim_start().starts_with(['{', '[']) {
        json::read(text, bytes_max / BYTES_PER_JSON_VALUE, &mut collector)?;
    } else if ipset::is_saved_set(text) {
        ipset::read(text, &mut collector)?;
    } else {
        table::read(text, &mut collector)?;
    }
    let warning = collector.warning();
    Ok(ListFile { nets: collector.finish()?, warning, skipped: None })
}

/// Empties each line that has an error, until the rest is a list. `first` is the error of the whole text.
fn read_without_bad_lines(
    mut text: String,
    bytes_max: usize,
    first: FileError,
) -> Result<ListFile, FileError> {
    let Some(first_line) = first.line else { return Err(first) };
    let mut bad_line = first_line;
    let mut skipped = Vec::new();

    for count in 1..=SKIPPED_LINES_MAX {
        skipped.push(bad_line.to_string());
        text = without_row(&text, bad_line);

        match read(&text, bytes_max) {
            Ok(file) if file.nets.len() >= (count - 1) * NETS_PER_SKIPPED_LINE => {
                let note = match count {
                    1 => {
                        format!("has a bad line, which the list leaves out; line {first_line}: {}", first.why)
                    }
                    _ => format!(
                        "has bad lines, which the list leaves out: {}; line {first_line}: {}",
                        skipped.join(", "),
                        first.why
                    ),
                };
                return Ok(ListFile { skipped: Some(note), ..file });
            }
            Err(FileError { line: Some(line), .. }) => bad_line = line,
            Ok(_) | Err(_) => break,
        }
    }

    let limit = format!("at most {SKIPPED_LINES_MAX} lines, and at most a tenth of the lines");
    Err(FileError::at(
        first_line,
        format!("{}; too much of the file is bad, because --skip-bad-lines skips {limit}", first.why),
    ))
}

/// Empties all lines of the row that begins in line `first`, because the rest of a quoted cell could pass as entries.
fn without_row(text: &str, first: usize) -> String {
    let last = rows::rows(text).find(|row| row.line == first).map_or(first, |row| row.last_line);

    let lines = (1..).zip(text.split_inclusive('\n'));
    lines.map(|(number, line)| if (first..=last).contains(&number) { "\n" } else { line }).collect()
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
    text::decode_foreign(bytes).map_err(|error| FileError::at(error.line, error.to_string()))
}
