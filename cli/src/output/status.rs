//! The text of `status` in a pipe: the state and the ports of one host or of all hosts, followed by the blocks and the trial.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::exposure::{Block, Exemption, ExposureStatus, Forwarding, HostExposure, ListedNat};
use appliance_resources::expiry::Time;
use appliance_resources::host::state::{GapKind, Protection, expired_trial_message};
use appliance_resources::network::IPV6_FORWARDING;
use appliance_resources::protection::{FORWARD, GUESTS, HOST, OBSERVE, PROTECTED, observes_outgoing};

use super::fact::Fact;
use super::service_lines::{INTERFACES_MAX, ServiceLines};
use super::table::Table;
use super::{first_names, list_ages, printable, rule_table};
use crate::duration::humanize;

/// What fits on one screen: rules, services and hosts in one line, and blocks.
const RULES_MAX: usize = 15;
const SERVICES_MAX: usize = 12;
const HOSTS_MAX: usize = 5;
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
    let mut head = vec![match labels(host).join(",") {
        _ if protection == Protection::Open => {
            format!(
                "{name} is NOT protected: all ports are open. To protect it: appliance ctl protect {name}"
            )
        }
        labels if labels.is_empty() => format!("{name} is {}.", summary(host)),
        labels => format!("{name} is {}. Labels: {labels}", summary(host)),
    }];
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
        if !endpoint.labels.contains_key(PROTECTED) || exposure.endpoints.len() > 1 {
            let interface = if endpoint.interface.is_empty() {
                String::new()
            } else {
                format!(", interface {}", endpoint.interface)
            };
            tables += &text(&[format!("HostEndpoint {}{interface}:", endpoint.name)]);
        }
        tables += &rule_table::render(exposure, endpoint, limit(RULES_MAX));
    }
    let mut tail = Vec::new();
    if host.answered {
        let services = ServiceLines { exposure, limit: limit(SERVICES_MAX) };
        tail.push(services.always("Listening, open", |service| service.port != 0 && service.is_open));
        tail.push(services.always("Listening, closed", |service| service.port != 0 && !service.is_open));
        tail.extend(services.if_any("Protocols, open", |service| service.port == 0 && service.is_open));
        tail.extend(services.if_any("Protocols, closed", |service| service.port == 0 && !service.is_open));
        tail.extend(services.restrictions());
    }
    tail.extend(network_facts(host, limit));
    format!("{}\n{tables}{}", text(&head), text(&tail))
}

/// What the host forwards, and what else in its network decides whether a rule works.
pub(crate) fn network_facts(host: &HostExposure, limit: impl Fn(usize) -> usize) -> Vec<Fact> {
    let (name, exposure) = (&host.name, &host.exposure);

    let mut facts = Vec::new();
    if let Some(forwarding) = &exposure.forwarding {
        facts.extend(forwarding_lines(forwarding, limit(INTERFACES_MAX)));
    }
    facts.extend(nat_lines(&exposure.nat, limit(RULES_MAX)));
    if !host.followed_names.is_empty() {
        let describe = |(name, addresses): (&String, &BTreeSet<IpAddr>)| match addresses.len() {
            0 => format!("{name} (no address)"),
            _ => {
                format!("{name} ({})", first_names(addresses.iter().map(IpAddr::to_string), limit(HOSTS_MAX)))
            }
        };
        facts.push(Fact::new(
            "Clients by name",
            &first_names(host.followed_names.iter().map(describe), limit(HOSTS_MAX)),
        ));
    }
    if !exposure.other_firewalls.is_empty() {
        let names = first_names(&exposure.other_firewalls, usize::MAX);
        facts.push(Fact::new(
            "Other firewall",
            &format!("{names} can drop what is open here; see `appliance ctl import --help`"),
        ));
    }
    if !host.nat_addresses.is_empty() {
        let addresses = first_names(host.nat_addresses.iter().map(ToString::to_string), usize::MAX);
        let text = format!(
            "other hosts see it as {addresses}; rules for its connections need that address, or site-of:{name}"
        );
        facts.push(Fact::new("Behind NAT", &text));
    }
    if let Some(relay) = host.relay {
        let text = format!(
            "it connects through {relay}, which can be a proxy or a load balancer; the address of its site is unknown"
        );
        facts.push(Fact::new("Behind a relay", &text));
    }
    if !exposure.named_behind_nat.is_empty() {
        let hosts = first_names(&exposure.named_behind_nat, limit(HOSTS_MAX));
        let text = format!(
            "rules name {hosts}, but match at most their private addresses, which strangers can have too; use site-of:, and behind a relay the address of the site"
        );
        facts.push(Fact::new("Peers behind NAT", &text));
    }
    facts
}

/// What passes without a rule, and is not in the table. These lines are the last, because scripts know the places of the others.
fn without_rule(host: &HostExposure) -> String {
    let Some(exemptions) = &host.exposure.without_rule else { return String::new() };
    let describe = |title: &str, listed: &[Exemption]| {
        let texts: Vec<&str> = listed.iter().map(|exemption| exemption.text.as_str()).collect();
        (!texts.is_empty()).then(|| Fact::new(title, &texts.join("; ")))
    };

    let mut lines = Vec::new();
    lines.extend(describe("Also allowed in", &exemptions.incoming));
    lines.extend(describe("Also allowed out", &exemptions.outgoing));
    text(&lines)
}

/// The setting for connections without a rule for their port, and the paths that differ from it.
fn forwarding_lines(forwarding: &Forwarding, limit: usize) -> Vec<Fact> {
    let mut lines = Vec::new();
    if forwarding.is_closed || !forwarding.paths.is_empty() {
        let mut exceptions = BTreeSet::new();
        for path in forwarding.paths.iter().filter(|path| path.partly || path.is_open == forwarding.is_closed)
        {
            exceptions.insert(path.to_string());
        }
        let mut state = if forwarding.is_closed { "closed" } else { "open" }.to_owned();
        if !exceptions.is_empty() {
            state += &format!(", except {}", first_names(exceptions, limit));
        }
        lines.push(Fact::new("Forwarding", &state));
    }
    if !forwarding.guest_bridges.is_empty() {
        lines.push(Fact::new("Guest bridges", &first_names(&forwarding.guest_bridges, limit)));
    }
    lines
}

/// One line for each rule, and one for the settings that IPv6 lacks.
fn nat_lines(rules: &[ListedNat], limit: usize) -> Vec<Fact> {
    let describe = |nat: &ListedNat| match &nat.expires {
        Some(end) => Fact::new("NAT", &format!("{} (until {end})", nat.rule)),
        None => Fact::new("NAT", &nat.rule),
    };

    let mut lines = Vec::from_iter(rules.iter().take(limit).map(describe));
    if rules.len() > limit {
        lines.push(Fact::new("NAT", &format!("and {} more; -o wide lists all", rules.len() - limit)));
    }
    if rules.iter().any(|nat| nat.lacks_ipv6_forwarding) {
        lines.push(Fact::new(
            "Not forwarded",
            &format!("IPv6, so NAT has no effect for it until you set {IPV6_FORWARDING}"),
        ));
    }
    lines
}

fn all_hosts(hosts: &[HostExposure], services_max: usize) -> String {
    let (mut troubled, mut others) = (Vec::new(), Vec::new());
    for host in hosts {
        let (problems, labels) = (all_problems(host).join("; "), labels(host).join(","));
        let open = host
            .exposure
            .services
            .iter()
            .filter(|service| service.is_open && !host.exposure.cluster_ports.contains(&service.port));
        let mut open: Vec<String> =
            open.map(|service| rule_table::port(service.protocol, service.port)).collect();
        // A port can be published at several addresses.
        open.dedup();
        let open = first_names(open, services_max);
        let rows = if problems.is_empty() && host.state().protection == Protection::Protected {
            &mut others
        } else {
            &mut troubled
        };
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
        lines.push(Fact::new("Never blocked", &first_names(&status.never_blocked, blocks_max)).to_string());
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
    text(&lines)
}

/// The names of the hosts that do not enforce a trial.
pub(crate) fn hosts_without_trial(status: &ExposureStatus) -> String {
    let hosts = status.hosts.iter().filter(|host| host.answered && host.state().trial.is_none());
    first_names(hosts.map(|host| host.name.as_str()), HOSTS_MAX)
}

pub(crate) fn summary(host: &HostExposure) -> &'static str {
    match host.state().protection {
        Protection::Protected => "protected",
        Protection::Partial => "NOT fully protected",
        Protection::OnTrial => "protected only on trial",
        Protection::Observed => "NOT protected, only observed",
        Protection::Disarmed => "NOT protected, disarmed",
        Protection::Open => "NOT protected",
        Protection::Unknown if host.answered => "in an unknown state",
        Protection::Unknown => "not answering",
    }
}

/// The problems, and the expired trial, which does not belong in the preview of the next `protect`.
pub(crate) fn all_problems(host: &HostExposure) -> Vec<String> {
    let mut problems = problems(host);
    if let Some(trial) = &host.expired_trial {
        problems.push(expired_trial_message(&host.name, trial));
    }
    problems
}

pub(crate) fn problems(host: &HostExposure) -> Vec<String> {
    let state = host.state();
    let mut problems = host.problems.clone();
    for gap in &state.gaps {
        if !problems.contains(&gap.message) {
            problems.push(gap.message.clone());
        }
    }
    if state.has_gap(GapKind::LostChanges) {
        let outdated = state.gaps.iter().find(|gap| gap.kind == GapKind::Outdated);
        problems.retain(|problem| outdated.is_none_or(|gap| gap.message != *problem));
        problems.push(
            "it still enforces its last rules and blocks, which cannot be shown, so all ports count as open here. The rules and \
             blocks shown are those that it gets with `cluster resume`"
                .to_owned(),
        );
    }
    if !host.answered {
        problems.push("it does not answer, so it may have an older policy".to_owned());
    } else if state.policy_may_be_old && !state.has_gap(GapKind::Outdated) {
        problems.push("it has no quorum or lags behind the leader, so its policy may be old".to_owned());
    }
    problems
}

/// The labels that users have chosen.
pub(crate) fn labels(host: &HostExposure) -> Vec<String> {
    let labels = host.exposure.endpoints.iter().flat_map(|endpoint| &endpoint.labels);
    let mut labels: Vec<String> = labels
        .filter(|(key, _)| ![PROTECTED, HOST, OBSERVE, GUESTS, FORWARD].contains(&key.as_str()))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    labels.sort_unstable();
    labels.dedup();
    labels
}

/// Hosts choose the names of their processes.
fn text(lines: &[impl ToString]) -> String {
    lines.iter().map(|line| printable(&line.to_string()) + "\n").collect()
}
