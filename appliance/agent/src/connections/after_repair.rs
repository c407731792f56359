//! Raises an alarm about connections that got in while the rules of this host were missing.
//!
//! Another program can flush or change our nftables table. The dataplane repairs the table, but a connection from that time stays open. So
//! after each repair, this task searches for open connections that the policy denies, and keeps the alarm up until they have ended.

use std::time::Duration;

use appliance_cluster::status::alarms::Alarms;
use appliance_resources::{EnforcementState, Message};

use super::local::LocalConnections;
use super::messages::{Found, Operator, Purpose, Search};

/// The pause before the first search, so that several repairs cause only one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Upper limit for the pause between two searches while such connections are open. The pause doubles, because a search reads the whole
/// policy.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The name of the alarm.
const ALARM: &str = "after-repair";

/// Runs until the dataplane stops reporting. `was_open` says that the node has found no rules at its start, which counts as a repair.
pub async fn run(local: LocalConnections, alarms: Alarms, mut was_open: bool) {
    let mut report = local.report.clone();
    let mut repairs = 0;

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

            // The preview of an empty change lists the connections that the stored policy denies.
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

/// The text of the alarm. It names no client, because users with the role viewer see alarms.
fn describe(node: &str, found: &Found) -> Message {
    let mut servers: Vec<&str> = found.examples.iter().map(|example| example.to.as_str()).collect();
    servers.sort_unstable();
    servers.dedup();

    Message::from(format!("the rules of {node} were missing or changed for a time"))
        .then(", and now connections are open that the rules deny")
        .then(format!(": {} to {}; to see them: ", found.count, servers.join(", ")))
        .ctl("sever --dry-run")
        .then("; to end them: ")
        .ctl("sever")
}
