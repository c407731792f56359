//! Finds out from the NodeReports which nodes enforce a trial, and describes the result, as in "active on 4 of 5 hosts".

use std::time::{Duration, Instant};

use appliance_protocol::OpenEnum::Known;
use appliance_protocol::path;
use appliance_protocol::status::MemberRole;
use appliance_resources::{EnforcementState, Kind, TrialState};

use super::state::State;
use crate::client::Client;
use crate::client::api_path::collection_path;
use crate::cluster_status;
use crate::enforcement::node_reports::NodeReport;
use crate::enforcement::tick;
use crate::exit::CommandError;
use crate::facts::lagging::NotInForce;
use crate::facts::words::many;
use crate::output::first_names;

/// How long the nodes have to begin. Most need less than a second.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two requests for the reports.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Upper limit for the nodes that a message names for one state. It only counts the others.
const NODES_PER_STATE_MAX: usize = 3;

/// The state of a trial on all nodes.
#[derive(Debug, Default, PartialEq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Nodes {
    pub(super) total: usize,
    pub(super) in_force: usize,
    /// The nodes that cannot enforce the whole change, with their reasons.
    pub(super) refused: Vec<String>,
    /// The nodes that know the trial, but have not begun it, for example after a restart.
    pub(super) skipped: Vec<String>,
    /// The nodes that never enforce policy.
    disabled: Vec<String>,
    /// The nodes that have not reported since the trial began, or that have no connection.
    pub(super) silent: Vec<String>,
    /// How many of the silent nodes have no connection.
    #[serde(skip)]
    disconnected: usize,
}

/// Waits until all nodes have answered, but not longer than [`BEGIN_TIMEOUT`]. Fails if no member answers in this time.
pub(super) async fn wait(client: &Client, trial: &State) -> Result<Nodes, CommandError> {
    let started = Instant::now();
    let activity = client.progress().begin("");
    loop {
        let is_late = started.elapsed() >= BEGIN_TIMEOUT;
        match tokio::time::timeout(BEGIN_TIMEOUT, read(client, trial)).await {
            Ok(Ok(nodes)) if nodes.is_final(client) || is_late => {
                return Ok(nodes);
            }
            Ok(Ok(nodes)) => activity.update(format_args!("trial {} is {}", trial.name, nodes.summary())),
            Ok(Err(error)) if is_late => return Err(error),
            Err(_) if is_late => return Err("no member answers".into()),
            // The change may have ended this connection.
            Ok(Err(_)) | Err(_) => client.disconnect().await,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the reports of all nodes.
pub(super) async fn read(client: &Client, trial: &State) -> Result<Nodes, CommandError> {
    let status = cluster_status::read(&client.get(path::STATUS).await?)?;
    let reports = client.get(&collection_path(Kind::NodeReport, None)).await?;
    let members = status.members.iter().filter(|member| member.role != MemberRole::Removed);
    Ok(of(members.map(|member| member.name.as_str()), &NodeReport::read_list(&reports), trial))
}

/// Counts the TCP connections that began during a trial and outlived it, as in `2 on host1, 5 on host2`. `None` if no node reports any in
/// time.
pub(super) async fn connections(client: &Client, trial: &str) -> Option<String> {
    let path = collection_path(Kind::NodeReport, None);
    let reports = tokio::time::timeout(BEGIN_TIMEOUT, client.get(&path)).await.ok()?.ok()?;
    let counts = NodeReport::read_list(&reports).into_iter().filter_map(|report| {
        let found = report.trial.filter(|found| found.name == trial)?;
        let count = found.connections.filter(|count| *count > 0)?;
        Some(format!("{count} on {}", report.node))
    });
    Some(counts.collect::<Vec<_>>().join(", ")).filter(|counts| !counts.is_empty())
}

/// Classifies each member by what its report says about the trial.
fn of<'a>(members: impl Iterator<Item = &'a str>, reports: &[NodeReport], trial: &State) -> Nodes {
    let start_revision = trial.revision.parse().unwrap_or(u64::MAX);
    let trial_name = trial.name.as_str();
    let mut nodes = Nodes::default();
    for name in members {
        nodes.total += 1;
        // The last report of a node without a connection may be old.
        let report =
            reports.iter().find(|report| report.node == name).filter(|report| report.disconnected.is_none());
        let of_trial =
            report.and_then(|report| report.trial.as_ref()).filter(|found| found.name == trial_name);
        let reason = of_trial.map_or("", |found| &found.reason);
        match (of_trial.map(|found| &found.state), report.map(|report| &report.state)) {
            (Some(Known(TrialState::Refused)), _) => {
                nodes.refused.push(format!("{name} refused it: {reason}"))
            }
            (_, Some(Known(EnforcementState::Disarmed))) => nodes.refused.push(format!("{name} is disarmed")),
            (_, Some(Known(EnforcementState::Disabled))) => nodes.disabled.push(name.to_string()),
            (Some(Known(TrialState::InForce)), _) => {
                nodes.in_force += 1;
                if !reason.is_empty() {
                    nodes.refused.push(format!("{name} cannot enforce {reason}"));
                }
            }
            (Some(Known(TrialState::Returned)), _) => {
                nodes.refused.push(format!("its time is over on {name}"))
            }
            _ if report.is_some_and(|report| report.revision >= start_revision) => {
                nodes.skipped.push(name.to_string());
            }
            _ => {
                nodes.silent.push(name.to_string());
                nodes.disconnected += usize::from(report.is_none());
            }
        }
    }
    nodes
}

impl Nodes {
    /// Whether no further answer is worth waiting for. The command does not wait for hosts that are known to be down.
    fn is_final(&self, client: &Client) -> bool {
        let skips_down = client.has_silent_hosts();
        let not_awaited = if skips_down { self.disconnected } else { 0 };
        self.silent.len() == not_awaited && self.skipped.is_empty()
    }

    /// Notes in the outcome of the command if a host does not enforce the trial that began in `revision`. The terminal then shows no tick.
    pub(super) async fn check_tick(&self, client: &Client, revision: u64) {
        if self.in_force < self.total {
            tick::check_revision(client, revision).await;
        }

        // A node that has refused or skipped the trial still reports its revision, so the check above does not notice it.
        let is_untried = !self.refused.is_empty() || !self.skipped.is_empty();
        if is_untried {
            client.outcome().record().missing.get_or_insert(NotInForce::Untried);
        }
    }

    /// For example: `active on 4 of 5 hosts; host5 did not answer`.
    pub(super) fn summary(&self) -> String {
        let part = if self.in_force == self.total { String::new() } else { format!("{} of ", self.in_force) };
        format!("active on {part}{}{}", many(self.total, "host", "hosts"), self.problems())
    }

    /// Each problem after a semicolon.
    fn problems(&self) -> String {
        let mut text = String::new();
        for refused in self.refused.iter().take(NODES_PER_STATE_MAX) {
            text += &format!("; {refused}");
        }
        if self.refused.len() > NODES_PER_STATE_MAX {
            text += &format!("; and {} more cannot enforce it", self.refused.len() - NODES_PER_STATE_MAX);
        }

        for (nodes, state) in [
            (&self.disabled, "runs with --no-enforce"),
            (&self.skipped, "did not begin it"),
            (&self.silent, "did not answer"),
        ] {
            if !nodes.is_empty() {
                text += &format!("; {} {state}", first_names(nodes, NODES_PER_STATE_MAX));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn nodes_without_the_trial_are_named() {
        let report = |name: &str, trial: Value| json!({"metadata": {"name": name}, "status": {"state": "Enforcing", "trial": trial}});
        let in_force = |trial: &str| json!({"name": trial, "state": "InForce"});
        let refused = json!({"name": "t", "state": "Refused", "reason": "too many rules"});
        let disabled = json!({"metadata": {"name": "e"}, "status": {"state": "Disabled"}});
        let mut lost = report("x", in_force("t"));
        lost["status"]["disconnected"] = json!("2026-01-01T00:00:00Z");
        let restarted = json!({"metadata": {"name": "r"}, "status": {"state": "Enforcing", "revision": 7}});
        let trial = State::read(&json!({"metadata": {"name": "t", "resourceVersion": "7"}}));
        let reports = [
            restarted,
            report("a", in_force("t")),
            report("b", in_force("old")),
            report("c", refused),
            disabled,
            lost,
        ]
        .map(|report| NodeReport::read(&report));
        let check = |members: &[&str], expected: &str| {
            assert_eq!(of(members.iter().copied(), &reports, &trial).summary(), expected);
        };
        check(&["a"], "active on 1 host");
        check(&["a", "b"], "active on 1 of 2 hosts; b did not answer");
        check(&["a", "c"], "active on 1 of 2 hosts; c refused it: too many rules");
        check(&["a", "e"], "active on 1 of 2 hosts; e runs with --no-enforce");
        check(&["a", "r"], "active on 1 of 2 hosts; r did not begin it");
        check(&["a", "b", "x", "y", "z"], "active on 1 of 5 hosts; b, x, y and 1 more did not answer");
    }
}
