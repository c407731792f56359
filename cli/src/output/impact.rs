//! The impact of a change as text, in Calico's terms.

use appliance_protocol::queries::impact::ImpactStatus;
use appliance_resources::text::printable;

use crate::facts::impact::{Section, sections};

pub(crate) fn render(impact: &ImpactStatus) -> String {
    sections(impact).iter().map(section).collect()
}

pub(crate) fn section(Section { title, summary, rows }: &Section) -> String {
    let mut text = match summary {
        Some(summary) => format!("{title}: {}\n", printable(summary)),
        None => format!("{title}:\n"),
    };
    text.extend(rows.iter().map(|row| format!("  {}\n", printable(row))));
    text
}
