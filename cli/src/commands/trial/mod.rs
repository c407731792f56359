//! Changes on trial: `--confirm` of the commands that write, and `trial status`, `confirm` and `abort`.
//!
//! [`start`] checks the change, and starts the trial. [`decision`] asks the operator. [`probe`] decides without a question. [`nodes`]
//! finds out which nodes enforce the change. [`running`] has the requests about a trial, and [`state`] reads the responses.

mod decision;
mod nodes;
mod probe;
mod running;
pub(super) mod start;
mod state;

use appliance_protocol::OpenEnum::Known;
use appliance_resources::kinds::trial::AT_CONSOLE;
use appliance_resources::{Kind, TrialPhase, TrialStatus};
use serde_json::json;

use self::running::{Ended, RunningTrial};
use self::state::State;
use crate::api_path::{collection_path, with_query};
use crate::args::trial::{Trial, TrialName};
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object::{self, text};

const WHO_AM_I: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

pub(super) async fn run(command: Trial, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match command {
        Trial::Status(args) => status(&args, env).await,
        Trial::Confirm(args) => {
            let client = client(env, args.at_console)?;
            let trial = find_for_decision(&client, &args.trial).await?;
            if args.trial.name.is_none() {
                check_own(&client, &trial).await?;
            }
            let trial = RunningTrial::new(&client, &trial);
            let ended = if args.force { trial.force().await? } else { trial.confirm().await? };
            Ok(report(env, &trial, ended))
        }
        Trial::Abort(args) => {
            let client = env.client()?;
            let trial = find_for_decision(&client, &args).await?;
            let trial = RunningTrial::new(&client, &trial);
            match trial.abort().await? {
                Ended::NotConfirmed { revision } => {
                    env.console.out(&format!(
                        "Trial {} has ended. Revision {revision} is in force.\n",
                        trial.name()
                    ));
                    Ok(ExitStatus::Success)
                }
                other => Ok(report(env, &trial, other)),
            }
        }
    }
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
        Known(TrialPhase::Confirmed) => "`appliance ctl rollback` restores an earlier policy",
        _ => "repeat its command to try the change again",
    };
    Err(format!("no trial is open: {name} has ended ({phase}); {advice}").into())
}

/// The trial of the operator may have ended, and another user may have started the open one.
async fn check_own(client: &Client, trial: &State) -> Result<(), CommandError> {
    let user = text(&client.create(WHO_AM_I, &json!({})).await?, "/status/userInfo/username");
    let (name, started_by) = (&trial.name, &trial.status.started_by);
    if user == *started_by {
        return Ok(());
    }
    Err(format!("the open trial is that of {started_by}; to keep that change, run `appliance ctl trial confirm {name}`").into())
}

/// The named trial, or the newest one. An open trial is always the newest.
async fn find(client: &Client, args: &TrialName) -> Result<State, CommandError> {
    // The copy of the node is enough, also without a quorum.
    let path = with_query(&collection_path(Kind::Trial, None), &[("resourceVersion", Some("0"))]);
    let list = client.get(&path).await?;
    let mut trials = object::items(&list).iter().map(State::read);
    match &args.name {
        Some(name) => trials.find(|trial| trial.name == *name).ok_or_else(|| {
            format!("there is no trial '{name}'; `appliance ctl get trials` lists them").into()
        }),
        None => trials
            .max_by_key(|trial| (trial.phase == TrialPhase::Open, trial.status.started_at.clone()))
            .ok_or_else(|| "there is no trial".into()),
    }
}

/// The hosts enforce the open trial, so a statement about the stored objects can be wrong for them.
async fn warn_of_open_trial(env: &mut Environment, client: &Client) {
    if let Ok(State { name, phase, .. }) = find(client, &TrialName { name: None }).await
        && phase == TrialPhase::Open
    {
        env.console.warn(&format!(
            "the hosts enforce the open trial {name}, which may differ; repeat this command after its end"
        ));
    }
}

async fn status(args: &TrialName, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let trial = find(&client, args).await?;
    let State { name, phase, spec, status, .. } = &trial;
    let TrialStatus { started_by, started_at, ended_by, ended_at, reason, .. } = status;
    let started = format!("started by {started_by} at {started_at}");
    let line = if *phase == TrialPhase::Open {
        format!("{}, {started} for {}", nodes::read(&client, &trial).await?, spec.duration)
    } else {
        let by = if ended_by.is_empty() { "" } else { " by " };
        let colon = if reason.is_empty() { "" } else { ": " };
        format!("{phase}{by}{ended_by} at {ended_at}{colon}{reason}, {started}")
    };
    env.console.out(&format!("Trial {name}: {}, {line}\n", count(spec.put.len() + spec.delete.len())));
    if matches!(phase, Known(TrialPhase::Aborted | TrialPhase::Expired))
        && let Some(counts) = nodes::connections(&client, name).await
    {
        env.console.out(&format!(
            "TCP connections that began during the trial and were still open at its end: {counts}\n"
        ));
    }
    Ok(ExitStatus::Success)
}

/// `1 object` or `3 objects`.
fn count(count: usize) -> String {
    format!("{count} object{}", if count == 1 { "" } else { "s" })
}

/// Prints how a trial has ended.
fn report(env: &mut Environment, trial: &RunningTrial<'_>, ended: Ended) -> ExitStatus {
    match ended {
        Ended::Confirmed { revision } => {
            env.console.out(&format!("Kept as revision {revision}.\n"));
            ExitStatus::Success
        }
        Ended::NotConfirmed { revision } => {
            env.console.err(&format!("Not confirmed. Revision {revision} is in force.\n"));
            ExitStatus::NotConfirmed
        }
        Ended::NoAnswer { may_be_confirmed } => {
            let seconds = trial.seconds_left();
            env.console.err(&format!("No member answers. Every node returns by itself within {seconds}s.\n"));
            if may_be_confirmed {
                let name = trial.name();
                env.console.err(&format!(
                    "The confirmation may still take effect: check with `appliance ctl trial status {name}`.\n"
                ));
            }
            ExitStatus::NoAnswer
        }
    }
}
