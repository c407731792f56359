//! Parses the value of `--instead-of`, which names the rule that a new rule replaces. The value is itself a command line, as in
//! `allow 8080/tcp --instead-of 'allow 80/tcp'`.

use appliance_planner::rule_command::RuleCommand;
use appliance_resources::command::ReplacedSpec;
use clap::{CommandFactory, FromArgMatches};

use super::{nat, rule};
use crate::args::firewall::RuleFlags;
use crate::args::rules_file::FileCommand;
use crate::exit::CommandError;
use crate::services::Services;

const FORM: &str = "--instead-of takes one rule as `export` prints it, such as 'allow 80/tcp --to web1', without -f and --url";

pub(crate) fn replaced(text: Option<&str>) -> Result<Option<ReplacedSpec>, CommandError> {
    let Some(text) = text else { return Ok(None) };

    Ok(Some(parse(text, &mut FileCommand::command(), &Services::of_this_machine())?.into()))
}

/// Reads one rule without a file or a URL. `parser` is that of [`FileCommand`], which takes long to build.
pub(crate) fn parse(
    text: &str,
    parser: &mut clap::Command,
    services: &Services,
) -> Result<RuleCommand, CommandError> {
    let matches =
        shlex::split(text).and_then(|words| parser.try_get_matches_from_mut(words).ok()).ok_or(FORM)?;
    let has_no_content = |rule: &RuleFlags| rule.list.filename.is_none() && rule.list.url.is_empty();

    Ok(match FileCommand::from_arg_matches(&matches) {
        Ok(FileCommand::Allow(args)) if has_no_content(&args.rule) => {
            RuleCommand::Allow(rule::allow_without_file(&args, services.resolve(&args.rule.ports)?))
        }
        Ok(FileCommand::Deny(args)) if has_no_content(&args.rule) => {
            RuleCommand::Deny(rule::deny_without_file(&args, services.resolve(&args.rule.ports)?))
        }
        Ok(FileCommand::PortForward(args)) => {
            RuleCommand::PortForward(nat::port_forward_spec(&args, &services.resolve(&args.ports)?))
        }
        Ok(FileCommand::Masquerade(args)) => RuleCommand::Masquerade(nat::masquerade_spec(&args)),
        _ => return Err(FORM.into()),
    })
}
