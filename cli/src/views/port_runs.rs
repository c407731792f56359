//! Merges flows that differ only in consecutive ports into one *run*, such as `6800-6823/tcp`, for the table of `drops` and `flows`.
//!
//! A client of a storage server thus fills one row instead of hundreds.

use std::collections::BTreeMap;

use appliance_analysis::remedy::{Remedy, RemedyKind};
use appliance_analysis::traffic::{Flow, Key};
use appliance_resources::command::RuleSpec;
use appliance_resources::compact::CompactSort;
use appliance_resources::packet::WITH_PORTS;
use appliance_resources::services::port_text;

/// The minimum number of ports in a run. Two neighbouring ports are often two different services.
const RUN_PORTS_MIN: usize = 3;

/// One flow, or the sum of several.
pub(super) struct Run {
    /// The flow to the first port, with the counts of the whole run.
    pub(super) flow: Flow,
    pub(super) last_port: u16,
}

impl Run {
    /// Such as `6800-6823/tcp`. `None` for a single flow.
    pub(super) fn ports(&self) -> Option<String> {
        let Key { protocol, port, .. } = self.flow.key;

        (self.last_port > port).then(|| format!("{port}-{}", port_text(protocol, self.last_port)))
    }

    fn of(flows: &[&Flow]) -> Run {
        let mut run = Run { flow: flows[0].clone(), last_port: flows[flows.len() - 1].key.port };
        let Some(ports) = run.ports() else { return run };

        let flow = &mut run.flow;
        for other in &flows[1..] {
            flow.count = flow.count.saturating_add(other.count);
            flow.answered = flow.answered.saturating_add(other.answered);
            flow.open = flow.open.saturating_add(other.open);
            flow.last_seconds_ago = flow.last_seconds_ago.min(other.last_seconds_ago);
        }
        flow.description.service = None;

        // The node has tested its `allow` for each single port, so one `allow` for the range admits exactly the same connections.
        if let Some(rule) = rule_without_ports(flow) {
            flow.description.advice = Some(Remedy::allow(RuleSpec { ports: vec![ports], ..rule }));
        }
        run
    }
}

/// Merges flows, which are sorted by importance, into runs. Each run takes the place of its most important flow.
pub(super) fn join(flows: &[&Flow]) -> Vec<Run> {
    // Each flow is paired with its place in the order of importance. Sorting makes the flows to consecutive ports neighbours.
    let mut sorted = Vec::from_iter(flows.iter().copied().zip(0_usize..));
    sorted.compact_sort_by_key(|(flow, _)| (&flow.host, &flow.decision, flow.key));

    let mut runs = BTreeMap::new();
    for neighbours in sorted.chunk_by(|(one, _), (next, _)| is_continued_by(one, next)) {
        // Too few neighbours for a run stay single flows.
        let length = if neighbours.len() < RUN_PORTS_MIN { 1 } else { neighbours.len() };
        for part in neighbours.chunks(length) {
            let place = part.iter().map(|(_, place)| *place).min();
            runs.insert(place, Run::of(&Vec::from_iter(part.iter().map(|(flow, _)| *flow))));
        }
    }
    runs.into_values().collect()
}

/// Whether `next` goes to the port after that of `one`, and would otherwise have the same row and the same advice.
fn is_continued_by(one: &Flow, next: &Flow) -> bool {
    let is_next_port =
        WITH_PORTS.contains(&one.key.protocol) && one.key.port.checked_add(1) == Some(next.key.port);
    let remarks = |flow: &Flow| {
        (
            flow.direction,
            flow.allowed_now,
            flow.answered_seconds_ago.is_some(),
            flow.answered + flow.open == 0,
        )
    };
    let has_same_advice = match (rule_without_ports(one), rule_without_ports(next)) {
        (None, None) => one.description.remedies() == next.description.remedies(),
        (first, second) => first == second,
    };

    is_next_port
        && (&one.host, &one.decision) == (&next.host, &next.decision)
        && one.key == Key { port: one.key.port, ..next.key }
        && remarks(one) == remarks(next)
        && has_same_advice
}

/// If the advice for a flow is a single `allow` for its port: that rule without the port, so that the rules of two flows can be compared.
fn rule_without_ports(flow: &Flow) -> Option<RuleSpec> {
    let advice = flow
        .description
        .advice
        .as_ref()
        .filter(|advice| advice.kind == RemedyKind::Allow && advice.further.is_empty())?;
    let rule = advice.rule.as_deref().filter(|rule| rule.ports == [flow.key.service()])?;

    Some(RuleSpec { ports: Vec::new(), ..rule.clone() })
}
