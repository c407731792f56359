//! Parses a rules file for `sync`. Each line is a command such as `allow 443/tcp`, and is read with the same clap definitions as the
//! command line.

use std::path::{Path, PathBuf};

use appliance_planner::nets::NETS_MAX;
use appliance_planner::rules_file::{ENTRIES_MAX, too_many_entries};
use appliance_resources::command::{SyncLine, UnprotectSpec};
use appliance_resources::{Action, Message, text};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches};

use super::words::{self, Line};
use crate::args::firewall::{ChangeFlags, ListFlags};
use crate::args::rules_file::FileCommand;
use crate::commands::firewall::send::if_given;
use crate::commands::firewall::{block, cluster_access, list, nat, protect, rule, stray_ports};
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::services::Services;
use crate::usage::blanks::Correction;
use crate::usage::{self, Usage};

/// Upper limit for a file.
const FILE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Upper limit for the commands that are read, so that no file can exhaust the memory. The node has the exact limit, which counts neither
/// hosts nor repeated lines.
const COMMANDS_MAX: usize = 2 * ENTRIES_MAX;

/// Upper limit for the networks in all list files together, for the same reason.
const ADDRESSES_MAX: usize = 2 * NETS_MAX;

/// Upper limit for the invalid lines that the error names.
const ERRORS_MAX: usize = 20;

struct Parser<'a> {
    /// The clap parser. It is built once, because that takes much longer than parsing a line.
    commands: clap::Command,
    /// The folder of the rules file, to which the paths of `-f` are relative.
    folder: &'a Path,
    services: Services,
}

/// The name of the file for messages, and its commands.
pub(super) fn read(env: &mut Environment, path: &Path) -> Result<(String, Vec<SyncLine>), CommandError> {
    let (name, bytes) = list::read_bytes(env, path, FILE_BYTES_MAX)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("{name} has more than {FILE_BYTES_MAX} bytes; put addresses into lists").into());
    }
    let text = text::decode(&bytes).map_err(|error| format!("{name}: {error}"))?;
    let mut parser = Parser {
        commands: FileCommand::command(),
        folder: path.parent().unwrap_or(Path::new("")),
        services: Services::of_rules_file(),
    };

    let (mut lines, mut errors) = (Vec::new(), Vec::new());
    let mut addresses = 0;
    for Line { number, words, hint } in words::split(&text) {
        let place = format!("{name}, line {number}");
        let exceeded_limit = if lines.len() + errors.len() == COMMANDS_MAX {
            Some(too_many_entries())
        } else if words.as_ref().is_ok_and(|words| words.len() > COMMANDS_MAX) {
            Some(format!("the command has more than {COMMANDS_MAX} words; put addresses into lists"))
        } else if addresses > ADDRESSES_MAX {
            Some(format!("the lists of the file have more than {ADDRESSES_MAX} networks"))
        } else {
            None
        };
        if let Some(why) = exceeded_limit {
            errors.insert(0, Message::from(format!("{place}: {why}\n")));
            break;
        }

        match words.map_err(CommandError::from).and_then(|words| parser.line_with_advice(&words, &place, env))
        {
            Ok(line) => {
                addresses += count_addresses(&line);
                lines.push(SyncLine { number, ..line });
            }
            Err(why) => {
                let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
                errors.push(why.context(format!("{place}: ")).then(hint).then("\n").message);
            }
        }
    }

    if !errors.is_empty() {
        let omitted = errors.len().saturating_sub(ERRORS_MAX);
        errors.truncate(ERRORS_MAX);
        let more = if omitted == 0 { String::new() } else { format!("{omitted} more lines have errors; ") };
        return Err(Message::join(errors, "").then(more).then("nothing was changed").into());
    }
    if lines.is_empty() {
        return Err(
            format!("{name} has no command, so it would remove all rules; nothing was changed").into()
        );
    }
    Ok((name, lines))
}

/// The number of addresses that a line carries, including those that `-f` has read from a file.
fn count_addresses(line: &SyncLine) -> usize {
    let of_rules = line.allow.iter().chain(&line.deny).map(|rule| rule.addresses.iter().flatten().count());
    let of_blocks = line.block.iter().map(|block| block.addresses.len());

    of_rules.chain(of_blocks).chain(line.list.iter().map(|list| list.addresses.len())).sum()
}

impl Parser<'_> {
    /// Parses a line, and adds advice if values seem to lack a comma between them. If the line parses anyway, the advice is a warning,
    /// because only the node can refuse some of these values.
    fn line_with_advice(
        &mut self,
        words: &[String],
        place: &str,
        env: &mut Environment,
    ) -> Result<SyncLine, CommandError> {
        let line = self.line(words, place, env);
        let Some(correction) = Correction::of(words, &self.services) else { return line };

        if line.is_ok() {
            env.console.warn(format!("{place}: {}", correction.text("")));
        }
        line.map_err(|error| CommandError { message: correction.explain(error.message, ""), ..error })
    }

    /// Parses the words of one line. `place` names the file and the line for warnings.
    fn line(
        &mut self,
        words: &[String],
        place: &str,
        env: &mut Environment,
    ) -> Result<SyncLine, CommandError> {
        if let Some(reply) = usage::of_other_firewall(words) {
            return Err(one_line(&reply).into());
        }
        let matches = self.commands.try_get_matches_from_mut(words);
        let command = matches.and_then(|matches| FileCommand::from_arg_matches(&matches));
        let mut line = SyncLine::default();
        match command.map_err(|error| describe(&error, words))? {
            FileCommand::Protect(args) => {
                check_flags(&args.change, &[])?;
                line.protect = Some(protect::spec(&args, self.services.resolve(&args.options.allow)?));
            }
            FileCommand::Unprotect(args) => {
                check_flags(&args.change, &[])?;
                line.unprotect = Some(UnprotectSpec { hosts: if_given(&args.hosts) });
            }
            FileCommand::Allow(mut args) => {
                check_flags(
                    &args.change,
                    &[("--local", args.rule.local), ("--instead-of", args.rule.instead_of.is_some())],
                )?;
                self.locate(&mut args.rule.list)?;
                stray_ports::warn(&mut env.console, words, Action::Allow, &args.rule, Some(place));
                line.allow = Some(rule::allow_spec(&args, self.services.resolve(&args.rule.ports)?, env)?);
            }
            FileCommand::Deny(mut args) => {
                check_flags(
                    &args.change,
                    &[
                        ("--local", args.rule.local),
                        ("--sever", args.sever),
                        ("--instead-of", args.rule.instead_of.is_some()),
                    ],
                )?;
                self.locate(&mut args.rule.list)?;
                stray_ports::warn(&mut env.console, words, Action::Deny, &args.rule, Some(place));
                line.deny = Some(rule::deny_spec(&args, self.services.resolve(&args.rule.ports)?, env)?);
            }
            FileCommand::PortForward(args) => {
                check_flags(&args.change, &[("--instead-of", args.rule.instead_of.is_some())])?;
                line.port_forward = Some(nat::port_forward_spec(&args, &self.services.resolve(&args.ports)?));
            }
            FileCommand::Masquerade(args) => {
                check_flags(&args.change, &[("--instead-of", args.rule.instead_of.is_some())])?;
                line.masquerade = Some(nat::masquerade_spec(&args));
            }
            FileCommand::ClusterAccess(args) => {
                check_flags(&args.change, &[])?;
                line.cluster_access = Some(cluster_access::spec(&args));
            }
            FileCommand::Block(mut args) => {
                check_flags(&args.change, &[("--local", args.local), ("--remove", args.remove)])?;
                self.locate(&mut args.list)?;
                line.block = Some(block::spec(&args, env)?);
            }
            FileCommand::List(mut args) => {
                check_flags(&args.change, &[("--remove", args.remove)])?;
                self.locate(&mut args.list)?;
                line.list = Some(list::spec(&args, env)?);
            }
        }
        Ok(line)
    }

    /// Makes the path of `-f` relative to the rules file, so that it does not depend on where `sync` runs.
    fn locate(&self, list: &mut ListFlags) -> Result<(), CommandError> {
        if list.filename == Some(PathBuf::from("-")) {
            return Err("a line cannot read standard input; name a file".into());
        }
        list.filename = list.filename.take().map(|path| self.folder.join(path));
        Ok(())
    }
}

/// Refuses the flags that would change the meaning of a line, such as `--dry-run`. `others` are further flags of this command, each with
/// whether it is set. `--yes`, `--now` and `--wait` are accepted, because they are harmless in a pasted line.
fn check_flags(change: &ChangeFlags, others: &[(&str, bool)]) -> Result<(), String> {
    let of_run = [
        ("--dry-run", change.dry_run.is_some()),
        ("--impact", change.impact),
        ("--confirm", change.trial.confirm.is_some()),
        ("--output", change.output.is_some()),
    ];
    if let Some((flag, _)) = of_run.iter().find(|(_, is_set)| *is_set) {
        return Err(format!("{flag} is for the whole file, so give it to sync"));
    }
    match others.iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => Err(format!("a file has no {flag}; run that command by itself")),
        None => Ok(()),
    }
}

fn describe(error: &clap::Error, words: &[String]) -> Message {
    if words.first().is_some_and(|first| first.ends_with(':') || first == "---") {
        return Message::from("this looks like YAML, which is for ").mention("apply");
    }
    if words.iter().any(|word| word == "--reason") {
        return "--reason is for the whole file, so give it to sync; a rule can have a --comment".into();
    }
    match (error.kind(), usage::describe("a rules file", error)) {
        (ErrorKind::InvalidSubcommand, _) | (_, Usage::Help) => format!(
            "{:?} is no command of a rules file; it has protect, unprotect, allow, deny, \
             port-forward, masquerade, block, list and cluster-access",
            words[0]
        )
        .into(),
        (_, Usage::Error(text)) => one_line(&text).into(),
    }
}

fn one_line(text: &str) -> String {
    text.replace("\n\n", ". ").split_whitespace().collect::<Vec<_>>().join(" ")
}
