//! `export` prints the rules of the cluster as a *rules file*, which has one command such as `allow 443/tcp` in each line. `sync` makes the
//! cluster match such a file.
//!
//! [`words`] splits a file as a shell would, and [`parse`] reads each line with the parser of the command line. The node plans the change,
//! and says what differs.

mod parse;
mod words;

use appliance_resources::FailureCause;
use appliance_resources::command::{CommandSpec, CommandStatus, SyncSpec, WarningReason};
use serde_json::json;

use super::protect::read_consent;
use super::send::{self, PendingCommand};
use crate::args::rules_file::SyncFile;
use crate::client::route::DryRunOnly;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::output::printable;
use crate::views::plan::PlanView;
use crate::views::{self};
use crate::write::gate::WriteKind;

pub(crate) async fn export(stale: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let command = PendingCommand::new(env, CommandSpec { export: true, stale, ..CommandSpec::default() })?;
    let status = command.write(env, &DryRunOnly).await.map_err(|error| error.advising_stale("export"))?;

    let text = String::from_iter(status.messages.iter().map(|line| printable(line) + "\n"));
    env.console.out(&text);

    let commands = status.messages.iter().filter(|line| !line.is_empty() && !line.starts_with('#'));
    env.console.note_json(
        || json!({"commands": Vec::from_iter(commands), "file": text, "revision": status.revision}),
    );
    Ok(ExitStatus::Success)
}

pub(crate) async fn sync(args: &SyncFile, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let file = args.file.as_ref().or(args.filename.as_ref()).ok_or("name the rules file")?;
    let (name, lines) = parse::read(env, file)?;
    let is_trial = args.change.trial.confirm.is_some();
    let spec = SyncSpec { lines, check_ssh: !args.now && !is_trial, agreed: None };
    let mut command = PendingCommand::new(env, CommandSpec { sync: Some(spec), ..CommandSpec::default() })?;
    let planned = command.preview().await.map_err(|error| with_file(&name, error))?.clone();

    // A line can also choose a setting that its host has inherited. That is a write, but no difference.
    let is_change = planned.changed == Some(true) && !(args.check && planned.difference.is_empty());
    // Show how the file differs from the cluster.
    let difference = |screen| views::change::difference(screen, None, &planned);
    if args.change.objects().is_some() {
        env.console.show_aside(difference);
    } else {
        env.console.show(difference(env.console.screen()));

        if let Some(plan) = command.plan(env, args.change.is_wide()).await {
            env.console.out("\n");
            plan.show_as_paragraph(env, PlanView::default());
        }
    }
    send::warn(env, &planned);
    command.examine(env).await?;

    let writes_nothing = args.check || args.change.is_dry_run() || !is_change;
    if writes_nothing {
        command.client.outcome().of_command(&planned);
        if !args.check {
            command.report(env, &args.change, &planned).await?;
        } else if !is_change {
            send::print(env, &args.change, &planned);
        }
        if args.change.impact {
            command.print_impact(env, &planned, args.change.is_wide()).await?;
        }
        return Ok(if args.check && is_change { ExitStatus::Differs } else { ExitStatus::Success });
    }
    // Pass the gate first, so that nobody is asked about a change that would then be refused.
    let kind = WriteKind::Sync { narrows_ssh: narrows_ssh(&planned) };
    command.pass(env, kind, send::choice(&args.change, args.now)).await?;
    if !args.yes {
        if env.interactive {
            (env.discard_typed)();
            env.console.err("Continue? [y/N] ");
        }
        read_consent(env)?;
        command.agree_to(&planned);
    }

    // Tell the node which difference the user has agreed to.
    if let Some(spec) = &mut command.spec.sync {
        spec.agreed = Some(planned.difference);
    }
    command.run_as(env, &args.change, kind, Some(args.now)).await
}

fn narrows_ssh(status: &CommandStatus) -> bool {
    status.warnings.iter().any(|warning| warning.reason == WarningReason::NarrowsSsh)
}

/// Adds the name of the file to an error about a line. The node knows only the number of the line.
fn with_file(name: &str, error: ClientError) -> CommandError {
    if let ClientError::Api(api) = &error
        && api.line.is_some()
    {
        // The author of a file could think that its earlier lines are in force.
        let outcome = if api.cause == FailureCause::Unsafe { "" } else { "; nothing was changed" };
        return CommandError::from(error).context(format!("{name}, ")).then(outcome);
    }
    error.into()
}
