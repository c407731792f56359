//! Formats rows as CSV (RFC 4180), for `report -o csv`.
//!
//! Cells have text from users, such as comments. A cell that a spreadsheet would run as a formula gets a `'` before it.

use super::printable;

/// A spreadsheet takes a cell that begins with one of these for a formula.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

pub(crate) fn render<'a>(headings: &[&'a str], rows: impl Iterator<Item = Vec<&'a str>>) -> String {
    let line = |cells: Vec<&str>| Vec::from_iter(cells.into_iter().map(field)).join(",") + "\n";
    std::iter::once(headings.to_vec()).chain(rows).map(line).collect()
}

fn field(text: &str) -> String {
    let mut field = String::new();
    // In some locales the semicolon is the separator. A spreadsheet then begins a new cell after each semicolon, even between quotes.
    for part in printable(text).split_inclusive(';') {
        if part
            .trim_start_matches(|letter: char| letter.is_whitespace() || letter == '"')
            .starts_with(FORMULA_STARTS)
        {
            field.push('\'');
        }
        field.push_str(part);
    }
    if field.contains([',', ';', '"']) { format!("\"{}\"", field.replace('"', "\"\"")) } else { field }
}

#[test]
fn no_cell_is_a_formula_or_a_control_sequence() {
    let rows = [vec!["443/tcp", "=1+1", " @x"], vec!["a,\"b\"", "\t-2", "x;+1\n\u{1b}[2J"]];
    assert_eq!(
        render(&["a", "b", "c"], rows.into_iter()),
        "a,b,c\n443/tcp,'=1+1,' @x\n\"a,\"\"b\"\"\",' -2,\"x;'+1  [2J\"\n"
    );
}
