//! Records which commands and lists have had an effect, and which warnings were needed.
//!
//! A product that refuses or ignores commands would pass most other checks.

use std::collections::BTreeSet;

use clap::{ArgAction, Args as _};

use crate::facts::{Fact, Subject};
use crate::model::Model;
use crate::names::{DOMAINS, GAME, HOSTS, Machine, OFFICE, PHONE, WEB};
use crate::parse::{Arguments, POSITIONAL};
use crate::step::{Action, Command, Step, Way};
use crate::verdicts::{Probe, Verdict};

/// The commands of the model that take lists.
const WITH_LISTS: [&str; 7] = ["protect", "unprotect", "allow", "deny", "block", "unblock", "rollback"];

/// These flags need servers, which the simulated hosts do not have.
const UNTESTED_LISTS: [&str; 2] = ["--url", "--probe"];

/// What a step has done to the facts in force.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Outcome {
    Changed,
    Unchanged,
    /// The step has not run, because the model cannot judge it.
    Skipped,
}

/// A kind of warning that the judge demands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    /// A connection opens, although the command does not name it.
    Opens,
    Closes,
    /// A new `deny` wins over a narrower `allow`.
    Overrules,
    /// A new rule does not decide.
    Overridden,
    /// The verdict of a removed rule stays.
    Remains,
}

#[derive(Default)]
pub(crate) struct Coverage {
    /// The first words of the commands that have succeeded.
    pub(crate) verbs: BTreeSet<&'static str>,
    /// The forms of lists that no command has had with an effect of each value yet.
    pub(crate) missing_lists: BTreeSet<String>,
    /// The warnings that were needed and given, each with the direction, the other end and the port of a connection.
    warnings: BTreeSet<(Warning, Way, Machine, u16)>,
    /// What the user was shown, each with a situation in which the judge has confirmed it.
    pub(crate) shown: BTreeSet<(&'static str, &'static str)>,
}

impl Coverage {
    /// Waits for the forms of all lists in these steps, and for each flag of `ctl` that takes a list but is in none of them.
    pub(crate) fn of_lists<'a>(steps: impl Iterator<Item = &'a Step>) -> Coverage {
        let mut coverage = Coverage::default();
        let mut flags = flags_with_lists();
        for step in steps {
            let Step::Run(command) = step else { continue };
            for (flag, form) in lists(command) {
                flags.remove(&format!("{} {flag}", Arguments::of(&command.action).verb));
                coverage.missing_lists.insert(form);
            }
        }

        coverage.missing_lists.extend(flags);
        coverage
    }

    pub(crate) fn add_shown(
        &mut self,
        view: &'static str,
        situations: impl IntoIterator<Item = &'static str>,
    ) {
        self.shown.extend(situations.into_iter().map(|situation| (view, situation)));
    }

    pub(crate) fn add_warning(&mut self, kind: Warning, probe: Probe) {
        self.warnings.insert((kind, probe.way, probe.other, probe.port));
    }

    /// The kinds of warnings that the judge has not seen in some direction, IP version or protocol.
    pub(crate) fn missing_warnings(&self) -> Vec<String> {
        let mut expected = BTreeSet::new();
        for kind in
            [Warning::Opens, Warning::Closes, Warning::Overrules, Warning::Overridden, Warning::Remains]
        {
            for way in [Way::In, Way::Out, Way::Forwarded] {
                for other in [OFFICE, PHONE] {
                    expected.extend([WEB, GAME].map(|port| (kind, way, other, port)));
                }
            }
        }

        expected.difference(&self.warnings).map(|missing| format!("{missing:?}")).collect()
    }

    /// Records a command that has succeeded in the state `before`.
    pub(crate) fn add(&mut self, command: &Command, before: &Model) {
        let arguments = Arguments::of(&command.action);
        self.verbs.insert(if arguments.is_synced { "sync" } else { arguments.verb });

        for (flag, form) in lists(command) {
            if self.missing_lists.contains(&form) && needs_each_value(command, flag, before) {
                self.missing_lists.remove(&form);
            }
        }
    }
}

/// The flags that the definition of the command line lets a user repeat, such as `allow --on`.
fn flags_with_lists() -> BTreeSet<String> {
    let ctl = appliance_cli::Args::augment_args(clap::Command::new("ctl"));
    let mut flags = BTreeSet::new();
    for verb in WITH_LISTS {
        let arguments = ctl.find_subcommand(verb).expect("a command of ctl").get_arguments();
        for argument in arguments.filter(|argument| matches!(argument.get_action(), ArgAction::Append)) {
            let flag = argument.get_long().map_or(POSITIONAL.to_owned(), |name| format!("--{name}"));
            if !UNTESTED_LISTS.contains(&flag.as_str()) {
                flags.insert(format!("{verb} {flag}"));
            }
        }
    }
    flags
}

/// The flags with several values, each with the name of its form, such as `deny --out: --to address,host`.
fn lists(command: &Command) -> Vec<(&'static str, String)> {
    let arguments = Arguments::of(&command.action);
    if !WITH_LISTS.contains(&arguments.verb) {
        return Vec::new();
    }

    let mut words = Vec::from_iter(arguments.is_synced.then_some("sync"));
    words.push(arguments.verb);
    let all = arguments.switches.iter().chain(arguments.flags.iter().map(|(flag, _)| flag));
    words.extend(
        all.filter(|word| ["--out", "--forward", "--remove", "--local", "--by", "--list"].contains(word)),
    );

    let mut lists = Vec::new();
    for flag in BTreeSet::from_iter(arguments.flags.iter().map(|(flag, _)| *flag)) {
        if arguments.values(flag).count() < 2 {
            continue;
        }
        let entries = arguments.flags.iter().filter(|(other, _)| *other == flag);
        let kinds = entries.map(|(_, values)| Vec::from_iter(values.iter().copied().map(kind)).join(","));
        let name = if flag == POSITIONAL { "arguments" } else { flag };
        lists.push((flag, format!("{}: {name} {}", words.join(" "), Vec::from_iter(kinds).join(" and "))));
    }
    lists
}

fn kind(value: &str) -> &'static str {
    match value {
        _ if HOSTS.contains(&value) => "host",
        _ if DOMAINS.contains(&value) => "name",
        _ if value.starts_with("site-of:") => "site",
        _ if value.contains('=') => "label",
        PHONE => "IPv6 address",
        _ if value.contains('.') => "address",
        _ => "value",
    }
}

/// Whether the judge would notice a product that loses any one value of the flag.
fn needs_each_value(command: &Command, flag: &str, before: &Model) -> bool {
    let after = |action: Action| {
        let mut model = before.clone();
        model.apply(&Command { action, ..command.clone() }, false);
        model
    };
    let complete = after(command.action.clone());
    let probes = complete.probes();
    let expected = effects(&complete, &probes);

    let arguments = Arguments::of(&command.action);
    let mut entries = arguments.flags.iter().enumerate().filter(|(_, (other, _))| *other == flag);
    entries.all(|(entry, (_, values))| {
        (0..values.len()).all(|index| {
            let mut fewer = arguments.clone();
            fewer.flags[entry].1.remove(index);
            effects(&after(fewer.action()), &probes) != expected
        })
    })
}

/// The verdicts, and the protections with their labels and guests.
fn effects(model: &Model, probes: &[Probe]) -> (Vec<Verdict>, [Option<Fact>; 3]) {
    let facts = model.in_force();
    let verdicts = probes.iter().map(|probe| model.decide(&facts, *probe).0).collect();
    (verdicts, HOSTS.map(|host| facts.get(&Subject::Protection(host)).cloned()))
}
