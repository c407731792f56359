//! `rollback` restores the policy of an earlier revision, and `undo` takes one change back. Both make one new revision, by default
//! after a trial. At a terminal, an `undo` that can lock nobody out needs none.

use std::time::Duration;

use appliance_resources::command::{CommandSpec, CommandStatus, ObjectName, RollbackSpec};
use appliance_resources::{Kind, Message, Revision};

use crate::args::trial::TrialFlags;
use crate::args::{RestoreFlags, Rollback, Undo, WriteFlags};
use crate::client::Client;
use crate::commands::firewall::send::{PendingCommand, if_given};
use crate::commands::kind;
use crate::commands::past::{self, Revisions, Subject};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object::NamespaceFlags;
use crate::output::printable;
use crate::response::decode;
use crate::views;
use crate::views::plan::PlanView;
use crate::write::gate::{self, Choice, Passage, Session, WriteKind};

/// The prefix of the author of a change that a node has made by itself.
const SYSTEM: &str = "system:";

/// The duration of the trial without `--confirm`.
const TRIAL: Duration = Duration::from_secs(60);

/// The command that the user has typed. `rollback --undo` always makes a trial, unlike `undo`.
#[derive(Clone, Copy, PartialEq)]
enum Verb {
    Rollback,
    Undo,
}

pub(crate) async fn run(args: &Rollback, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let only = args.only.iter().map(|text| parse_name(text, args)).collect::<Result<Vec<_>, _>>()?;
    let client = env.client()?;
    let revision = past::find_revision(&client, &args.revision, env).await?;
    let spec = RollbackSpec { revision, only: if_given(&only), undo: args.undo };
    restore(spec, &args.restore, Verb::Rollback, env).await
}

pub(crate) async fn undo(args: &Undo, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let revision = match args.revision {
        Some(number) => past::revision_of(&env.client()?, number, env).await?,
        None => last_change(&env.client()?, env, &args.restore).await?,
    };
    restore(RollbackSpec { revision, only: None, undo: true }, &args.restore, Verb::Undo, env).await
}

/// The last change of policy by a user. Bans, downloads of lists, joins and ends of timed rules are no such changes.
async fn last_change(
    client: &Client,
    env: &mut Environment,
    flags: &RestoreFlags,
) -> Result<u64, CommandError> {
    let mut history = Revisions::new(client, &Subject::Edits);
    history.first_page = Some(1);

    // The newest administrative action, such as a join, that comes after the change. `undo` cannot take it back.
    let mut later_action = None;
    let clock = env.clock();
    while let Some(revision) = history.next().await? {
        let Revision { metadata, spec } = decode(&revision)?;
        let is_by_user = !spec.author.starts_with(SYSTEM);
        let who = || format!("by {} ({})", views::history::who(&spec), clock.since(&spec.time));

        if !spec.action.is_empty() {
            if later_action.is_none() && (is_by_user || spec.is_join) {
                later_action = Some(format!("\"{}\", {}", printable(&spec.action), who()));
            }
            continue;
        }

        let mut kinds = spec.changes.iter().filter_map(|change| Kind::from_name(&change.kind));
        if is_by_user && kinds.any(|kind| Kind::POLICY.contains(&kind)) {
            let found = format!("The last change is {}, {}.\n", metadata.name, who());
            if let Some(action) = later_action {
                check_skipped_action(env, client, flags, &action, &metadata.name)?;
            }

            env.console.err(found);
            return Ok(metadata.name.parse().map_err(|_| format!("{:?} is no revision", metadata.name))?);
        }
    }
    Err("the history has no change of rules that a user has made".into())
}

/// Stops a plain `undo` at a terminal if an action such as a join is newer than the last change of rules, and only warns otherwise. A
/// person probably means that action, and not the older change that `undo` would take back at once.
fn check_skipped_action(
    env: &mut Environment,
    client: &Client,
    flags: &RestoreFlags,
    action: &str,
    change: &str,
) -> Result<(), Message> {
    let skipped = format!("undo cannot take back the last action: {action}");
    let has_mode = flags.dry_run || flags.impact || flags.now || flags.asks_for_trial();
    if has_mode || !Session::of(env, client).is_terminal {
        env.console.warn(skipped);
        return Ok(());
    }

    Err(Message::from(format!(
        "nothing was changed, because {skipped}.\nTo see the change of rules before it: "
    ))
    .ctl(format!("history {change}"))
    .then("\nTo undo that change: ")
    .ctl(format!("undo {change}")))
}

/// Runs a rollback or an undo: as a dry run, as a trial, or at once.
async fn restore(
    spec: RollbackSpec,
    flags: &RestoreFlags,
    verb: Verb,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let RollbackSpec { revision, undo, .. } = spec;
    let is_dry_run = flags.dry_run || flags.impact;
    if flags.wait && !flags.now {
        let remedy = if is_dry_run {
            "leave it out of a dry run"
        } else {
            "to make it at once and wait, write --now --wait"
        };
        return Err(
            format!("nothing was changed, because --wait is for a change without a trial; {remedy}").into()
        );
    }

    let spec = CommandSpec { rollback: Some(spec), show_objects: flags.impact, ..CommandSpec::default() };
    let mut command = PendingCommand::new(env, spec)?;
    let is_wide = false;
    let plan = command.plan(env, is_wide).await;
    let report = |env: &mut Environment, status: &CommandStatus| {
        if status.changed != Some(true) {
            return say_unchanged(env, revision, undo);
        }

        let heading = heading(revision, undo, is_dry_run);
        env.console.outcome().note_preview(&status.difference.join("\n"));
        env.console.show(views::change::difference(env.console.screen(), Some(&heading), status));
        if let Some(plan) = &plan {
            env.console.out("\n");
            plan.show_as_paragraph(env, PlanView { is_past: !is_dry_run, ..PlanView::default() });
        }
    };

    // The gate can let a plain `undo` at a terminal pass without a trial.
    let mut kind = WriteKind::Restore;
    let is_plain_undo = verb == Verb::Undo && !is_dry_run && !flags.now && !flags.asks_for_trial();
    if is_plain_undo && plan.is_some() {
        let changes = command.changes().await?;
        kind = gate::kind_of_undo(env, &command.client, changes).await;
    }

    let choice = Choice { is_dry_run, now: flags.now, confirm: false };
    let Passage::Direct(checked) = command.pass(env, kind, choice).await? else {
        let flags = TrialFlags {
            confirm: Some(flags.confirm.unwrap_or(TRIAL)),
            keep_if_quiet: flags.keep_if_quiet,
            probe: flags.probe.clone(),
            detach: flags.detach,
            at_console: flags.at_console,
        };
        return command.try_out(env, &flags, report).await;
    };
    let status = command.write(env, &checked).await?;
    report(env, &status);
    if flags.impact {
        command.print_impact(env, &status, is_wide).await?;
    }
    if is_dry_run {
        return Ok(ExitStatus::Success);
    }

    let mut written_revision = 0;
    if status.changed == Some(true) {
        let verb = if undo { "Undid" } else { "Restored" };
        env.console.say(format!("{verb} change {revision}. This is change {}.\n", status.revision));
        written_revision = status.revision;
    }
    let waiting = WriteFlags { wait: flags.wait, timeout: flags.timeout, ..WriteFlags::default() };
    wait::until_enforced(&command.client, &waiting, written_revision, &[]).await?;
    Ok(ExitStatus::Success)
}

fn heading(revision: u64, is_undo: bool, is_dry_run: bool) -> String {
    let verb = match (is_undo, is_dry_run) {
        (true, true) => "Would undo",
        (true, false) => "Undoing",
        (false, true) => "Would return to",
        (false, false) => "Returning to",
    };
    format!("{verb} change {revision}:")
}

fn say_unchanged(env: &mut Environment, revision: u64, is_undo: bool) {
    let text = if is_undo {
        format!("Nothing to do: nothing of change {revision} is left to undo.\n")
    } else {
        format!("Nothing to do: the rules are as they were after change {revision}.\n")
    };

    env.console.outcome().note_preview(&text);
    env.console.say(text);
}

/// Reads `KIND/NAME`.
fn parse_name(text: &str, args: &Rollback) -> Result<ObjectName, CommandError> {
    let (word, name) = text.split_once('/').ok_or_else(|| format!("{text:?} is not KIND/NAME"))?;
    let key = NamespaceFlags::without_all(args.namespace.as_deref()).target_of_name(kind(word)?, name)?;
    Ok(ObjectName::from(&key))
}
