//! The text of `status` in a pipe: the state and the ports of one host or of all hosts, followed by the blocks and the trial.

use appliance_analysis::exposure::{Block, Exemption, HostExposure};
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_resources::Message;
use appliance_resources::expiry::Time;
use appliance_resources::host::state::Protection;
use appliance_resources::protection::{PROTECTED, observes_outgoing};
use appliance_resources::services::port_text;

use super::fact_line::fact_line;
use super::table::Table;
use super::{first_names, list_ages, printable, rule_table};
use crate::duration::humanize;
use crate::facts::fact::{Fact, FactKind};
use crate::facts::host::{all_problems, hosts_without_trial, labels, network_facts, summary};
use crate::facts::service_lines::ServiceLines;

/// Upper limits for the rules, the services in one line, and the blocks, so that the output fits on one screen.
const RULES_MAX: usize = 15;
const SERVICES_MAX: usize = 12;
const BLOCKS_MAX: usize = 5;

/// The details of one host. `limit` turns the length of a list on one screen into the length to print.
pub(crate) fn of_one_host(
    status: &ExposureStatus,
    host: &HostExposure,
    now: Time,
    limit: impl Fn(usize) -> usize,
) -> String {
    let sections = [one_host(host, &limit), cluster(status, now, limit(BLOCKS_MAX)), without_rule(host)];
    sections.concat()
}

/// A table with one row for each host.
pub(crate) fn of_all_hosts(status: &ExposureStatus, now: Time, limit: impl Fn(usize) -> usize) -> String {
    all_hosts(&status.hosts, limit(SERVICES_MAX / 2)) + &cluster(status, now, limit(BLOCKS_MAX))
}

fn one_host(host: &HostExposure, limit: impl Fn(usize) -> usize) -> String {
    let (name, exposure) = (&host.name, &host.exposure);
    let protection = host.state().protection;
    let label_list = labels(host, &[]).join(",");
    let headline = if protection == Protection::Open {
        format!("{name} is NOT protected: all ports are open. To protect it: appliance ctl protect {name}")
    } else if label_list.is_empty() {
        format!("{name} is {}.", summary(host))
    } else {
        format!("{name} is {}. Labels: {label_list}", summary(host))
    };
    let mut head = vec![headline];
    head.extend(all_problems(host).iter().map(|problem| format!("Problem: {problem}")));
    if protection == Protection::Observed {
        head.push(format!("All ports are open. These rules apply after: appliance ctl protect {name}"));
    }
    if exposure.endpoints.iter().any(|endpoint| observes_outgoing(&endpoint.labels)) {
        head.push(format!(
            "Outgoing connections are only observed. To close them: appliance ctl suggest --to {name} --enforce"
        ));
    }

    let mut tables = String::new();
    for endpoint in &exposure.endpoints {
        let needs_title = !endpoint.labels.contains_key(PROTECTED) || exposure.endpoints.len() > 1;
        if needs_title {
            let interface = if endpoint.interface.is_empty() {
                String::new()
            } else {
                format!(", interface {}", endpoint.interface)
            };
            tables += &text([format!("HostEndpoint {}{interface}:", endpoint.name)]);
        }
        tables += &rule_table::render(exposure, endpoint, limit(RULES_MAX));
    }

    // What listens on the host. A service with port 0 stands for a whole protocol.
    let mut tail = Vec::new();
    if host.answered {
        let services = ServiceLines { exposure, limit: limit(SERVICES_MAX) };
        tail.push(services.always(FactKind::ListeningOpen, |service| service.port != 0 && service.is_open));
        tail.push(
            services.always(FactKind::ListeningClosed, |service| service.port != 0 && !service.is_open),
        );
        tail.extend(services.if_any(FactKind::ProtocolsOpen, |service| service.port == 0 && service.is_open));
        tail.extend(
            services.if_any(FactKind::ProtocolsClosed, |service| service.port == 0 && !service.is_open),
        );
        tail.extend(services.restrictions());
    }
    tail.extend(network_facts(host, &exposure.nat, limit));
    format!("{}\n{tables}{}", text(head), text(tail.into_iter().map(fact_line)))
}

/// The lines about what passes without a rule, and so is not in the table. They come last, because scripts rely on the positions of the
/// other lines.
fn without_rule(host: &HostExposure) -> String {
    let Some(exemptions) = &host.exposure.without_rule else { return String::new() };
    let describe = |kind, listed: &[Exemption]| {
        let texts: Vec<&str> = listed.iter().map(|exemption| exemption.text.as_str()).collect();
        (!texts.is_empty()).then(|| fact_line(Fact::new(kind, texts.join("; "))))
    };

    let mut lines = Vec::new();
    lines.extend(describe(FactKind::AlsoAllowedIn, &exemptions.incoming));
    lines.extend(describe(FactKind::AlsoAllowedOut, &exemptions.outgoing));
    text(lines)
}

fn all_hosts(hosts: &[HostExposure], services_max: usize) -> String {
    let (mut troubled, mut others) = (Vec::new(), Vec::new());
    for host in hosts {
        let problems = Message::join(all_problems(host), "; ").to_string();
        let labels = labels(host, &[]).join(",");

        let open = host
            .exposure
            .services
            .iter()
            .filter(|service| service.is_open && !host.exposure.cluster_ports.contains(&service.port));
        let mut open: Vec<String> = open.map(|service| port_text(service.protocol, service.port)).collect();
        // A port can be published at several addresses.
        open.dedup();
        let open = first_names(open, services_max);

        let is_healthy = problems.is_empty() && host.state().protection == Protection::Protected;
        let rows = if is_healthy { &mut others } else { &mut troubled };
        let cells = [host.name.clone(), summary(host).to_owned(), labels, open, problems];
        rows.push(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).into());
    }
    troubled.append(&mut others);
    Table::new(&["HOST", "STATE", "LABELS", "LISTENING, OPEN", "PROBLEM"], troubled).render()
}

/// The blocks and the trial.
fn cluster(status: &ExposureStatus, now: Time, blocks_max: usize) -> String {
    let describe = |block: &Block| {
        let what = if block.list {
            format!("list {} ({} entries)", block.name, block.entries)
        } else {
            block.name.clone()
        };
        let end = block.expires.as_ref().and_then(|end| end.parse::<Time>().ok());
        let left = |end: Time| {
            format!(" until {end} ({} left)", humanize(end.0.saturating_sub(now.0).max(1) * 1_000))
        };
        let place = block.host.as_ref().map(|host| format!(" only on {host}")).unwrap_or_default();
        what + &place + &end.map(left).unwrap_or_default()
    };

    let mut blocks: Vec<String> = status.blocks.iter().take(blocks_max).map(describe).collect();
    match status.blocks.len() - blocks.len() + status.more_blocks {
        0 if blocks.is_empty() => blocks.push("nothing".to_owned()),
        0 => {}
        more => blocks.push(format!("and {more} more")),
    }
    let titles = std::iter::once("Blocked:").chain(std::iter::repeat(""));
    let mut lines: Vec<String> =
        titles.zip(blocks).map(|(title, block)| format!("{title:19}{block}")).collect();
    if !status.never_blocked.is_empty() {
        let networks = first_names(&status.never_blocked, blocks_max);
        lines.push(fact_line(Fact::new(FactKind::NeverBlocked, networks)).to_string());
    }
    lines.extend(list_ages::lines(&status.lists, now));

    let without_trial = hosts_without_trial(status);
    lines.push(match &status.trial {
        Some(trial) if !without_trial.is_empty() => format!(
            "Trial:             {} is open, but not in force on {without_trial}; it ends within {}s unless it is confirmed",
            trial.name, trial.seconds_left
        ),
        Some(trial) => format!(
            "Trial:             {} is open and shown above; it ends within {}s unless it is confirmed",
            trial.name, trial.seconds_left
        ),
        None => "Trial:             none".to_owned(),
    });
    text(lines)
}

/// Joins lines, and replaces their control characters, because the names of processes come from the hosts.
fn text(lines: impl IntoIterator<Item = impl ToString>) -> String {
    lines.into_iter().map(|line| printable(&line.to_string()) + "\n").collect()
}
