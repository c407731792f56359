//! Tells the operator what is in force again after a trial has ended unconfirmed.
//!
//! "Reverted" alone misleads if the trial was itself a correction: after a reverted `undo`, the mistake is back.

use std::time::Duration;

use appliance_protocol::queries::plan::Plan;
use appliance_resources::{Kind, ResourceKey};
use tokio::time::timeout;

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
    let plan = timeout(TIME_LIMIT, Box::pin(client.without_warnings(plan_of(client, trial)))).await;

    let lines = match plan {
        Ok(Some(plan)) if plan.has_all_rows() => consequences::in_force_again(&plan),
        _ => vec![WITHOUT_PLAN.to_owned()],
    };
    for line in lines {
        env.console.err(format!("{line}\n"));
    }
}

/// The plan that the trial would have if it began again. Its earlier state is the one that is in force.
async fn plan_of(client: &Client, trial: &str) -> Option<Plan> {
    let stored =
        client.get_without_retry(&object_path(&ResourceKey::global(Kind::Trial, trial))).await.ok()?;
    let State { spec, .. } = State::read(&stored);
    if spec.put.is_empty() && spec.delete.is_empty() {
        return None;
    }

    Some(PlanRequest::of_trial(&spec).fetch(client).await.ok()??.plan)
}
