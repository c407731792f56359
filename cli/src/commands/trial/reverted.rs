//! Tells the operator what is in force again after a trial has ended unconfirmed.
//!
//! "Reverted" alone misleads if the trial was itself a correction: after a reverted `undo`, the mistake is back.

use std::time::Duration;

use appliance_protocol::queries::plan::Plan;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::{Kind, ResourceKey, TrialPhase, TrialSpec};
use tokio::time::timeout;

use super::nodes;
use super::state::State;
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::environment::Environment;
use crate::facts::consequences;
use crate::write::plan::PlanRequest;

/// Time limit for the plan. The hosts have four seconds for their answers, and the node then calculates the rows.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 30 } else { 15 });

const WITHOUT_PLAN: &str =
    "The rules from before the trial are in force again, also those that it was meant to correct.";

/// For a trial that has just ended. All lines go to standard error, because scripts read standard output.
pub(super) async fn print(env: &mut Environment, client: &Client, trial: &str) {
    let path = object_path(&ResourceKey::global(Kind::Trial, trial));
    let stored =
        timeout(TIME_LIMIT, Box::pin(client.without_warnings(client.get_without_retry(&path)))).await;
    let Ok(Ok(stored)) = stored else {
        print_caveat(env, None);
        return env.console.err(format!("{WITHOUT_PLAN}\n"));
    };

    let trial = State::read(&stored);
    print_late_hosts(env, client, &trial).await;
    print_earlier_state(env, client, &trial.spec).await;
}

/// Names the hosts that may still enforce an aborted trial. The kernel ends an expired trial by itself, but an abort needs a working node.
pub(super) async fn print_late_hosts(env: &mut Environment, client: &Client, trial: &State) {
    if trial.phase == TrialPhase::Aborted {
        let hosts = client.without_warnings(nodes::still_enforcing(client, &trial.name)).await;
        print_caveat(env, hosts);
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

/// Qualifies the following lines if some hosts may still enforce the trial. `hosts` is `None` if that is unknown.
fn print_caveat(env: &mut Environment, hosts: Option<Vec<String>>) {
    let who = match hosts {
        Some(hosts) if hosts.is_empty() => return,
        Some(hosts) => first_names(hosts, NAMED_MAX),
        None => "some hosts".to_owned(),
    };

    env.console.err(format!(
        "The change may stay in force on {who} until the time of the trial is over. After that:\n"
    ));
}

/// The plan that the trial would have if it began again. Its earlier state is the one that is in force.
async fn plan_of(client: &Client, spec: &TrialSpec) -> Option<Plan> {
    if spec.put.is_empty() && spec.delete.is_empty() {
        return None;
    }

    Some(PlanRequest::of_trial(spec).fetch(client).await.ok()??.plan)
}
