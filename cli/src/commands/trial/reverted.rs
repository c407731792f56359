//! Tells the operator what is in force again after a trial has ended unconfirmed.
//!
//! "Reverted" alone misleads if the trial was itself a correction: after a reverted `undo`, the mistake is back.

use std::time::Duration;

use appliance_protocol::enforcement::{Enforcement, LagCause};
use appliance_protocol::queries::plan::Plan;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::{Kind, ResourceKey, TrialPhase, TrialSpec};
use tokio::time::timeout;

use super::state::State;
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::enforcement::tick;
use crate::environment::Environment;
use crate::facts::consequences;
use crate::facts::lagging::NotInForce;
use crate::write::plan::PlanRequest;

/// Time limit for the plan. The hosts have four seconds for their answers, and the node then calculates the rows.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 30 } else { 15 });

const WITHOUT_PLAN: &str =
    "The rules from before the trial are in force again, also those that it was meant to correct.";

const UNKNOWN_HOSTS: &str = "some hosts";

/// For a trial that has just ended. All lines go to standard error, because scripts read standard output.
pub(super) async fn print(env: &mut Environment, client: &Client, trial: &str) {
    let path = object_path(&ResourceKey::global(Kind::Trial, trial));
    let stored =
        timeout(TIME_LIMIT, Box::pin(client.without_warnings(client.get_without_retry(&path)))).await;
    let Ok(Ok(stored)) = stored else {
        print_caveat(env, UNKNOWN_HOSTS);
        return env.console.err(format!("{WITHOUT_PLAN}\n"));
    };

    let trial = State::read(&stored);
    print_late_hosts(env, client, &trial).await;
    print_earlier_state(env, client, &trial.spec).await;
}

/// Names the hosts that may still enforce an aborted trial. The kernel ends an expired trial by itself, but an abort needs a working node.
pub(super) async fn print_late_hosts(env: &mut Environment, client: &Client, trial: &State) {
    if trial.phase != TrialPhase::Aborted {
        return;
    }

    let revision = trial.revision.parse().unwrap_or(0);
    match client.without_warnings(tick::wait_for_revision(client, revision)).await {
        Some(NotInForce::Change(Enforcement { mut lagging, .. })) => {
            lagging.retain(|host| host.cause == LagCause::Silent || host.cause.may_end_soon());
            if !lagging.is_empty() {
                let names = Vec::from_iter(lagging.into_iter().map(|host| host.name));
                print_caveat(env, &first_names(names, NAMED_MAX));
            }
        }
        Some(_) => print_caveat(env, UNKNOWN_HOSTS),
        None => {}
    }
}

/// Says what the end of the trial has opened or closed again.
pub(super) async fn print_earlier_state(env: &mut Environment, client: &Client, spec: &TrialSpec) {
    let plan = timeout(TIME_LIMIT, Box::pin(client.without_warnings(plan_of(client, spec)))).await;
    let lines = match plan {
        Ok(Some(plan)) if plan.has_all_rows() => consequences::in_force_again(&plan),
        _ => vec![WITHOUT_PLAN.to_owned()],
    };

    for line in lines {
        env.console.err(format!("{line}\n"));
    }
}

/// Qualifies the lines about the earlier state.
fn print_caveat(env: &mut Environment, hosts: &str) {
    env.console.err(format!(
        "The change may stay in force on {hosts} until the time of the trial is over. After that:\n"
    ));
}

/// The plan that the trial would have if it began again. Its earlier state is the one that is in force.
async fn plan_of(client: &Client, spec: &TrialSpec) -> Option<Plan> {
    if spec.put.is_empty() && spec.delete.is_empty() {
        return None;
    }

    Some(PlanRequest::of_trial(spec).fetch(client).await.ok()?.plan)
}
