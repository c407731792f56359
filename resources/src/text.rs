//! Handles text that people have written: decodes files in the encodings and line ends of common editors, finds characters that only look
//! like ASCII, and makes a text safe to print on a terminal.

/// Why the bytes of a file are not text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is not valid {encoding}; save the file as UTF-8")]
pub struct EncodingError {
    /// The line of the first invalid byte, from 1.
    pub line: usize,
    /// The encoding that the first bytes indicate.
    pub encoding: &'static str,
}

/// Decodes UTF-8, UTF-16 or UTF-32. The result has `\n` as line end, and no byte order marks.
///
/// As in YAML, the first bytes show the encoding: a byte order mark, or the zero bytes of an ASCII character.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let text = match bytes {
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, _, ..] => utf32(bytes, u32::from_be_bytes),
        [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0xfe, 0xff, ..] | [0, _, ..] => utf16(bytes, u16::from_be_bytes),
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(bytes, u16::from_le_bytes),
        _ => utf8(bytes),
    }?;
    if !text.contains(['\r', '\u{feff}']) {
        return Ok(text);
    }
    // Concatenated files have a byte order mark at the start of each part.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.replace("\n\u{feff}", "\n"))
}

/// Decodes UTF-8. Invalid bytes in a `#` comment are accepted, because an editor with a Windows code page writes one for each accent.
fn utf8(bytes: &[u8]) -> Result<String, EncodingError> {
    if let Ok(text) = str::from_utf8(bytes) {
        return Ok(text.to_owned());
    }

    for (index, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
        // The first chunk has the text before the first invalid byte. A `#` after a quote may be inside a string.
        let Some(start) = line.utf8_chunks().next().filter(|start| !start.invalid().is_empty()) else {
            continue;
        };
        let is_comment = start.valid().split_once('#').is_some_and(|(before, _)| {
            before.is_empty() || (before.ends_with([' ', '\t']) && !before.contains(['"', '\'']))
        });
        if !is_comment {
            return Err(EncodingError { line: index + 1, encoding: "UTF-8" });
        }
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (units, rest) = bytes.as_chunks();
    collect(char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok), rest, "UTF-16")
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<String, EncodingError> {
    let (units, rest) = bytes.as_chunks();
    collect(units.iter().copied().map(unit).map(char::from_u32), rest, "UTF-32")
}

/// Joins decoded characters, among which `None` is an invalid one. `rest` has the bytes of an incomplete character at the end.
fn collect(
    characters: impl Iterator<Item = Option<char>>,
    rest: &[u8],
    encoding: &'static str,
) -> Result<String, EncodingError> {
    let mut text = String::new();
    // An incomplete character at the end counts as one invalid character.
    for character in characters.chain(rest.first().map(|_| None)) {
        match character {
            Some(character) => text.push(character),
            None => return Err(EncodingError { line: text.matches('\n').count() + 1, encoding }),
        }
    }
    Ok(text)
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
        for (mark, end) in
            ["", "\u{feff}"].into_iter().flat_map(|mark| ["\n", "\r\n", "\r"].map(|end| (mark, end)))
        {
            let saved = format!("{mark}{}", text.replace('\n', end));
            let encodings: [Vec<u8>; 5] = [
                saved.bytes().collect(),
                saved.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                saved.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                saved.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                saved.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ];
            for bytes in encodings {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
            }
        }
        assert_eq!(decode("\u{feff}a\r\n\u{feff}---\r\n".as_bytes()).as_deref(), Ok("a\n---\n"));
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line_except_in_comments() {
        assert_eq!(decode(b"a: 1\nb: B\xfcro\n"), Err(EncodingError { line: 2, encoding: "UTF-8" }));
        assert_eq!(decode(b"a: 'x #\xfc'\n"), Err(EncodingError { line: 1, encoding: "UTF-8" }));
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(EncodingError { line: 2, encoding: "UTF-16" }));
        assert_eq!(decode(b"# B\xfcro\na: 1 # \xe9\n").as_deref(), Ok("# B\u{fffd}ro\na: 1 # \u{fffd}\n"));
    }
}
