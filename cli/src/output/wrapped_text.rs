//! Messages of `ctl endpoint`: wrapped at 80 columns and followed by an empty line, as in the Python calicoctl.

use unicode_width::UnicodeWidthStr;

/// Maximum width of a line.
const COLUMNS: usize = 80;

/// Wraps `text` at 80 columns and adds the empty line.
pub(crate) fn render(text: &str) -> String {
    wrap(text, COLUMNS) + "\n\n"
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_wraps_at_eighty_columns_and_keeps_double_blanks() {
        let text = "More than 1 endpoint matches the provided criteria.  Please provide additional parameters to refine the search.";
        let expected = "More than 1 endpoint matches the provided criteria.  Please provide additional\n\
                        parameters to refine the search.\n\n";
        assert_eq!(render(text), expected);
        assert_eq!(render("Profile(s) PROF set."), "Profile(s) PROF set.\n\n");
    }
}
