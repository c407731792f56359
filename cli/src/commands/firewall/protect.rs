//! `protect` closes the incoming ports of hosts, except for SSH, the cluster and the ports that rules allow. `unprotect` opens them again.
//!
//! `protect` first shows what will close and asks for consent. `import` uses the same preview.

use appliance_protocol::queries::exposure::{ExposureRequest, ExposureStatus};
use appliance_protocol::queries::impact::ImpactRequest;
use appliance_resources::Kind;
use appliance_resources::command::{CommandSpec, CommandStatus, ProtectSpec, UnprotectSpec};
use appliance_resources::compact::CollectMap;
use serde_json::json;

use super::post::is_import;
use super::send::{self, PendingCommand, if_given};
use super::{exposure, rule};
use crate::args::firewall::{ChangeFlags, Protect, Unprotect};
use crate::args::protect_options::ProtectOptions;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::preview::notes;
use crate::services::{Resolved, Services, nfs};
use crate::views::plan::PlanView;
use crate::write::change::{self, impact_request};
use crate::write::gate::{self, WriteKind};
use crate::{fleet, object};

pub(super) fn spec(args: &Protect, allowed: Resolved) -> ProtectSpec {
    ProtectSpec {
        hosts: if_given(&args.hosts),
        all: args.all,
        labels: args.labels.iter().cloned().collect_map(),
        observe: args.observe,
        ..options_spec(&args.options, allowed)
    }
}

/// The `protect` options of `token create`, for the hosts that join with the token. `None` if the command line has none.
pub(crate) fn spec_of_token(
    args: &ProtectOptions,
    env: &mut Environment,
) -> Result<Option<ProtectSpec>, CommandError> {
    let spec = options_spec(args, resolve_allowed(args, env)?);

    Ok(if spec == ProtectSpec::default() { None } else { Some(spec) })
}

/// Looks up the names of services in `--allow`, and prints the notes about them.
fn resolve_allowed(args: &ProtectOptions, env: &mut Environment) -> Result<Resolved, CommandError> {
    let allowed = Services::of_this_machine().resolve(&args.allow)?;
    allowed.notes.iter().for_each(|note| env.console.warn(note));

    Ok(allowed)
}

fn options_spec(args: &ProtectOptions, allowed: Resolved) -> ProtectSpec {
    ProtectSpec {
        allow: rule::port_texts(&args.allow, &allowed.ports),
        port_comments: allowed.comments,
        profiles: allowed.profiles,
        ssh_from: if_given(&args.ssh_from),
        ssh_ports: args.ssh_port.clone(),
        outgoing: args.outgoing.clone(),
        ssh_on: if_given(&args.ssh_on),
        forward: args.forward.clone(),
        guests: if_given(&args.guests),
        ..ProtectSpec::default()
    }
}

pub(crate) async fn protect(args: &Protect, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let allowed = resolve_allowed(&args.options, env)?;

    let mut spec = spec(args, allowed);
    let mut command = PendingCommand::new(env, CommandSpec::default())?;
    spec.hosts = hosts(&command.client, &args.hosts, &env.words).await;
    command.spec.protect = Some(spec.clone());
    let planned = command.preview().await?.clone();
    command.examine(env).await?;

    // Protect exactly the hosts of the preview, so that a host that joins meanwhile stays as it is.
    let endpoints = planned.objects.iter().filter(|object| object["kind"] == Kind::HostEndpoint.name());
    let hosts: Vec<String> = endpoints.map(|endpoint| object::text(endpoint, "/spec/node")).collect();
    show_preview(&args.change, args.yes, env, &mut command, &hosts, &planned).await?;
    spec.all = false;
    spec.hosts = Some(hosts);
    command.spec.protect = Some(spec);

    let kind = if args.observe { WriteKind::Ordinary } else { WriteKind::Protect { narrows_ssh: false } };
    command.run_as(env, &args.change, kind, Some(args.now)).await
}

pub(crate) async fn unprotect(args: &Unprotect, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let mut command = PendingCommand::new(env, CommandSpec::default())?;
    command.spec.unprotect =
        Some(UnprotectSpec { hosts: hosts(&command.client, &args.hosts, &env.words).await });

    // Show the plan, because `unprotect` can take access away too: the rules of other hosts match a host's labels only while it is
    // protected.
    let flags = &args.change;
    if !flags.impact
        && flags.objects().is_none()
        && let Some(planned) = command.plan(env, flags.is_wide()).await
    {
        planned.show_as_paragraph(env, PlanView::default());
        if !args.yes && !flags.is_dry_run() && flags.trial.confirm.is_none() {
            command.examine(env).await?;
            gate::ask_if_access_is_lost(env, &command.client, &planned.plan)?;
        }
    }
    command.run(env, &args.change).await
}

/// The hosts that the command line names. kubectl users write `--dry-run server`, which parses as a flag and a host. So that word is
/// dropped, unless a host really has the name `server`.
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

/// Shows what will close, and asks for consent unless `has_agreed` is set. `planned` is the result of the command's dry run.
pub(super) async fn show_preview(
    change: &ChangeFlags,
    has_agreed: bool,
    env: &mut Environment,
    command: &mut PendingCommand,
    hosts: &[String],
    planned: &CommandStatus,
) -> Result<(), CommandError> {
    let prints_objects = change.objects().is_some();
    let ExposureStatus { hosts, .. } = after_change(&command.client, hosts, planned).await?;
    let plan = command.plan(env, change.is_wide()).await;
    let asks = planned.changed == Some(true) && !has_agreed && !change.is_dry_run();
    if asks {
        send::warn(env, planned);
    }

    // Show the change. With `-o`, standard output has only the objects.
    let view = PlanView { hosts: &hosts, ..PlanView::default() };
    match &plan {
        Some(plan) if prints_objects => env.console.show_aside(|screen| plan.render(screen, view)),
        Some(shown) => {
            if is_import(&command.spec) && !shown.plan.is_empty() {
                env.console.say("The column NOW leaves out the rules of the other firewall.\n");
            }
            shown.show_as_paragraph(env, view);
        }
        None if prints_objects => env.console.show_aside(|screen| view.without_plan(screen)),
        None => env.console.show(view.without_plan(env.console.screen())),
    }

    // Record the notes about each host, and print the warnings.
    let mut lines = Vec::new();
    for (names, facts) in notes(&hosts) {
        lines.extend(facts.iter().map(|fact| format!("{} ({names}): {}", fact.title, fact.text)));
    }
    env.console.outcome().note_preview(&lines.join("\n"));
    env.console.note_json(|| json!({"notes": lines}));

    for warning in hosts.iter().filter_map(|host| nfs::warning(host, |service| !service.closes_on.is_empty()))
    {
        env.console.warn(&warning);
    }
    // A program that reads `--json` may show only the warnings, so they repeat the advice of the plan.
    if let Some(shown) = plan.filter(|_| env.console.is_json()) {
        shown.plan.advice.values().flatten().for_each(|advice| env.console.warn(advice));
    }

    if !asks {
        return Ok(());
    }
    if env.interactive {
        (env.discard_typed)();
        let question = "Continue? [y/N] ";
        if prints_objects { env.console.err(question) } else { env.console.out(question) }
    }
    read_consent(env)?;
    command.agree_to(planned);
    Ok(())
}

/// The hosts as `status` will describe them after the change.
async fn after_change(
    client: &Client,
    hosts: &[String],
    planned: &CommandStatus,
) -> Result<ExposureStatus, CommandError> {
    let ImpactRequest { objects, delete, .. } = impact_request(change::of_status(planned));

    exposure::ask(client, ExposureRequest { objects, delete, ..ExposureRequest::of_hosts(hosts) }).await
}

/// Reads the answer to a question that the caller has printed. Fails unless it is yes.
pub(super) fn read_consent(env: &mut Environment) -> Result<(), CommandError> {
    if !env.interactive {
        return Err("nothing was changed, because standard input is no terminal; add --yes".into());
    }
    if env.read_yes()? { Ok(()) } else { Err("nothing was changed".into()) }
}
