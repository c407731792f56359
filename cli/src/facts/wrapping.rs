//! Breaks a text into lines, for the cells of a plan and for the formats of calicoctl.

use unicode_width::UnicodeWidthStr;

/// Wraps `text` between words. Double blanks inside a line are kept.
pub(crate) fn wrap(text: &str, columns: usize) -> String {
    let mut wrapped = String::new();
    let mut column = 0;
    let mut rest = text;
    while !rest.is_empty() {
        let blanks = rest.len() - rest.trim_start_matches(' ').len();
        let word_end = rest[blanks..].find(' ').map_or(rest.len(), |end| blanks + end);
        let word = &rest[blanks..word_end];
        let width = word.width();
        if column > 0 && column + blanks + width > columns {
            wrapped.push('\n');
            column = 0;
        } else {
            wrapped.extend(std::iter::repeat_n(' ', blanks));
            column += blanks;
        }
        wrapped.push_str(word);
        column += width;
        rest = &rest[word_end..];
    }
    wrapped
}
