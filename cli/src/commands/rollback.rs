//! `rollback`: restores the policy of an earlier revision, in one new revision. By default it starts a trial.

use appliance_planner::rollback;
use appliance_resources::command::{CommandSpec, CommandStatus, ObjectName, RollbackSpec};

use crate::args::Rollback;
use crate::args::trial::TrialFlags;
use crate::commands::firewall::send::{Command, if_given};
use crate::commands::kind;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object::NamespaceFlags;
use crate::past;

pub(super) async fn run(args: &Rollback, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let only = args.only.iter().map(|text| parse_name(text, args)).collect::<Result<Vec<_>, _>>()?;
    let client = env.client()?;
    let revision = past::find_revision(&client, &args.revision, env).await?;
    let spec = RollbackSpec { revision, only: if_given(&only), undo: args.undo };
    // An older node does not know that the change is a rollback.
    env.default_reason(rollback::reason(revision, args.undo));
    let mut command = Command::new(env, CommandSpec { rollback: Some(spec), ..CommandSpec::default() })?;
    let report = |env: &mut Environment, status: &CommandStatus| {
        if status.changed == Some(true) {
            status.messages.iter().for_each(|line| env.console.out(&format!("{line}\n")));
        } else if args.undo {
            env.console.out(&format!(
                "Nothing to do: no change of policy in revision {revision} is left to undo.\n"
            ));
        } else {
            env.console.out(&format!("Nothing to do: the policy is that of revision {revision}.\n"));
        }
    };
    if !args.now && !args.dry_run {
        let (confirm, probe) = (Some(args.confirm), args.probe.clone());
        let flags = TrialFlags { confirm, probe, detach: args.detach, at_console: args.at_console };
        return command.try_out(env, &flags, report).await;
    }
    let status = command.write(env, args.dry_run).await?;
    report(env, &status);
    if status.changed == Some(true) && !args.dry_run {
        let verb = if args.undo { "Undid" } else { "Restored" };
        env.console.out(&format!("{verb} revision {revision} as revision {}.\n", status.revision));
    }
    Ok(ExitStatus::Success)
}

/// Reads `KIND/NAME`.
fn parse_name(text: &str, args: &Rollback) -> Result<ObjectName, CommandError> {
    let (word, name) = text.split_once('/').ok_or_else(|| format!("{text:?} is not KIND/NAME"))?;
    let key = NamespaceFlags::without_all(args.namespace.as_deref()).target_of_name(kind(word)?, name)?;
    Ok(ObjectName::from(&key))
}
