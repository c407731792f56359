//! Reads the tables of a view. The screen is so wide that no cell wraps.

/// One line of a table, with the following lines whose first cell is blank.
pub(super) struct Line<'a> {
    /// The last line before the table that is not indented.
    pub(super) title: &'a str,
    pub(super) text: String,
    cells: Vec<(&'a str, &'a str)>,
}

/// The lines of all tables that have this heading.
pub(super) fn lines<'a>(view: &'a str, heading: &str) -> Vec<Line<'a>> {
    let mut lines: Vec<Line<'_>> = Vec::new();
    let mut title = "";
    let mut columns = Vec::new();

    for text in view.lines() {
        if text.is_empty() {
            columns.clear();
        } else if !text.starts_with(' ') {
            title = text;
            columns.clear();
        } else if text.split("  ").any(|cell| cell.trim() == heading) {
            columns = columns_of(text);
        } else if !columns.is_empty() {
            let cells = cells(text, &columns);
            match lines.last_mut() {
                Some(last) if cells[0].1.is_empty() => {
                    last.text += text;
                    last.cells.extend(cells);
                }
                _ => lines.push(Line { title, text: text.to_owned(), cells }),
            }
        }
    }
    lines
}

impl<'a> Line<'a> {
    /// The first text below a heading.
    pub(super) fn cell(&self, heading: &str) -> &'a str {
        self.cells(heading).next().unwrap_or_default()
    }

    pub(super) fn cells(&self, heading: &str) -> impl Iterator<Item = &'a str> {
        self.cells.iter().filter(move |(name, _)| *name == heading).map(|(_, text)| *text)
    }
}

/// Each heading with its position.
fn columns_of(headings: &str) -> Vec<(usize, &str)> {
    let mut columns = Vec::new();
    let mut rest = headings.trim_start();
    while !rest.is_empty() {
        let (heading, later) = rest.split_once("  ").unwrap_or((rest, ""));
        columns.push((headings.len() - rest.len(), heading));
        rest = later.trim_start();
    }
    columns
}

fn cells<'a>(text: &'a str, columns: &[(usize, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let ends = columns[1..].iter().map(|(start, _)| text.len().min(*start)).chain([text.len()]);
    let cell = |(&(start, heading), end)| (heading, text.get(start..end).map_or("", str::trim));

    columns.iter().zip(ends).map(cell).collect()
}
