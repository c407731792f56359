//! Reads the value of `--instead-of`, which is the command of another rule.

use appliance_resources::command::ReplacedSpec;
use clap::Parser;

use super::{nat, rule};
use crate::args::firewall::RuleFlags;
use crate::args::rules_file::FileCommand;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::services::Services;

const FORM: &str = "--instead-of takes one rule as `export` prints it, such as 'allow 80/tcp --to web1', without -f and --url";

pub(crate) fn replaced(
    text: Option<&str>,
    env: &mut Environment,
) -> Result<Option<ReplacedSpec>, CommandError> {
    let Some(text) = text else { return Ok(None) };
    let command = shlex::split(text).and_then(|words| FileCommand::try_parse_from(words).ok()).ok_or(FORM)?;

    let services = Services::of_this_machine();
    let has_no_content = |rule: &RuleFlags| rule.list.filename.is_none() && rule.list.url.is_empty();

    let mut replaced = ReplacedSpec::default();
    match command {
        FileCommand::Allow(args) if has_no_content(&args.rule) => {
            replaced.allow = Some(rule::allow_spec(&args, services.resolve(&args.rule.ports)?, env)?);
        }
        FileCommand::Deny(args) if has_no_content(&args.rule) => {
            replaced.deny = Some(rule::deny_spec(&args, services.resolve(&args.rule.ports)?, env)?);
        }
        FileCommand::PortForward(args) => {
            replaced.port_forward = Some(nat::port_forward_spec(&args, &services.resolve(&args.ports)?));
        }
        FileCommand::Masquerade(args) => replaced.masquerade = Some(nat::masquerade_spec(&args)),
        _ => return Err(FORM.into()),
    }
    Ok(Some(replaced))
}
