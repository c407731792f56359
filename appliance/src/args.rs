//! The command line: `run`, `ctl …`, `disarm`, `arm`, `install`, `reset`, `version`.
//!
//! The flags of `run` are generated from the table in `config::table`, which also defines their environment
//! variables and their keys in the configuration file.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Parser, Subcommand};

use crate::config::flags::RunArgs;
use crate::disarm::args::{ArmArgs, DisarmArgs};
use crate::setup::install::InstallArgs;
use crate::setup::reset::ResetArgs;

/// The name under which the binary behaves as `appliance ctl`.
const CTL_ALIAS: &str = "calicoctl";

const CTL: &str = "ctl";

/// The exit status with which clap ends after an error.
const USAGE_ERROR: u8 = 2;

/// A firewall for this host and its cluster.
#[derive(Debug, Parser)]
#[command(
    name = "appliance",
    version,
    override_help = appliance_cli::MAIN_HELP,
    after_help = "Files:\n  \
    /etc/appliance/config.yaml  the settings\n  \
    /var/lib/appliance          the data, and the last rules\n  \
    /usr/share/doc/appliance    the manual, with a package; begin with docs/start/first-host.md"
)]
pub(crate) struct Args {
    /// The subcommand.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the node: store, API and enforcer, in the foreground
    Run(Box<RunArgs>),
    /// Manage the firewall and the cluster
    Ctl(Box<appliance_cli::Args>),
    /// Open this host for some minutes, although it is protected; also if the node does not run
    Disarm(WithJson<DisarmArgs>),
    /// Close this host again after `disarm`
    Arm(WithJson<ArmArgs>),
    /// Install this program with its systemd units, manual and configuration file, and start the node
    Install(WithJson<InstallArgs>),
    /// Delete the data of this node, for another join or for a disk image; unlike `ufw reset`, the host keeps its last rules
    Reset(WithJson<ResetArgs>),
    /// Print version, commit, target, and the versions of the kernel and nft
    Version(JsonFlag),
}

/// The arguments of a command for this host.
#[derive(Debug, clap::Args)]
pub(crate) struct WithJson<T: clap::Args> {
    #[command(flatten)]
    pub(crate) args: T,
    #[command(flatten)]
    pub(crate) flag: JsonFlag,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JsonFlag {
    /// Print the result as one JSON object, and ask no question
    #[arg(long)]
    pub(crate) json: bool,
}

impl Args {
    /// Parses the arguments of the process.
    ///
    /// `ctl` reports its usage errors itself, with calicoctl's messages and exit codes. For all other errors, and for
    /// `--help`, clap prints the text and exits.
    pub(crate) fn from_command_line() -> Result<Args, ExitCode> {
        appliance_cli::complete(<Args as clap::CommandFactory>::command);
        let line: Vec<OsString> = std::env::args_os().collect();
        let program = match line.get(1) {
            _ if is_ctl_alias(&line) => CTL_ALIAS,
            Some(word) if word == CTL => "appliance ctl",
            _ => "appliance",
        };

        let mut line = as_ctl(line);
        let is_ctl = line.get(1).is_some_and(|word| word == CTL);
        if is_ctl {
            let arguments = line.split_off(2);
            line.extend(appliance_cli::understand(arguments)?);
        }

        Args::try_parse_from(&line).map_err(|error| {
            match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
                _ if is_ctl => appliance_cli::usage_error(program, &line, &error),
                // clap would suggest `reset` for most words that begin with "re".
                (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) => {
                    let commands = <Args as clap::CommandFactory>::command();
                    appliance_cli::unknown_command(
                        word,
                        commands.get_subcommands().map(clap::Command::get_name),
                    );
                    ExitCode::from(USAGE_ERROR)
                }
                _ => error.exit(),
            }
        })
    }
}

/// Turns a call through a link named `calicoctl`, or a command without `ctl`, into `appliance ctl`.
fn as_ctl(mut line: Vec<OsString>) -> Vec<OsString> {
    if is_ctl_alias(&line) {
        line.splice(0..1, ["appliance".into(), CTL.into()]);
    } else if needs_ctl(&Vec::from_iter(line.iter().skip(1).map(|word| word.to_str().unwrap_or_default()))) {
        line.insert(1, CTL.into());
    }
    line
}

/// Whether these arguments are a command of `ctl` that was typed without that word, such as `appliance allow 443/tcp`.
fn needs_ctl(arguments: &[&str]) -> bool {
    match arguments {
        [] | ["help"] | ["version"] | ["version", "-h" | "--help" | "--json"] => false,
        ["help", topic, ..] => *topic == CTL || !Command::has_subcommand(topic),
        // Only the `version` of `ctl` has further flags.
        ["version", ..] => true,
        [word, ..] => !Command::has_subcommand(word) && appliance_cli::is_command(word),
    }
}

fn is_ctl_alias(line: &[OsString]) -> bool {
    line.first().and_then(|name| Path::new(name).file_name()) == Some(CTL_ALIAS.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &[&str]) -> RunArgs {
        let line = ["appliance", "run"].iter().chain(line).map(OsString::from);
        match Args::try_parse_from(line).expect("valid").command {
            Command::Run(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn definitions_pass_the_checks_of_clap() {
        <Args as clap::CommandFactory>::command().debug_assert();
    }

    #[test]
    fn unknown_flag_ends_with_the_usage_exit_code() {
        let error = Args::try_parse_from(["appliance", "run", "--bogus"]).expect_err("refused");
        assert_eq!(error.exit_code(), 2);
    }

    #[test]
    fn only_flags_on_the_command_line_are_collected() {
        assert!(run(&[]).flags.is_empty());
        let args = run(&["--no-enforce", "--data-dir", "/d", "--config", "/c"]);
        assert_eq!(args.flags["no-enforce"], "true");
        assert_eq!(args.flags["data-dir"], "/d");
        assert_eq!(args.flags.len(), 2);
        assert_eq!(run(&["--no-enforce=false"]).flags["no-enforce"], "false");
        assert_eq!(args.config.as_deref(), Some("/c"));
    }

    #[test]
    fn link_named_calicoctl_runs_appliance_ctl() {
        let line = |words: &[&str]| as_ctl(words.iter().map(OsString::from).collect());
        assert_eq!(line(&["/usr/bin/calicoctl", "get", "nodes"]), ["appliance", "ctl", "get", "nodes"]);
        assert_eq!(line(&["/usr/bin/appliance", "run"]), ["/usr/bin/appliance", "run"]);
        assert_eq!(line(&["appliance", "status"]), ["appliance", "ctl", "status"]);
        for words in
            [["--kubeconfig", "drops"], ["help", "allow"], ["--force", "enable"], ["version", "--client"]]
        {
            assert_eq!(line(&["appliance", words[0], words[1]]), ["appliance", "ctl", words[0], words[1]]);
        }
        assert_eq!(line(&["appliance", "help", "run"]), ["appliance", "help", "run"]);
        for own in ["reset", "version", "help", "--version", "instal"] {
            assert_eq!(line(&["appliance", own]), ["appliance", own]);
        }
    }
}
