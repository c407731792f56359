//! `cluster status` and `cluster check`: the state of the cluster and its members, and its problems.
//!
//! If several servers are known, a member with a quorum is preferred, because a disconnected or removed member has old
//! information.

use appliance_protocol::path;
use appliance_protocol::problem::{Problem, ProblemKind, Subject};
use appliance_protocol::status::ClusterStatus;
use appliance_protocol::status::StatusFlags;
use appliance_resources::{Kind, Message};
use serde_json::{Value, json};

use super::args::{OutputFlag, Risk};
use super::{cluster_error, findings};
use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::cluster_status::advice::advice;
use crate::cluster_status::read;
use crate::console::printout::OutputFormat;
use crate::enforcement::node_reports::{self, NodeReport, not_enforced, unreported_endpoints};
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::clock::Clock;
use crate::object;
use crate::output::cluster_status;
use crate::views::cluster::health;
use crate::views::page::Page;

/// Upper limit for the notes about open interfaces.
const NOTES_MAX: usize = 20;

pub(crate) async fn run(args: &OutputFlag, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let format = args.output;
    let BestStatus { mut answer, status, without_quorum } = best_status(&client).await?;
    if !without_quorum.is_empty() {
        env.console.err(format!(
            "{} has no quorum; this is the status of {}.\n",
            without_quorum.join(", "),
            status.answering_name()
        ));
    }

    let (now, clock) = (env.now, env.clock());
    let (problems, mut uncovered) = examine(&client, &status, &[], clock).await;
    let shown = env.console.screen().detail(format != OutputFormat::Table).limit(NOTES_MAX);
    if uncovered.len() > shown {
        let more = uncovered.split_off(shown).len();
        uncovered.push(format!("{more} more; -o wide lists all").into());
    }
    let mut notes = [Message::all_received(&status.note_parts, &status.notes), uncovered].concat();
    notes.retain(|note| !note.to_string().is_empty());
    notes.extend(findings::of_sites(&status));
    notes.extend(waiting_rules(&status));

    answer["problems"] = problem_data(&problems);
    answer["notes"] = notes.iter().map(Message::to_string).collect();
    env.console.print(
        format,
        || answer,
        |screen| {
            let mut page = health::status(screen, &status, &problems, &notes, clock);
            if format.is_wide() {
                page.separate();
                page.verbatim_lines(&cluster_status::details(&status, now));
            }
            page
        },
    );

    // Scripts use the exit status to check for a quorum.
    Ok(if status.quorum { ExitStatus::Success } else { ExitStatus::Failure })
}

/// `cluster check`: lists the problems, and fails if there are any. `accepted` are the risks that `--accept` excuses.
pub(crate) async fn check(
    quiet: bool,
    accepted: &[Risk],
    format: OutputFormat,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let BestStatus { status, .. } = best_status(&client).await?;
    let (problems, _) = examine(&client, &status, accepted, env.clock()).await;

    let data = || json!({"ok": problems.is_empty(), "problems": problem_data(&problems)});
    env.console.print(format, data, |screen| match problems.is_empty() && quiet {
        true => Page::new(screen),
        false => health::check(screen, &status, &problems),
    });

    if status.quorum && status.voters().count() == 2 && !accepted.contains(&Risk::TwoVoters) {
        let hint = Message::from("If you have chosen to let two hosts vote: ")
            .ctl("cluster check --accept two-voters");
        env.console.err(hint.then("\n"));
    }

    // This is a warning and not a problem, because many clusters have only one site. Cron mails standard error too.
    if let Some(warning) = findings::of_sites(&status)
        && !accepted.contains(&Risk::OneSite)
    {
        env.console.warn(warning);
    }
    for warning in waiting_rules(&status).filter(|_| !quiet) {
        env.console.warn(warning);
    }
    Ok(if problems.is_empty() { ExitStatus::Success } else { ExitStatus::Failure })
}

/// Returns the problems of a cluster, and the notes about the open interfaces of protected hosts. The alarms of the node come first, because
/// an alarm can be the cause of other problems, and can have a better remedy.
pub(crate) async fn examine(
    client: &Client,
    status: &ClusterStatus,
    accepted: &[Risk],
    clock: Clock,
) -> (Vec<Problem>, Vec<Message>) {
    let (reports, refused) = read_reports(client, status).await;

    let mut problems = status.alarms();
    problems.extend(advice(status, accepted.contains(&Risk::TwoVoters), clock));
    problems.extend(refused);
    problems.extend(findings::of_reports(status, &reports, clock.now));
    problems.extend(stopped_rules(status).map(|text| Problem::of_cluster(ProblemKind::StoppedRule, text)));

    (problems, reports.iter().filter_map(node_reports::uncovered).map(Message::from).collect())
}

/// The problems for JSON. A problem of several hosts has one item for each of them.
pub(crate) fn problem_data(problems: &[Problem]) -> Value {
    let items = problems.iter().flat_map(|Problem { subject: Subject { kind, hosts }, text }| {
        let hosts = hosts.iter().map(Some).chain(hosts.is_empty().then_some(None));
        hosts.map(move |host| json!({"kind": kind, "host": host, "message": text.to_string()}))
    });
    items.collect()
}

/// The idle rules that are a problem: the NAT rules that have stopped.
fn stopped_rules(status: &ClusterStatus) -> impl Iterator<Item = Message> {
    idle_rules(status, true)
}

/// The other idle rules, which may just wait for a VPN or a future host.
fn waiting_rules(status: &ClusterStatus) -> impl Iterator<Item = Message> {
    idle_rules(status, false)
}

/// Describes *idle* rules, which have no effect because they lack an address or an interface.
fn idle_rules(status: &ClusterStatus, are_problems: bool) -> impl Iterator<Item = Message> {
    let rules = status.idle_rules.iter().filter(move |rule| rule.is_problem == are_problems);

    rules.map(|rule| Message::from(format!("The rule {}.", rule.text)).printable())
}

/// The reports of the nodes, and one problem for each object that they do not enforce. The member reads them from its local copy, which needs
/// no quorum.
async fn read_reports(client: &Client, status: &ClusterStatus) -> (Vec<NodeReport>, Vec<Problem>) {
    let list = |kind| with_query(&collection_path(kind, None), &[("resourceVersion", Some("0"))]);
    let both = async {
        let reports = client.get_without_retry(&list(Kind::NodeReport)).await?;
        let endpoints = client.without_warnings(client.get_without_retry(&list(Kind::HostEndpoint))).await?;
        Ok::<_, ClientError>((NodeReport::read_list(&reports), endpoints))
    };
    let (reports, endpoints) = match both.await {
        Ok(both) => both,
        Err(error) => {
            let text = format!("cannot read which objects are not enforced: {error}");
            return (Vec::new(), vec![Problem::of_cluster(ProblemKind::NotChecked, text)]);
        }
    };
    let mut refused = not_enforced(&reports);
    let mut endpoints = object::items(&endpoints).to_vec();

    // Skip the hosts that are expected to return by themselves, because one alarm names them all.
    let is_awaited =
        |node: &str| status.keeps_members && status.not_returned.iter().any(|host| host.name == node);
    endpoints.retain(|endpoint| !is_awaited(node_reports::node_of(endpoint)));

    refused.extend(unreported_endpoints(&endpoints, &status.members));
    (reports, node_reports::problems(&refused, status))
}

struct BestStatus {
    /// The status as the member has sent it.
    answer: Value,
    status: ClusterStatus,
    /// The members without a quorum that were asked first. Empty if no member has a quorum.
    without_quorum: Vec<String>,
}

/// Asks the servers until one has a quorum. If none has, returns the status of the member that reaches the most voters.
async fn best_status(client: &Client) -> Result<BestStatus, CommandError> {
    let path = StatusFlags { view: true }.append_to(path::STATUS);

    let mut without_quorum: Vec<(Value, ClusterStatus)> = Vec::new();
    for _ in 0..client.servers() {
        let answer = match client.get_without_retry(&path).await {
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
            return Ok(BestStatus { answer, status, without_quorum: names });
        }
        if without_quorum.iter().all(|(_, other)| other.node != status.node) {
            without_quorum.push((answer, status));
        }
        client.switch_server().await;
    }
    // `max_by_key` returns the last of equal members, so the reversal prefers the one that was asked first.
    let best = without_quorum
        .into_iter()
        .rev()
        .max_by_key(|(_, status)| (!status.is_removed(), status.reachable_voters()));
    let (answer, status) = best.ok_or("no server answered")?;
    Ok(BestStatus { answer, status, without_quorum: Vec::new() })
}
