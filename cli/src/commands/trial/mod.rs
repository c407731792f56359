//! Trials: `--confirm` of the commands that write, and `trial status`, `confirm` and `abort`. A *trial* is a change that the hosts enforce
//! at once, and revert by themselves unless the operator confirms it in time.
//!
//! [`start`] checks the change and starts the trial, and [`automatic`] does so without `--confirm` if the change can lock the operator out.
//! The decision then comes from the operator ([`decision`]), from test connections ([`probe`]), or from the absence of unexpected drops
//! ([`quiet`]). [`reverted`] says what is in force after an unconfirmed trial.
//!
//! [`running`] sends the requests about a trial, [`state`] reads the responses, and [`nodes`] finds out which nodes enforce it.
//! [`stopped_flows`] warns of the earlier traffic that the change denies, and [`watch`] shows what the kernel really drops.

pub(super) mod automatic;
mod decision;
mod nodes;
mod probe;
mod quiet;
mod quiet_rules;
mod reverted;
mod running;
pub(super) mod start;
mod state;
mod stopped_flows;
mod watch;

use appliance_protocol::OpenEnum::Known;
use appliance_protocol::queries::identity::IdentityRequest;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::trial::AT_CONSOLE;
use appliance_resources::{Kind, Message, TrialPhase, TrialStatus};
use serde_json::json;

use self::running::{Ended, RunningTrial};
use self::state::State;
use crate::args::trial::{Trial, TrialName, TrialShow};
use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::console::printout::OutputFormat;
use crate::enforcement::tick;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::denied_flows::flow_count;
use crate::facts::words::countdown;
use crate::object;
use crate::views::page::Page;
use crate::write::gate::{self, Objects, danger};

pub(crate) async fn run(command: Trial, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match command {
        Trial::Status(args) => status(&args, env).await,
        Trial::Confirm(args) => {
            let client = client(env, args.at_console)?;
            let trial = find_for_decision(&client, &args.trial).await?;
            if args.trial.name.is_none() {
                check_own(&client, &trial).await?;
            }
            if trial.phase == TrialPhase::Open {
                // Check for a lock-out again, because a new login can use a tunnel that is older than the trial. Such a login works
                // although the trial closes that tunnel.
                let mut examined = None;
                if client.is_ssh_session() {
                    examined = Some(gate::examine(env, &client, Objects::OnTrial(&trial.spec)).await?);
                }
                let flows = stopped_flows::find(&client, &trial).await;
                let stops_flows = stopped_flows::warn(env, flows.as_ref());
                let has_drops = stopped_flows::print_observed(env, &client, &trial).await;

                if let Some(examined) = examined
                    && !args.force
                    && examined.endangers_person()
                {
                    ask_to_keep(env, &format!("it {}", danger(examined.risk())))?;
                } else if args.ask && (stops_flows || has_drops) {
                    ask_to_keep(env, "it denies flows that worked")?;
                } else if args.ask && flows.is_none() {
                    ask_to_keep(env, "the node has not said in time which flows it denies")?;
                }
            }
            let trial = RunningTrial::new(&client, &trial);
            let ended = if args.force { trial.force().await? } else { trial.confirm().await? };
            Ok(report(env, &client, &trial, ended).await)
        }
        Trial::Abort(args) => {
            let client = env.client()?;
            let trial = find_for_decision(&client, &args).await?;
            let trial = RunningTrial::new(&client, &trial);
            match trial.abort().await? {
                Ended::NotConfirmed { revision } => {
                    let is_change = true;
                    note_end(env, &revision, is_change);
                    env.console.say(format!("Reverted trial {}.\n", trial.name()));
                    reverted::print(env, &client, trial.name()).await;
                    Ok(ExitStatus::Success)
                }
                other => Ok(report(env, &client, &trial, other).await),
            }
        }
    }
}

fn ask_to_keep(env: &mut Environment, why: &str) -> Result<(), CommandError> {
    if env.interactive && env.agrees(&format!("Keep the change, although {why}?"))? {
        return Ok(());
    }
    Err(format!("the trial is not confirmed, because {why}. It stays open until its time is over").into())
}

/// A client that tells the node about the terminal of the operator.
fn client(env: &mut Environment, at_console: bool) -> Result<Client, CommandError> {
    let mut client = env.client()?;
    client.set_session(match ((env.ssh_connection)(), at_console) {
        (Some(ssh), true) => Some(format!("{AT_CONSOLE} {ssh}")),
        (None, true) => Some(AT_CONSOLE.to_string()),
        (ssh, false) => ssh,
    });
    Ok(client)
}

/// The named trial, or the open one.
async fn find_for_decision(client: &Client, args: &TrialName) -> Result<State, CommandError> {
    let trial = find(client, args).await?;
    let State { name, phase, .. } = &trial;
    if args.name.is_some() || *phase == TrialPhase::Open {
        return Ok(trial);
    }
    let advice = match phase {
        Known(TrialPhase::Confirmed) => Message::default().mention("undo").then(" takes it back"),
        _ => "repeat its command to try the change again".into(),
    };
    Err(Message::from(format!("no trial is open: {name} has ended ({phase}); ")).then(advice).into())
}

/// Refuses to confirm the trial of another user without its name. The operator's own trial may have ended, and somebody else may have
/// started the open one.
async fn check_own(client: &Client, trial: &State) -> Result<(), CommandError> {
    let user = client.query(&IdentityRequest).await?.user_info.username;
    let (name, started_by) = (&trial.name, &trial.status.started_by);
    if user == *started_by {
        return Ok(());
    }
    let message = Message::from(format!("the open trial is that of {started_by}; to keep that change, run "))
        .mention(format!("trial confirm {name}"));
    Err(message.into())
}

/// The named trial, or the newest one. An open trial is always the newest.
async fn find(client: &Client, args: &TrialName) -> Result<State, CommandError> {
    // The copy of the node is enough, also without a quorum.
    let path = with_query(&collection_path(Kind::Trial, None), &[("resourceVersion", Some("0"))]);
    let list = client.get(&path).await?;
    let mut trials = object::items(&list).iter().map(State::read);
    match &args.name {
        Some(name) => trials.find(|trial| trial.name == *name).ok_or_else(|| {
            Message::from(format!("there is no trial '{name}'; "))
                .mention("get trials")
                .then(" lists them")
                .into()
        }),
        None => trials
            .max_by_key(|trial| (trial.phase == TrialPhase::Open, trial.status.started_at.clone()))
            .ok_or_else(|| "there is no trial".into()),
    }
}

/// Warns if a trial is open. The hosts enforce that trial, so a statement about the stored objects can be wrong for them.
async fn warn_of_open_trial(env: &mut Environment, client: &Client) {
    if let Ok(State { name, phase, .. }) = find(client, &TrialName { name: None }).await
        && phase == TrialPhase::Open
    {
        env.console.warn(format!(
            "the hosts enforce the open trial {name}, which may differ; repeat this command after its end"
        ));
    }
}

/// `trial status`.
async fn status(args: &TrialShow, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let trial = find(&client, &args.trial).await?;
    let State { name, phase, spec, status, .. } = &trial;
    let TrialStatus { started_by, started_at, ended_by, ended_at, reason, .. } = status;
    let objects = spec.put.len() + spec.delete.len();
    let mut fields = json!({"name": name, "phase": phase.to_string(), "objects": objects, "duration": spec.duration,
        "startedBy": started_by, "startedAt": started_at, "endedBy": ended_by, "endedAt": ended_at, "reason": reason});
    let mut flows = None;
    let now = Time::from(env.now);
    let mut text = Message::from(format!("Trial {name} of {started_by} "));

    if *phase == TrialPhase::Open {
        let nodes = nodes::read(&client, &trial).await?;
        flows = stopped_flows::find(&client, &trial).await;
        fields["nodes"] = json!(nodes);
        if let Some(flows) = &flows {
            fields["stoppedFlows"] =
                json!({"count": flow_count(flows), "flows": flows.traffic.flows, "unknown": flows.unknown});
        }
        text += format!("is {}.\n", nodes.summary());
        let end = started_at.parse().map(|start: Time| start.0.saturating_add(spec.duration().as_secs()));
        let left = end.map_or(0, |end| end.saturating_sub(now.0));

        // The start time comes from another clock, so keep the remaining time within the duration of the trial.
        let left = if left == 0 { spec.duration().as_secs() } else { left.min(spec.duration().as_secs()) };
        fields["secondsLeft"] = left.into();
        text += format!("It reverts within {} unless you confirm it: ", countdown(left));
        text = text.ctl(format!("trial confirm {name}")).then("\n");
    } else {
        let by = if ended_by.is_empty() { "" } else { " by " };
        let colon = if reason.is_empty() { "" } else { ": " };
        let end = match phase {
            Known(TrialPhase::Confirmed) => "was confirmed",
            Known(TrialPhase::Expired) => "was not confirmed in time, and has reverted",
            _ => "was reverted",
        };
        let person = if *phase == TrialPhase::Expired { String::new() } else { format!("{by}{ended_by}") };
        text += format!("{end}{person} ({}){colon}{reason}.\n", env.clock().since(ended_at));
    }

    let has_reverted = matches!(phase, Known(TrialPhase::Aborted | TrialPhase::Expired));
    if has_reverted && let Some(counts) = nodes::connections(&client, name).await {
        text +=
            format!("TCP connections that began during the trial and were still open at its end: {counts}\n");
        fields["outlivingConnections"] = counts.into();
    }

    let format = args.format.output;
    env.console.print(format, || fields, |screen| Page::of_prose(screen, text));

    stopped_flows::warn(env, flows.as_ref());
    if *phase == TrialPhase::Open {
        stopped_flows::print_observed(env, &client, &trial).await;
    }

    // Nobody waits for the end of a detached trial, so the operator learns here what is in force.
    if has_reverted && format == OutputFormat::Table && args.trial.name.is_none() {
        if !trial.is_time_over(now) {
            reverted::print_late_hosts(env, &client, &trial).await;
        }
        reverted::print_earlier_state(env, &client, spec).await;
    }
    Ok(ExitStatus::Success)
}

/// Notes for `--json` that the trial is over.
fn note_end(env: &Environment, revision: &str, is_change: bool) {
    let outcome = env.console.outcome();
    let mut record = outcome.record();
    record.changed = is_change;
    record.trial = None;
    record.note_revision(revision.parse().unwrap_or(0));
}

/// Prints how a trial has ended.
async fn report(
    env: &mut Environment,
    client: &Client,
    trial: &RunningTrial<'_>,
    ended: Ended,
) -> ExitStatus {
    match ended {
        Ended::Confirmed { revision } => {
            if let Ok(revision) = revision.parse() {
                tick::check_revision(client, revision).await;
            }
            note_end(env, &revision, true);
            env.console.say(format!("Kept as change {revision}.\n"));
            ExitStatus::Success
        }
        Ended::NotConfirmed { revision } => {
            note_end(env, &revision, false);
            env.console.err("Not confirmed. The change is reverted.\n");
            reverted::print(env, client, trial.name()).await;
            ExitStatus::NotConfirmed
        }
        Ended::NoAnswer { may_be_confirmed } => {
            let seconds = trial.seconds_left();
            env.console.err(format!(
                "No member answers. Each host reverts the change by itself within {seconds}s.\n"
            ));
            env.console.err("The rules from before the trial are then in force again.\n");
            if may_be_confirmed {
                let name = trial.name();
                env.console.err(format!(
                    "The confirmation may still take effect: check with `appliance trial status {name}`.\n"
                ));
            }
            ExitStatus::NoAnswer
        }
    }
}
