//! `cluster status` and `cluster check`: the state of the cluster and its members, and its problems.
//!
//! If several servers are known, a member with a quorum is preferred, because a disconnected or removed member has old
//! information.

use appliance_protocol::path;
use appliance_protocol::status::ClusterStatus;
use serde_json::{Value, json};

use super::args::{OutputFlag, OutputFormat};
use super::{cluster_error, findings, render};
use crate::client::Client;
use crate::cluster_status::advice::advice;
use crate::cluster_status::read;
use crate::enforcement::host_states;
use crate::enforcement::node_reports::{self, Report, not_enforced, unreported_endpoints};
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::object;
use crate::output::{cluster_status, printable};

/// Upper limit for the objects that are listed as not enforced.
const REFUSED_MAX: usize = 20;

pub(crate) async fn run(args: &OutputFlag, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let (answer, mut status, without_quorum) = best_status(&client).await?;
    if !without_quorum.is_empty() {
        env.console.err(format!(
            "{} has no quorum; this is the status of {}.\n",
            without_quorum.join(", "),
            status.answering_name()
        ));
    }
    let refused = match args.output {
        OutputFormat::Table | OutputFormat::Wide => read_reports(&client, &mut status).await.1,
        OutputFormat::Json | OutputFormat::Yaml => Vec::new(),
    };
    let now = env.now;
    let text = |wide| cluster_status::status(&status, &refused, now, wide);
    let text = render(args.output, &answer, text);
    env.console.out(&text);
    // Scripts use the exit status to check for a quorum.
    Ok(if status.quorum { ExitStatus::Success } else { ExitStatus::Failure })
}

pub(crate) async fn check(
    quiet: bool,
    format: OutputFormat,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let (_, mut status, _) = best_status(&client).await?;
    let (reports, refused) = read_reports(&client, &mut status).await;
    host_states::complete(&client, &mut status).await;
    let of_reports = limited(findings::of_reports(&status, &reports, env.now));
    let refused = refused.iter().map(|line| format!("Not enforced: {line}")).collect();
    let problems = [advice(&status, env.now), status.alarms, refused, of_reports].concat();
    let text = |_| {
        if problems.is_empty() && !quiet {
            return "No problems found.\n".to_owned();
        }
        problems.iter().map(|problem| format!("- {}\n", printable(problem))).collect()
    };
    let answer = json!({"ok": problems.is_empty(), "problems": problems});
    match format {
        OutputFormat::Table | OutputFormat::Wide => env.console.say(&text(false)),
        OutputFormat::Json | OutputFormat::Yaml => env.console.out(&render(format, &answer, text)),
    }
    Ok(if problems.is_empty() { ExitStatus::Success } else { ExitStatus::Failure })
}

/// The reports of the nodes, and one line for each object that they do not enforce. They are read from the local copy of the member, which needs no
/// quorum. Adds the open interfaces of protected hosts to the notes.
async fn read_reports(client: &Client, status: &mut ClusterStatus) -> (Vec<Report>, Vec<String>) {
    let (reports, endpoints) = match host_states::reports_and_endpoints(client).await {
        Ok((reports, endpoints)) => (Report::read_list(&reports), endpoints),
        Err(error) => {
            return (Vec::new(), vec![format!("cannot read which objects are not enforced: {error}")]);
        }
    };
    let mut refused = not_enforced(&reports);
    refused.extend(unreported_endpoints(object::items(&endpoints), &status.members));
    status.notes.extend(limited(reports.iter().filter_map(node_reports::uncovered).collect()));
    (reports, limited(node_reports::lines(&refused)))
}

fn limited(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > REFUSED_MAX {
        let more = lines.len() - REFUSED_MAX;
        lines.truncate(REFUSED_MAX);
        lines.push(format!("{more} more; to see them all: appliance ctl get nodereport -o yaml"));
    }
    lines
}

/// Asks the servers until one has a quorum. Returns its response, and the names of the members without a quorum. If
/// no server has a quorum, returns the response of the member that reaches the most voters.
async fn best_status(client: &Client) -> Result<(Value, ClusterStatus, Vec<String>), CommandError> {
    let mut without_quorum: Vec<(Value, ClusterStatus)> = Vec::new();
    for _ in 0..client.servers() {
        let answer = match client.get_without_retry(path::STATUS).await {
            Ok(answer) => answer,
            // The usual message for 503 would refer to this command.
            Err(ClientError::Api(api)) if without_quorum.is_empty() && api.code == 503 => {
                return Err(format!("the node has no status yet: {}", api.message).into());
            }
            Err(error) if without_quorum.is_empty() => return Err(cluster_error(error)),
            Err(_) => break,
        };
        let status = read(&answer)?;
        if status.quorum {
            let names = without_quorum.iter().map(|(_, status)| status.answering_name()).collect();
            return Ok((answer, status, names));
        }
        if without_quorum.iter().all(|(_, other)| other.node != status.node) {
            without_quorum.push((answer, status));
        }
        client.switch_server().await;
    }
    let best = without_quorum
        .into_iter()
        .rev()
        .max_by_key(|(_, status)| (!status.is_removed(), status.reachable_voters()));
    best.map(|(answer, status)| (answer, status, Vec::new())).ok_or_else(|| "no server answered".into())
}
