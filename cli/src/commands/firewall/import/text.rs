//! The result of an import, in the form of commands.

use appliance_importer::Import;
use appliance_planner::text::{nat_arguments, quoted_words, rule_arguments};
use appliance_resources::command::{BatchSpec, ListSpec, ProtectSpec, RuleSpec};
use appliance_resources::protection::COMMENT;
use appliance_resources::rule_text::RuleText;
use appliance_resources::{PolicyType, Rule};

use crate::output::printable;
use crate::output::rule_table;

/// With more rules of one kind, the differences would be hard to find.
const RULES_MAX: usize = 200;

pub(super) fn render(Import { protect, batch, differences, .. }: &Import, hosts: &[String]) -> String {
    let mut commands = vec![quoted_words(protect_arguments(protect, hosts))];
    for block in &batch.block {
        commands.push(match &block.list {
            Some(name) => format!("block --list {name}  # {} entries", block.addresses.len()),
            None => format!("block {}", block.addresses.join(",")),
        });
    }
    commands.extend(batch.deny.iter().map(|rule| quoted_words(rule_arguments("deny", rule))));
    commands.extend(batch.allow.iter().map(|rule| quoted_words(rule_arguments("allow", rule))));
    commands.extend(nat_commands(batch));
    let lists: Vec<String> =
        batch.lists.iter().map(|list| format!("{}: {} entries", list.name, list.addresses.len())).collect();
    let incoming =
        batch.ingress.iter().chain(&batch.forwarded).map(|rule| ordered(rule, PolicyType::Ingress));
    let mut rules: Vec<String> =
        incoming.chain(batch.egress.iter().map(|rule| ordered(rule, PolicyType::Egress))).collect();
    rules.dedup();
    [
        section("The other firewall as commands:", &commands, RULES_MAX),
        section("Lists:", &lists, RULES_MAX),
        section("In this order, after deny and before allow:", &rules, RULES_MAX),
        section("Differences:", differences, usize::MAX),
    ]
    .concat()
}

/// The lines for a rules file. The addresses of a list stand in its place, because the file must be complete.
pub(super) fn rules_file(
    Import { protect, batch, differences, .. }: &Import,
    hosts: &[String],
) -> Result<String, String> {
    let ordered = batch.ingress.len() + batch.egress.len() + batch.forwarded.len();
    if ordered > 0 {
        return Err(format!(
            "commands cannot express this firewall, because the order of {ordered} of its rules matters. Import it without --commands; \
             `appliance ctl export` then prints the other rules"
        ));
    }
    let mut protection = protect_arguments(protect, hosts);
    if !protect.ssh_ports.is_empty() {
        let ports: Vec<String> = protect.ssh_ports.iter().map(u16::to_string).collect();
        protection.extend(["--ssh-port".to_owned(), ports.join(",")]);
    }
    let mut lines: Vec<String> =
        differences.iter().map(|difference| format!("# Difference: {difference}")).collect();
    lines.push(quoted_words(protection));
    let addresses = batch.block.iter().flat_map(|block| &block.addresses);
    lines.extend(addresses.map(|address| quoted_words(["block", address])));
    for (verb, rules) in [("deny", &batch.deny), ("allow", &batch.allow)] {
        lines.extend(
            rules.iter().map(|rule| quoted_words(rule_arguments(verb, &without_lists(rule, &batch.lists)))),
        );
    }
    lines.extend(nat_commands(batch));
    Ok(lines.iter().map(|line| printable(line) + "\n").collect())
}

fn nat_commands(batch: &BatchSpec) -> impl Iterator<Item = String> {
    let forwards = batch.port_forward.iter().map(|rule| nat_arguments("port-forward", rule));

    forwards.chain(batch.masquerade.iter().map(|rule| nat_arguments("masquerade", rule))).map(quoted_words)
}

fn without_lists(rule: &RuleSpec, lists: &[ListSpec]) -> RuleSpec {
    let addresses =
        |value: &String| match lists.iter().find(|list| list.name == value.trim_start_matches("list:")) {
            Some(list) => list.addresses.clone(),
            None => vec![value.clone()],
        };
    let replaced = |values: &Option<Vec<String>>| Some(values.as_ref()?.iter().flat_map(addresses).collect());
    RuleSpec { from: replaced(&rule.from), to: replaced(&rule.to), ..rule.clone() }
}

pub(super) fn section(title: &str, lines: &[String], limit: usize) -> String {
    if lines.is_empty() {
        return String::new();
    }
    let mut text: String = lines.iter().take(limit).map(|line| format!("  {}\n", printable(line))).collect();
    if lines.len() > limit {
        text += &format!("  … and {} more; -o yaml prints all\n", lines.len() - limit);
    }
    format!("{title}\n{text}\n")
}

fn protect_arguments(protect: &ProtectSpec, hosts: &[String]) -> Vec<String> {
    let mut words = vec!["protect".to_owned(), hosts.join(",")];
    let joined = |values: &Option<Vec<String>>| values.as_ref().map(|values| values.join(","));
    for (flag, value) in [
        ("--ssh-from", joined(&protect.ssh_from)),
        ("--ssh-on", joined(&protect.ssh_on)),
        ("--outgoing", protect.outgoing.clone()),
        ("--forward", protect.forward.clone()),
    ] {
        words.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
    }
    words
}

fn ordered(rule: &Rule, direction: PolicyType) -> String {
    let [service, action, peers] = rule_table::cells(rule, direction);
    let peers = peers.replace(
        "some ports",
        &format!("source port {}", RuleText::of(rule).source_ports.unwrap_or_default()),
    );
    let comment = rule.metadata.as_ref().and_then(|metadata| metadata.annotations.get(COMMENT));
    let comment = comment.map(|comment| format!("  # {comment}")).unwrap_or_default();
    format!(
        "{action} {service} {}{peers}{comment}",
        if direction == PolicyType::Ingress { "from " } else { "" }
    )
}
