//! `--keep-if-quiet`: decides about a trial without a person. It watches which connections stop working, and confirms the trial shortly
//! before its end unless one was stopped by accident. [`super::quiet_rules`] has the criteria.

use std::time::Duration;

use appliance_resources::Message;
use tokio::time::{Instant, sleep, timeout_at};

use super::quiet_rules::{Moment, Premises};
use super::running::{Ended, RunningTrial};
use super::watch::{self, Observation, Watch};
use super::{decision, probe};
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::facts::words::countdown;

/// Bounds for the time that is reserved for the last query and the confirmation. Within them, it is a third of the remaining time.
const RESERVE_MIN: Duration = Duration::from_secs(2);
const RESERVE_MAX: Duration = Duration::from_secs(10);

/// Observes the trial, and then confirms or reverts it.
pub(super) async fn decide(
    env: &mut Environment,
    trial: &RunningTrial<'_>,
    watch: Watch<'_>,
    premises: Premises<'_>,
    probes: &[String],
) -> Result<Ended, CommandError> {
    let mut interrupts = decision::interrupts()?;
    let result = tokio::select! {
        result = observe(env, trial, watch, premises, probes) => result,
        _ = interrupts.recv() => Err("the command was interrupted".into()),
        ended = trial.ended() => match ended {
            Ended::NoAnswer { .. } => Err("no member answers".into()),
            ended => return Ok(ended),
        },
    };

    let why = match result {
        Ok(()) => match trial.confirm_as_quiet().await {
            Ok(Ended::NoAnswer { may_be_confirmed: false }) => "no member accepts the confirmation".into(),
            Ok(ended) => return Ok(ended),
            Err(refusal) => refusal.message,
        },
        Err(why) => why,
    };
    watch::print(env, vec![Message::from("The change is not kept, because ").then(why).then(".")]);

    tokio::select! {
        ended = revert(env, trial) => Ok(ended),
        _ = interrupts.recv() => Ok(Ended::NoAnswer { may_be_confirmed: false }),
    }
}

/// Returns shortly before the end of the trial, or as soon as there is a reason to revert it.
async fn observe(
    env: &mut Environment,
    trial: &RunningTrial<'_>,
    mut watch: Watch<'_>,
    premises: Premises<'_>,
    probes: &[String],
) -> Result<(), Message> {
    let left = trial.time_to_confirm();
    let last_query = Instant::now() + left.saturating_sub((left / 3).clamp(RESERVE_MIN, RESERVE_MAX));

    let failed_probe = |why| Message::from(format!("a probe has failed: {why}"));
    probe::repeat(probes).await.map_err(failed_probe)?;
    let premises = Premises { has_probe_succeeded: !probes.is_empty(), ..premises };
    premises.check(Moment::Start)?;

    let time = countdown(last_query.saturating_duration_since(Instant::now()).as_secs());
    env.console.say(format!("It is kept in {time} unless it stops a connection by accident.\n"));
    let mut next = timeout_at(last_query, watch.first_for_decision()).await;
    while let Ok(observation) = next {
        print(env, &mut watch, &observation);
        premises.check(Moment::Meanwhile(&observation))?;
        next = timeout_at(last_query, watch.next()).await;
    }

    let observation = watch.ask_for_decision(trial.time_to_confirm()).await;
    print(env, &mut watch, &observation);
    premises.check(Moment::ShortlyBeforeEnd(&observation))?;

    // Probe again, because a slow host may still have had its earlier rules during the first probes.
    probe::connect(probes).await.map_err(failed_probe)?;

    if observation.is_ok_and(|stopped| stopped.count() > 0) {
        watch::print(
            env,
            vec!["The command names these connections, so they do not revert the change.".into()],
        );
    }
    Ok(())
}

fn print(env: &mut Environment, watch: &mut Watch<'_>, observation: &Observation) {
    if let Ok(stopped) = observation {
        watch::print(env, watch.new_lines(stopped));
    }
}

/// Aborts the trial. Without a quorum, it waits until the hosts have reverted by themselves, because the exit status promises that the
/// earlier rules are in force.
async fn revert(env: &mut Environment, trial: &RunningTrial<'_>) -> Ended {
    let ended = match trial.abort().await {
        Ok(ended) => ended,
        // The node refuses to abort a trial that has just ended.
        Err(_) => trial.ended().await,
    };
    if !matches!(ended, Ended::NoAnswer { may_be_confirmed: false }) {
        return ended;
    }

    let seconds = trial.seconds_left();
    if seconds > 0 {
        env.console
            .err(format!("The cluster cannot end the trial. Waiting {seconds}s until each host does.\n"));
        sleep(Duration::from_secs(seconds)).await;
    }
    Ended::NotConfirmed { revision: String::new() }
}
