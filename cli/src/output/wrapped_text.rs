//! Messages of `ctl endpoint`: wrapped at 80 columns and followed by an empty line, as in the Python calicoctl.

use crate::facts::wrapping::wrap;

/// Maximum width of a line.
const COLUMNS: usize = 80;

/// Wraps `text` at 80 columns and adds the empty line.
pub(crate) fn render(text: &str) -> String {
    wrap(text, COLUMNS).join("\n") + "\n\n"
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
