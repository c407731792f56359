//! Checksums of files and lines, to recognize damaged ones.
//!
//! The last line of a file is a comment with the checksum of all lines before it. nft accepts such a file, and the
//! boot unit (`images/appliance-firewall.service`) checks it with `sha256sum`. A file to which changes were
//! appended has such a line after each change. A file with a single line has a shorter checksum at the end of that line.

use std::io::{self, Read};

use sha2::{Digest, Sha256};

/// The beginning of the last line.
const MARK: &str = "# sha256 ";

/// Digits of a line's checksum, enough to find damage by the disk.
const LINE_SUM_DIGITS: usize = 16;

/// The content of a checked file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checked {
    /// The text without the checksum.
    pub(crate) text: String,
    /// Whether there is a checksum and it is correct.
    pub(crate) valid: bool,
}

/// The checksum of a file that grows.
#[derive(Default)]
pub(super) struct RunningChecksum(Sha256);

impl RunningChecksum {
    /// Returns the line that the file must have after `text`. Both count for the next checksum.
    pub(super) fn line_after(&mut self, text: &str) -> String {
        self.0.update(text);
        let line = self.line();
        self.0.update(&line);
        line
    }

    /// Whether the file has exactly the texts and lines so far.
    pub(super) fn is_of(&self, file: &mut impl Read) -> io::Result<bool> {
        let mut found = Sha256::new();
        io::copy(file, &mut found)?;
        Ok(found.finalize() == self.0.clone().finalize())
    }

    fn line(&self) -> String {
        format!("{MARK}{:x}\n", self.0.clone().finalize())
    }
}

/// The text before the last correct checksum. After a crash, an incomplete change can follow that.
pub(super) fn valid_beginning(text: &str) -> Option<&str> {
    let (mut checksum, mut position, mut valid) = (RunningChecksum::default(), 0, None);
    for line in text.split_inclusive('\n') {
        if line.starts_with(MARK) && line == checksum.line() {
            valid = Some(&text[..position]);
        }
        checksum.0.update(line);
        position += line.len();
    }
    valid
}

/// The number of lines with a checksum, correct or not.
pub(super) fn count(text: &str) -> usize {
    text.lines().filter(|line| line.starts_with(MARK)).count()
}

/// Appends the checksum to `text`, which must end with a newline.
pub(crate) fn append(text: &str) -> String {
    format!("{text}{MARK}{}\n", checksum(text))
}

/// Checks the content of a file. Without a valid checksum, the text is returned as it is.
pub(crate) fn verify(bytes: &[u8]) -> Checked {
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        // It is damaged, but the rest may be usable.
        Err(_) => return invalid(&String::from_utf8_lossy(bytes)),
    };
    let end = text.strip_suffix('\n').and_then(|text| text.rfind('\n')).map_or(0, |last| last + 1);
    let (before, last) = text.split_at(end);
    match last.strip_prefix(MARK).and_then(|sum| sum.strip_suffix('\n')) {
        Some(found) if found == checksum(before) => Checked { text: before.to_owned(), valid: true },
        _ => invalid(text),
    }
}

fn invalid(text: &str) -> Checked {
    Checked { text: text.to_owned(), valid: false }
}

/// Appends a checksum and a newline to `words`.
pub(crate) fn append_to_line(words: &str) -> String {
    format!("{words} {}\n", &checksum(words)[..LINE_SUM_DIGITS])
}

/// Removes the checksum of a line; `None` if it is wrong.
pub(crate) fn verify_line(line: &str) -> Option<&str> {
    let (words, found) = line.strip_suffix('\n')?.rsplit_once(' ')?;
    (checksum(words)[..LINE_SUM_DIGITS] == *found).then_some(words)
}

fn checksum(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_files_are_recognized() {
        let text = append("table inet t {\n}\n");
        assert!(text.starts_with("table inet t {\n}\n# sha256 ") && text.ends_with('\n'), "{text}");
        let checked = verify(text.as_bytes());
        assert_eq!(checked, Checked { text: "table inet t {\n}\n".to_owned(), valid: true });
        for bit in 0..text.len() * 8 {
            let mut damaged = text.clone().into_bytes();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(!verify(&damaged).valid, "bit {bit}");
        }
        for length in 0..text.len() {
            assert!(!verify(&text.as_bytes()[..length]).valid, "cut to {length}");
        }
        assert_eq!(verify(b"as before\n"), invalid("as before\n"));
    }

    #[test]
    fn damaged_lines_are_recognized() {
        let text = append_to_line("57 saved");
        assert_eq!(verify_line(&text), Some("57 saved"));
        for bit in 0..text.len() * 8 {
            let mut damaged = text.clone().into_bytes();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(std::str::from_utf8(&damaged).ok().and_then(verify_line), None, "bit {bit}");
        }
        assert!((0..text.len()).all(|length| verify_line(&text[..length]).is_none()));
    }
}
