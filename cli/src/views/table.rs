//! Adds tables to a `Page`, with columns that fit the screen. Nothing is cut off: a cell that is too wide for its column moves the rest of
//! its row to the next line.

use unicode_width::UnicodeWidthStr;

use super::page::{INDENT, Page, SHALLOW, Span};
use super::screen::Tone;

/// Blanks between two columns.
const GAP: usize = 2;

/// The narrowest column in which a sentence is wrapped. The other columns are narrowed until the last one has this width.
const TEXT_WIDTH_MIN: usize = 20;

/// The content of one cell.
pub(crate) type Cell = Vec<Span>;

impl Page {
    /// Adds a table. If all headings are empty, it has no line for them.
    pub(crate) fn table(&mut self, headings: &[&str], rows: &[Vec<Cell>]) {
        let starts = column_starts(headings, rows, self.screen().width);

        if headings.iter().any(|heading| !heading.is_empty()) {
            let cells: Vec<Cell> =
                headings.iter().map(|heading| vec![Span::new(heading, Tone::Faint)]).collect();
            self.row(&cells, &starts);
        }
        for row in rows {
            self.row(row, &starts);
        }
    }

    /// Adds values with their titles in one column. An empty value has no line.
    pub(crate) fn fields(&mut self, fields: &[(&str, String)]) {
        let given = fields.iter().filter(|(_, value)| !value.is_empty());
        let rows = given.map(|(title, value)| vec![cell(format!("{title}:"), Tone::Faint), plain(value)]);

        self.table(&["", ""], &Vec::from_iter(rows));
    }

    fn row(&mut self, cells: &[Cell], starts: &[usize]) {
        for (cell, start) in cells.iter().zip(starts).filter(|(cell, _)| width(cell) > 0) {
            let room = self.room_after(*start);
            let indent = if room >= TEXT_WIDTH_MIN { *start } else { SHALLOW };

            self.advance_to(if width(cell) <= room { *start } else { indent });
            self.write(cell, indent);
        }
        self.end_line();
    }
}

/// The position at which each column begins. The widest columns are narrowed until the last one has room, and further while that lets more
/// rows fit on one line.
fn column_starts(headings: &[&str], rows: &[Vec<Cell>], screen_width: usize) -> Vec<usize> {
    let cell_widths =
        |column: usize| rows.iter().filter_map(move |row| row.get(column)).map(|cell| width(cell));
    let widest_below = |column: usize, limit: usize| {
        let widest = cell_widths(column).filter(|width| *width < limit).max().unwrap_or_default();
        widest.max(headings[column].width())
    };

    // `widths` has all columns but the last, which takes the remaining room and needs at least `last_width_min`.
    let mut widths: Vec<usize> = (0..headings.len()).map(|column| widest_below(column, usize::MAX)).collect();
    let last_width_min = widths.pop().unwrap_or_default().min(TEXT_WIDTH_MIN);

    // Each round narrows the widest column that can shrink to the width of its next narrower cell.
    loop {
        let can_shrink = |column: &usize| widest_below(*column, widths[*column]) < widths[*column];
        let Some(column) = (0..widths.len()).filter(can_shrink).max_by_key(|column| widths[*column]) else {
            break;
        };

        // A column of short cells stays as it is, because narrowing it would cost its rows a further line.
        if widths[column] < TEXT_WIDTH_MIN {
            break;
        }

        let mut narrower = widths.clone();
        narrower[column] = widest_below(column, widths[column]);
        let is_better =
            fitting_rows(rows, &narrower, screen_width) > fitting_rows(rows, &widths, screen_width);
        let last_has_room = last_width(&widths, screen_width) >= last_width_min;
        if last_has_room && !is_better {
            break;
        }
        widths = narrower;
    }

    let mut starts = vec![INDENT];
    for width in widths {
        starts.push(starts[starts.len() - 1] + width + GAP);
    }
    starts
}

/// The room for the last column, if the others have these widths.
fn last_width(widths: &[usize], screen_width: usize) -> usize {
    screen_width.saturating_sub(INDENT + widths.iter().map(|width| width + GAP).sum::<usize>())
}

/// The number of rows whose cells all fit their columns.
fn fitting_rows(rows: &[Vec<Cell>], widths: &[usize], screen_width: usize) -> usize {
    let rooms = [widths, &[last_width(widths, screen_width)]].concat();

    rows.iter().filter(|row| row.iter().zip(&rooms).all(|(cell, room)| width(cell) <= *room)).count()
}

fn width(cell: &[Span]) -> usize {
    cell.iter().map(Span::width).sum()
}

/// A cell with one text.
pub(crate) fn cell(text: impl AsRef<str>, tone: Tone) -> Cell {
    vec![Span::new(text, tone)]
}

/// A cell without a tone, or a dash if there is no text.
pub(crate) fn plain(text: impl AsRef<str>) -> Cell {
    if text.as_ref().is_empty() { cell("-", Tone::Faint) } else { cell(text, Tone::Plain) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::screen::Screen;

    fn table(width: usize) -> String {
        let row = |client: &str, rule: &str| vec![plain("443/tcp"), plain(client), cell(rule, Tone::Command)];
        let rows = [
            row("anyone", "allow 443/tcp"),
            row("2001:db8:1111:2222:3333:4444::/96", "allow 443/tcp --from office --to web1"),
        ];

        let mut page = Page::new(Screen { width, ..Screen::PLAIN });
        page.table(&["PORT", "OPEN TO", "RULE"], &rows);
        page.finish()
    }

    #[test]
    fn wide_screen_has_one_line_for_each_row() {
        assert_eq!(table(200).lines().count(), 3);
    }

    #[test]
    fn wide_cell_moves_only_the_rest_of_its_own_row() {
        let expected = "  PORT     OPEN TO  RULE
  443/tcp  anyone   allow 443/tcp
  443/tcp  2001:db8:1111:2222:3333:4444::/96
      allow 443/tcp --from office --to web1
";
        assert_eq!(table(50), expected);
    }

    #[test]
    fn no_line_is_wider_than_the_screen() {
        for width in 40..120 {
            assert!(table(width).lines().all(|line| line.len() <= width), "{width}:\n{}", table(width));
        }
    }
}
