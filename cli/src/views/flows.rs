//! The view of `drops` and `flows`: a table of connections, and below it the commands that would allow the denied ones.
//!
//! A *flow* has all connections of one client to one port. Broadcasts, scans, blocked addresses and the cluster's own connections are
//! *noise*, which is only summed up in one line unless the user asks for it.
//! A `Run` is one row: a flow, or the sum of the flows to consecutive ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use appliance_analysis::traffic::{Description, Direction, Flow, HostTraffic, Outcome};
use appliance_resources::packet::TCP;
use appliance_resources::packet::check::Check;

use super::page::{INDENT, Page, Span};
use super::port_runs::{self, Run};
use super::remedy;
use super::screen::{Mark, Screen, Tone};
use super::table::{Cell, cell, plain};
use crate::facts::clock::Clock;
use crate::facts::words::{duration, many, number};

/// Upper limit for the suggested commands below the table, unless the view is wide.
const REMEDIES_MAX: usize = 3;

/// What the reader has asked for.
pub(crate) struct Wanted {
    /// Whether the allowed flows are listed too.
    pub(crate) has_allowed: bool,
    /// Whether broadcasts, blocked addresses and the cluster's own connections are listed.
    pub(crate) has_noise: bool,
    /// Whether only the flows of one address or network are listed.
    pub(crate) has_address: bool,
    /// The addresses and ports at which the members connect to each other.
    pub(crate) cluster_servers: BTreeSet<SocketAddr>,
    pub(crate) is_wide: bool,
    pub(crate) rows_max: usize,
    pub(crate) clock: Clock,
}

impl Wanted {
    pub(crate) fn lists(&self, flow: &Flow) -> bool {
        self.has_noise || !self.is_noise(flow)
    }

    fn is_noise(&self, flow: &Flow) -> bool {
        flow.is_broadcast || flow.decision.is(Check::Blocked) || self.is_of_cluster(flow)
    }

    /// Whether a flow is an allowed connection between two members. A stranger at a port of the cluster is worth a row.
    fn is_of_cluster(&self, flow: &Flow) -> bool {
        let server = SocketAddr::new(flow.key.destination, flow.key.port);
        let is_from_member = self.cluster_servers.iter().any(|member| member.ip() == flow.key.source);

        flow.decision.verdict == Outcome::Allow
            && flow.key.protocol == TCP
            && is_from_member
            && self.cluster_servers.contains(&server)
    }
}

pub(crate) fn render(screen: Screen, traffic: &HostTraffic, wanted: &Wanted) -> Page {
    let mut page = Page::new(screen);
    let (listed, hidden): (Vec<&Flow>, Vec<&Flow>) =
        traffic.flows.iter().partition(|flow| wanted.lists(flow));
    let mut listed = port_runs::join(&listed);
    let beyond_limit = listed.len().saturating_sub(wanted.rows_max);
    listed.truncate(wanted.rows_max);
    let noise = noise(traffic, &hidden, wanted);

    if listed.is_empty() {
        let what = if wanted.has_allowed { "connection" } else { "denied connection" };
        let which = match (noise.is_empty(), wanted.has_noise) {
            (false, _) => "other ",
            (true, true) => "such ",
            (true, false) => "",
        };
        let time = duration(traffic.seconds.max(1).into());
        page.message(0, format!("No {which}{what} in the last {time}."), Tone::Plain);
        if wanted.has_address && traffic.denied > 0 {
            let remark =
                "A connection to a load balancer has the address of its target; ask for the client instead.";
            page.message(INDENT, remark.to_owned(), Tone::Faint);
        }
    } else {
        let rows: Vec<_> = listed.iter().map(|run| row(&page, run, wanted)).collect();
        page.table(&["FROM", "TO", "PORT", "COUNT", "LAST", "WHY"], &rows);
        page.separate();
    }

    // The line about noise already counts the broadcasts that the response has left out, so they are not counted as further rows.
    let received = traffic.flows.iter().filter(|flow| flow.is_broadcast).count();
    let summarised = if wanted.has_noise { 0 } else { traffic.broadcasts.flows.saturating_sub(received) };
    let more = beyond_limit + traffic.more_flows.saturating_sub(summarised);
    if more > 0 {
        let rows = many(more, "more row does", "more rows do");
        page.message(INDENT, format!("{rows} not fit; use --port, --address or --limit."), Tone::Warning);
    }
    if !noise.is_empty() {
        page.message(INDENT, format!("Not shown: {} (--all shows them)", noise.join(", ")), Tone::Faint);
    }
    if traffic.sampled < traffic.denied {
        let (sampled, denied) = (number(traffic.sampled), number(traffic.denied));
        page.message(
            INDENT,
            format!("COUNT has a sample of {sampled} from {denied} denied packets."),
            Tone::Faint,
        );
    }
    if traffic.omitted > 0 {
        let missing = many(traffic.omitted, "connection is", "connections are");
        page.message(
            INDENT,
            format!("{missing} missing, because there were too many to record."),
            Tone::Warning,
        );
    }

    remedies(&mut page, &listed, screen.detail(wanted.is_wide).limit(REMEDIES_MAX));
    page
}

/// One line for each flow, for a watch.
pub(crate) fn lines(screen: Screen, flows: &[Flow], wanted: &Wanted, clock: Clock) -> Page {
    let mut page = Page::new(screen);
    for flow in flows.iter().filter(|flow| wanted.lists(flow)) {
        let mut spans = vec![Span::plain(format!("{} to {}, {}: ", client(flow), server(flow), port(flow)))];
        let names_verdict = true;
        spans.extend(why(&page, flow, names_verdict, clock));
        page.paragraph(0, &spans);
    }
    page
}

fn row(page: &Page, run: &Run, wanted: &Wanted) -> Vec<Cell> {
    let flow = &run.flow;
    let description = &flow.description;

    // The wide view adds the address to an end that is only a name. Any longer text has the address already.
    let end = |text: String, name: &Option<String>, address: IpAddr| {
        let needs_address = wanted.is_wide && name.as_ref() == Some(&text);
        plain(if needs_address { format!("{text} ({address})") } else { text })
    };

    let mut service = plain(ports(run));
    // The name is only the usual one for this port. Whether that service listens there is not known.
    if wanted.is_wide
        && let Some(name) = &description.service
    {
        service.push(Span::new(format!(" {name}"), Tone::Faint));
    }

    vec![
        end(client(flow), &description.source_name, flow.key.source),
        end(server(flow), &description.destination_name, flow.key.destination),
        service,
        plain(number(flow.count.max(flow.open))),
        plain(wanted.clock.ago(flow.last_seconds_ago).trim_end_matches(" ago")),
        why(page, flow, wanted.has_allowed, wanted.clock),
    ]
}

/// The name of the client, or its address.
pub(super) fn client(flow: &Flow) -> String {
    flow.description.client.clone().unwrap_or_else(|| flow.key.source.to_string())
}

pub(super) fn server(flow: &Flow) -> String {
    match (&flow.description.server, flow.description.server_address) {
        (Some(host), Some(address)) => format!("{host} ({address})"),
        (Some(server), None) => server.clone(),
        (None, _) => flow.key.destination.to_string(),
    }
}

fn ports(run: &Run) -> String {
    run.ports().unwrap_or_else(|| port(&run.flow))
}

pub(super) fn port(flow: &Flow) -> String {
    match flow.key.port {
        _ if flow.key.is_ping() => "ping".to_owned(),
        0 => flow.description.service.clone().unwrap_or_else(|| flow.key.service()),
        _ => flow.key.service(),
    }
}

/// The cell WHY: the verdict, the rule that has decided, and remarks. Without `names_verdict`, "denied" is omitted, because the table has
/// only denied flows.
fn why(page: &Page, flow: &Flow, names_verdict: bool, clock: Clock) -> Cell {
    let Description { why, command, .. } = &flow.description;
    let is_command = why.is_some() && command.is_some() && flow.decision.check.is_none();
    let cause = why.clone().unwrap_or_else(|| flow.decision.cause().text());

    let mut why = match flow.decision.verdict {
        Outcome::WouldDeny => cell("would be denied: ", Tone::Warning),
        Outcome::Allow => vec![page.mark(Mark::Done), Span::new("allowed: ", Tone::Good)],
        Outcome::Deny if names_verdict => vec![page.mark(Mark::Bad), Span::new("denied: ", Tone::Bad)],
        Outcome::Deny => Cell::new(),
    };
    why.push(Span::new(cause, if is_command { Tone::Command } else { Tone::Plain }));

    let mut remarks = Vec::new();
    if flow.direction == Direction::Forwarded || flow.is_broadcast {
        remarks.push(format!("at {}", flow.host));
    } else if flow.direction == Direction::Outgoing {
        remarks.push("on the way out".to_owned());
    }
    match (flow.decision.verdict, flow.answered_seconds_ago) {
        _ if flow.allowed_now => remarks.push("allowed now".to_owned()),
        (Outcome::Deny, Some(seconds)) => {
            remarks.push(format!("worked until {}", clock.ago(seconds)));
        }
        (Outcome::Allow, _) if flow.open > 0 => remarks.push(format!("{} open", flow.open)),
        (Outcome::Allow, _) if flow.answered == 0 => remarks.push("no answer".to_owned()),
        _ => {}
    }
    if !remarks.is_empty() {
        why.push(Span::new(format!(" ({})", remarks.join(", ")), Tone::Faint));
    }
    why
}

/// The parts of the line about what is not listed.
fn noise(traffic: &HostTraffic, hidden: &[&Flow], wanted: &Wanted) -> Vec<String> {
    let blocked: BTreeSet<_> = hidden
        .iter()
        .filter(|flow| !flow.is_broadcast && flow.decision.is(Check::Blocked))
        .map(|flow| flow.key.source)
        .collect();

    let mut parts = Vec::new();
    if traffic.broadcasts.count > 0 && !wanted.has_noise {
        parts.push(many(traffic.broadcasts.count, "broadcast", "broadcasts"));
    }
    if traffic.scans.addresses > 0 {
        parts.push(many(traffic.scans.addresses, "scanner", "scanners"));
    }
    if !blocked.is_empty() {
        parts.push(many(blocked.len(), "blocked address", "blocked addresses"));
    }
    if hidden.iter().any(|flow| wanted.is_of_cluster(flow)) {
        parts.push("the cluster's own connections".to_owned());
    }
    parts
}

/// Adds the commands that would allow the denied flows: each remedy once, and at most `limit` of them.
fn remedies(page: &mut Page, listed: &[Run], limit: usize) {
    let mut known = BTreeSet::new();
    for run @ Run { flow, .. } in listed {
        let Some(advice) = &flow.description.advice else { continue };
        if known.len() < limit && known.insert(flow.description.remedies()) {
            let connection = format!("{} from {}", ports(run), client(flow));
            remedy::show(page, &connection, advice);

            // One remedy can admit several flows, which can have different obstacles, such as a port on which no program listens.
            let descriptions = listed.iter().map(|other| &other.flow.description);
            let admitted = descriptions.filter(|other| other.remedies() == flow.description.remedies());
            for obstacle in BTreeSet::from_iter(admitted.filter_map(|other| other.obstacle.as_ref())) {
                page.message(INDENT, format!("A rule alone will not help: {obstacle}."), Tone::Warning);
            }
        }
    }
}
