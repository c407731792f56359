//! Handles text that people have written: decodes files in the encodings and line ends of common editors, finds characters that only look
//! like ASCII, and makes a text safe to print on a terminal.

/// The bytes of a file are not text in an encoding that we read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is neither valid UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8")]
pub struct EncodingError {
    /// The line of the first invalid byte, from 1.
    pub line: usize,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has `\n` as line end, and no byte order marks.
///
/// Invalid bytes in a `#` comment are accepted, because an editor with a Windows code page writes one for each accent.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    decode_with(bytes, ends_in_comment)
}

/// Like [`decode`], for the files of other programs. Their free text can have any encoding, and an invalid byte there becomes U+FFFD.
pub fn decode_foreign(bytes: &[u8]) -> Result<String, EncodingError> {
    decode_with(bytes, |_| true)
}

/// `accepts` gets the beginning of a line, and decides whether an invalid byte may follow it.
fn decode_with(bytes: &[u8], accepts: fn(&str) -> bool) -> Result<String, EncodingError> {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    // Concatenated files have a byte order mark at the start of each part.
    let text = match text.contains(['\r', '\u{feff}']) {
        true => text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"),
        false => text.into_owned(),
    };

    // No text has a zero, but UTF-32 and UTF-16 without a mark seem to have many.
    let is_invalid = |line: &str| {
        line.contains('\0')
            || (is_damaged && line.split_once('\u{fffd}').is_some_and(|(start, _)| !accepts(start)))
    };
    match text.lines().position(is_invalid) {
        Some(index) => Err(EncodingError { line: index + 1 }),
        None => Ok(text),
    }
}

/// Whether a `#` comment begins in this part of a line. A `#` after a quote may be inside a string.
fn ends_in_comment(start: &str) -> bool {
    let before = start.split_once('#').map(|(before, _)| before);
    before.is_some_and(|before| {
        before.is_empty() || (before.ends_with([' ', '\t']) && !before.contains(['"', '\'']))
    })
}

/// Names the first character that a word processor or a web page has put in the place of an ASCII character, with the remedy.
pub fn lookalike(text: &str) -> Option<String> {
    text.chars().find_map(|character| {
        let (what, remedy) = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "replace it by a normal space"),
            '\u{2000}'..='\u{200a}' | '\u{3000}' => ("a typographic space", "replace it by a normal space"),
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
                ("an invisible character", "remove it")
            }
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "replace it by ' or \""),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "replace it by -"),
            _ => return None,
        };
        Some(format!("the text has {what} (U+{:04X}): {remedy}", u32::from(character)))
    })
}

/// Replaces control characters by blanks, so that a user's text cannot send escape sequences to the terminal, or reverse
/// the rest of its line.
pub fn printable(text: &str) -> String {
    let changes_direction =
        |letter: char| matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|letter: char| letter.is_control() || changes_direction(letter), " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_encodings_and_line_ends_give_the_same_text() {
        let text = "a: é\nb: 😀\n";
        for end in ["\n", "\r\n", "\r"] {
            let plain = text.replace('\n', end);
            let marked = format!("\u{feff}{plain}");
            let encodings: [Vec<u8>; 4] = [
                plain.bytes().collect(),
                marked.bytes().collect(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ];
            for bytes in encodings {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
            }
        }
        assert_eq!(decode("\u{feff}a\r\n\u{feff}---\r\n".as_bytes()).as_deref(), Ok("a\n---\n"));
    }

    #[test]
    fn other_encodings_are_refused_and_never_misread() {
        for text in ["# list\n10.0.0.1\n", "\u{feff}# list\n10.0.0.1\n"] {
            let unmarked = text.trim_start_matches('\u{feff}');
            let encodings: [Vec<u8>; 4] = [
                unmarked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                unmarked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ];
            for bytes in encodings {
                assert_eq!(decode(&bytes), Err(EncodingError { line: 1 }), "{bytes:?}");
                assert_eq!(decode_foreign(&bytes), Err(EncodingError { line: 1 }), "{bytes:?}");
            }
        }
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line_except_in_comments() {
        assert_eq!(decode(b"a: 1\nb: B\xfcro\n"), Err(EncodingError { line: 2 }));
        assert_eq!(decode(b"a: 'x #\xfc'\n"), Err(EncodingError { line: 1 }));
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(EncodingError { line: 2 }));
        assert_eq!(decode(b"# B\xfcro\na: 1 # \xe9\n").as_deref(), Ok("# B\u{fffd}ro\na: 1 # \u{fffd}\n"));
        assert_eq!(decode_foreign(b"title=B\xfcro\r\n").as_deref(), Ok("title=B\u{fffd}ro\n"));
    }
}
