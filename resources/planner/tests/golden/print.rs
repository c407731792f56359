//! Prints plans and objects in a few lines each.

use appliance_planner::plan::{ObjectPlan, Operation};
use appliance_resources::command::CommandStatus;
use appliance_resources::protection::COMMAND;
use appliance_resources::rule_text::RuleText;
use appliance_resources::{AnyResource, PolicyType, ResourceKey, Rule, labels};
use serde_json::Value;

use crate::cluster::Objects;

/// The items of a list that are printed. The others are counted.
const ITEMS_MAX: usize = 12;

/// What a command tells the user.
pub(crate) fn statements(status: &CommandStatus) -> Vec<String> {
    let messages = status.messages.iter().map(|message| format!("> {message}"));
    let warnings = status
        .warnings
        .iter()
        .map(|warning| format!("warning {}: {}", warning.reason.as_str(), warning.message));
    let difference = status.difference.iter().map(|line| format!("diff {line}"));
    messages.chain(warnings).chain(difference).collect()
}

/// The changes of a plan in their order, and then its other preconditions.
pub(crate) fn steps(plan: &ObjectPlan, stored: &Objects) -> Vec<String> {
    let mut lines = Vec::new();
    let mut conditions = Vec::new();
    for step in plan.steps() {
        match &step.operation {
            Operation::Put(object) => lines.extend(change(&step.key, stored.get(&step.key), Some(object))),
            Operation::Delete => lines.extend(change(&step.key, stored.get(&step.key), None)),
            Operation::Keep(_) => conditions.push(format!("kept {}", name(&step.key))),
            Operation::Read if step.version == 0 => conditions.push(format!("no {}", name(&step.key))),
            Operation::Read => conditions.push(format!("same {}", name(&step.key))),
        }
    }

    if plan.depends_on_endpoints {
        conditions.push("no newer HostEndpoint".to_owned());
    }
    if !conditions.is_empty() {
        lines.push(format!("requires {}", conditions.join(", ")));
    }
    lines
}

/// A new object has all its fields, and an update has those that differ.
pub(crate) fn change(
    key: &ResourceKey,
    before: Option<&AnyResource>,
    after: Option<&AnyResource>,
) -> Vec<String> {
    let name = name(key);
    let Some(after) = after.map(fields) else { return vec![format!("delete {name}")] };
    let Some(before) = before.map(fields) else {
        return vec![format!("create {name}: {}", after.join("; "))];
    };

    let mut lines = vec![format!("update {name}")];
    for (word, these, those) in [("was", &before, &after), ("now", &after, &before)] {
        let differing: Vec<&str> =
            these.iter().filter(|field| !those.contains(field)).map(String::as_str).collect();
        if !differing.is_empty() {
            lines.push(format!("  {word} {}", differing.join("; ")));
        }
    }
    lines
}

/// `gnp/protected-ping`.
pub(crate) fn name(key: &ResourceKey) -> String {
    let kind = key.kind.short_names().first().map_or(key.kind.singular(), |name| (*name).to_owned());
    format!("{kind}/{}", key.name)
}

/// The labels (`key=value`), the annotations (`@key=value`) and the fields of `spec`.
fn fields(object: &AnyResource) -> Vec<String> {
    // The name of a rule has a hash of its command, and the label of the tier repeats `spec.tier`.
    let labels = object.meta().labels.iter().filter(|(key, _)| *key != labels::TIER);
    let annotations = object.meta().annotations.iter().filter(|(key, _)| *key != COMMAND);

    let mut fields: Vec<String> = labels.map(|(key, value)| format!("{key}={value}")).collect();
    fields.extend(annotations.map(|(key, value)| format!("@{key}={value}")));

    for (field, value) in object.to_value()["spec"].as_object().into_iter().flatten() {
        let text = match field.as_str() {
            "ingress" => rules(object, PolicyType::Ingress),
            "egress" => rules(object, PolicyType::Egress),
            "types" if has_implied_types(object) => continue,
            _ => flow(value),
        };
        fields.push(format!("{field} {text}"));
    }
    fields
}

/// Whether a policy applies in exactly the directions in which it has rules.
fn has_implied_types(object: &AnyResource) -> bool {
    let mut with_rules = vec![PolicyType::Ingress, PolicyType::Egress];
    with_rules.retain(|direction| !object.rules_for(*direction).is_empty());
    object.policy().is_some_and(|spec| spec.types == with_rules)
}

fn rules(object: &AnyResource, direction: PolicyType) -> String {
    list(object.rules_for(direction).iter().map(rule).collect(), " | ")
}

/// The text of a rule is the same for a host and for a name in DNS, so the latter gets a mark.
fn rule(rule: &Rule) -> String {
    let has_domains = !rule.source.domains.is_empty() || !rule.destination.domains.is_empty();
    format!("{}{}", RuleText::of(rule), if has_domains { " (DNS)" } else { "" })
}

/// A value without quotes. An object has only its values, such as `TCP 22`.
pub(crate) fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => list(items.iter().map(flow).collect(), ", "),
        Value::Object(fields) => fields.values().map(flow).collect::<Vec<_>>().join(" "),
        other => other.to_string(),
    }
}

fn list(items: Vec<String>, separator: &str) -> String {
    if items.len() > ITEMS_MAX {
        return format!("[{} and {} more]", items[..ITEMS_MAX].join(separator), items.len() - ITEMS_MAX);
    }
    format!("[{}]", items.join(separator))
}
