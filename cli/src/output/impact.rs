//! The impact of a change as text, in Calico's terms.

use appliance_protocol::queries::impact::ImpactStatus;
use appliance_protocol::queries::plan::AccessPlan;
use appliance_resources::text::printable;

use crate::facts::impact::{Section, sections};
use crate::facts::plan::tables;

pub(crate) fn render(impact: &ImpactStatus) -> String {
    sections(impact).iter().map(section).collect()
}

/// The rows of a plan in which only NAT makes the difference.
pub(crate) fn of_nat(plan: &AccessPlan) -> String {
    let mut rows = Vec::new();
    for table in tables(plan, false).iter().filter(|table| !table.hosts.is_empty()) {
        let hosts = table.hosts.join(", ");
        rows.extend(
            table.rows.iter().map(|row| format!("{hosts} {}: {} -> {}", row.port, row.now, row.afterwards)),
        );
        rows.extend(table.unknown.iter().map(|reason| format!("{hosts}: {reason}")));
    }

    if rows.is_empty() {
        String::new()
    } else {
        section(&Section { title: "Changed by NAT", summary: None, rows })
    }
}

pub(crate) fn section(Section { title, summary, rows }: &Section) -> String {
    let mut text = match summary {
        Some(summary) => format!("{title}: {}\n", printable(summary)),
        None => format!("{title}:\n"),
    };
    text.extend(rows.iter().map(|row| format!("  {}\n", printable(row))));
    text
}
