//! Tells the operator what is in force again after a trial has ended unconfirmed.
//!
//! "Reverted" alone misleads if the trial was itself a correction: after a reverted `undo`, the mistake is back.

use std::time::Duration;

use appliance_protocol::OpenEnum::Known;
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

/// Prints to standard error, because scripts read standard output.
pub(super) async fn print(env: &mut Environment, client: &Client, trial: &str) {
    let path = object_path(&ResourceKey::global(Kind::Trial, trial));
    let stored =
        timeout(TIME_LIMIT, Box::pin(client.without_warnings(client.get_without_retry(&path)))).await;
    let Ok(Ok(stored)) = stored else { return env.console.err(format!("{WITHOUT_PLAN}\n")) };
    let State { spec, phase, .. } = State::read(&stored);

    // The kernel ends an expired trial by itself, but an abort takes effect only on a host whose node works.
    if phase == Known(TrialPhase::Aborted) {
        let hosts = client.without_warnings(nodes::still_enforcing(client, trial)).await;
        if let Some(caveat) = caveat(hosts) {
            env.console.err(caveat);
        }
    }

    let plan = timeout(TIME_LIMIT, Box::pin(client.without_warnings(plan_of(client, &spec)))).await;
    let lines = match plan {
        Ok(Some(plan)) if plan.has_all_rows() => consequences::in_force_again(&plan),
        _ => vec![WITHOUT_PLAN.to_owned()],
    };
    for line in lines {
        env.console.err(format!("{line}\n"));
    }
}

/// The line that qualifies the following ones if some hosts may still enforce the trial. `hosts` is `None` if that is unknown.
fn caveat(hosts: Option<Vec<String>>) -> Option<String> {
    let who = match hosts {
        Some(hosts) if hosts.is_empty() => return None,
        Some(hosts) => first_names(hosts, NAMED_MAX),
        None => "some hosts".to_owned(),
    };

    Some(format!("The change may stay in force on {who} until the time of the trial is over. After that:\n"))
}

/// The plan that the trial would have if it began again. Its earlier state is the one that is in force.
async fn plan_of(client: &Client, spec: &TrialSpec) -> Option<Plan> {
    if spec.put.is_empty() && spec.delete.is_empty() {
        return None;
    }

    Some(PlanRequest::of_trial(spec).fetch(client).await.ok()??.plan)
}
