//! The text of `--impact` in a pipe: what a change does to verdicts, connections, flows and tests, in Calico's terms.

use appliance_analysis::access::{Access, ChangedRow};
use appliance_protocol::queries::impact::ImpactStatus;
use appliance_protocol::queries::plan::Plan;
use appliance_resources::text::printable;

use crate::facts::impact::{Section, sections};
use crate::facts::plan::tables;

pub(crate) fn render(impact: &ImpactStatus) -> String {
    sections(impact).iter().map(section).collect()
}

/// The section "Changed by NAT": the rows of a plan whose connections still pass, but with another translation. It is empty without such
/// rows.
pub(crate) fn of_nat(mut plan: Plan) -> String {
    plan.change.groups.iter_mut().for_each(|group| group.rows.retain(has_other_translation));

    let mut rows = Vec::new();
    for table in tables(&plan, false).iter().filter(|table| !table.hosts.is_empty()) {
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

fn has_other_translation(row: &ChangedRow) -> bool {
    let translated = |access: &Access| {
        Vec::from_iter(
            access.passing().filter_map(|share| Some((share.decision.translation?, share.peers.clone()))),
        )
    };

    !row.before.admitted.is_nobody()
        && !row.after.admitted.is_nobody()
        && translated(&row.before) != translated(&row.after)
}

pub(crate) fn section(Section { title, summary, rows }: &Section) -> String {
    let mut text = match summary {
        Some(summary) => format!("{title}: {}\n", printable(summary)),
        None => format!("{title}:\n"),
    };
    text.extend(rows.iter().map(|row| format!("  {}\n", printable(row))));
    text
}
