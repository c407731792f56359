//! Reads the hidden steps of a page, which prepare what its examples need, such as a cluster or traffic.
//!
//! The steps for `docs/everyday/trace.md` are in `tests/it/docs/setup/everyday/trace.md`, as `console` blocks under headings of the form
//! ``## Before `TEXT` ``. TEXT is the beginning of a line of the page. The blocks run before the block that contains this line, or before
//! the next block. The sections are in the order of the page, so each search begins after the line of the previous section.

use std::path::Path;

use super::console::{Block, blocks};
use super::{Page, read};
use crate::tree::root;

/// The folder with the set-up files.
pub const FOLDER: &str = "tests/it/docs/setup";

const HEADING: &str = "## Before `";

/// The set-up file of a page, if it has one.
pub fn of(page: &Page) -> Option<Page> {
    // The two READMEs must not share a file, so only the pages in the folders below `docs` lose the prefix.
    let below_docs = page.path.strip_prefix("docs").ok().filter(|path| path.components().count() > 1);
    let path = Path::new(FOLDER).join(below_docs.unwrap_or(&page.path));

    root().join(&path).exists().then(|| Page { text: read(&path), path })
}

/// The blocks of a page and of its set-up in the order in which they run, each with the file that contains it.
///
/// # Errors
/// If a heading of the set-up quotes no line of the page, or a block has no heading.
pub fn blocks_in_order<'a>(
    page: &'a Page,
    setup: Option<&'a Page>,
) -> Result<Vec<(&'a Page, Block)>, String> {
    let mut placed = Vec::new();

    if let Some(setup) = setup {
        let sections = sections(page, setup)?;

        for block in blocks(&setup.text) {
            let section = sections.iter().rfind(|section| section.heading < block.line);
            let section =
                section.ok_or_else(|| format!("{}:{}: no heading", setup.path.display(), block.line))?;
            placed.push((section.before, setup, block));
        }
    }

    // A block of the page counts at its closing fence, so it follows the set-up for each of its lines.
    let with_end = |block: Block| (block.line + block.text.len() + 1, page, block);
    placed.extend(blocks(&page.text).into_iter().map(with_end));
    placed.sort_by_key(|(line, ..)| *line);

    Ok(placed.into_iter().map(|(_, file, block)| (file, block)).collect())
}

/// A section of a set-up file. Lines count from 1.
struct Section {
    /// The line of its heading.
    heading: usize,
    /// The line of the page that the heading quotes.
    before: usize,
}

fn sections(page: &Page, setup: &Page) -> Result<Vec<Section>, String> {
    let mut rest_of_page = (1..).zip(page.text.lines());
    let mut sections = Vec::new();

    for (heading, line) in (1..).zip(setup.text.lines()) {
        let Some(quote) = line.strip_prefix(HEADING).and_then(|rest| rest.strip_suffix('`')) else {
            continue;
        };

        let Some((before, _)) = rest_of_page.find(|(_, line)| line.trim_start().starts_with(quote)) else {
            let (setup, page) = (setup.path.display(), page.path.display());
            return Err(format!("{setup}:{heading}: no further line of {page} begins with {quote:?}"));
        };
        sections.push(Section { heading, before });
    }

    Ok(sections)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# Title\n```console\n# a\n```\n## Later\n```console\n# a\n# b\n```\n";

    /// The first command of each block, if the set-up has a numbered section for each quote.
    fn order(quotes: &[&str]) -> Result<String, String> {
        let section = |(number, quote)| format!("{HEADING}{quote}`\n```console\n# {number}\n```\n");
        let page = Page { path: "page.md".into(), text: PAGE.to_owned() };
        let setup = Page { path: "setup.md".into(), text: (1..).zip(quotes).map(section).collect() };

        let blocks = blocks_in_order(&page, Some(&setup))?;
        Ok(blocks.iter().map(|(_, block)| block.steps().remove(0).command).collect())
    }

    #[test]
    fn sections_run_before_the_block_of_their_line() {
        assert_eq!(order(&["# Title", "## Later"]).unwrap(), "1a2a");
        assert_eq!(order(&["# a", "# a"]).unwrap(), "1a2a");
        assert_eq!(order(&["# b"]).unwrap(), "a1a");
    }

    #[test]
    fn quote_that_the_rest_of_the_page_lacks_is_an_error() {
        let error = order(&["# b", "# a"]).unwrap_err();

        assert_eq!(error, "setup.md:5: no further line of page.md begins with \"# a\"");
    }
}
