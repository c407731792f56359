//! Tables with `+---+` borders, for `ctl endpoint` and `node status`.
//!
//! The layout is that of PrettyTable 0.7, which the Python version of calicoctl used.

use super::printable;
use super::table::Table;

/// The whole table. Cells can have several lines. Without rows the table ends with two borders.
pub(crate) fn render(table: &Table) -> String {
    render_with(table, centre, centre)
}

/// Like `render`, but with the layout of `calicoctl node status`: the cells are aligned to the left.
pub(crate) fn render_left(table: &Table) -> String {
    let pad = |text: &str, width: usize, left: usize| {
        let text = printable(text);
        format!("{}{text:<rest$}", " ".repeat(left), rest = width.saturating_sub(left))
    };
    let heading = |text: &str, width: usize| pad(text, width, width.saturating_sub(text.chars().count()) / 2);
    render_with(table, heading, |text, width| pad(text, width, 0))
}

fn render_with(
    table: &Table,
    heading: impl Fn(&str, usize) -> String,
    cell: impl Fn(&str, usize) -> String,
) -> String {
    let width = |column: usize| {
        let cells = std::iter::once(&table.headings).chain(&table.rows).filter_map(|row| row.get(column));
        cells.flat_map(|cell| cell.lines()).map(|line| line.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..table.headings.len()).map(width).collect();
    let border: String = widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect();
    let rows: String = table.rows.iter().map(|row| block(row, &widths, &cell)).collect();
    format!("{border}+\n{}{border}+\n{rows}{border}+\n", block(&table.headings, &widths, &heading))
}

/// One row. It has as many lines as its tallest cell.
fn block(cells: &[String], widths: &[usize], format: &dyn Fn(&str, usize) -> String) -> String {
    let height = cells.iter().map(|cell| cell.lines().count()).max().unwrap_or(0).max(1);
    let mut text = String::new();
    for index in 0..height {
        for (cell, width) in cells.iter().zip(widths) {
            text.push_str("| ");
            text.push_str(&format(cell.lines().nth(index).unwrap_or(""), *width));
            text.push(' ');
        }
        text.push_str("|\n");
    }
    text
}

/// Centres the text as PrettyTable does: if the padding is odd, the extra blank is on the right of a text of odd
/// length and on the left of one of even length.
fn centre(text: &str, width: usize) -> String {
    let text = printable(text);
    let length = text.chars().count();
    let spare = width.saturating_sub(length);
    let left = if length % 2 == 1 { spare / 2 } else { spare.div_ceil(2) };
    format!("{}{text}{}", " ".repeat(left), " ".repeat(spare - left))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(headings: &[&str], rows: &[&[&str]], expected: &str) {
        let owned = |cells: &&[&str]| cells.iter().map(|cell| cell.to_string()).collect();
        let table = Table::new(headings, rows.iter().map(owned).collect());
        assert_eq!(render(&table), expected.trim_start());
    }

    #[test]
    fn profile_names_match_the_published_page() {
        check(
            &["Name"],
            &[&["PROF"], &["WEB"]],
            "
+------+
| Name |
+------+
| PROF |
| WEB  |
+------+
",
        );
    }

    #[test]
    fn tables_of_the_node_status_begin_at_the_left() {
        let row = ["172.17.8.102", "node-to-node mesh", "up", "23:30:04", "Established"].map(str::to_string);
        let headings = ["PEER ADDRESS", "PEER TYPE", "STATE", "SINCE", "INFO"];
        let expected = "
+--------------+-------------------+-------+----------+-------------+
| PEER ADDRESS |     PEER TYPE     | STATE |  SINCE   |    INFO     |
+--------------+-------------------+-------+----------+-------------+
| 172.17.8.102 | node-to-node mesh | up    | 23:30:04 | Established |
+--------------+-------------------+-------+----------+-------------+
";
        assert_eq!(render_left(&Table::new(&headings, vec![row.to_vec()])), expected.trim_start());
    }

    #[test]
    fn empty_table_ends_with_two_borders() {
        check(
            &["Hostname", "Orchestrator ID", "Number of Workloads", "Number of Endpoints"],
            &[],
            "
+----------+-----------------+---------------------+---------------------+
| Hostname | Orchestrator ID | Number of Workloads | Number of Endpoints |
+----------+-----------------+---------------------+---------------------+
+----------+-----------------+---------------------+---------------------+
",
        );
    }

    #[test]
    fn cells_can_have_several_lines() {
        check(
            &["Endpoint ID", "Addresses", "MAC"],
            &[&["ep-a1", "fd80::1/128\n192.168.1.3/32\n10.0.0.9/32", "None"], &["ep-a2", "", "None"]],
            "
+-------------+----------------+------+
| Endpoint ID |   Addresses    | MAC  |
+-------------+----------------+------+
|    ep-a1    |  fd80::1/128   | None |
|             | 192.168.1.3/32 |      |
|             |  10.0.0.9/32   |      |
|    ep-a2    |                | None |
+-------------+----------------+------+
",
        );
    }
}
