//! The answer of `trace` as text: the verdict, and for each endpoint what was considered and what decided.

use serde_json::Value;

use super::printable;
use crate::object::{array, text};

/// The flags that choose one of several ways, and the fields that have their values.
const CHOICES: [(&str, &str); 4] =
    [("--from", "from"), ("--to", "to"), ("--interface", "interface"), ("--out-interface", "outInterface")];

/// Blanks between columns.
const GAP: usize = 2;

pub(crate) fn render(status: &Value) -> String {
    let revision = &status["revision"];
    let mut lines = match status["verdict"].as_str() {
        Some(verdict) => vec![format!("{verdict} at revision {revision}")],
        None => choices(revision, array(status, "/choices")),
    };
    for half in array(status, "/halves") {
        lines.extend(endpoint(half));
    }
    lines
        .extend(array(status, "/notes").iter().filter_map(Value::as_str).map(|note| format!("Note: {note}")));
    lines.iter().map(|line| printable(line.trim_end()) + "\n").collect()
}

/// The flags for each way, without those that are the same for all.
fn choices(revision: &Value, choices: &[Value]) -> Vec<String> {
    let differs = |field: &str| choices.iter().any(|choice| choice[field] != choices[0][field]);
    let flags: Vec<_> = CHOICES.into_iter().filter(|(_, field)| differs(field)).collect();
    let row = |choice: &Value| {
        let given = flags.iter().filter_map(|(flag, field)| match choice[*field].as_str()? {
            "*" => Some(format!("{flag} '*'")),
            value => Some(format!("{flag} {value}")),
        });
        [given.collect::<Vec<_>>().join(" "), text(choice, "/verdict")]
    };
    let rows: Vec<_> = choices.iter().map(row).collect();
    let title = format!("No single answer at revision {revision}. Choose one of these:");
    std::iter::once(title).chain(aligned(&rows)).collect()
}

/// An endpoint with one line for each policy.
fn endpoint(half: &Value) -> Vec<String> {
    let name = |pointer: &str| text(half, pointer);
    let endpoint = match half["endpoint"].is_object() {
        true => format!(", {} {}", name("/endpoint/kind"), full_name(&half["endpoint"])),
        false => String::new(),
    };
    let packet = if half["reply"] == true { " of the answer" } else { "" };
    let direction = name("/direction").to_lowercase();
    let title = format!("{} {} {direction}{packet}{endpoint}", name("/node"), name("/interface"));
    let steps = array(half, "/steps");
    let stages = steps.chunk_by(|one, next| one["stage"] == next["stage"]);
    let is_long = stages.clone().count() > 1;
    let rows: Vec<_> = stages
        .flat_map(|steps| {
            let stage = is_long
                .then(|| [format!("stage {}", text(&steps[0], "/stage")), String::new(), String::new()]);
            stage.into_iter().chain(steps.iter().map(step))
        })
        .collect();
    std::iter::once(title).chain(aligned(&rows)).collect()
}

pub(super) fn step(step: &Value) -> [String; 3] {
    let action = step["action"].as_str().unwrap_or("no match").to_string();
    let message = text(step, "/message");
    let detail = match (step["rule"].is_number(), step["revision"].as_u64()) {
        (true, Some(_)) => change(step),
        (true, None) => "not stored".to_string(),
        (false, _) => message,
    };
    [label(step), action, detail]
}

/// What was considered: `default/web rule 2`, `profile web` or `failsafe`.
fn label(step: &Value) -> String {
    let tier = step["tier"].as_str();
    let rule = step["rule"].as_u64().map(|rule| format!(" rule {rule}")).unwrap_or_default();
    match (tier, step["policy"].is_object()) {
        (Some(tier), true) => format!("{tier}/{}{rule}", full_name(&step["policy"])),
        (None, true) => {
            format!("{} {}{rule}", text(step, "/policy/kind"), full_name(&step["policy"]))
        }
        (Some(tier), false) => format!("{} {tier}", text(step, "/check")),
        (None, false) => text(step, "/check"),
    }
}

/// `revision 4702, ana, 2026-12-01: ticket 88`.
fn change(step: &Value) -> String {
    if step["author"] == "" {
        return format!("revision {} or earlier", step["revision"]);
    }
    let date: String = text(step, "/time").chars().take_while(|letter| *letter != 'T').collect();
    let reason = match text(step, "/reason") {
        reason if reason.is_empty() => reason,
        reason => format!(": {reason}"),
    };
    format!("revision {}, {}, {date}{reason}", step["revision"], text(step, "/author"))
}

pub(super) fn full_name(object: &Value) -> String {
    let namespace = object["namespace"].as_str().map(|namespace| format!("{namespace}/"));
    namespace.unwrap_or_default() + &text(object, "/name")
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
        assert_eq!(render(&status), expected);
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
        assert_eq!(render(&status), expected);
    }
}
