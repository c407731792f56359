//! Reads the addresses of a list from plain text or CSV, with one entry in each row:
//!
//! ```text
//! # A comment
//! first_ip,last_ip,country
//! 192.0.2.0,192.0.2.255,NL
//! ```
//!
//! The title, the header, the comments and the further columns are all optional, and providers use every combination. So the reader first
//! looks for a header among the rows before the first entry. The header gives each column a [`Role`]. Without one, a single address must be
//! in the first column.

use super::record::{Collector, Field, FileError, is_dotted, is_length, no_entry};
use super::role::Role;
use super::rows::{Row, SEPARATORS, rows};
use crate::nets::entry;

/// Upper limit for a row, because its cells need more memory than its text.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// Upper limit for the lines of a title and a header together.
const HEAD_LINES_MAX: usize = 8;

/// What people write between the ends of a range.
const DASHES: [&str; 4] = [" - ", " \u{2013} ", "\u{2013}", " to "];

pub(super) fn read(text: &str, collector: &mut Collector) -> Result<(), FileError> {
    if let Some(row) = rows(text).find(|row| row.text.len() > LINE_BYTES_MAX) {
        return Err(FileError::at(row.line, format!("has more than {LINE_BYTES_MAX} bytes in one line")));
    }

    let (header, header_line) = find_header(text);
    for row in rows(text).skip_while(|row| row.line <= header_line) {
        collector.line = row.line;
        read_line(row.text, header.as_ref(), collector).map_err(|why| FileError::at(row.line, why))?;
    }
    Ok(())
}

/// The names of the columns.
struct Header<'a> {
    line: &'a str,
    /// The character between the columns. `None` if blanks separate them.
    separator: Option<char>,
    roles: Vec<Role>,
}

impl<'a> Header<'a> {
    fn new(line: &'a str) -> Header<'a> {
        let separator = SEPARATORS.into_iter().find(|separator| split(line, &[*separator]).len() > 1);
        let names: Vec<&str> = match separator {
            Some(separator) => split(line, &[separator]),
            // In aligned columns, a name can have several words.
            None if line.trim().contains("  ") => line.split("  ").filter(|name| !name.is_empty()).collect(),
            None => line.split_whitespace().collect(),
        };
        Header { line, separator, roles: names.into_iter().map(Role::of).collect() }
    }

    fn cells<'l>(&self, line: &'l str) -> Vec<&'l str> {
        match self.separator {
            Some(separator) => split(line, &[separator]),
            None => split(line, &[' ', '\t']).into_iter().filter(|cell| !cell.is_empty()).collect(),
        }
    }

    /// Whether the name of a column says that it holds addresses.
    fn names_entries(&self) -> bool {
        self.roles.iter().any(|role| role.begins_entry())
    }

    /// Whether the line looks like a header although no name is known: it has a separator, and no character of an address or of markup.
    fn has_plain_names(&self) -> bool {
        self.separator.is_some() && !self.line.contains(['.', ':', '<', '='])
    }

    /// Whether each cell of a row has a name. A title has fewer cells, or empty ones.
    fn covers(&self, row: &str) -> bool {
        let names = self.cells(self.line);
        self.separator.is_some()
            && names.len() == self.cells(row).len()
            && names.iter().all(|name| words(name).next().is_some())
    }

    /// Whether a row has its entry in a column that is named for entries.
    fn locates_entry(&self, row: &str) -> bool {
        self.roles
            .iter()
            .zip(self.cells(row))
            .any(|(role, cell)| role.begins_entry() && words(cell).any(may_be_entry))
    }

    /// Whether an entry continues in a second column, with the end of its range or with its prefix length.
    fn joins_columns(&self) -> bool {
        let mut later = self.roles.iter().skip_while(|role| !role.begins_entry()).skip(1);
        later.any(|role| matches!(role, Role::Last | Role::Length | Role::Prefix))
    }
}

/// Finds the header, and returns it with the number of the last line to skip.
///
/// Text above the header is skipped as a title. Without a header, nothing is skipped, so other text before the first entry is an error. The
/// last comment before the entries serves as the header if it names the two columns of an entry.
fn find_header(text: &str) -> (Option<Header<'_>>, usize) {
    // The rows before the first entry, each read as a header, with the number of its line.
    let mut head = Vec::new();
    let mut comment = None;
    let mut first_entry = "";

    for Row { line: number, text: line, .. } in rows(text) {
        let content = before(line, '#');
        let is_empty_first_cell =
            line.starts_with(';') && !line.starts_with("; ") && line.matches(';').count() > 1;
        let is_comment_or_blank =
            words(content).next().is_none() || (line.trim_start().starts_with(';') && !is_empty_first_cell);
        if is_comment_or_blank {
            if line.contains(char::is_alphabetic) {
                comment = Some(line.trim_start_matches(['#', ';', ' ']));
            }
        } else if head.len() == HEAD_LINES_MAX || words(content).any(may_be_entry) {
            first_entry = content;
            break;
        } else {
            head.push((Header::new(content), number));
        }
    }

    if let Some(index) = choose_header(&head, first_entry) {
        let (header, number) = head.swap_remove(index);
        return (Some(header), number);
    }
    let fits =
        |header: &Header<'_>| header.joins_columns() && header.cells(first_entry).len() == header.roles.len();
    (comment.map(Header::new).filter(fits), 0)
}

/// Finds the header among the rows before the first entry. The rows above it are a title, and those below it are bad rows.
fn choose_header(head: &[(Header<'_>, usize)], first_entry: &str) -> Option<usize> {
    let is_comment = |header: &Header<'_>| header.line.starts_with(';') && !first_entry.starts_with(';');
    let candidates = head.iter().map(|(header, _)| header).enumerate().filter(|(index, header)| {
        let has_names = header.names_entries() || (*index == 0 && header.has_plain_names());
        has_names && !is_comment(header)
    });

    // A bad row can contain a word such as `host`, so a header that fits the first entry wins over a later row.
    let best = candidates.max_by_key(|(index, header)| {
        let may_be_title = index + 1 < head.len() && !header.covers(first_entry);
        (header.locates_entry(first_entry) && !may_be_title, *index)
    });
    best.map(|(index, _)| index)
}

/// Whether a word looks like an address, even an invalid one. A damaged first entry must not pass as a title.
fn may_be_entry(word: &str) -> bool {
    word.matches('.').count() >= 3 || word.contains("::") || word.matches(':').count() > 3
}

/// Adds the entry of one row to the collector.
fn read_line(line: &str, header: Option<&Header<'_>>, collector: &mut Collector) -> Result<(), String> {
    // Most lists have only an entry in each line, and can have a million lines, so this case is handled first.
    if header.is_none() && entry(line).is_some() {
        return collector.add(line);
    }

    let line = without_comment(line, header);
    // Concatenated files repeat their header.
    if words(line).next().is_none() || header.is_some_and(|header| header.line == line) {
        return Ok(());
    }

    let joined = join_ranges(line);
    let (cells, roles) = match header {
        Some(header) => (header.cells(&joined), &header.roles[..]),
        None => (split(&joined, &SEPARATORS), &[][..]),
    };
    if cells.last().is_some_and(|cell| cell.starts_with('"') && cell.matches('"').count() % 2 == 1) {
        return Err(
            "has a quoted cell that does not end; close it with a quote, and double each quote inside it"
                .to_owned(),
        );
    }

    // Collect the addresses in the cells, and the prefix length if a column has one.
    let (mut fields, mut length) = (Vec::new(), None);
    for index in 0..cells.len().max(roles.len()) {
        let role = roles.get(index).copied().unwrap_or(Role::Unknown);
        let cell = cells.get(index).map_or("", |cell| cell.trim_matches(is_padding));
        if is_length(role, cell) {
            length = Some(cell);
        } else if role != Role::Note && words(cell).next().is_some_and(is_entry) {
            fields.extend(words(cell).filter(|word| is_entry(word)).map(|text| Field { role, text }));
        } else if role != Role::Note && is_dotted(cell) && (fields.is_empty() || role != Role::Unknown) {
            return Err(no_entry(cell));
        }
    }

    match fields[..] {
        [] => return Err(no_entry(line)),
        [only] if only.address().is_some() && length.is_none() => {
            let is_named = only.role != Role::Unknown;
            check_single_address(&joined, only.text, is_named, collector.has_pairs())?;
        }
        // A network needs no length in another column.
        [only] if only.address().is_none() && length == Some("") => length = None,
        _ => {}
    }
    collector.add_record(&fields, length)
}

/// Refuses a line whose only address is probably not the whole entry.
fn check_single_address(line: &str, address: &str, is_named: bool, has_pairs: bool) -> Result<(), String> {
    if !is_named && words(line).next() != Some(address) {
        return Err(
            "has its address after the first column; add a header that names that column ip".to_owned()
        );
    }

    let Some(next) = words(line).skip_while(|word| *word != address).nth(1) else { return Ok(()) };
    let is_rest_of_entry = next.starts_with(['/', '-']) && (!is_named || next[1..].parse::<u8>().is_ok());
    let is_cut_address =
        is_dotted(next) || (has_pairs && next.starts_with(|first: char| first.is_ascii_digit()));
    let is_hosts_file = matches!(address, "0.0.0.0" | "127.0.0.1") && next.contains('.');
    if is_rest_of_entry || (is_cut_address && !is_entry(next)) || is_hosts_file {
        return Err(no_entry(line));
    }
    Ok(())
}

/// Removes the comment from a line. A `#` outside of quotes always begins one. A semicolon does so in some files, and separates columns in
/// others.
fn without_comment<'a>(line: &'a str, header: Option<&Header<'_>>) -> &'a str {
    let line = before(line, '#');
    let start = before(line, ';');
    let rest = &line[start.len()..];
    let has_entry_cell = rest.split(';').any(|cell| is_entry(cell.trim_matches(is_padding)));

    let semicolon_separates = match header {
        Some(header) if header.separator == Some(';') => {
            !start.trim().is_empty() || (has_entry_cell && !header.roles[0].begins_entry())
        }
        _ if start.trim().is_empty() => false,
        Some(_) if !words(start).any(is_entry) => true,
        // A network and a blank before the semicolon, as in `192.0.2.0/24 ; SBL1`.
        _ if start.contains('/') && start.ends_with([' ', '\t']) => false,
        _ => has_entry_cell,
    };
    if semicolon_separates { line } else { start }
}

/// Writes `FIRST - LAST` as one word.
fn join_ranges(line: &str) -> String {
    for dash in DASHES {
        if let Some((left, right)) = line.split_once(dash)
            && words(left).last().is_some_and(is_entry)
            && words(right).next().is_some_and(is_entry)
        {
            return format!("{}-{}", left.trim_end(), right.trim_start());
        }
    }
    match words(line).take(3).collect::<Vec<_>>()[..] {
        [first, "-", last] if is_entry(first) && is_entry(last) => format!("{first}-{last}"),
        _ => line.to_owned(),
    }
}

fn before(line: &str, mark: char) -> &str {
    split(line, &[mark])[0]
}

/// Divides a line at the separators outside of quotes. The result has at least one cell.
fn split<'a>(line: &'a str, separators: &[char]) -> Vec<&'a str> {
    let mut is_quoted = false;
    let is_separator = |letter: char| {
        if letter == '"' {
            is_quoted = !is_quoted;
        }
        !is_quoted && separators.contains(&letter)
    };
    line.split(is_separator).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter| is_padding(letter) || SEPARATORS.contains(&letter)).filter(|word| !word.is_empty())
}

fn is_padding(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '"' | '\'' | '\u{feff}' | '\u{200b}' | '\u{1a}')
}

fn is_entry(word: &str) -> bool {
    entry(word).is_some()
}
