//! Renders the help from clap's definition of the command line: examples first, and then the flags and commands in groups.
//!
//! `-h` has only the flags without a heading, each with the first paragraph of its text, so that it fits on one screen.

use appliance_resources::Message;
use appliance_resources::compact::CompactSort;
use clap::{Arg, ArgAction, Command, CommandFactory};

use crate::args::Calicoctl;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Screen, Tone, UNLIMITED};
use crate::views::table::{Cell, cell};

/// `appliance --help`, and the beginning of `man appliance`. It fits on a screen of 80 columns and 24 lines.
pub const MAIN: &str = "\
A firewall for this host and its cluster.

Examples:
  appliance protect --allow https        Close all ports except SSH and 443
  appliance allow 5432/tcp --from role=web --to role=db
  appliance allow 443/tcp --remove       Remove a rule: repeat it with --remove
  appliance trace 10.0.0.9 db1:5432      Can this client connect? If not, why?

Usage: appliance COMMAND
  status [--all]       Show what is open and to whom, on this host or on all
  protect, unprotect   Close the ports of a host, or open them all again
  import               Take over the rules of ufw, firewalld, iptables or nft
  allow, deny          Open or close a port; `appliance services` lists names
  block, unblock       Drop everything from an address, on all hosts
  port-forward         Send a port to another machine; see also `masquerade`
  drops, flows, trace  Show denied connections, all of them, or the fate of one
  history, undo        List changes or take one back; `confirm` keeps a trial
  cluster, dashboard   Check the cluster with `cluster status`; open a web page
  token create, join   Add a host: the first prints the line to run on it
  label                Name hosts for rules: appliance label web1 role=web
  disarm, arm          Open this host for some minutes, or close it again
  install, run, reset  Install the node, run it, or delete its data

More: appliance COMMAND -h, appliance help all, man appliance
";

/// The answer to a word that resembles no command. It names no command that deletes data or opens a host.
pub(crate) const COMMON_COMMANDS: &str = "\
Common commands:
  status [--all]    Show what is open and to whom, on this host or on all
  protect           Close the ports of a host
  allow, deny       Open or close a port
  block, unblock    Drop everything from an address, or end that
  drops, trace      Show denied connections, or test one connection
  history, undo     List the changes, or take one back
  cluster status    Check the cluster
  token create      Add a host
  snapshot save     Make a backup

All commands: appliance help all
";

/// The width of the help in a pipe, and its maximum width on a terminal. Longer lines are hard to read.
const WIDTH: usize = 80;
const WIDTH_MAX: usize = 110;

/// Each heading with its commands.
const GROUPS: [(&str, &str); 8] = [
    (
        "Protect hosts",
        "protect import allow deny block status services label unblock unprotect never-block list refresh export sync",
    ),
    ("NAT", "port-forward masquerade"),
    ("See the traffic", "drops flows trace suggest unused dashboard"),
    ("Check and undo", "trial history undo rollback report sever"),
    ("Cluster", "cluster token join leave member leader node snapshot recover"),
    ("Access", "cluster-access kubeconfig credential ca"),
    (
        "Write policy in YAML",
        "apply get describe diff edit delete create replace patch validate explain test blame",
    ),
    ("Other", "datastore convert endpoint version completion"),
];

/// The heading of the flags that have none.
const OPTIONS: &str = "Options";

/// How much a help says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    Short,
    Full,
}

/// The help of the command with which these words begin, or of all commands.
pub(crate) fn render(screen: Screen, words: &[&str], length: Length) -> Page {
    let mut root = Calicoctl::command().name("appliance").bin_name("appliance");
    root.build();

    let mut command = &root;
    for word in words {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    let is_root = std::ptr::eq(command, &root);
    let length = if is_root { Length::Full } else { length };

    let width = if screen.width == UNLIMITED { WIDTH } else { screen.width.min(WIDTH_MAX) };
    let mut page = Page::new(Screen { width, ..screen });
    let after_help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let (examples, notes) = split_examples(&after_help);

    page.message(0, command.get_about().map(ToString::to_string).unwrap_or_default(), Tone::Plain);
    add_examples(&mut page, examples, length);
    add_usage(&mut page, command);
    add_commands(&mut page, command, is_root);
    let has_more = add_flags(&mut page, command, length);

    page.separate();
    if length == Length::Full {
        for note in notes.split("\n\n").filter(|note| !note.is_empty()) {
            page.message(0, note.replace('\n', " "), Tone::Plain);
        }
    } else if has_more {
        let name = command.get_bin_name().unwrap_or_default();
        let hint = Message::from("All options and more examples: ").shell(format!("{name} --help"));
        page.message(0, hint, Tone::Faint);
    }
    page
}

/// The examples of the short help with their heading, or an empty text.
pub(super) fn first_examples(command: &Command) -> String {
    let after_help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let (examples, _) = split_examples(&after_help);

    match examples.split("\n\n").next().filter(|first| !first.is_empty()) {
        Some(first) => format!("Examples:\n{first}\n"),
        None => String::new(),
    }
}

/// Divides the text after the options into its examples and its sentences. The examples are the indented lines below its first line,
/// which is their heading.
fn split_examples(text: &str) -> (&str, &str) {
    let rest = match text.split_once('\n') {
        Some((_heading, rest)) if rest.starts_with(' ') => rest,
        _ => return ("", text),
    };

    let lines = rest.split_inclusive('\n').take_while(|line| line.starts_with([' ', '\n']));
    let (examples, notes) = rest.split_at(lines.map(str::len).sum());
    (examples.trim_end(), notes)
}

fn add_examples(page: &mut Page, examples: &str, length: Length) {
    let shown =
        if length == Length::Short { examples.split("\n\n").next().unwrap_or_default() } else { examples };
    if shown.is_empty() {
        return;
    }

    heading(page, "Examples");
    for line in shown.lines().map(str::trim) {
        match line {
            "" => page.separate(),
            comment if comment.starts_with('#') => page.paragraph(INDENT, &[Span::new(comment, Tone::Faint)]),
            command => page.paragraph(INDENT, &[Span::new(command, Tone::Command)]),
        }
    }
}

fn add_usage(page: &mut Page, command: &Command) {
    page.separate();
    for line in command.clone().render_usage().to_string().lines() {
        let text = line.trim_start();
        page.paragraph(line.len() - text.len(), &[Span::plain(text)]);
    }
}

fn add_commands(page: &mut Page, command: &Command, is_root: bool) {
    let row = |inner: &Command| {
        let about = inner.get_about().map(ToString::to_string).unwrap_or_default();
        vec![cell(format!("{:11}", inner.get_name()), Tone::Strong), Span::of_message(&about, Tone::Plain)]
    };

    if is_root {
        for (title, names) in GROUPS {
            heading(page, title);
            page.table(
                &["", ""],
                &Vec::from_iter(names.split(' ').filter_map(|name| command.find_subcommand(name)).map(row)),
            );
        }
    } else if command.has_subcommands() {
        let inner =
            command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help");
        heading(page, "Commands");
        page.table(&["", ""], &Vec::from_iter(inner.map(row)));
    }
}

/// Adds the flags, grouped by their headings. Returns whether the short help has left some out.
fn add_flags(page: &mut Page, command: &Command, length: Length) -> bool {
    let mut groups: Vec<(&str, Vec<Vec<Cell>>)> = vec![(OPTIONS, Vec::new())];
    let mut flags: Vec<&Arg> =
        command.get_arguments().filter(|flag| !flag.is_hide_set() && flag.get_id() != "help").collect();
    flags.compact_sort_by_key(|flag| (flag.is_global_set(), !flag.is_positional()));

    for flag in flags {
        let title = flag.get_help_heading().unwrap_or(OPTIONS);
        let row =
            vec![cell(flag_name(flag), Tone::Strong), Span::of_message(flag_text(flag, length), Tone::Plain)];

        match groups.iter_mut().find(|(known, _)| *known == title) {
            Some((_, rows)) => rows.push(row),
            None => groups.push((title, vec![row])),
        }
    }

    // The short help has only the first group, which has the flags without a heading.
    let has_more = length == Length::Short && groups.len() > 1;
    if has_more {
        groups.truncate(1);
    }
    for (title, rows) in groups.into_iter().filter(|(_, rows)| !rows.is_empty()) {
        // The usage is the heading of a short help.
        if length == Length::Full {
            heading(page, title);
        }
        page.table(&["", ""], &rows);
    }
    has_more
}

/// `-f, --filename PATH`, or `PORT`.
pub fn flag_name(flag: &Arg) -> String {
    let short = flag.get_short().map(|letter| format!("-{letter}"));
    let long = flag.get_long().map(|name| format!("--{name}"));
    let names = Vec::from_iter(short.into_iter().chain(long)).join(", ");

    // The value of `--dry-run=server` is accepted only because kubectl has it.
    let takes_value =
        matches!(flag.get_action(), ArgAction::Set | ArgAction::Append) && !flag.is_require_equals_set();
    let values = flag.get_value_names().filter(|_| takes_value).unwrap_or_default();

    let words = [names.as_str()].into_iter().chain(values.iter().map(|value| value.as_str()));
    Vec::from_iter(words.filter(|word| !word.is_empty())).join(" ")
}

/// The complete text of a flag, with its default.
pub fn full_flag_text(flag: &Arg) -> String {
    flag_text(flag, Length::Full)
}

fn flag_text(flag: &Arg, length: Length) -> String {
    let help = flag.get_long_help().filter(|_| length == Length::Full).or(flag.get_help());
    let mut text =
        help.map(ToString::to_string).unwrap_or_default().replace(".\n\n", ". ").replace("\n\n", ". ");

    let takes_value = matches!(flag.get_action(), ArgAction::Set | ArgAction::Append);
    let defaults = Vec::from_iter(flag.get_default_values().iter().map(|value| value.to_string_lossy()));
    if takes_value && !defaults.is_empty() && !flag.is_hide_default_value_set() {
        text += &format!(" [default: {}]", defaults.join(" "));
    }
    text
}

fn heading(page: &mut Page, title: &str) {
    page.separate();
    page.paragraph(0, &[Span::new(format!("{title}:"), Tone::Strong)]);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of the smallest usual terminal.
    const LINES: usize = 24;

    fn help(words: &[&str], length: Length) -> String {
        render(Screen::PLAIN, words, length).finish()
    }

    fn fits(help: &str) -> bool {
        help.lines().count() <= LINES && help.lines().all(|line| line.chars().count() <= WIDTH)
    }

    #[test]
    fn each_command_is_in_one_group() {
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        let root = Calicoctl::command();
        let mut all: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();

        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn everyday_help_fits_on_one_screen_and_begins_with_examples() {
        assert!(fits(MAIN));

        let everyday = "protect unprotect import allow deny block unblock status services label drops flows trace history undo join sync";
        for name in everyday.split(' ') {
            let short = help(&[name], Length::Short);
            assert!(fits(&short), "{short}");
            assert!(
                short.find("Examples:").is_some_and(|examples| Some(examples) < short.find("Usage:")),
                "{short}"
            );
        }
    }

    #[test]
    fn full_help_has_each_flag() {
        let full = help(&["allow"], Length::Full);
        let root = Calicoctl::command();
        let flags = root.get_arguments().chain(root.find_subcommand("allow").unwrap().get_arguments());

        for name in flags.filter(|flag| !flag.is_hide_set()).filter_map(Arg::get_long) {
            assert!(full.contains(&format!("--{name}")), "{name}: {full}");
        }
        assert!(full.lines().all(|line| line.chars().count() <= WIDTH), "{full}");
    }

    #[test]
    fn help_of_commands_without_yaml_has_no_word_of_calico() {
        let commands = GROUPS[..3].iter().flat_map(|(_, names)| names.split(' ')).chain(["join", "leave"]);
        for name in commands {
            let full = help(&[name], Length::Full).to_lowercase();

            for word in [
                "tier",
                "endpoint",
                "policy",
                "policies",
                "object",
                "failsafe",
                "felix",
                "globalnetwork",
                "ctl ",
            ] {
                // A sentence may use such a word if it says that it is about YAML.
                let mut paragraphs = full.split("\n\n").flat_map(|part| part.split("\n  -"));
                assert_eq!(
                    paragraphs.find(|part| part.contains(word) && !part.contains("yaml")),
                    None,
                    "{name}: {word}"
                );
            }
        }
    }
}
