//! `cluster status` and `cluster check`: the state of the cluster and its members, and its problems.
//!
//! If several servers are known, a member with a quorum is preferred, because a disconnected or removed member has old
//! information.

use appliance_protocol::path;
use appliance_protocol::status::ClusterStatus;
use appliance_resources::Message;
use serde_json::{Value, json};

use super::args::{OutputFlag, OutputFormat, Risk};
use super::{cluster_error, findings, render};
use crate::client::Client;
use crate::cluster_status::advice::advice_for_check;
use crate::cluster_status::read;
use crate::enforcement::host_states;
use crate::enforcement::node_reports::{self, Report, not_enforced, unreported_endpoints};
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::object;
use crate::output::cluster_status;

/// Upper limit for the objects that are listed as not enforced.
const REFUSED_MAX: usize = 20;

pub(crate) async fn run(args: &OutputFlag, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let (answer, status, without_quorum) = best_status(&client).await?;
    if !without_quorum.is_empty() {
        env.console.err(format!(
            "{} has no quorum; this is the status of {}.\n",
            without_quorum.join(", "),
            status.answering_name()
        ));
    }

    let (reports, refused) = match args.output {
        OutputFormat::Table | OutputFormat::Wide => read_reports(&client, &status).await,
        OutputFormat::Json | OutputFormat::Yaml => Default::default(),
    };
    let uncovered = limited(reports.iter().filter_map(node_reports::uncovered));
    let text = render(args.output, &answer, |wide| {
        // The text has a table, so it is not wrapped on a terminal.
        let text = cluster_status::status(&status, &refused, &uncovered, env.now, wide);
        if env.console.screen().is_some() { text.for_people() } else { text.to_string() }
    });
    env.console.out(&text);

    // Scripts use the exit status to check for a quorum.
    Ok(if status.quorum { ExitStatus::Success } else { ExitStatus::Failure })
}

pub(crate) async fn check(
    quiet: bool,
    accepted: &[Risk],
    format: OutputFormat,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let (_, mut status, _) = best_status(&client).await?;
    let (reports, refused) = read_reports(&client, &status).await;
    host_states::complete(&client, &mut status).await;
    let of_reports = limited(findings::of_reports(&status, &reports, env.now));
    let refused = refused.iter().map(|line| Message::from("Not enforced: ").then(line)).collect();
    let alarms = Message::all_received(&status.alarm_parts, &status.alarms);
    let accepts_two_voters = accepted.contains(&Risk::TwoVoters);
    let problems =
        [advice_for_check(&status, accepts_two_voters, env.now), alarms, refused, of_reports].concat();

    match format {
        OutputFormat::Json | OutputFormat::Yaml => {
            let texts = Vec::from_iter(problems.iter().map(Message::to_string));
            let answer = json!({"ok": problems.is_empty(), "problems": texts});
            env.console.out(&render(format, &answer, |_| String::new()));
        }
        _ if problems.is_empty() && !quiet => env.console.say("No problems found.\n"),
        _ => env.console.say(cluster_status::list("- ", &problems)),
    }

    if status.quorum && status.voters().count() == 2 && !accepts_two_voters {
        let hint = Message::from("If you have chosen two voters: ").ctl("cluster check --accept two-voters");
        env.console.err(hint.then("\n"));
    }

    // Scripts from before this warning rely on the exit status and the standard output of such a cluster. Cron mails it anyway.
    if let Some(warning) = findings::of_sites(&status)
        && !accepted.contains(&Risk::OneSite)
    {
        env.console.warn(warning);
    }
    Ok(if problems.is_empty() { ExitStatus::Success } else { ExitStatus::Failure })
}

/// The reports of the nodes, and one line for each object that they do not enforce. They are read from the local copy of the member, which needs no
/// quorum.
async fn read_reports(client: &Client, status: &ClusterStatus) -> (Vec<Report>, Vec<Message>) {
    let (reports, endpoints) = match host_states::reports_and_endpoints(client).await {
        Ok((reports, endpoints)) => (Report::read_list(&reports), endpoints),
        Err(error) => {
            return (Vec::new(), vec![format!("cannot read which objects are not enforced: {error}").into()]);
        }
    };
    let mut refused = not_enforced(&reports);
    refused.extend(unreported_endpoints(object::items(&endpoints), &status.members));
    (reports, limited(node_reports::lines(&refused)))
}

fn limited(lines: impl IntoIterator<Item = impl Into<Message>>) -> Vec<Message> {
    let mut lines = Vec::from_iter(lines.into_iter().map(Into::into));
    if lines.len() > REFUSED_MAX {
        let more = lines.len() - REFUSED_MAX;
        lines.truncate(REFUSED_MAX);
        lines.push(Message::from(format!("{more} more; to see them all: ")).ctl("get nodereport -o yaml"));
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
                return Err(CommandError::from(api.message).context("the node has no status yet: "));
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
