//! Prints a translated firewall as our own commands: as the preview of `import`, and as a rules file for `import --commands`.

use appliance_importer::{Import, ShellLine};
use appliance_planner::rule_command::RuleCommand;
use appliance_planner::text::quoted_words;
use appliance_resources::command::{BatchSpec, ListSpec, ProtectSpec, RuleSpec};
use appliance_resources::protection::COMMENT;
use appliance_resources::rule_text::RuleText;
use appliance_resources::{PolicyType, Rule};

use crate::facts::import::{ImportSection, Item};
use crate::facts::rule_cells;
use crate::output::printable;

/// Upper limit for the lines of one section. More would hide the list of differences at the end of the preview.
const RULES_MAX: usize = 200;

/// What the user sees before the change.
pub(super) fn preview(
    Import { protect, batch, differences, .. }: &Import,
    hosts: &[String],
) -> Vec<ImportSection> {
    let entries = |addresses: &[String]| format!("{} entries", addresses.len());

    let mut commands = vec![ShellLine::Command(quoted_words(protect_arguments(protect, hosts)))];
    for block in &batch.block {
        commands.push(match &block.list {
            Some(name) => {
                ShellLine::Commented(format!("block --list {name}").into(), entries(&block.addresses))
            }
            None => ShellLine::Command(format!("block {}", block.addresses.join(","))),
        });
    }
    commands.extend(
        batch.deny.iter().map(|rule| RuleCommand::Deny(rule.clone()).to_string()).map(ShellLine::Command),
    );
    commands.extend(
        batch.allow.iter().map(|rule| RuleCommand::Allow(rule.clone()).to_string()).map(ShellLine::Command),
    );
    commands.extend(nat_commands(batch).map(ShellLine::Command));

    let lists = batch.lists.iter().map(|list| format!("{}: {}", list.name, entries(&list.addresses)));

    let incoming =
        batch.ingress.iter().chain(&batch.forwarded).map(|rule| ordered(rule, PolicyType::Ingress));
    let mut rules: Vec<ShellLine> =
        incoming.chain(batch.egress.iter().map(|rule| ordered(rule, PolicyType::Egress))).collect();
    rules.dedup();

    vec![
        shortened("The other firewall as commands:", commands),
        shortened("Lists:", lists.map(ShellLine::Command).collect()),
        shortened("In this order, after deny and before allow:", rules),
        ImportSection::List("Differences:", differences.iter().cloned().map(Item::Sentence).collect()),
    ]
}

/// The lines for a rules file. Each list is replaced by its addresses, because the file must be complete.
pub(super) fn rules_file(
    Import { protect, batch, differences, .. }: &Import,
    hosts: &[String],
) -> Result<String, String> {
    let ordered = batch.ingress.len() + batch.egress.len() + batch.forwarded.len();
    if ordered > 0 {
        return Err(format!(
            "commands cannot express this firewall, because the order of {ordered} of its rules matters. Import it without --commands; \
             `appliance export` then prints the other rules"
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
    let with_addresses = |rule| without_lists(rule, &batch.lists);
    lines.extend(batch.deny.iter().map(|rule| RuleCommand::Deny(with_addresses(rule)).to_string()));
    lines.extend(batch.allow.iter().map(|rule| RuleCommand::Allow(with_addresses(rule)).to_string()));
    lines.extend(nat_commands(batch));
    Ok(lines.iter().map(|line| printable(line) + "\n").collect())
}

fn nat_commands(batch: &BatchSpec) -> impl Iterator<Item = String> {
    let forwards = batch.port_forward.iter().cloned().map(RuleCommand::PortForward);

    forwards.chain(batch.masquerade.iter().cloned().map(RuleCommand::Masquerade)).map(|rule| rule.to_string())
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

fn shortened(heading: &'static str, lines: Vec<ShellLine>) -> ImportSection {
    let omitted = lines.len().saturating_sub(RULES_MAX);

    let mut items = Vec::from_iter(lines.into_iter().take(RULES_MAX).map(Item::Shell));
    if omitted > 0 {
        items.push(Item::Sentence(format!("… and {omitted} more; -o yaml prints all").into()));
    }
    ImportSection::List(heading, items)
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

/// The preview line for a rule whose position matters, so that no `allow` or `deny` command can express it.
fn ordered(rule: &Rule, direction: PolicyType) -> ShellLine {
    // The cells of a table do not name the source ports, so this line adds them itself.
    let mut from_any_port = rule.clone();
    from_any_port.source.ports.clear();
    from_any_port.source.not_ports.clear();
    let [service, action, peers] = rule_cells::cells(&from_any_port, direction);

    let preposition = if direction == PolicyType::Ingress { "from " } else { "" };
    let mut text = format!("{action} {service} {preposition}{peers}");
    if let Some(ports) = RuleText::of(rule).source_ports {
        text += &format!(", source port {ports}");
    }

    match rule.metadata.as_ref().and_then(|metadata| metadata.annotations.get(COMMENT)) {
        Some(comment) => ShellLine::Commented(text.into(), comment.clone()),
        None => ShellLine::Command(text),
    }
}
