//! `--impact`: what a change opens and closes on each host, and whom that affects.

use appliance_protocol::queries::impact::ImpactStatus;

use super::page::{INDENT, Page, Span};
use super::screen::{Screen, Tone};
use crate::facts::impact::{Section, Terms, sections};

pub(crate) fn render(screen: Screen, impact: &ImpactStatus) -> Page {
    let mut page = Page::new(screen);
    for Section { title, summary, rows } in sections(impact, Terms::Commands) {
        let heading = match summary {
            Some(summary) => Span::plain(format!("{title}: {summary}")),
            None => Span::new(format!("{title}:"), Tone::Strong),
        };
        page.paragraph(0, &[heading]);
        rows.iter().for_each(|row| page.paragraph(INDENT, &[Span::plain(row)]));
    }
    page
}
