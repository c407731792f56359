//! `drops` and `flows`: list the traffic that the hosts have seen, once or with `--watch`. A *flow* is the record of all connections from
//! one client to one port. `drops` lists only the flows that are denied or would be denied.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use appliance_analysis::traffic::{Decision, Direction, Filter, Flow, HostTraffic, Key, Outcome};
use appliance_protocol::queries::traffic::{TrafficRequest, TrafficStatus};
use appliance_protocol::request::Request;
use appliance_resources::yaml;
use serde_json::json;

use super::random_ports::{self, HostPort};
use crate::args::port_filter::PortFilter;
use crate::args::traffic::{FlowFlags, Verdict};
use crate::client::Client;
use crate::commands::stored;
use crate::console::printout::{OutputFormat, Printout};
use crate::duration::age;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::fleet;
use crate::output::table::{self, Table};
use crate::output::{first_names, printable};
use crate::response::decode;
use crate::views::flows::{self as view, Wanted};

const HEADINGS: [&str; 9] = ["FROM", "TO", "PORT", "VERDICT", "COUNT", "FIRST", "LAST", "HOST", "RULE"];

const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Upper limit for the flows that `--watch` requests and compares in each round.
const WATCHED_MAX: usize = 2_000;

/// A terminal requests this many flows more than it shows, because it hides those of blocked addresses, and merges neighbouring ports.
const UNLISTED_MAX: usize = 500;

/// Upper limit for each list below the table (suggested commands, totals, scanned ports), unless the output is wide.
const LISTED_MAX: usize = 3;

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
    let mut filter = Filter {
        seconds: args.since.as_secs() as u32,
        verdicts: if args.verdict.is_empty() { usual } else { args.verdict.iter().map(outcome).collect() },
        address: args.address,
        port: args.port.and_then(PortFilter::number),
        protocol: args.port.and_then(PortFilter::protocol),
        ping: matches!(args.port, Some(PortFilter::Ping)),
        policy: args.policy.clone(),
        scans: args.scans,
        limit: if args.watch { WATCHED_MAX } else { args.limit.into() },
    };

    let mut wanted = Wanted {
        cluster_servers: BTreeSet::new(),
        has_allowed: filter.verdicts.is_empty() || filter.verdicts.contains(&Outcome::Allow),
        has_noise: args.all || filter.names_flows(),
        has_address: filter.address.is_some(),
        is_wide: args.format.output == OutputFormat::Wide,
        rows_max: args.limit.into(),
    };
    let is_view = env.console.will_show_view(args.format.output);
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

    request.flags.advice = !args.format.output.is_data();
    let answer = stored::query(&client, &request.with_json_response()).await?;
    let mut status: TrafficStatus = decode(&answer)?;
    let advised =
        status.traffic.flows.iter().filter(|flow| flow.description.remedy.is_some() && !flow.is_scan);
    let random =
        random_ports::warn(&mut env.console, &client, advised.filter_map(local_port).collect()).await;

    // A rule for a random NFS port is bad advice, so a terminal omits it. A pipe keeps it, because its text must not change.
    if is_view {
        for flow in &mut status.traffic.flows {
            if local_port(flow).is_some_and(|port| random.contains(&port)) {
                flow.description.remedy = None;
            }
        }
    }

    let mut printout = Printout::in_format(args.format.output).data(|| answer);
    if status.hosts > 0 {
        printout = printout
            .for_pipe(|| report(&status.traffic, wanted.is_wide, filter.names_flows()))
            .for_terminal(|screen| view::render(screen, &status.traffic, &wanted));
    }
    env.console.print(printout);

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
    let (mut widths, mut unknown) = (Vec::new(), BTreeMap::new());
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
                None => changed.len() < args.limit.into(),
            };
            current.insert(id, (flow.count, flow.last_seconds_ago));
            if is_changed {
                changed.push(flow);
            }
        }
        previous = Some(current);

        let text = || match args.format.output {
            OutputFormat::Json => changed.iter().map(|flow| format!("{}\n", json!(flow))).collect(),
            OutputFormat::Yaml => {
                changed.iter().map(|flow| format!("---\n{}", yaml::write(&json!(flow)))).collect()
            }
            _ => next_rows(&changed, &mut widths),
        };
        let printout = Printout::default()
            .for_pipe(text)
            .for_terminal(|screen| view::lines(screen, &changed, wanted))
            .without_view_if(args.format.output.is_data());
        env.console.print(printout);

        if unknown != status.unknown {
            warn_of_unknown(env, &status.unknown);
            env.console.print_warnings();
            unknown = status.unknown;
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
    Ok(ExitStatus::Success)
}

/// The next part of the table of a watch. `widths` is empty before the first part, which has the headings.
fn next_rows(flows: &[Flow], widths: &mut Vec<usize>) -> String {
    let is_wide = true;
    let rows = Vec::from_iter(flows.iter().map(|flow| row(flow, is_wide)));

    if widths.is_empty() {
        let table = Table::new(&HEADINGS, rows);
        *widths = table.widths();
        return table.render_without_end(widths);
    }

    rows.iter().for_each(|row| table::widen(widths, row));
    rows.iter().map(|row| table::line(row, widths)).collect()
}

/// The text for a pipe. It advises a rule for a broadcast only if the filter `names_flows`.
fn report(traffic: &HostTraffic, is_wide: bool, names_flows: bool) -> String {
    let (listed_max, time) = (if is_wide { usize::MAX } else { LISTED_MAX }, age(traffic.seconds.max(1)));
    let mut text = match traffic.flows.is_empty() {
        true if traffic.scans.count == 0 => format!("No such flow in the last {time}.\n"),
        true => String::new(),
        false => {
            Table::new(&HEADINGS, traffic.flows.iter().map(|flow| row(flow, is_wide)).collect()).render()
        }
    };

    let mut lines = Vec::new();
    if traffic.more_flows > 0 {
        lines.push(format!("There are {} more flows; use a filter or --limit.", traffic.more_flows));
    }
    if traffic.scans.count > 0 {
        let mut ports: Vec<(&String, &u64)> = traffic.scans.ports.iter().collect();
        ports.sort_unstable_by(|one, other| other.1.cmp(one.1));
        let ports: Vec<&str> = ports.iter().take(listed_max).map(|(port, _)| port.as_str()).collect();
        let (count, addresses) = (traffic.scans.count, traffic.scans.addresses);
        lines.push(format!(
            "Scans: {count} samples from {addresses} address{}, mostly to {}. --scans lists them.",
            if addresses == 1 { "" } else { "es" },
            ports.join(", ")
        ));
    }

    if traffic.denied > 0 {
        lines.push(format!(
            "Denied in the last {time}: exactly {} packets, of which {} were sampled for COUNT.",
            traffic.denied, traffic.sampled
        ));
        lines.extend(
            traffic
                .totals
                .iter()
                .take(listed_max)
                .map(|total| format!("  {} by {}", total.packets, total.decision)),
        );
    }
    if traffic.omitted > 0 {
        lines.push(format!(
            "{} connections and samples are missing: there were too many for the memory.",
            traffic.omitted
        ));
    }

    // Suggest the commands that would admit the flows, each command only once.
    let mut known = BTreeSet::new();
    let remedies = traffic
        .flows
        .iter()
        .filter(|flow| names_flows || !flow.is_broadcast)
        .map(|flow| flow.description.remedies())
        .map(|commands| Vec::from_iter(commands.into_iter().filter(|command| known.insert(command.clone()))))
        .filter(|commands| !commands.is_empty());
    let remedies: Vec<String> =
        remedies.take(listed_max).flatten().map(|remedy| format!("  {remedy}")).collect();
    if !remedies.is_empty() {
        lines.push("To admit a flow:".to_owned());
    }
    text.extend(lines.iter().chain(&remedies).map(|line| printable(line) + "\n"));
    text
}

fn row(flow: &Flow, is_wide: bool) -> Vec<String> {
    let description = &flow.description;
    let end = |address: IpAddr, name: &Option<String>| match name {
        None => address.to_string(),
        Some(name) if *name == flow.host && !is_wide => name.clone(),
        Some(name) => format!("{name} ({address})"),
    };
    let time = |exact: &Option<String>, seconds: u32| {
        if is_wide { exact.clone().unwrap_or_default() } else { format!("{} ago", age(seconds)) }
    };

    let service = description.service.as_ref().map(|name| format!(" ({name})"));
    let verdict = match flow.decision.verdict {
        Outcome::Allow if flow.answered + flow.open == 0 => "allow, no answer",
        Outcome::Allow => "allow",
        Outcome::Deny => "deny",
        Outcome::WouldDeny => "would deny",
    };
    let open = (flow.open > 0).then(|| format!(" ({} open)", flow.open));
    let remark = match flow.answered_seconds_ago.filter(|_| flow.decision.verdict == Outcome::Deny) {
        _ if flow.allowed_now => " (allowed now)".to_owned(),
        Some(seconds) => format!(" (it worked {} ago)", age(seconds)),
        None => String::new(),
    };
    vec![
        end(flow.key.source, &description.source_name),
        end(flow.key.destination, &description.destination_name),
        flow.key.service() + &service.unwrap_or_default(),
        verdict.to_owned(),
        flow.count.to_string() + &open.unwrap_or_default(),
        time(&description.first, flow.first_seconds_ago),
        time(&description.last, flow.last_seconds_ago),
        flow.host.clone(),
        printable(&flow.decision.to_string()) + &remark,
    ]
}
