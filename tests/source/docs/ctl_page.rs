//! The reference page of `appliance ctl`, from the definition of its command line.

use std::fmt::Write as _;

use clap::{Arg, Args as _, Command};

use super::kind_page::{escape, wrap};

const ABOUT: &str = "\
# Commands

These commands manage the rules and the cluster. Each also works after `appliance ctl`, and after a link named `calicoctl` to the binary.
`appliance COMMAND --help` shows the same texts on the command line.

On a host with a node, run it as root. It needs no credentials there. From another machine, use `--kubeconfig FILE`.

For scripts, [another page](json.md) lists the JSON of each command, and the exit statuses.
";

/// The whole page.
pub(super) fn page() -> String {
    let mut ctl = appliance_cli::Args::augment_args(Command::new("appliance"));
    ctl.build();
    let mut page = ABOUT.to_owned() + "\n| command | purpose |\n|---|---|\n";
    let mut sections = String::new();
    for command in commands(&ctl) {
        add_command(&mut page, &mut sections, command, command.get_name());
    }
    page + "\n## Options of all commands\n\n" + &options(&ctl, |_| true) + &sections
}

/// Adds the row and the section of a command, or of each command below it.
fn add_command(table: &mut String, sections: &mut String, command: &Command, name: &str) {
    if command.has_subcommands() {
        for inner in commands(command) {
            add_command(table, sections, inner, &format!("{name} {}", inner.get_name()));
        }
        return;
    }
    let about = escape(&command.get_about().map(ToString::to_string).unwrap_or_default());
    let anchor = name.replace(' ', "-");
    let _ = writeln!(table, "| [`{name}`](#{anchor}) | {about} |");
    let _ = write!(
        sections,
        "\n## {name}\n\n{}\n\n```text\n{}\n```\n",
        wrap(&format!("{about}.")),
        usage(command, name)
    );
    let options = options(command, |argument| !argument.is_global_set());
    if !options.is_empty() {
        let _ = write!(sections, "\n{options}");
    }
    let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    sections.push_str(&examples(&help));
}

fn commands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help")
}

fn usage(command: &Command, name: &str) -> String {
    let usage = command.clone().bin_name(format!("appliance {name}")).render_usage().to_string();
    let lines = usage.strip_prefix("Usage: ").unwrap_or(&usage).lines();
    lines.map(|line| line.strip_prefix("       ").unwrap_or(line)).collect::<Vec<_>>().join("\n")
}

/// A table of the arguments and options.
fn options(command: &Command, shown: impl Fn(&Arg) -> bool) -> String {
    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set() && shown(argument));
    let rows: String = arguments.filter(|argument| argument.get_id() != "help").map(row).collect();
    if rows.is_empty() { rows } else { format!("| option | meaning |\n|---|---|\n{rows}") }
}

fn row(argument: &Arg) -> String {
    let name = appliance_cli::flag_name(argument).replace('|', "\\|");
    format!("| `{name}` | {} |\n", escape(&appliance_cli::full_flag_text(argument)))
}

/// The text after the options in the help: indented lines are examples, the others are sentences.
fn examples(help: &str) -> String {
    let mut text = String::new();
    for paragraph in paragraphs(help) {
        let lines: Vec<&str> = paragraph.lines().filter(|line| *line != "Examples:").collect();
        if lines.first().is_some_and(|line| line.starts_with(' ')) {
            let indent =
                lines.iter().filter(|line| !line.is_empty()).map(|line| line.len() - line.trim_start().len());
            let indent = indent.min().unwrap_or(0);
            let lines: Vec<&str> = lines.iter().map(|line| line.get(indent..).unwrap_or_default()).collect();
            let is_script = !lines.iter().any(|line| line.trim_start().starts_with("$ "));
            let language = if is_script { "sh" } else { "text" };
            let _ = write!(text, "\n```{language}\n{}\n```\n", lines.join("\n"));
        } else {
            let _ = write!(text, "\n{}\n", wrap(&escape(&lines.join(" "))));
        }
    }
    text
}

/// Splits a help text where indented and other lines meet.
fn paragraphs(help: &str) -> Vec<String> {
    let mut paragraphs: Vec<String> = Vec::new();
    let mut was_indented = None;
    for line in help.lines() {
        let is_indented = line.starts_with(' ');
        match (paragraphs.last_mut(), was_indented) {
            (Some(last), Some(before)) if before == is_indented || line.is_empty() => {
                last.push_str(line);
                last.push('\n');
            }
            _ if line == "Examples:" || line.is_empty() => continue,
            _ => {
                paragraphs.push(format!("{line}\n"));
                was_indented = Some(is_indented);
            }
        }
    }
    paragraphs.iter().map(|paragraph| paragraph.trim_end().to_owned()).collect()
}
