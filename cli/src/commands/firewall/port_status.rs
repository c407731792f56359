//! `status PORT`: who can reach one port, on one host or on several.

use appliance_analysis::exposure::{HostExposure, PortRemark};
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_resources::packet::{ECHO_REQUEST, ICMP, TCP, UDP};
use serde_json::{Value, json};

use super::exposure::ask_with_tables;
use crate::args::firewall::Status;
use crate::args::port_filter::PortFilter;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::detail::Detail;
use crate::facts::host;
use crate::facts::port_rows::{self, PortRow};
use crate::facts::reason::Reason;
use crate::{fleet, views};

/// Divides the arguments into those for hosts, and the port. A host keeps its name, even if that is `redis` or `80`.
pub(super) async fn split_words(
    client: &Client,
    args: &Status,
) -> Result<(Vec<String>, Option<PortFilter>), CommandError> {
    let as_port = |word: &str| PortFilter::parse(word).ok();

    let can_be_port = args.hosts.iter().any(|word| as_port(word).is_some());
    let members = if can_be_port { fleet::members(client).await } else { Vec::new() };

    let mut words = Vec::new();
    let mut port = args.port;
    for word in &args.hosts {
        // Without the list of members, any word can be a host.
        let can_be_host =
            members.is_empty() || members.iter().any(|member| member.name.eq_ignore_ascii_case(word));
        let named_port = if can_be_host { None } else { as_port(word) };

        match named_port {
            None => words.push(word.clone()),
            Some(_) if port.is_some() => {
                return Err("name only one port; without a port, `status` shows them all".into());
            }
            found => port = found,
        }
    }
    Ok((words, port))
}

pub(super) async fn print(
    env: &mut Environment,
    client: &Client,
    hosts: &[String],
    port: PortFilter,
    args: &Status,
) -> Result<ExitStatus, CommandError> {
    let is_for_one_host = !args.all && hosts.len() <= 1;
    if port.number().is_none() && !is_for_one_host {
        return Err("for ping or a protocol without ports, name one host".into());
    }

    let request = ExposureRequest { all: args.all, port: port.number(), ..ExposureRequest::of_hosts(hosts) };
    let mut status = ask_with_tables(client, request).await?;
    for host in &mut status.hosts {
        host.remarks.retain(|remark| is_wanted(remark, port, is_for_one_host));
    }

    let format = args.format.output;
    let detail = env.console.screen().detail(format.is_wide() || env.console.prints_data(format));
    let hosts = Vec::from_iter(status.hosts.iter().map(|host| (host, rows(host, port, detail))));

    let items = hosts.iter().flat_map(|(host, rows)| rows.iter().map(|row| as_data(host, row)));
    let trial = status.trial.as_ref().map(|trial| &trial.name);
    let clock = env.clock();
    env.console.print(
        format,
        || json!({"items": Vec::from_iter(items), "trial": trial, "blocks": status.blocks}),
        |screen| views::port_status::render(screen, &status, &hosts, clock),
    );
    Ok(ExitStatus::Success)
}

/// Whether to show a remark about the port. The remark that nothing listens is shown only for a single host. For a number without a
/// protocol, it is shown only for TCP, because an unused UDP port is normal.
fn is_wanted(remark: &PortRemark, port: PortFilter, is_for_one_host: bool) -> bool {
    match (remark.protocol, port.protocol()) {
        // The remark is about the port number, in any protocol.
        (None, _) => port.number().is_some(),
        (Some(_), None) if remark.has_program => true,
        (Some(protocol), asked) => {
            protocol == asked.unwrap_or(TCP) && (remark.has_program || is_for_one_host)
        }
    }
}

/// The rows of one host. A bare number stands for TCP and UDP, but the row for UDP is left out if it is closed and no program listens
/// there.
fn rows(host: &HostExposure, port: PortFilter, detail: Detail) -> Vec<PortRow<'_>> {
    let rows_of = |protocol, number| port_rows::of_port(host, protocol, number, detail);

    match port {
        PortFilter::Ping => rows_of(ICMP, ECHO_REQUEST.into()),
        PortFilter::Protocol(protocol) => rows_of(protocol, 0),
        PortFilter::Port { number, protocol: Some(protocol) } => rows_of(protocol, number),
        PortFilter::Port { number, protocol: None } => {
            let udp = rows_of(UDP, number).into_iter().filter(|row| !row.is_unused());
            rows_of(TCP, number).into_iter().chain(udp).collect()
        }
    }
}

/// One row as data.
pub(super) fn as_data(host: &HostExposure, row: &PortRow<'_>) -> Value {
    let reasons = Vec::from_iter(row.reasons.iter().map(|reason| &reason.text));

    let details = |reason: &Reason| json!({"comment": reason.comment, "until": reason.end.map(|end| end.to_string()), "problem": reason.problem, "drops": reason.drops});

    // Each of these can make the row wrong.
    let doubts = host.access.iter().flat_map(port_rows::doubts).map(ToString::to_string);
    let problems = Vec::from_iter(host::all_problems(host).iter().map(ToString::to_string).chain(doubts));

    json!({
        "host": host.name,
        "port": row.port,
        "program": row.program,
        "state": row.state,
        "openTo": row.clients,
        "reasons": reasons,
    "reasonDetails": Vec::from_iter(row.reasons.iter().map(details)),
    "remarks": host.remarks,
        "problems": problems,
    })
}
