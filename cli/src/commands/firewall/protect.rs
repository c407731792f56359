//! `protect` and `unprotect`.

use appliance_resources::command::{CommandSpec, CommandStatus, ProtectSpec, UnprotectSpec};
use appliance_resources::{Kind, Message};
use serde_json::json;

use super::send::{self, Command, if_given};
use super::{rule, status};
use crate::args::firewall::{ChangeFlags, Protect, Unprotect};
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::commands::trial::automatic::DURATION;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::preview::Keep;
use crate::output::preview;
use crate::services::{Resolved, Services, nfs};
use crate::{fleet, object, views};

pub(super) fn spec(args: &Protect, allowed: Resolved) -> ProtectSpec {
    ProtectSpec {
        hosts: if_given(&args.hosts),
        all: args.all,
        labels: args.labels.iter().cloned().collect(),
        allow: rule::port_texts(&args.allow, &allowed.ports),
        port_comments: allowed.comments,
        ssh_from: if_given(&args.ssh_from),
        ssh_ports: args.ssh_port.clone(),
        outgoing: args.outgoing.clone(),
        ssh_on: if_given(&args.ssh_on),
        forward: args.forward.clone(),
        guests: if_given(&args.guests),
        observe: args.observe,
        with: None,
    }
}

pub(crate) async fn protect(args: &Protect, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let allowed = Services::of_this_machine().resolve(&args.allow)?;
    allowed.notes.iter().for_each(|note| env.console.warn(note));

    let mut spec = spec(args, allowed);
    let mut command = Command::new(env, CommandSpec::default())?;
    spec.hosts = hosts(&command.client, &args.hosts, &env.words).await;
    command.spec.protect = Some(spec.clone());
    command.now = Some(args.now);
    let planned = command.preview().await?.clone();
    command.check_logins(env).await?;

    // A host that joins meanwhile is not in the preview, so it stays as it is.
    let endpoints = planned.objects.iter().filter(|object| object["kind"] == Kind::HostEndpoint.name());
    let hosts: Vec<String> = endpoints.map(|endpoint| object::text(endpoint, "/spec/node")).collect();
    show_preview(&args.change, args.yes, env, &command.client, &hosts, &planned).await?;
    (spec.all, spec.hosts) = (false, Some(hosts));
    command.spec.protect = Some(spec);

    let needs_trial = command.client.is_ssh_session() && !args.now && !args.observe;
    run(command, env, &args.change, needs_trial).await
}

/// With `needs_trial`, the command is a trial even without `--confirm`.
pub(super) async fn run(
    command: Command,
    env: &mut Environment,
    change: &ChangeFlags,
    needs_trial: bool,
) -> Result<ExitStatus, CommandError> {
    if !needs_trial || change.is_dry_run() || change.trial.confirm.is_some() {
        return command.run(env, change).await;
    }
    let trial = TrialFlags { confirm: Some(DURATION), detach: !env.interactive, ..TrialFlags::default() };
    let report = |env: &mut Environment, status: &CommandStatus| {
        send::print(env, change, status);
        if trial.detach
            && let Some(name) = &status.trial
        {
            let warning =
                Message::from(format!("this is only a trial, which ends in {}s. ", DURATION.as_secs()))
                    .then("To keep the protection, log in again and run ")
                    .mention(format!("trial confirm {name}"))
                    .then(". With --now, protect needs no confirmation");
            env.console.warn(warning);
        }
    };
    command.try_out(env, &trial, report).await
}

pub(crate) async fn unprotect(args: &Unprotect, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let mut command = Command::new(env, CommandSpec::default())?;
    command.spec.unprotect =
        Some(UnprotectSpec { hosts: hosts(&command.client, &args.hosts, &env.words).await });
    command.run(env, &args.change).await
}

/// In `--dry-run server`, the last word is the value of the flag as kubectl has it, unless a host has that name.
async fn hosts(client: &Client, named: &[String], line: &[String]) -> Option<Vec<String>> {
    const VALUE: &str = "server";

    let mut hosts = named.to_vec();
    if line.windows(2).any(|pair| pair == ["--dry-run", VALUE])
        && fleet::hosts(client).await.is_ok_and(|known| !known.contains_key(VALUE))
    {
        hosts.retain(|host| host != VALUE);
    }
    if_given(&hosts)
}

/// Shows what will close, and asks.
pub(super) async fn show_preview(
    change: &ChangeFlags,
    has_agreed: bool,
    env: &mut Environment,
    client: &Client,
    hosts: &[String],
    planned: &CommandStatus,
) -> Result<(), CommandError> {
    let objects: Vec<_> = send::changes(planned)
        .into_iter()
        .filter(|change| change.operation != "delete")
        .map(|change| change.object)
        .collect();
    let exposure = status::ask(client, json!({"hosts": hosts, "objects": objects})).await?;
    let asks = planned.changed == Some(true) && !has_agreed && !change.is_dry_run();
    if asks {
        send::warn(env, planned);
    }

    let keep = if env.has_allow_flag { Keep::ByFlag } else { Keep::ByRule };
    let text =
        |words| String::from_iter(exposure.hosts.iter().map(|host| preview::render(host, keep, words)));
    env.console.outcome().note_preview(&text(Message::for_people));
    match env.console.screen() {
        _ if change.output.is_some() => env.console.err(text(Message::for_people)),
        Some(screen) => env.console.show(views::preview::render(screen, &exposure.hosts, keep)),
        None => env.console.out(&text(Message::to_string)),
    }

    for warning in
        exposure.hosts.iter().filter_map(|host| nfs::warning(host, |service| !service.closes_on.is_empty()))
    {
        env.console.warn(&warning);
    }

    if asks && env.interactive {
        (env.discard_typed)();
        let question = "Continue? [y/N] ";
        if change.output.is_some() { env.console.err(question) } else { env.console.out(question) }
    }
    if asks { read_consent(env) } else { Ok(()) }
}

pub(super) fn read_consent(env: &mut Environment) -> Result<(), CommandError> {
    if !env.interactive {
        return Err("nothing was changed, because standard input is no terminal; add --yes".into());
    }
    match env.read_line()?.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed".into()),
    }
}
