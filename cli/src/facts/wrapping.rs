//! Breaks a text into lines, for the cells of a plan and for the formats of calicoctl.

use unicode_width::UnicodeWidthStr;

/// Wraps `text` between words. Double blanks inside a line are kept.
pub(crate) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_inclusive(' ') {
        match lines.last_mut() {
            Some(line) if word == " " || line.width() + word.trim_end().width() <= columns => *line += word,
            _ => lines.push(word.to_owned()),
        }
    }
    lines.iter().map(|line| line.trim_end().to_owned()).collect()
}
