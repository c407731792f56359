//! The answer of `trace -o wide`: the verdict, and for each endpoint what was considered and what decided.

use appliance_protocol::queries::trace::received::{Choice, Half, LiveStep, TraceStatus};
use appliance_resources::packet::origin::{Change, Reference};
use appliance_resources::text::printable;

use crate::facts::trace::{as_live, distinct_flags};

/// Blanks between columns.
const GAP: usize = 2;

pub(crate) fn render(TraceStatus { revision, answer: trace, .. }: &TraceStatus) -> String {
    let mut lines = match &trace.verdict {
        Some(verdict) => vec![format!("{verdict} at revision {revision}")],
        None if trace.choices.is_empty() && trace.is_uncertain => {
            vec![format!("Not known at revision {revision}")]
        }
        None if trace.choices.is_empty() => {
            vec![format!(
                "No answer at revision {revision}: no host of the cluster is known to be on the way"
            )]
        }
        None => choices(*revision, &trace.choices),
    };
    lines.extend(trace.halves.iter().flat_map(endpoint));
    lines.extend(trace.notes.iter().map(|note| format!("Note: {note}")));
    lines.iter().map(|line| printable(line.trim_end()) + "\n").collect()
}

fn choices(revision: u64, choices: &[Choice]) -> Vec<String> {
    let title = format!("No single answer at revision {revision}. Choose one of these:");
    let rows = choices.iter().map(|choice| [distinct_flags(choice, choices), choice.verdict.to_string()]);
    std::iter::once(title).chain(aligned(&Vec::from_iter(rows))).collect()
}

/// The lines for one endpoint on the way of the packet (a `Half`): a title, and one line for each step.
fn endpoint(half: &Half) -> Vec<String> {
    let endpoint = half.endpoint.as_ref().map(|found| format!(", {} {}", found.kind, full_name(found)));
    let packet = if half.reply { " of the answer" } else { "" };
    let direction = half.direction.to_string().to_lowercase();
    let title =
        format!("{} {} {direction}{packet}{}", half.node, half.interface, endpoint.unwrap_or_default());

    let steps = Vec::from_iter(half.steps.iter().map(as_live));
    let stages = steps.chunk_by(|one, next| one.stage == next.stage);
    let has_several_stages = stages.clone().count() > 1;
    let rows: Vec<_> = stages
        .flat_map(|steps| {
            let heading = has_several_stages.then(|| [stage(&steps[0]), String::new(), String::new()]);
            heading.into_iter().chain(steps.iter().map(step))
        })
        .collect();
    std::iter::once(title).chain(aligned(&rows)).collect()
}

pub(super) fn stage(step: &LiveStep) -> String {
    format!("stage {}", step.stage.as_deref().unwrap_or_default())
}

/// The three cells of a step: what was considered, its action, and a detail such as the last change of the rule.
pub(super) fn step(step: &LiveStep) -> [String; 3] {
    let is_matching_rule = step.rule.is_some() && step.action.is_some();
    let detail = match (is_matching_rule, &step.change) {
        (true, Some(last)) => change(last),
        (true, None) => "not stored".to_string(),
        (false, _) => step.message.clone(),
    };
    // For a rule that matches, the message lists the options of that rule.
    let has_options = is_matching_rule && !step.message.is_empty();
    let detail = if has_options { format!("{}; {detail}", step.message) } else { detail };
    [label(step), step.action.as_ref().map_or("no match".to_owned(), ToString::to_string), detail]
}

/// What was considered: `default/web rule 2`, `profile web` or `failsafe`.
fn label(step: &LiveStep) -> String {
    let rule = step.rule.map(|rule| format!(" rule {rule}")).unwrap_or_default();
    let check = step.check.as_ref().map(ToString::to_string).unwrap_or_default();
    match (&step.tier, &step.policy) {
        (Some(tier), Some(policy)) => format!("{tier}/{}{rule}", full_name(policy)),
        (None, Some(policy)) => format!("{} {}{rule}", policy.kind, full_name(policy)),
        (Some(tier), None) => format!("{check} {tier}"),
        (None, None) => check,
    }
}

/// `revision 4702, ana, 2026-12-01: ticket 88`.
fn change(Change { revision, author, time, reason }: &Change) -> String {
    if author.is_empty() {
        return format!("revision {revision} or earlier");
    }
    let date = time.split('T').next().unwrap_or_default();
    format!("revision {revision}, {author}, {date}{}{reason}", if reason.is_empty() { "" } else { ": " })
}

pub(super) fn full_name(object: &Reference) -> String {
    object.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default() + &object.name
}

/// Indented lines with columns.
pub(super) fn aligned<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> Vec<String> {
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default() + GAP;
    let widths: Vec<usize> = (0..COLUMNS).map(width).collect();
    let line = |row: &[String; COLUMNS]| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        format!("  {}", cells.collect::<String>())
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn denied_connection_has_the_rule_with_its_author() {
        let policy = |name: &str| json!({"kind": "GlobalNetworkPolicy", "name": name});
        let status = json!({"revision": 4711, "verdict": "Deny", "notes": [], "halves": [{
            "node": "host1", "interface": "eth0", "direction": "Ingress", "verdict": "Deny",
            "endpoint": {"kind": "HostEndpoint", "name": "host1-eth0"}, "steps": [
                {"stage": "input", "check": "failsafe"},
                {"stage": "input", "tier": "default", "policy": policy("allow-ssh"), "message": "differs in protocol"},
                {"stage": "input", "tier": "default", "policy": policy("web"), "rule": 2, "action": "Deny",
                    "revision": 4702, "author": "ana", "time": "2026-12-01T10:11:12Z", "reason": "ticket 88"}]}]});
        let expected = "\
Deny at revision 4711
host1 eth0 ingress, HostEndpoint host1-eth0
  failsafe            no match
  default/allow-ssh   no match  differs in protocol
  default/web rule 2  Deny      revision 4702, ana, 2026-12-01: ticket 88
";
        assert_eq!(render(&serde_json::from_value(status).unwrap()), expected);
    }

    #[test]
    fn choices_have_the_flags_that_differ() {
        let choice = |interface: &str, verdict: &str| json!({"from": "10.0.0.5", "to": "10.0.0.1:443/tcp", "interface": interface, "verdict": verdict});
        let status = json!({"revision": 5, "halves": [], "notes": [],
            "choices": [choice("*", "Allow"), choice("eth0", "Deny")]});
        let expected = "\
No single answer at revision 5. Choose one of these:
  --interface '*'   Allow
  --interface eth0  Deny
";
        assert_eq!(render(&serde_json::from_value(status).unwrap()), expected);
    }
}
