//! The view of a plan, which says what a change opens and closes. Each group of hosts gets a table of who reaches a service now and
//! afterwards.

use appliance_analysis::exposure::HostExposure;
use appliance_analysis::policy_tests::CaseReport;
use appliance_protocol::queries::plan::Plan;
use unicode_width::UnicodeWidthStr;

use super::page::{INDENT, Page, Span};
use super::screen::{Screen, Tone};
use crate::facts::plan::{self, PlanRow, PlanTable, Sign};
use crate::facts::preview;
use crate::facts::wrapping::wrap;

/// Blanks between two columns.
const GAP: usize = 2;

/// The first column begins after the sign of a row.
const FIRST_COLUMN: usize = INDENT + "~ ".len();

/// What is shown beside the plan, and how.
#[derive(Clone, Copy, Default)]
pub(crate) struct PlanView<'a> {
    pub(crate) is_wide: bool,
    /// Whether the change is already made, as after a join.
    pub(crate) is_past: bool,
    /// The hosts of a `protect`, whose problems are shown too.
    pub(crate) hosts: &'a [HostExposure],
    pub(crate) broken_tests: &'a [CaseReport],
}

struct Column<'a> {
    /// The heading, and then one text for each row.
    cells: Vec<&'a str>,
    tone: Tone,
    width: usize,
}

impl PlanView<'_> {
    pub(crate) fn render(self, screen: Screen, plan: &Plan) -> Page {
        let mut page = Page::new(screen);
        if plan.is_empty() {
            page.message(0, "This change opens and closes nothing.", Tone::Plain);
        }
        for table in plan::tables(plan, screen.detail(self.is_wide)) {
            page.separate();
            self.add_table(&mut page, plan, &table);
        }

        self.add_notes(&mut page, plan.change.groups.len() > 1);

        if !self.broken_tests.is_empty() {
            page.separate();
            page.message(0, "Test cases that the change breaks:", Tone::Bad);
            for case in self.broken_tests {
                page.paragraph(INDENT, &[Span::plain(format!("{}: {}", case.name(), case.message))]);
                case.trace.iter().for_each(|line| page.paragraph(2 * INDENT, &[Span::plain(line)]));
            }
        }
        page
    }

    /// Only the problems of the hosts, for a `protect` without a plan.
    pub(crate) fn without_plan(self, screen: Screen) -> Page {
        let mut page = Page::new(screen);
        let needs_names = true;
        self.add_notes(&mut page, needs_names);
        page.separate();
        page
    }

    fn add_notes(self, page: &mut Page, needs_names: bool) {
        for (hosts, notes) in preview::notes(self.hosts) {
            page.separate();
            if needs_names || self.hosts.len() > 1 {
                page.paragraph(0, &[Span::new(format!("On {hosts}:"), Tone::Strong)]);
            }
            page.facts(&notes);
        }
    }

    fn add_table(self, page: &mut Page, plan: &Plan, table: &PlanTable) {
        page.paragraph(0, &[Span::new(format!("{}:", table.title), Tone::Strong)]);
        if !table.rows.is_empty() {
            add_rows(page, &table.rows, self.columns(&table.rows));
        }

        let mut lines = Vec::new();
        if !table.unchanged.is_empty() {
            lines.push(vec![Span::new("Unchanged: ", Tone::Faint), Span::plain(&table.unchanged)]);
        }
        for reason in &table.unknown {
            lines.push(vec![Span::new("Unknown: ", Tone::Warning), Span::plain(reason)]);
        }
        let advice = table.hosts.iter().filter_map(|host| plan.advice.get(host)).flatten();
        lines.extend(advice.map(|advice| Span::of_message(advice, Tone::Plain)));

        if !lines.is_empty() && !table.rows.is_empty() {
            page.separate();
        }
        lines.iter().for_each(|line| page.paragraph(INDENT, line));
    }

    /// The columns for these rows. A column without any text is left out.
    fn columns(self, rows: &[PlanRow]) -> Vec<Column<'_>> {
        let column = |heading, tone, text: fn(&PlanRow) -> &str| {
            let cells = Vec::from_iter([heading].into_iter().chain(rows.iter().map(text)));
            Column { width: widest(cells.iter().copied()), cells, tone }
        };

        let mut columns = vec![
            column("PORT", Tone::Plain, |row| &row.port),
            column("PROGRAM", Tone::Plain, |row| &row.program),
            column(if self.is_past { "BEFORE" } else { "NOW" }, Tone::Plain, |row| &row.now),
            column("AFTERWARDS", Tone::Strong, |row| &row.afterwards),
            column("LOSES ACCESS", Tone::Bad, |row| &row.loses),
        ];
        columns.retain(|column| column.cells[1..].iter().any(|cell| !cell.is_empty()));
        columns
    }
}

/// Adds the heading and the rows. Each cell is wrapped inside its column, so that NOW and AFTERWARDS stay side by side.
fn add_rows(page: &mut Page, rows: &[PlanRow], mut columns: Vec<Column<'_>>) {
    narrow(&mut columns, page.room_after(FIRST_COLUMN));

    // Index 0 is the heading, which has no sign.
    let signs = [None].into_iter().chain(rows.iter().map(|row| Some(row.sign)));
    for (index, sign) in signs.enumerate() {
        if let Some(sign) = sign {
            page.advance_to(INDENT);
            page.write(&[symbol(sign)], INDENT);
        }

        let cells = Vec::from_iter(columns.iter().map(|column| wrap(column.cells[index], column.width)));
        for line in 0..cells.iter().map(Vec::len).max().unwrap_or_default() {
            let mut start = FIRST_COLUMN;
            for (column, cell) in columns.iter().zip(&cells) {
                if let Some(text) = cell.get(line) {
                    let tone = if sign.is_some() { column.tone } else { Tone::Faint };
                    page.advance_to(start.min(page.room_after(text.width())));
                    page.write(&[Span::new(text, tone)], FIRST_COLUMN);
                }
                start += column.width + GAP;
            }
            page.end_line();
        }
    }
}

/// Narrows the widest column until all of them fit, or until only headings and single words are left to break.
fn narrow(columns: &mut [Column<'_>], room: usize) {
    for column in columns.iter_mut() {
        column.width = column.width.min(room);
    }

    while columns.iter().map(|column| column.width + GAP).sum::<usize>() > room + GAP {
        // A column can shrink while it is wider than its heading and than its longest word.
        let flexible = columns.iter_mut().filter(|column| {
            let words = column.cells.iter().flat_map(|cell| cell.split(' '));
            column.width > widest(words.chain([column.cells[0]]))
        });
        let Some(column) = flexible.max_by_key(|column| column.width) else { return };

        let lines = Vec::from_iter(column.cells.iter().flat_map(|cell| wrap(cell, column.width - 1)));
        column.width = widest(lines.iter().map(String::as_str));
    }
}

fn widest<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(UnicodeWidthStr::width).max().unwrap_or_default()
}

fn symbol(sign: Sign) -> Span {
    match sign {
        Sign::Opens => Span::new("+", Tone::Good),
        Sign::Closes => Span::new("-", Tone::Bad),
        Sign::Changes => Span::new("~", Tone::Warning),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn shown(plan: Value, width: usize) -> String {
        let plan = serde_json::from_value(plan).unwrap();
        PlanView::default().render(Screen { width, ..Screen::PLAIN }, &plan).finish()
    }

    fn narrowed_port() -> Value {
        let networks = json!([{"nets": ["10.0.0.0/24", "192.168.100.0/24", "2001:db8:1::/48"]}]);
        let ports = json!({"type": "range", "protocol": 6, "first": 5432, "last": 5432});
        let row = json!({
            "target": {"way": "incoming", "ports": ports, "program": "postgres"},
            "before": {"admitted": [{}]},
            "after": {"admitted": [{"addresses": {"only": networks}}]},
            "lost": [{"addresses": {"except": networks}}],
            "gained": [],
            "losers": [{"address": "10.1.0.66", "isConnected": true, "isYours": false}],
        });
        json!({"change": {"groups": [{"hosts": ["db1", "db2"], "rows": [row]}]}})
    }

    #[test]
    fn long_cell_is_wrapped_inside_its_column() {
        let expected = "db1, db2 after this change:
    PORT      PROGRAM   NOW     AFTERWARDS         LOSES ACCESS
  ~ 5432/tcp  postgres  anyone  10.0.0.0/24,       10.1.0.66 (connected)
                                192.168.100.0/24,
                                2001:db8:1::/48
";
        assert_eq!(shown(narrowed_port(), 80), expected);
    }

    #[test]
    fn no_line_is_wider_than_the_screen() {
        for width in 30..120 {
            let text = shown(narrowed_port(), width);
            assert!(text.lines().all(|line| line.len() <= width), "{width}:\n{text}");
        }
    }

    #[test]
    fn unknown_is_not_shown_as_nothing() {
        let group = json!({"hosts": ["db1", "db2"], "unknown": ["limitReached"]});
        let text = shown(json!({"change": {"groups": [group]}, "unknown": {"silentHost": ["db2"]}}), 200);

        assert!(
            text.contains("are not known (db2)") && text.contains("rows are missing (db1, db2)"),
            "{text}"
        );
        assert!(!text.contains("nothing"), "{text}");
    }
}
