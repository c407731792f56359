//! Reports the connections that may have got in while another program had changed the table. They stay open after the repair.

use std::time::Duration;

use appliance_cluster::status::alarms::Alarms;
use appliance_resources::{EnforcementState, Message};

use super::local::LocalConnections;
use super::messages::{Found, Operator, Purpose, Search};

/// Before the first search, so that several repairs cause one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Between two searches while such connections are open. It doubles up to the limit, because a search reads the whole policy.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The name of the alarm.
const ALARM: &str = "after-repair";

/// Runs until the reports end. `was_open`: the node has found no rules at its start.
pub async fn run(local: LocalConnections, alarms: Alarms, mut was_open: bool) {
    let (mut report, mut repairs) = (local.report.clone(), 0);
    while report
        .wait_for(|status| {
            status.state == EnforcementState::Enforcing && (was_open || status.drift.repairs > repairs)
        })
        .await
        .is_ok()
    {
        was_open = false;
        let mut pause = FIRST_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);

            // A second `borrow` while the first is alive would block for ever if the next report waits for the lock.
            let revision = {
                let status = report.borrow();
                repairs = status.drift.repairs;
                status.revision
            };

            let purpose = Purpose::Preview { objects: Vec::new(), delete: Vec::new() };
            let operator =
                Operator { name: String::new(), session: None, other_sessions: Vec::new(), address: None };
            match local.clone().search(Search { revision, purpose, operator, nodes: None }).await {
                Ok(found) if found.count == 0 => break alarms.clear(ALARM),
                Ok(found) => alarms.raise(ALARM, describe(&local.node_name, &found)),
                Err(reason) => tracing::debug!("cannot look for denied connections: this node {reason}"),
            }
        }
    }
}

/// Names no client, because viewers see the alarm.
fn describe(node: &str, found: &Found) -> Message {
    let mut servers: Vec<&str> = found.examples.iter().map(|example| example.to.as_str()).collect();
    servers.sort_unstable();
    servers.dedup();

    Message::from(format!("the rules of {node} were missing or changed for a time"))
        .then(", and now connections are open that ")
        .either("the policy denies", "the rules deny")
        .then(format!(": {} to {}; to see them: ", found.count, servers.join(", ")))
        .ctl("sever --dry-run")
        .then("; to end them: ")
        .ctl("sever")
}
