//! Prints the result of an import and the steps of a switch.

use appliance_importer::{Import, Switch};
use appliance_planner::rule_command::RuleCommand;
use appliance_resources::Rule;
use appliance_resources::command::ProtectSpec;
use appliance_resources::name_list::first_names;
use appliance_resources::protection::COMMENT;
use appliance_resources::rule_text::RuleText;

/// The addresses of a list that are printed. The others are counted.
const ADDRESSES_MAX: usize = 6;

/// The commands and the ordered rules, in the order in which a packet meets them.
pub(crate) fn import(import: &Import) -> Vec<String> {
    let batch = &import.batch;
    let mut lines = vec![protect(&import.protect)];

    for list in &batch.lists {
        lines.push(format!("list {}: {}", list.name, first_names(&list.addresses, ADDRESSES_MAX)));
    }
    for block in &batch.block {
        let list = block.list.as_ref().map(|name| format!("--list {name}: ")).unwrap_or_default();
        lines.push(format!("block {list}{}", first_names(&block.addresses, ADDRESSES_MAX)));
    }

    lines.extend(batch.deny.iter().map(|rule| RuleCommand::Deny(rule.clone()).to_string()));
    for (direction, rules) in
        [("incoming", &batch.ingress), ("outgoing", &batch.egress), ("forwarded", &batch.forwarded)]
    {
        lines.extend(rules.iter().map(|rule| format!("ordered {direction}: {}", ordered(rule))));
    }
    lines.extend(batch.allow.iter().map(|rule| RuleCommand::Allow(rule.clone()).to_string()));
    lines.extend(batch.port_forward.iter().map(|rule| RuleCommand::PortForward(rule.clone()).to_string()));
    lines.extend(batch.masquerade.iter().map(|rule| RuleCommand::Masquerade(rule.clone()).to_string()));

    lines.extend(import.bypassed.iter().map(|port| format!("bypassed by {}: {port}", port.publisher)));
    if !import.filters_incoming {
        lines.push("the other firewall does not filter incoming connections".to_owned());
    }
    lines
}

pub(crate) fn switch(switch: &Switch) -> Vec<String> {
    let mut lines: Vec<String> = switch.steps.iter().map(|step| format!("step: {}", step.text())).collect();
    lines.extend(switch.nat.iter().map(|command| format!("loads NAT: {command}")));

    for (path, content) in &switch.files {
        lines.push(format!("file {}", path.display()));
        lines.extend(content.lines().map(|line| format!("  | {}", line.replace('\t', "  "))));
    }

    if lines.is_empty() {
        lines.push("nothing to do".to_owned());
    }
    lines
}

fn protect(spec: &ProtectSpec) -> String {
    let ports: Vec<String> = spec.ssh_ports.iter().map(u16::to_string).collect();
    let flags = [
        ("--ssh-port", (!ports.is_empty()).then(|| ports.join(","))),
        ("--ssh-from", spec.ssh_from.as_ref().map(|nets| nets.join(","))),
        ("--ssh-on", spec.ssh_on.as_ref().map(|names| names.join(","))),
        ("--outgoing", spec.outgoing.clone()),
        ("--forward", spec.forward.clone()),
    ];

    let mut line = "protect".to_owned();
    for (flag, value) in flags {
        if let Some(value) = value {
            line += &format!(" {flag} {value}");
        }
    }
    line
}

fn ordered(rule: &Rule) -> String {
    let text = RuleText::of(rule);
    match rule.metadata.as_ref().and_then(|metadata| metadata.annotations.get(COMMENT)) {
        Some(comment) => format!("{text}  # {comment}"),
        None => text.to_string(),
    }
}
