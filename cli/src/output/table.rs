//! Tables as calicoctl prints them, with the layout of Go's tabwriter (minwidth 5, padding 3).
//!
//! Every column is as wide as its longest cell plus three. The last column is padded too, because scripts cut lines by
//! column.

use super::printable;
use serde_json::Value;

/// tabwriter's `minwidth`.
const WIDTH_MIN: usize = 5;
/// tabwriter's `padding`.
const PADDING: usize = 3;

/// Headings and rows of equal length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) headings: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Table {
    /// The rows as objects, whose fields are named after the headings.
    pub(crate) fn data(&self) -> Value {
        let names = Vec::from_iter(self.headings.iter().map(|heading| heading.to_lowercase()));

        self.rows.iter().map(|row| Value::from_iter(names.iter().zip(row.iter().cloned()))).collect()
    }

    pub(crate) fn new(headings: &[&str], rows: Vec<Vec<String>>) -> Table {
        Table { headings: headings.iter().map(|heading| heading.to_string()).collect(), rows }
    }

    /// The whole table, with the empty line at its end.
    pub(crate) fn render(&self) -> String {
        let mut text = self.render_without_end(&self.widths());
        text.push('\n');
        text
    }

    /// Header and rows without the empty line, for a table that grows (`get -w`).
    pub(crate) fn render_without_end(&self, widths: &[usize]) -> String {
        std::iter::once(&self.headings).chain(&self.rows).map(|cells| line(cells, widths)).collect()
    }

    /// The width of each column, with padding.
    pub(crate) fn widths(&self) -> Vec<usize> {
        let mut widths = vec![WIDTH_MIN; self.headings.len()];
        std::iter::once(&self.headings).chain(&self.rows).for_each(|row| widen(&mut widths, row));
        widths
    }
}

/// Widens the columns for a further row.
pub(crate) fn widen(widths: &mut [usize], row: &[String]) {
    for (width, cell) in widths.iter_mut().zip(row) {
        *width = (*width).max(cell.chars().count() + PADDING);
    }
}

/// One row with these column widths.
pub(crate) fn line(cells: &[String], widths: &[usize]) -> String {
    let mut text = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        let cell = printable(cell);
        let length = cell.chars().count();
        text.push_str(&cell);
        text.extend(std::iter::repeat_n(' ', width.saturating_sub(length)));
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `|` marks the end of a line, so that trailing blanks show.
    fn check(headings: &[&str], rows: &[&[&str]], expected: &str) {
        let owned = |cells: &&[&str]| cells.iter().map(|cell| cell.to_string()).collect();
        let table = Table::new(headings, rows.iter().map(owned).collect());
        assert_eq!(table.render().replace('\n', "|\n"), expected);
    }

    #[test]
    fn tables_have_the_layout_of_go_tabwriter() {
        check(
            &["NAME", "NODE"],
            &[&["endpoint1", "host1"], &["myhost-eth0", "myhost"]],
            "NAME          NODE     |\nendpoint1     host1    |\nmyhost-eth0   myhost   |\n|\n",
        );
        check(
            &["NAME", "NODE", "INTERFACE", "IPS", "PROFILES"],
            &[
                &["endpoint1", "host1", "eth0", "10.0.0.1,fd00::1", "prof1,prof2"],
                &["wild", "host2", "*", "", ""],
            ],
            concat!(
                "NAME        NODE    INTERFACE   IPS                PROFILES      |\n",
                "endpoint1   host1   eth0        10.0.0.1,fd00::1   prof1,prof2   |\n",
                "wild        host2   *                                            |\n|\n",
            ),
        );
        check(
            &["NAME", "TIER", "ORDER", "SELECTOR"],
            &[&["allow-ssh", "default", "100", "role == 'web'"], &["base", "default", "<nil>", ""]],
            concat!(
                "NAME        TIER      ORDER   SELECTOR        |\n",
                "allow-ssh   default   100     role == 'web'   |\n",
                "base        default   <nil>                   |\n|\n",
            ),
        );
    }

    #[test]
    fn empty_table_has_a_header() {
        check(&["NAME", "NODE"], &[], "NAME   NODE   |\n|\n");
    }

    #[test]
    fn width_counts_characters_and_control_characters_are_replaced() {
        check(&["A", "B"], &[&["größe", "x\u{1b}[2J"]], "A       B       |\ngröße   x [2J   |\n|\n");
    }
}
