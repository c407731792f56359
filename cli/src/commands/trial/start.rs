//! Starts a trial for a command with `--confirm`, and waits for the decision.
//!
//! Before the trial starts, the command checks that the operator will be able to confirm it.

use std::time::Duration;

use appliance_protocol::queries::login_check::Risk;
use appliance_protocol::trial::TrialRequest;
use appliance_resources::kinds::trial::Named;
use appliance_resources::message::Flag;
use appliance_resources::{Kind, Message};

use super::decision::Prompt;
use super::nodes::Nodes;
use super::quiet_rules::Premises;
pub(crate) use super::running::refusal;
use super::running::{Ended, RunningTrial, is_outcome_unknown};
use super::state::State;
use super::watch::Watch;
use super::{client, decision, nodes, note_end, probe, quiet, report, stopped_flows, warn_of_open_trial};
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::client::route::{DryRunOnly, Permit};
use crate::enforcement::tick;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::output::summary::Effect;
use crate::write::change::{Change, deletion_of};
use crate::write::gate::{self, Examined, Objects, other_hosts};
use crate::write::transaction;

/// A trial that a node has stored.
pub(crate) struct Started {
    pub(crate) name: String,
    pub(crate) revision: u64,
    pub(crate) duration: Duration,
    pub(crate) named: Named,
}

/// Tries a write in YAML for this time. It first prints the warnings about its effect.
pub(crate) async fn run_yaml(
    env: &mut Environment,
    flags: &TrialFlags,
    duration: Duration,
    changes: &[Change],
) -> Result<ExitStatus, CommandError> {
    let client = checked_client(env, flags)?;
    let examined = gate::examine(env, &client, Objects::Transaction(changes)).await?;
    run_with(env, client, flags, duration, &examined, changes).await
}

/// Like `run_yaml`, for a command that has a [`checked_client`] and has examined its changes already.
pub(crate) async fn run_with(
    env: &mut Environment,
    client: Client,
    flags: &TrialFlags,
    duration: Duration,
    examined: &Examined,
    changes: &[Change],
) -> Result<ExitStatus, CommandError> {
    check_probes(flags).await?;
    let changes = to_try(&client, changes).await?;
    if changes.is_empty() {
        tick::check_command(&client).await;
        env.console.say("Nothing would change, so there is nothing to try.\n");
        warn_of_open_trial(env, &client).await;
        return Ok(ExitStatus::Success);
    }

    let only_deletes = changes.iter().all(|change| change.operation == "delete");
    let named = if only_deletes { Named::DenialsAndRemovals } else { Named::Denials };
    match create(&client, &examined.for_trial(), duration, &changes, named).await {
        Ok(started) => Box::pin(follow(env, &client, flags, &started, examined.risk(), |_| ())).await,
        Err(error) => {
            client.outcome().forget_change();
            failed(env, error)
        }
    }
}

/// Fails if a `--probe` does not work even before the change.
pub(crate) async fn check_probes(flags: &TrialFlags) -> Result<(), String> {
    let unreachable =
        |why| format!("{why}; nothing was changed, because this probe must work before the change too");
    probe::connect(&flags.probe).await.map_err(unreachable)
}

/// Sends the request that starts the trial.
pub(crate) async fn create(
    client: &Client,
    permit: &dyn Permit,
    duration: Duration,
    changes: &[&Change],
    named: Named,
) -> Result<Started, ClientError> {
    let created = client.write(permit, &trial(duration, changes, named)).await?;
    let State { name, revision, .. } = State::read(&created);

    Ok(Started { name, named, revision: revision.parse().unwrap_or(u64::MAX), duration })
}

/// Reports the error of the request that should start a trial.
pub(crate) fn failed(env: &mut Environment, error: ClientError) -> Result<ExitStatus, CommandError> {
    if !is_outcome_unknown(&error) {
        return Err(refusal(error));
    }
    env.console.report(
        &CommandError::from(error)
            .then("\nThe trial may have begun. If it has, each host reverts it by itself."),
    );
    Ok(ExitStatus::NoAnswer)
}

/// Waits for the decision about a new trial. Calls `in_force` as soon as a node enforces it.
pub(crate) async fn follow(
    env: &mut Environment,
    client: &Client,
    flags: &TrialFlags,
    started: &Started,
    risk: &Risk,
    in_force: impl FnOnce(&mut Environment),
) -> Result<ExitStatus, CommandError> {
    let created = State::open(&started.name, started.revision, started.duration);
    let trial = RunningTrial::new(client, &created);
    client.outcome().record().trial = Some(started.name.clone());
    client.outcome().record().note_revision(started.revision);

    let Ok(nodes) = nodes::wait(client, &created).await else {
        return Ok(report(env, client, &trial, Ended::NoAnswer { may_be_confirmed: false }).await);
    };
    if nodes.in_force == 0 {
        trial.abort().await?;
        let (no_revision, is_change) = ("", false);
        note_end(env, no_revision, is_change);
        return Err(CommandError::from(nodes.summary())
            .context("the change is ")
            .then("; the trial was ended, and nothing was changed"));
    }

    nodes.check_tick(client, started.revision).await;
    in_force(env);
    env.console.print_missing();
    announce(env, started, &nodes);

    let watch = Watch::new(client, &started.name).paced_for(nodes.total);
    if flags.keep_if_quiet {
        let premises = Premises { named: started.named, risk, has_probe_succeeded: false };
        let ended = Box::pin(quiet::decide(env, &trial, watch, premises, &flags.probe)).await?;
        return Ok(report(env, client, &trial, ended).await);
    }

    say_how_to_keep(env, client, flags, &trial, risk);
    if flags.detach {
        return Ok(ExitStatus::Success);
    }
    // Skip this warning if a plan has already named the clients that lose access.
    if flags.probe.is_empty() && !env.console.omits_plan_warnings {
        stopped_flows::warn(env, stopped_flows::find(client, &created).await.as_ref());
    }
    let ended = match flags.probe.as_slice() {
        [] if client.is_ssh_session() => decision::ask(env, &trial, watch, Prompt::Waiting).await?,
        [] => decision::ask(env, &trial, watch, Prompt::Question).await?,
        probes => decide_by_probes(env, &trial, &nodes, probes).await?,
    };
    Ok(report(env, client, &trial, ended).await)
}

fn announce(env: &mut Environment, Started { name, .. }: &Started, nodes: &Nodes) {
    env.console.say(format!("Trial {name} is {}.\n", nodes.summary()));
}

/// Says how much time is left, and which new login proves that the change is safe.
fn say_how_to_keep(
    env: &mut Environment,
    client: &Client,
    flags: &TrialFlags,
    trial: &RunningTrial<'_>,
    risk: &Risk,
) {
    if flags.detach || !flags.probe.is_empty() {
        env.console.say(format!("{}\n", trial.countdown()));
    }

    let name = trial.name();
    let endangered = other_hosts(risk);
    if let Some(hosts) = &endangered {
        env.console.err(format!(
            "Log in to {hosts} before you keep the change. A login to this host is not enough.\n"
        ));
    }

    if flags.detach || client.is_ssh_session() {
        // A user with one terminal would press Ctrl-C to log in again, and so revert the change.
        let login = if endangered.is_some() { "log in there" } else { "log in" };
        env.console.say(
            Message::from(format!("To keep it, open a second terminal, {login}, and run: "))
                .ctl(format!("trial confirm {name}"))
                .then("\n"),
        );
    }
}

/// The client for a trial. Fails if the operator could not decide about it.
pub(crate) fn checked_client(env: &mut Environment, flags: &TrialFlags) -> Result<Client, CommandError> {
    let client = client(env, flags.at_console)?;
    check_decision(env, &client, flags)?;
    Ok(client)
}

/// Fails if nobody could confirm the trial, or if a confirmation would not prove that a new login works.
fn check_decision(env: &Environment, client: &Client, flags: &TrialFlags) -> Result<(), CommandError> {
    let probes_over_ssh = !flags.probe.is_empty() && client.is_ssh_session();
    if flags.detach || (flags.keep_if_quiet && !probes_over_ssh) {
        return Ok(());
    }
    if flags.probe.is_empty() && !env.interactive {
        return Err("a trial asks whether to keep the change, but standard input is no terminal: add --probe HOST:PORT or --detach; nothing \
                    was changed"
            .into());
    }

    // On the host of the node itself, it matters how the operator has logged in.
    if !client.is_local() {
        return Ok(());
    }
    let has_unknown_login = client.session().is_none() && !client.is_ssh_session();
    if has_unknown_login {
        return Err(with_hint_about_now(outside_of_ssh()));
    }
    if probes_over_ssh {
        return Err("--probe cannot confirm a change over this SSH session, which is older than the change: run the command on \
            another machine with --kubeconfig, or use --detach; nothing was changed"
            .into());
    }
    Ok(())
}

fn outside_of_ssh() -> Message {
    Message::from(
        "nothing was changed, because the change would be a trial. A trial checks that you can still log in, but this is no SSH \
         session. To start it anyway, add --at-console if you are at the console of this host, or run the command on another machine \
         with --kubeconfig",
    )
}

fn with_hint_about_now(problem: Message) -> CommandError {
    problem.hint(Flag::Now, ". To make the change without a trial, use --now instead", "").into()
}

/// Lets the node check all changes, and returns those for the trial. The list is empty if no change has an effect.
async fn to_try<'a>(client: &Client, changes: &'a [Change]) -> Result<Vec<&'a Change>, CommandError> {
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let results = transaction::commit(client, changes, &DryRunOnly).await?;
    if results.iter().all(|written| written.effect == Effect::Unchanged) {
        return Ok(Vec::new());
    }
    // A trial can contain only policy, so unchanged objects of other kinds are left out.
    let is_unchanged =
        |index: usize| results.get(index).is_some_and(|written| written.effect == Effect::Unchanged);
    let needed = changes
        .iter()
        .enumerate()
        .filter(|(index, change)| Kind::POLICY.contains(&change.target.kind) || !is_unchanged(*index));
    Ok(needed.map(|(_, change)| change).collect())
}

fn trial<'a>(duration: Duration, changes: &[&'a Change], named: Named) -> TrialRequest<'a> {
    let (deletions, puts): (Vec<&Change>, Vec<&Change>) =
        changes.iter().copied().partition(|change| change.operation == "delete");
    let put = puts.iter().map(|change| &change.object).collect();
    let delete = deletions.iter().map(|change| deletion_of(&change.target)).collect();

    TrialRequest { duration, put, delete, named }
}

/// Confirms the trial if no node has refused, skipped or missed it and all probes succeed. Aborts it otherwise.
async fn decide_by_probes(
    env: &mut Environment,
    trial: &RunningTrial<'_>,
    nodes: &Nodes,
    probes: &[String],
) -> Result<Ended, CommandError> {
    if !nodes.refused.is_empty() || !nodes.skipped.is_empty() {
        return abort(env, trial, "not all nodes can enforce the change").await;
    }
    if !nodes.silent.is_empty() {
        return abort(env, trial, "a probe proves nothing about a node that did not answer").await;
    }
    if let Err(why) = probe::repeat(probes).await {
        return abort(env, trial, why).await;
    }

    match trial.confirm().await {
        Ok(ended) => Ok(ended),
        Err(why) => abort(env, trial, why).await,
    }
}

async fn abort(
    env: &mut Environment,
    trial: &RunningTrial<'_>,
    why: impl Into<CommandError>,
) -> Result<Ended, CommandError> {
    env.console.report(&why.into());
    trial.abort().await
}
