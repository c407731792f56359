//! `drops` and `flows`: list the traffic that the hosts have seen, once or with `--watch`. A *flow* is the record of all connections from
//! one client to one port. `drops` lists only the flows that are denied or would be denied.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use appliance_analysis::traffic::{Decision, Direction, Filter, Flow, Key, Outcome};
use appliance_protocol::queries::traffic::TrafficRequest;
use appliance_resources::yaml;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::random_ports::{self, HostPort};
use crate::args::port_filter::PortFilter;
use crate::args::traffic::{FlowFlags, Verdict};
use crate::client::Client;
use crate::commands::stored;
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::clock::Clock;
use crate::fleet;
use crate::output::{first_names, printable};
use crate::views::flows::{self as view, Wanted};
use crate::views::page::Page;

/// The number of rows without `--limit`, except in the plain style.
const LIMIT: usize = 30;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Upper limit for the flows of one response. `--watch` requests and compares that many in each round.
const FLOWS_MAX: usize = 2_000;

/// The view requests this many flows more than it shows, because it hides those of blocked addresses, and merges neighbouring ports.
const UNLISTED_MAX: usize = 500;

/// For each host and flow, its count and the age of its last packet.
type Counts = BTreeMap<(String, Key, Decision), (u64, u32)>;

pub(crate) async fn drops(args: &FlowFlags, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    run(args, vec![Outcome::Deny, Outcome::WouldDeny], env).await
}

pub(crate) async fn flows(args: &FlowFlags, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    run(args, Vec::new(), env).await
}

/// Runs either command. `usual` are the verdicts to list without `--verdict`; an empty list means all.
async fn run(
    args: &FlowFlags,
    usual: Vec<Outcome>,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let outcome = |verdict: &Verdict| match verdict {
        Verdict::Allow => Outcome::Allow,
        Verdict::Deny => Outcome::Deny,
        Verdict::WouldDeny => Outcome::WouldDeny,
    };
    let is_view = !env.console.prints_data(args.format.output);
    let usual_limit = if is_view && env.console.screen().is_plain { FLOWS_MAX } else { LIMIT };
    let limit = args.limit.map_or(usual_limit, usize::from);

    let mut filter = Filter {
        seconds: args.since.as_secs() as u32,
        verdicts: if args.verdict.is_empty() { usual } else { args.verdict.iter().map(outcome).collect() },
        address: args.address,
        port: args.port.and_then(PortFilter::number),
        protocol: args.port.and_then(PortFilter::protocol),
        ping: matches!(args.port, Some(PortFilter::Ping)),
        policy: args.policy.clone(),
        scans: args.scans,
        limit: if args.watch { FLOWS_MAX } else { limit },
    };

    let mut wanted = Wanted {
        cluster_servers: BTreeSet::new(),
        has_allowed: filter.verdicts.is_empty() || filter.verdicts.contains(&Outcome::Allow),
        has_noise: args.all || filter.names_flows(),
        has_address: filter.address.is_some(),
        is_wide: args.format.output == OutputFormat::Wide,
        rows_max: limit,
        clock: env.clock(),
    };
    if is_view {
        filter.scans |= args.all;
        filter.limit += UNLISTED_MAX;
    }

    let client = env.client()?;
    let hosts = fleet::resolve(&client, &[&args.hosts[..], &args.host].concat()).await?;
    let mut request = TrafficRequest {
        hosts: hosts.into_iter().collect(),
        filter: filter.clone(),
        ..TrafficRequest::default()
    };
    if is_view && wanted.has_allowed && !wanted.has_noise {
        wanted.cluster_servers = cluster_servers(&client).await;
    }
    if args.watch {
        return watch(args, env, &client, &request, &wanted).await;
    }

    request.flags.advice = true;
    let mut status = stored::query(&client, &request).await?;
    let advised =
        status.traffic.flows.iter().filter(|flow| flow.description.remedy.is_some() && !flow.is_scan);
    let random =
        random_ports::warn(&mut env.console, &client, advised.filter_map(local_port).collect()).await;

    // A rule for a random NFS port is bad advice.
    for flow in &mut status.traffic.flows {
        if local_port(flow).is_some_and(|port| random.contains(&port)) {
            flow.description.advice = None;
        }
    }

    env.console.print(
        args.format.output,
        || json!(status),
        |screen| match status.hosts {
            0 => Page::new(screen),
            _ => view::render(screen, &status.traffic, &wanted),
        },
    );

    status.remarks.iter().for_each(|remark| env.console.warn(printable(remark)));
    warn_of_unknown(env, &status.unknown);
    Ok(if status.hosts == 0 { ExitStatus::Failure } else { ExitStatus::Success })
}

/// The addresses at which the members connect to each other.
async fn cluster_servers(client: &Client) -> BTreeSet<SocketAddr> {
    let members = fleet::members(client).await;
    let addresses = members.iter().flat_map(|member| member.peer.iter().chain(&member.api));

    addresses.filter_map(|address| address.parse().ok()).collect()
}

/// The port of the host to which an incoming flow goes.
fn local_port(flow: &Flow) -> Option<HostPort> {
    (flow.direction == Direction::Incoming).then(|| (flow.host.clone(), flow.key.protocol, flow.key.port))
}

/// Names the hosts whose data is missing, those with the same reason together.
pub(super) fn warn_of_unknown(env: &mut Environment, unknown: &BTreeMap<String, String>) {
    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (host, reason) in unknown {
        by_reason.entry(reason).or_default().push(host);
    }
    for (reason, hosts) in by_reason {
        env.console.warn(printable(&format!("no data of {}: it {reason}", first_names(hosts, 20))));
    }
}

/// Prints the flows whose count has risen. In JSON and YAML, each is a document of its own.
async fn watch(
    args: &FlowFlags,
    env: &mut Environment,
    client: &Client,
    request: &TrafficRequest,
    wanted: &Wanted,
) -> Result<ExitStatus, CommandError> {
    // The counts of the previous round. `None` in the first one.
    let mut previous: Option<Counts> = None;
    let mut unknown = BTreeMap::new();
    let format = if env.console.take_json_flag() { OutputFormat::Json } else { args.format.output };

    while !env.console.is_closed() {
        let status = stored::query(client, request).await?;
        let mut current = Counts::new();
        let mut changed = Vec::new();
        for flow in status.traffic.flows {
            let id = (flow.host.clone(), flow.key, flow.decision.clone());
            // A higher count alone would miss packets, because the count falls when an old minute leaves the window of `--since`.
            let has_new_packets =
                |(count, age): &(u64, u32)| flow.count > *count || flow.last_seconds_ago + 1 < *age;
            let is_changed = match &previous {
                Some(previous) => previous.get(&id).is_none_or(has_new_packets),
                None => changed.len() < wanted.rows_max,
            };
            current.insert(id, (flow.count, flow.last_seconds_ago));
            if is_changed {
                changed.push(flow);
            }
        }
        previous = Some(current);

        let documents = |document: fn(Value) -> String| {
            String::from_iter(changed.iter().map(|flow| document(json!(flow))))
        };
        match format {
            OutputFormat::Json => env.console.out(&documents(|flow| format!("{flow}\n"))),
            OutputFormat::Yaml => env.console.out(&documents(|flow| format!("---\n{}", yaml::write(&flow)))),
            _ => {
                let clock = Clock { now: OffsetDateTime::now_utc().into(), ..wanted.clock };
                env.console.show(view::lines(env.console.screen(), &changed, wanted, clock));
            }
        }

        if unknown != status.unknown {
            warn_of_unknown(env, &status.unknown);
            env.console.print_warnings();
            unknown = status.unknown;
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
    Ok(ExitStatus::Success)
}
