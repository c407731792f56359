//! Divides a table into rows. A row is one line, unless a quoted cell contains a line break.
//!
//! A stray quote must not hide the entries in the following lines. So lines are joined only if the quotes are at both ends of a cell.

pub(super) const SEPARATORS: [char; 4] = ['\t', ',', ';', '|'];

/// One row of a table.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    /// The number of its first line, from 1.
    pub(super) line: usize,
    pub(super) last_line: usize,
    pub(super) text: &'a str,
}

/// Where a character is in its row.
#[derive(Clone, Copy)]
enum Place {
    StartOfCell,
    InPlainCell,
    InQuotedCell,
    /// The quote has ended the cell, unless a second one follows.
    AfterQuote,
    InComment,
}

/// The rows of a text whose line ends are `\n`.
pub(super) fn rows(text: &str) -> impl Iterator<Item = Row<'_>> {
    let mut start = 0;
    let mut last_line = 0;
    // The lines up to a misplaced quote are not searched again, because that would take quadratic time.
    let mut searched_until = 0;

    std::iter::from_fn(move || {
        let rest = text.get(start..)?;
        let mut row = rest.lines().next()?;
        if start + row.len() >= searched_until && row.contains('"') {
            match end_of_row(rest) {
                Ok(end) => row = &rest[..end],
                Err(offset) => searched_until = start + offset,
            }
        }

        let line = last_line + 1;
        last_line = line + row.matches('\n').count();
        start += row.len() + 1;
        Some(Row { line, last_line, text: row })
    })
}

/// Finds the end of the first row. Returns its length, or as the error the offset at which its quotes turn out to be wrong.
fn end_of_row(text: &str) -> Result<usize, usize> {
    let mut place = Place::StartOfCell;
    let mut previous = '\n';
    let mut is_first_cell = true;

    for (offset, letter) in text.char_indices() {
        // A spreadsheet does not quote a cell such as `ticket #5`, and a quoted cell can follow it.
        let may_be_comment = is_first_cell || previous == '\t' || matches!(place, Place::AfterQuote);

        place = match (place, letter) {
            (Place::InQuotedCell, '"') => Place::AfterQuote,
            (Place::InQuotedCell, _) => Place::InQuotedCell,
            (_, '\n') => return Ok(offset),
            (Place::InComment, _) => Place::InComment,
            (_, '#') if may_be_comment => Place::InComment,
            (Place::StartOfCell | Place::AfterQuote, '"') => Place::InQuotedCell,
            // A semicolon begins a comment after a blank, and at the start of a line if a blank follows.
            (_, ';') if may_be_comment && (previous == ' ' || text.starts_with("; ")) => Place::InComment,
            _ if SEPARATORS.contains(&letter) => {
                is_first_cell = false;
                Place::StartOfCell
            }
            (_, ' ') if previous != ';' => place,
            (Place::AfterQuote, _) => return Err(offset),
            _ => Place::InPlainCell,
        };
        previous = letter;
    }

    match place {
        Place::InQuotedCell => Err(text.len()),
        _ => Ok(text.len()),
    }
}
