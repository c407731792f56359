//! The rows of the table in `status`: which port is open to whom, and by which rule.
//!
//! The table joins three lists of the node: the ports that always stay open, the rules, and the ports on which programs listen.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::exposure::{
    Audience, EndpointExposure, Exposure, FailsafePort, HostExposure, RuleExposure, Service,
};
use appliance_analysis::words::{self, ANYONE, Author};
use appliance_resources::blocks::LIST;
use appliance_resources::expiry::Time;
use appliance_resources::host::sites::SITES;
use appliance_resources::host::state::HostState;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::name_list::first_names;
use appliance_resources::packet::TCP;
use appliance_resources::protection::HOST;
use appliance_resources::rule_text::{RuleText, peers_text, shared_ports_text};
use appliance_resources::selector::{Condition, Expr};
use appliance_resources::services::port_text;
use appliance_resources::{Action, EntityRule, Labels, Port, Rule, Selector};

use super::page::Span;
use super::screen::Tone;
use super::table::{Cell, cell, plain};
use super::words::{ending, many};
use crate::facts::service_lines;

/// Programs or interfaces that one cell names.
const NAMED_MAX: usize = 3;

/// What the table shows besides the exposure of its host.
#[derive(Default)]
pub(crate) struct Context {
    /// The labels of each protected host, to count those that a rule admits.
    pub(crate) protected: Vec<Labels>,
    /// The sampled packets that the host has denied in the last hour, by protocol and port.
    pub(crate) denied: BTreeMap<(u8, u16), u64>,
}

/// One row, and the port by which it is sorted.
struct Row {
    first_port: u16,
    /// Whether it only says that a listening port is closed.
    is_closed_port: bool,
    cells: Vec<Cell>,
}

/// Collects the rows of one host.
struct Rows<'a> {
    exposure: &'a Exposure,
    context: &'a Context,
    now: Time,
    rows: Vec<Row>,
    /// The rules in the rows so far that have an effect.
    allowing: Vec<&'a Rule>,
    denying_all: Vec<&'a Rule>,
}

/// The first rows with the cells PORT, PROGRAM, OPEN TO and RULE, and the number of the others.
pub(super) fn of(host: &HostExposure, context: &Context, now: Time, limit: usize) -> (Vec<Vec<Cell>>, usize) {
    let exposure = &host.exposure;
    let state = host.state();
    let mut rows =
        Rows { exposure, context, now, rows: Vec::new(), allowing: Vec::new(), denying_all: Vec::new() };

    if !state.is_unprotected() {
        rows.add_failsafe_ports();
        for endpoint in &exposure.endpoints {
            let rules = endpoint.rules.iter().filter(|listed| !is_forwarded(listed) && !is_default(listed));
            let place = (exposure.endpoints.len() > 1).then(|| place_of(endpoint));

            groups(rules).iter().for_each(|group| rows.add_rule(group, place.as_deref()));
        }
    }
    rows.add_other_services(&state);

    // Commands have the same effect in any order, but other rules do not.
    let mut rows = rows.rows;
    if incoming_rules(exposure).all(|listed| listed.command.is_some() || is_default(listed)) {
        rows.sort_by_key(|row| row.first_port);
    }

    // A closed port must not take the place of an open one.
    let count = rows.len();
    while rows.len() > limit
        && let Some(position) = rows.iter().rposition(|row| row.is_closed_port)
    {
        rows.remove(position);
    }
    rows.truncate(limit);

    let more = count - rows.len();
    (rows.into_iter().map(|row| row.cells).collect(), more)
}

/// Where the rules of an endpoint apply, on a host with several.
fn place_of(endpoint: &EndpointExposure) -> String {
    match endpoint.interface.as_str() {
        "" => format!(" at {}", endpoint.name),
        ANY_INTERFACE => " on the other interfaces".to_owned(),
        interface => format!(" on {interface}"),
    }
}

/// The rules for connections to the host itself, in their order.
pub(super) fn incoming_rules(exposure: &Exposure) -> impl Iterator<Item = &RuleExposure> {
    exposure.endpoints.iter().flat_map(|endpoint| &endpoint.rules).filter(|listed| !is_forwarded(listed))
}

pub(super) fn is_forwarded(listed: &RuleExposure) -> bool {
    !listed.rule.destination.interfaces.is_empty()
}

/// Whether all protected hosts have this rule.
pub(super) fn is_default(listed: &RuleExposure) -> bool {
    Author::of(&listed.policy) == Author::Protect
}

/// Joins the rules that one command has written for TCP and UDP, or for IPv4 and IPv6.
pub(super) fn groups<'a>(rules: impl Iterator<Item = &'a RuleExposure>) -> Vec<Vec<&'a RuleExposure>> {
    let identity = |listed: &'a RuleExposure| {
        (listed.command.as_ref(), listed.is_hidden, listed.is_bypassed, listed.rule.options())
    };

    let rules: Vec<&RuleExposure> = rules.collect();
    let chunks = rules.chunk_by(|one, next| one.command.is_some() && identity(one) == identity(next));
    chunks.map(<[_]>::to_vec).collect()
}

/// A rule as its command, followed by its comment, its end, and the reason why it has no effect.
pub(super) fn rule_cell(listed: &RuleExposure, now: Time) -> Cell {
    let name = listed.name();
    let mut cell = match listed.command {
        Some(_) => vec![Span::new(name, Tone::Command)],
        None => vec![Span::plain(format!("{name}: {}", RuleText::of(&listed.rule)))],
    };

    if let Some(comment) = &listed.comment {
        cell.push(Span::new(format!("  # {comment}"), Tone::Faint));
    }
    if let Some(end) = listed.rule.options().expires.filter(|_| listed.command.is_some()) {
        cell.push(Span::new(format!("  ({})", ending(end, now)), Tone::Warning));
    }

    let problem = if listed.is_hidden {
        "no effect: another rule decides first".to_owned()
    } else if listed.is_bypassed {
        "no effect: this always stays open".to_owned()
    } else if listed.absent_interfaces.is_empty() {
        return cell;
    } else {
        format!("the interface {} is absent", listed.absent_interfaces.join(","))
    };
    cell.push(Span::new(format!("  ({problem})"), Tone::Warning));
    cell
}

/// Whether a rule is for this port, whoever the client is.
pub(super) fn has_port(rule: &Rule, protocol: u8, port: u16) -> bool {
    let contains = |ports: &[Port]| ports.iter().any(|named| named.contains(&Port::single(port)));
    let EntityRule { ports, not_ports, .. } = &rule.destination;

    rule.protocol.is_none_or(|named| named.number() == protocol)
        && rule.not_protocol.is_none_or(|named| named.number() != protocol)
        && (ports.is_empty() || contains(ports))
        && !contains(not_ports)
}

impl<'a> Rows<'a> {
    fn add_failsafe_ports(&mut self) {
        let mut by_port: BTreeMap<(u16, u8), Vec<&FailsafePort>> = BTreeMap::new();
        for open in &self.exposure.failsafes {
            by_port.entry((open.port, open.protocol)).or_default().push(open);
        }
        for ((port, protocol), entries) in by_port {
            let mut rule = plain(self.exposure.purpose_of(entries[0]));
            for interface in
                entries.iter().filter(|open| open.is_absent).filter_map(|open| open.interface.as_ref())
            {
                rule.push(Span::new(format!("  (the interface {interface} is absent)"), Tone::Warning));
            }

            let programs = self.programs(|service| (service.protocol, service.port) == (protocol, port));
            let open_to = Vec::from_iter(entries.into_iter().map(failsafe_clients)).join(", ");
            self.push(port, [plain(port_text(protocol, port)), programs, plain(open_to), rule]);
        }
    }

    fn add_rule(&mut self, group: &[&'a RuleExposure], place: Option<&str>) {
        let Some(first) = group.first() else { return };
        let rules = || group.iter().map(|listed| &listed.rule);

        let mut sources = Vec::new();
        for source in rules().map(|rule| self.source(rule)) {
            if !sources.contains(&source) {
                sources.push(source);
            }
        }
        let sources = sources.join(", ");

        let mut open_to = match first.rule.action {
            _ if first.is_hidden || first.is_bypassed => plain(""),
            Action::Allow => {
                self.allowing.extend(rules());
                plain(sources)
            }
            Action::Deny if rules().all(is_for_everybody) => {
                self.denying_all.extend(rules());
                cell(
                    if rules().any(|rule| self.is_partly_open(rule)) { "nobody else" } else { "nobody" },
                    Tone::Faint,
                )
            }
            Action::Deny if first.rule.source == EntityRule::default() => plain(""),
            Action::Deny => cell(format!("not {sources}"), Tone::Faint),
            Action::Log | Action::Pass => plain(""),
        };

        open_to.extend(place.map(Span::plain));

        // A rule for all ports would name each program of the host.
        let names_port = |rule: &Rule, service: &Service| {
            !rule.destination.ports.is_empty() && has_port(rule, service.protocol, service.port)
        };
        let programs = self.programs(|service| rules().any(|rule| names_port(rule, service)));
        let first_port = match first.rule.destination.ports.first() {
            Some(Port::Range { min, .. }) => *min,
            _ => 0,
        };
        self.push(first_port, [plain(ports_text(group)), programs, open_to, rule_cell(first, self.now)]);
    }

    /// Adds the listening ports whose state no row explains yet.
    fn add_other_services(&mut self, state: &HostState) {
        let exposure = self.exposure;
        for service in exposure.services.iter().chain(&exposure.protocols) {
            let Service { protocol, port, .. } = *service;
            if protocol == TCP && exposure.cluster_ports.contains(&port) {
                continue;
            }

            let is_failsafe =
                exposure.failsafes.iter().any(|open| (open.protocol, open.port) == (protocol, port));
            let names_port = |rule: &&Rule| has_port(rule, protocol, port);
            let has_allowing_row =
                self.allowing.iter().filter(|rule| !rule.destination.ports.is_empty()).any(names_port);
            let has_denying_row =
                self.denying_all.iter().filter(|rule| !rule.destination.ports.is_empty()).any(names_port);

            // The rows of this port can name some clients, while a gap or a rule for all ports admits everybody.
            let is_wider_than_rows = admits_anyone(service)
                && !service.open_on.is_empty()
                && !self.has_row_for_anyone(protocol, port);
            let has_rule_for_all =
                self.allowing.iter().any(|rule| names_no_client(rule) && has_port(rule, protocol, port));

            let (open_to, why) = if !service.is_open && has_denying_row && !has_allowing_row {
                continue;
            } else if !service.is_open {
                (cell("nobody", Tone::Faint), self.why_closed(service))
            } else if state.is_unprotected() {
                (cell(audience(service), Tone::Bad), plain("not protected"))
            } else if service.is_open_by_gap
                || (is_wider_than_rows && state.can_bypass_policy() && !has_rule_for_all)
            {
                (cell(audience(service), Tone::Bad), plain("open until the problems are solved"))
            } else if service.forwarded_at.is_some() || (service.redirected_to.is_some() && !has_allowing_row)
            {
                (plain(audience(service)), plain("another program's NAT rule leads past this table"))
            } else if (is_failsafe || has_allowing_row) && !(is_wider_than_rows && has_rule_for_all) {
                continue;
            } else if self.allowing.iter().any(names_port) {
                (plain(audience(service)), plain("a rule for all ports"))
            } else {
                (plain(audience(service)), plain(words::DEFAULT))
            };
            let cells = vec![plain(service_lines::name(service)), plain(program(service)), open_to, why];
            self.rows.push(Row { first_port: port, is_closed_port: !service.is_open, cells });
        }
    }

    /// Whether a row that names this port says that it is open to anyone.
    fn has_row_for_anyone(&self, protocol: u8, port: u16) -> bool {
        let is_failsafe =
            |open: &FailsafePort| (open.protocol, open.port) == (protocol, port) && open.net.is_none();
        let is_rule = |rule: &&Rule| {
            names_no_client(rule) && !rule.destination.ports.is_empty() && has_port(rule, protocol, port)
        };

        self.exposure.failsafes.iter().any(is_failsafe) || self.allowing.iter().any(is_rule)
    }

    fn why_closed(&self, service: &Service) -> Cell {
        let is_denied = self.denying_all.iter().any(|rule| has_port(rule, service.protocol, service.port));
        let mut why = cell(if is_denied { "a rule denies it" } else { words::NO_RULE }, Tone::Faint);

        if let Some(packets) = self.context.denied.get(&(service.protocol, service.port)) {
            let packets = many(*packets, "packet", "packets");
            why.push(Span::new(format!("  (at least {packets} denied in the last hour)"), Tone::Warning));
        }
        why
    }

    /// The clients of a rule, with the number of hosts if it names labels.
    fn source(&self, rule: &Rule) -> String {
        let text = peers_text(&rule.source, ANYONE);
        let only_selector = EntityRule { selector: rule.source.selector.clone(), ..EntityRule::default() };
        let can_count = rule.source == only_selector && !self.context.protected.is_empty();

        match rule.source.selector.parse::<Selector>() {
            Ok(selector) if can_count && names_labels(&selector) => {
                let hosts = self.context.protected.iter().filter(|labels| selector.matches(labels)).count();
                format!("{text} ({})", many(hosts, "host", "hosts"))
            }
            _ => text,
        }
    }

    /// Whether a port of this rule always stays open, or an earlier rule opens it for some clients.
    fn is_partly_open(&self, deny: &Rule) -> bool {
        let exposure = self.exposure;
        let overlaps = |allow: &&Rule| {
            let starts_within = |one: &Rule, other: &Rule| {
                let protocol = one.protocol.or(other.protocol).map_or(TCP, |protocol| protocol.number());
                let mut ports = one.destination.ports.iter();
                ports.any(|port| !matches!(port, Port::Range { min, .. } if !has_port(other, protocol, *min)))
            };
            let has_all_ports = allow.destination.ports.is_empty() || deny.destination.ports.is_empty();
            has_all_ports || starts_within(allow, deny) || starts_within(deny, allow)
        };

        exposure.failsafes.iter().any(|open| has_port(deny, open.protocol, open.port))
            || exposure.cluster_ports.iter().any(|port| has_port(deny, TCP, *port))
            || self.allowing.iter().any(overlaps)
    }

    fn programs(&self, is_meant: impl Fn(&Service) -> bool) -> Cell {
        let services = self.exposure.services.iter().filter(|service| is_meant(service));
        let names: BTreeSet<String> = services.map(program).filter(|name| !name.is_empty()).collect();
        plain(first_names(names, NAMED_MAX))
    }

    fn push(&mut self, first_port: u16, cells: [Cell; 4]) {
        self.rows.push(Row { first_port, is_closed_port: false, cells: cells.into() });
    }
}

/// The ports of some rules. The same number for TCP and UDP has no protocol, as in a command.
fn ports_text(group: &[&RuleExposure]) -> String {
    let mut texts = Vec::new();
    let mut rules = Vec::new();
    for listed in group {
        let text = RuleText::of(&listed.rule).service;
        if !texts.contains(&text) {
            texts.push(text);
            rules.push(&listed.rule);
        }
    }

    let shared = if let [tcp, udp] = rules[..] { shared_ports_text(tcp, udp) } else { None };
    shared.unwrap_or_else(|| texts.join(", "))
}

/// Whether a selector chooses hosts by labels, and not only by their names or sites. The entries of a list cannot be counted as hosts.
fn names_labels(selector: &Selector) -> bool {
    let keys = compared_keys(selector.expr());
    !keys.contains(&LIST) && keys.iter().any(|key| ![HOST, SITES].contains(key))
}

fn compared_keys(expr: &Expr) -> Vec<&str> {
    match expr {
        Expr::Label(key, Condition::Equal(_) | Condition::NotEqual(_)) => vec![key],
        Expr::Not(operand) => compared_keys(operand),
        Expr::And(operands) | Expr::Or(operands) => operands.iter().flat_map(compared_keys).collect(),
        Expr::All | Expr::Global | Expr::Label(..) => Vec::new(),
    }
}

/// Whether a rule has no condition but its ports.
fn is_for_everybody(rule: &Rule) -> bool {
    let only_ports = EntityRule { ports: rule.destination.ports.clone(), ..EntityRule::default() };
    rule.source == EntityRule::default() && rule.destination == only_ports && rule.ip_version.is_none()
}

/// Whether a rule has no condition for its clients, apart from their interface.
fn names_no_client(rule: &Rule) -> bool {
    rule.source == EntityRule { interfaces: rule.source.interfaces.clone(), ..EntityRule::default() }
}

fn failsafe_clients(open: &FailsafePort) -> String {
    let clients = open.net.as_deref().unwrap_or(ANYONE);
    match &open.interface {
        Some(interface) => format!("{clients} on {interface}"),
        None => clients.to_owned(),
    }
}

/// What is behind a port. It is empty if the host does not know the program.
fn program(service: &Service) -> String {
    match (&service.forwarded_at, service.published_as, service.redirected_to) {
        (Some(address), _, _) => format!("(published at {address})"),
        (None, Some(_), _) => "(published)".to_owned(),
        (None, None, Some(port)) => format!("(redirected to {port})"),
        (None, None, None) => service.process.clone(),
    }
}

/// Whether an open service admits clients that no rule names, at some interface. If the host has not said, it counts as open to all.
pub(super) fn admits_anyone(service: &Service) -> bool {
    service.open_on.is_empty()
        || service.open_on.iter().any(|open| (!open.partly || open.admits_strangers) && !open.guests)
}

/// The interfaces of a service that is open only at some.
pub(super) fn place(service: &Service) -> String {
    if service.audience != Some(Audience::Interfaces) {
        return String::new();
    }

    let interfaces: BTreeSet<&str> = service.open_on.iter().map(|open| open.interface.as_str()).collect();
    format!(" on {}", first_names(interfaces, NAMED_MAX))
}

fn audience(service: &Service) -> String {
    match service.audience {
        Some(Audience::Guests) => "guests".to_owned(),
        _ if admits_anyone(service) => format!("{ANYONE}{}", place(service)),
        _ => format!("some clients{}", place(service)),
    }
}
