//! `node status`: shows whether the local node runs, its connections to other members, and its endpoints. A pipe gets the layout of
//! `calicoctl node status`.

use appliance_protocol::path;
use appliance_protocol::status::MemberStatus;
use appliance_resources::{Kind, ResourceKey};
use serde_json::json;

use crate::client::api_path::object_path;
use crate::cluster_status;
use crate::commands::cluster::status::{examine, problem_data};
use crate::console::printout::OutputFormat;
use crate::duration::humanize;
use crate::enforcement::node_reports::{EndpointEntry, NodeReport};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::boxed_table;
use crate::output::table::Table;
use crate::views::cluster::health;

pub(super) async fn run(env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let is_view = !env.console.screen().is_plain || env.console.is_json();
    let is_down = if is_view { "The node does not answer.\n" } else { "Calico process is not running.\n" };
    let status = match client.get(path::STATUS).await {
        Ok(status) => cluster_status::read(&status)?,
        Err(error) => return Err(CommandError::from(error).context(is_down)),
    };

    if is_view {
        let (problems, _) = examine(&client, &status, &[], env.clock()).await;
        let data = || json!({"member": status.answering_member(), "quorum": status.quorum, "problems": problem_data(&problems)});
        env.console.print(OutputFormat::Table, data, |screen| health::node(screen, &status, &problems));
        return Ok(ExitStatus::Success);
    }

    // The first line is that of calicoctl.
    let name = status.answering_name();
    env.console.out(&format!("Calico process is running.\nIt is the appliance on {name}.\n\nRaft peers\n"));
    let peers = status.members.iter().filter(|member| !status.is_answering(member));
    env.console
        .out(&table(&["PEER ADDRESS", "NAME", "ROLE", "STATE", "SINCE", "LAG"], peers.map(peer).collect()));
    let own = ResourceKey::global(Kind::NodeReport, status.answering_name());
    let report = NodeReport::read(&client.get(&object_path(&own)).await?);
    let state = format!("{} {}", report.state, report.message);
    let revision = report.revision;
    env.console.out(&format!("\nEndpoints at revision {revision}: {}\n", state.trim_end()));
    let endpoints = report.endpoints.iter().map(endpoint).collect();
    env.console.out(&table(&["NAME", "INTERFACES", "STATE", "INFO"], endpoints));
    Ok(ExitStatus::Success)
}

fn peer(member: &MemberStatus) -> Vec<String> {
    let since = member.last_contact_ms.map(|since| format!("{} ago", humanize(since)));
    vec![
        member.peer.join(", "),
        member.name.clone(),
        member.role.to_string(),
        if member.reachable { "up" } else { "down" }.to_string(),
        since.unwrap_or_default(),
        member.lag.map(|lag| lag.to_string()).unwrap_or_default(),
    ]
}

fn endpoint(endpoint: &EndpointEntry) -> Vec<String> {
    vec![
        endpoint.name.clone(),
        endpoint.interfaces.join(","),
        endpoint.state.to_string(),
        endpoint.reason.clone(),
    ]
}

fn table(headings: &[&str], rows: Vec<Vec<String>>) -> String {
    boxed_table::render_left(&Table::new(headings, rows))
}
