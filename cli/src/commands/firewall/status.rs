//! `status`: shows the listening ports of one host and who can reach them, or a summary of several hosts. `port_status` handles
//! `status PORT`, and `address_status` handles `status ADDRESS`.

use appliance_analysis::exposure::HostExposure;
use appliance_analysis::traffic::{Direction, Filter, Outcome};
use appliance_protocol::queries::exposure::{ExposureRequest, ExposureStatus};
use appliance_protocol::queries::traffic::TrafficRequest;
use appliance_protocol::status::MemberStatus;
use appliance_resources::network::CLOSE_FORWARDING_FIRST;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::exposure::ask_with_tables;
use super::{address_status, port_status};
use crate::args::cluster::OutputFlag;
use crate::args::firewall::Status;
use crate::client::Client;
use crate::commands::{repeat, stored};
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::detail::Detail;
use crate::facts::port_rows;
use crate::views::status::DeniedPackets;
use crate::{fleet, views};

pub(crate) async fn run(args: &Status, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    if args.watch {
        Box::pin(repeat::run(env, async |env| show(args, env).await)).await
    } else {
        show(args, env).await
    }
}

async fn show(args: &Status, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let (words, port) = port_status::split_words(&client, args).await?;
    if args.all && !words.is_empty() {
        return Err("--all shows all hosts, so leave out either --all or the hosts".into());
    }

    let hosts = fleet::resolve(&client, &words).await?;
    if let Some(port) = port {
        return port_status::print(env, &client, &hosts, port, args).await;
    }

    let format = args.format.output;
    let request = ExposureRequest { all: args.all, ..ExposureRequest::of_hosts(&hosts) };
    let status = ask_with_tables(&client, request).await;

    // The word may be an IP address, or come from `ufw status verbose`. These meanings apply only if the query has failed, because a host
    // can have such a name.
    if let (Err(_), [word]) = (&status, &args.hosts[..]) {
        if let Ok(address) = word.parse() {
            address_status::print(env, &client, address, format).await?;
            return Ok(ExitStatus::Success);
        }
        if ["verbose", "numbered"].contains(&word.as_str()) {
            env.console.err("This is the form of ufw. Here the command is:\n\tappliance status -o wide\n");
            let wide =
                Status { hosts: Vec::new(), format: OutputFlag { output: OutputFormat::Wide }, ..*args };
            return Box::pin(show(&wide, env)).await;
        }
    }

    let status = status?;
    let one_host = if status.hosts.len() == 1 && !args.all { status.hosts.first() } else { None };

    // The view of one host also shows its denied packets, and that of several hosts needs the members.
    let mut denied = DeniedPackets::new();
    let mut members = Vec::new();
    match one_host {
        Some(host) => {
            denied = timeout(env.context_timeout, denied_packets(&client, host)).await.unwrap_or_default()
        }
        None => members = fleet::members(&client).await,
    }

    let clock = env.clock();
    env.console.print(
        format,
        || data(&status, &denied, &members),
        |screen| match one_host {
            Some(host) => views::status::of_one_host(screen, &status, host, &denied, clock, format.is_wide()),
            None => views::hosts::render(screen, &status, &members, clock, format.is_wide()),
        },
    );

    if let Some(host) = one_host {
        warn_of_ipv6_settings(env, host);
    }
    Ok(ExitStatus::Success)
}

/// The response of the node, in which each host also has the rest of its view.
fn data(status: &ExposureStatus, denied: &DeniedPackets, members: &[MemberStatus]) -> Value {
    let mut data = json!(status);

    for (position, host) in status.hosts.iter().enumerate() {
        let rows = host.access.iter().flat_map(|table| port_rows::of(host, table, Detail::Wide));
        let defaults =
            views::status::defaults(host).map(|(direction, text, _)| (direction.to_lowercase(), text));
        let denied = denied.iter().map(
            |((protocol, port), packets)| json!({"protocol": protocol, "port": port, "packets": packets}),
        );

        let fields = &mut data["hosts"][position];
        fields["ports"] = rows.map(|row| port_status::as_data(host, &row)).collect();
        fields["defaults"] = defaults.into_iter().collect();
        fields["denied"] = denied.collect();
        if let Some(member) = members.iter().find(|member| member.name == host.name) {
            fields["member"] = json!(member);
        }
    }
    data
}

/// Warns that enabling IPv6 forwarding, as the status advises for NAT, would forward other traffic too.
fn warn_of_ipv6_settings(env: &mut Environment, host: &HostExposure) {
    let closes_forwarding = host.exposure.forwarding.as_ref().is_some_and(|forwarding| forwarding.is_closed);

    if !closes_forwarding && host.exposure.nat.iter().any(|nat| nat.lacks_ipv6_forwarding) {
        env.console.warn(format!(
            "with IPv6 forwarding, {} would forward more than NAT needs. {CLOSE_FORWARDING_FIRST}",
            host.name
        ));
    }
}

/// Counts the denied incoming packets for each port. The role `viewer` may not see traffic, so a failed query only leaves the counts out.
async fn denied_packets(client: &Client, host: &HostExposure) -> DeniedPackets {
    let mut denied = DeniedPackets::new();

    if host.answered && host.exposure.services.iter().any(|service| !service.is_open) {
        let filter = Filter { verdicts: vec![Outcome::Deny], scans: true, ..Filter::default() };
        let request =
            TrafficRequest { hosts: [host.name.clone()].into(), filter, ..TrafficRequest::default() };
        let status = stored::query(client, &request).await.unwrap_or_default();

        for flow in status
            .traffic
            .flows
            .iter()
            .filter(|flow| flow.direction == Direction::Incoming && !flow.is_broadcast)
        {
            let packets = denied.entry((flow.key.protocol, flow.key.port)).or_default();
            *packets = packets.saturating_add(flow.count);
        }
    }
    denied
}
