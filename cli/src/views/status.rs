//! The view of `status` for one host: its state and its defaults, what is open to whom, and what is blocked.
//!
//! A *default* says what happens to a connection that no rule names, such as `Incoming: closed unless allowed`.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::access::{Cause, Ports, Unknown};
use appliance_analysis::exposure::{Block, Exemption, Exposure, HostExposure, ListedNat, RuleExposure};
use appliance_protocol::queries::exposure::{ExposureStatus, OpenTrial};
use appliance_resources::Message;
use appliance_resources::blocks::list_age::ListAge;
use appliance_resources::expiry::Time;
use appliance_resources::host::state::Protection;
use appliance_resources::name_list::first_names;
use appliance_resources::nat::admission::nat_name;
use appliance_resources::protection::{self, Outgoing, PROTECTED};

use super::page::{INDENT, Page, Span};
use super::port_cells::{lines, reason_cell, state_cell};
use super::screen::{Mark, Screen, Tone};
use super::table::{Cell, plain};
use crate::facts::clock::Clock;
use crate::facts::fact::Fact;
use crate::facts::host;
use crate::facts::open_ports::open_cluster_ports;
use crate::facts::port_rows::{self, NOT_KNOWN, PortRow, PortState};
use crate::facts::reason::{Reason, groups, incoming_rules, is_default, is_forwarded};
use crate::facts::service_lines::ServiceLines;
use crate::facts::words::{countdown, many};

/// Upper limits for the rows of a table and for the blocks, unless the view is wide.
const ROWS_MAX: usize = 30;
pub(super) const BLOCKS_MAX: usize = 5;

/// The default of a direction that `protect` has closed.
const CLOSED: &str = "closed unless allowed";

/// The default of a host with endpoints from YAML.
const BY_POLICIES: &str = "by its policies";

/// The sampled packets that a host has denied in the last hour, by protocol and port.
pub(crate) type DeniedPackets = BTreeMap<(u8, u16), u64>;

/// The whole view.
pub(crate) fn of_one_host(
    screen: Screen,
    status: &ExposureStatus,
    host: &HostExposure,
    denied: &DeniedPackets,
    clock: Clock,
    is_wide: bool,
) -> Page {
    let detail = screen.detail(is_wide);
    let limit = |short| detail.limit(short);
    let mut page = Page::new(screen);
    head(&mut page, host);

    // The table of ports, and the other rules.
    let all = host.access.iter().flat_map(|table| port_rows::of(host, table, detail));
    let (standard, mut rows): (Vec<_>, Vec<_>) = all.partition(|row| row.is_standard);
    let more = port_rows::shorten(&mut rows, limit(ROWS_MAX));
    if !rows.is_empty() {
        let cells = Vec::from_iter(rows.iter().flat_map(|row| lines_of(screen, row, denied, clock)));
        page.separate();
        page.table(&["PORT", "PROGRAM", "OPEN TO", "RULE"], &cells);
    }
    say_more(&mut page, more);
    for doubt in host.access.iter().flat_map(port_rows::doubts) {
        page.message(INDENT, format!("Unknown: {doubt}"), Tone::Warning);
    }
    remarks(&mut page, host);
    other_rules(&mut page, host, clock, limit(ROWS_MAX));

    // The facts below the tables.
    let mut facts = open_without_row(host, &standard, is_wide);
    if host.answered {
        facts.extend(ServiceLines { exposure: &host.exposure, limit: limit(BLOCKS_MAX) }.faults());
    }

    facts.extend(host::network_facts(host, &nat_without_row(&host.exposure), limit));
    facts.extend(forwarding_note(host, limit));

    facts.extend(cluster_facts(status, clock, limit(BLOCKS_MAX)));
    page.separate();
    page.facts(&facts);

    advice(&mut page, host);
    page
}

/// The lines of one row in the table of ports.
fn lines_of(screen: Screen, row: &PortRow<'_>, denied: &DeniedPackets, clock: Clock) -> Vec<Vec<Cell>> {
    let mut reasons = Vec::from_iter(row.reasons.iter().map(|reason| reason_cell(reason, clock)));

    // Denied packets are worth a remark only if the user may have forgotten a rule.
    if row.state == PortState::Closed
        && let Some(Reason { text, is_command: false, .. }) = row.reasons.last()
        && let Some(last) = reasons.last_mut()
    {
        last[0] = Span::new(text, Tone::Faint);

        let own = denied.iter().filter(|((protocol, port), _)| row.source_with(*protocol, *port).is_some());
        if let Some(packets) = own.map(|(_, packets)| *packets).reduce(u64::saturating_add) {
            let packets = many(packets, "packet", "packets");
            last.push(Span::new(format!("  (at least {packets} denied in the last hour)"), Tone::Warning));
        }
    }

    let start = vec![plain(&row.port), plain(&row.program), state_cell(&row.clients, row.state)];
    lines(screen, start, reasons.into_iter().map(|reason| vec![reason]))
}

/// The NAT rules that need a line of their own. On a protected host, the tables already have their commands.
fn nat_without_row(exposure: &Exposure) -> Vec<ListedNat> {
    let rules = || exposure.endpoints.iter().flat_map(|endpoint| &endpoint.rules);
    let lacks_row = |nat: &&ListedNat| rules().all(|listed| listed.command.as_ref() != Some(&nat.rule));

    exposure.nat.iter().filter(lacks_row).cloned().collect()
}

/// The state of a host in one or two words, with its mark.
pub(super) fn state(protection: Protection) -> (Mark, &'static str) {
    match protection {
        Protection::Protected => (Mark::Protected, "protected"),
        Protection::Partial => (Mark::Attention, "partly open"),
        Protection::OnTrial => (Mark::Attention, "on trial"),
        Protection::Observed => (Mark::Bad, "observed"),
        Protection::Disarmed => (Mark::Bad, "disarmed"),
        Protection::Open => (Mark::Bad, "open"),
        Protection::Unknown => (Mark::Attention, "unknown"),
    }
}

/// The labels of a host, without those that stand for its defaults.
pub(super) fn labels(host: &HostExposure) -> String {
    host::labels(host, &[protection::OUTGOING]).join(" ")
}

/// The blocks, the lists and the open trial.
pub(super) fn cluster_facts(status: &ExposureStatus, clock: Clock, blocks_max: usize) -> Vec<Fact> {
    let mut facts = vec![blocked(status, clock, blocks_max)];
    if !status.never_blocked.is_empty() {
        facts.push(Fact::new("Never blocked", first_names(&status.never_blocked, blocks_max)));
    }

    // A list that is shown among the blocks has its age there, and needs no line of its own.
    for list in &status.lists {
        if !status.blocks.iter().take(blocks_max).any(|block| block.list && block.name == list.name) {
            let age = list_age(list, clock).map(|age| format!(" ({age})")).unwrap_or_default();
            facts.push(Fact::new("List", format!("{}{age}", list.name)));
        }
        let of_list = Message::from(format!("list {}: ", list.name));
        facts.extend(list.left_out.iter().map(|note| Fact::new("Note", of_list.clone().then(note))));
        if let Some(problem) = &list.problem {
            facts.push(Fact::problem(of_list.then(Message::received(&list.problem_parts, problem))));
        }
    }

    facts.extend(open_trial(status));
    facts
}

pub(super) fn blocked(status: &ExposureStatus, clock: Clock, blocks_max: usize) -> Fact {
    let age = |name: &str| list_age(status.lists.iter().find(|list| list.name == name)?, clock);
    let describe = |one: &Block| block(one, if one.list { age(&one.name) } else { None }, clock);

    let mut blocks = Vec::from_iter(status.blocks.iter().take(blocks_max).map(describe));
    let more = status.blocks.len() - blocks.len() + status.more_blocks;
    if more > 0 {
        blocks.push(format!("and {}", many(more, "more", "more")));
    }
    Fact::new("Blocked", if blocks.is_empty() { "nothing".to_owned() } else { blocks.join(", ") })
}

pub(super) fn open_trial(status: &ExposureStatus) -> Option<Fact> {
    let OpenTrial { name, seconds_left } = status.trial.as_ref()?;
    let state = match host::hosts_without_trial(status) {
        hosts if hosts.is_empty() => "is included above".to_owned(),
        hosts => format!("is not active on {hosts}"),
    };

    let text =
        format!("{name} {state}. It reverts within {} unless you confirm it: ", countdown(*seconds_left));
    Some(Fact::warning("Trial", Message::from(text).ctl(format!("trial confirm {name}"))))
}

/// The first lines: the state of the host with its labels, its defaults, and its problems.
fn head(page: &mut Page, host: &HostExposure) {
    let (mark, _) = state(host.state().protection);
    let sentence = format!("{} is {}", host.name, host::summary(host));
    page.paragraph(
        0,
        &[page.mark(mark), Span::new(sentence, Tone::Strong), Span::plain(format!("    {}", labels(host)))],
    );

    let mut spans = Vec::new();
    for (direction, default, tone) in defaults(host) {
        spans.push(Span::new(format!("{direction}: "), Tone::Faint));
        spans.push(Span::new(format!("{default}   "), tone));
    }
    // If the defaults do not fit on one line, each direction gets its own line, which is two spans.
    let fits = spans.iter().map(Span::width).sum::<usize>() <= page.screen().width;
    for line in spans.chunks(if fits { spans.len() } else { 2 }) {
        page.paragraph(INDENT, line);
    }

    for problem in host::all_problems(host) {
        page.message(INDENT, Message::from("Problem: ").then(problem), Tone::Bad);
    }
}

/// For incoming, outgoing and forwarded connections: the name of the direction, its default, and the tone in which to show it.
pub(crate) fn defaults(host: &HostExposure) -> [(&'static str, &'static str, Tone); 3] {
    let Exposure { endpoints, forwarding, .. } = &host.exposure;
    let state = host.state();

    let has_unknown_rules =
        !host.answered || host.access.iter().any(|table| table.unknown.contains(&Unknown::OtherRules));
    let closed = if state.can_bypass_policy() { "partly open" } else { CLOSED };

    let [incoming, outgoing, forwarded] = match &endpoints[..] {
        _ if has_unknown_rules => [NOT_KNOWN; 3],
        _ if state.is_unprotected() => ["open"; 3],
        [own] if own.labels.contains_key(PROTECTED) => [
            closed,
            match Outgoing::of(&own.labels) {
                Outgoing::Open => "open",
                Outgoing::Observed => "open, observed",
                Outgoing::Closed => closed,
            },
            match forwarding {
                None => NOT_KNOWN,
                Some(forwarding) if !forwarding.is_closed => "open",
                Some(forwarding) if !forwarding.forwards_guests || state.can_bypass_policy() => closed,
                Some(forwarding) if forwarding.guest_bridges.is_empty() => "closed",
                Some(_) => "only for guests",
            },
        ],
        _ => [BY_POLICIES; 3],
    };

    let causes = || host.access.iter().flat_map(|table| &table.rows).flat_map(port_rows::causes);
    let forwards_only_for_nat = causes().any(|cause| *cause == Cause::OnlyForNat)
        && forwarding.as_ref().is_some_and(|forwarding| forwarding.ip_versions.is_empty());

    let forwarded = if forwards_only_for_nat { "only for NAT" } else { forwarded };
    let tone = if state.is_unprotected() { Tone::Bad } else { Tone::Plain };
    [("Incoming", incoming, tone), ("Outgoing", outgoing, Tone::Plain), ("Forwarded", forwarded, Tone::Plain)]
}

/// The note about forwarded connections. It has only the exceptions if [`defaults`] names their default.
pub(crate) fn forwarding_note(host: &HostExposure, limit: impl Fn(usize) -> usize) -> Option<Fact> {
    let [.., (_, forwarded, _)] = defaults(host);
    host::forwarding_note(host, forwarded != BY_POLICIES, limit)
}

/// Adds the reasons why some connections fail although the table admits them.
pub(crate) fn remarks(page: &mut Page, host: &HostExposure) {
    for remark in &host.remarks {
        page.message(INDENT, format!("On {}, {}.", host.name, remark.text), Tone::Warning);
    }
}

/// Adds a table for each type of rule that the table of ports lacks, such as outgoing rules.
fn other_rules(page: &mut Page, host: &HostExposure, clock: Clock, rules_max: usize) {
    let endpoints = || host.exposure.endpoints.iter();
    let incoming = incoming_rules(&host.exposure);
    let not_enforced = if host.state().is_unprotected() { incoming.collect() } else { Vec::new() };
    let waiting =
        host.future_endpoint.iter().flat_map(|endpoint| endpoint.rules.iter().chain(&endpoint.outgoing));
    let forwarded = endpoints().flat_map(|endpoint| &endpoint.rules).filter(|listed| is_forwarded(listed));
    let outgoing = endpoints().flat_map(|endpoint| &endpoint.outgoing);

    let sections: [(&str, Vec<&RuleExposure>); 4] = [
        ("RULES THAT APPLY AS SOON AS IT IS PROTECTED", waiting.collect()),
        ("INCOMING RULES THAT ARE NOT ENFORCED NOW", not_enforced),
        ("OUTGOING RULES", outgoing.collect()),
        ("RULES FOR FORWARDING", forwarded.collect()),
    ];
    for (heading, rules) in sections {
        let mut groups = groups(rules.into_iter().filter(|listed| !is_default(listed)));

        // `port-forward any` has a rule for each direction. Both have the same command, which is shown once.
        let mut seen = BTreeSet::new();
        groups.retain(|group| {
            let RuleExposure { policy, command, rule, .. } = group[0];
            let is_nat_command = nat_name(&policy.name).is_some() && command.is_some();
            if is_nat_command { seen.insert((command, rule.options().expires)) } else { true }
        });

        let rows: Vec<_> = groups
            .iter()
            .take(rules_max)
            .map(|group| vec![reason_cell(&Reason::of_rules(group), clock)])
            .collect();

        if !rows.is_empty() {
            page.separate();
            page.table(&[heading], &rows);
            say_more(page, groups.len() - rows.len());
        }
    }
}

fn say_more(page: &mut Page, more: usize) {
    if more > 0 {
        page.message(INDENT, format!("and {}; -o wide lists all", many(more, "more", "more")), Tone::Warning);
    }
}

/// The facts about what is open but has no row in the table, such as ping and the cluster's ports. Outgoing exemptions are shown only if
/// that direction is restricted, or in the wide view.
fn open_without_row(host: &HostExposure, standard: &[PortRow<'_>], is_wide: bool) -> Vec<Fact> {
    let exposure = &host.exposure;
    if host.state().is_unprotected() {
        return Vec::new();
    }
    let texts = |listed: &[Exemption]| Vec::from_iter(listed.iter().map(|exemption| exemption.describe()));

    let mut incoming = Vec::new();
    if standard.iter().filter_map(|row| row.source).any(|source| source.target.ports == Ports::Ping) {
        incoming.push("ping".to_owned());
    }
    if !exposure.cluster_ports.is_empty() {
        let ports = Vec::from_iter(exposure.cluster_ports.iter().map(u16::to_string)).join(" and ");
        let restriction = " (limited by cluster-access, unless a host is offline)";
        let clients = if exposure.has_cluster_access { restriction } else { "" };
        incoming.push(format!("the cluster's ports {ports}{clients}"));
    }
    incoming.extend(exposure.without_rule.iter().flat_map(|exemptions| texts(&exemptions.incoming)));

    let mut facts = vec![Fact::new("Also open", incoming.join(", "))];
    facts.extend(open_cluster_ports(exposure));

    let outgoing_rules = || exposure.endpoints.iter().flat_map(|endpoint| &endpoint.outgoing);
    let lacks_default = !outgoing_rules().any(is_default);
    let has_own_rules = !outgoing_rules().all(is_default);

    if let Some(exemptions) = &exposure.without_rule
        && (lacks_default || has_own_rules || is_wide)
    {
        facts.push(Fact::new("Always out", texts(&exemptions.outgoing).join("; ")));
    }

    facts.retain(|fact| !fact.text.is_empty());
    facts
}

fn block(block: &Block, age: Option<String>, clock: Clock) -> String {
    let end = block.expires.as_ref().and_then(|end| end.parse::<Time>().ok());

    let mut details = Vec::from_iter(block.list.then(|| many(block.entries, "network", "networks")));
    details.extend(block.host.as_ref().map(|host| format!("only on {host}")));
    details.extend(age);
    details
        .extend(end.map(|end| clock.left(end).map_or(format!("until {end}"), |left| format!("{left} left"))));

    let name = if block.list { format!("the list {}", block.name) } else { block.name.clone() };
    if details.is_empty() { name } else { format!("{name} ({})", details.join(", ")) }
}

fn list_age(list: &ListAge, clock: Clock) -> Option<String> {
    let time = list.downloaded.as_ref().or(list.changed.as_ref())?;
    Some(format!("updated {}", clock.since(time)))
}

/// The one command that the reader most probably needs next.
fn advice(page: &mut Page, host: &HostExposure) {
    let name = &host.name;
    let endpoints = &host.exposure.endpoints;
    let mut rules = endpoints.iter().flat_map(|endpoint| endpoint.rules.iter().chain(&endpoint.outgoing));

    let (goal, command) = match host.state().protection {
        Protection::Open if host.exposure.has_cluster_access => {
            ("All ports but those of the cluster are open. To protect it: ", format!("protect {name}"))
        }
        Protection::Open => ("All ports are open. To protect it: ", format!("protect {name}")),
        Protection::Observed => ("All ports are open. To enforce its rules: ", format!("protect {name}")),
        _ if endpoints.iter().any(|endpoint| protection::observes_outgoing(&endpoint.labels)) => (
            "To close the outgoing connections that it has not seen: ",
            format!("suggest --to {name} --enforce"),
        ),
        _ if rules.any(|listed| listed.command.is_some()) => {
            ("To remove a rule, repeat it with --remove: ", "allow --remove PORT ...".to_owned())
        }
        _ => ("To open a port: ", format!("allow 443/tcp --to {name}")),
    };
    page.separate();
    page.message(INDENT, Message::from(goal).ctl(command), Tone::Faint);
}

#[cfg(test)]
mod tests {
    use appliance_resources::host::state::{Gap, GapKind};
    use serde_json::{Value, json};

    use super::*;

    fn view(host: &Value) -> String {
        let status = json!({"revision": 1, "hosts": [host], "blocks": [], "moreBlocks": 0});
        let status: ExposureStatus = serde_json::from_value(status).unwrap();

        of_one_host(
            Screen::PLAIN,
            &status,
            &status.hosts[0],
            &DeniedPackets::new(),
            Clock::relative(Time(0)),
            false,
        )
        .finish()
    }

    #[test]
    fn comment_of_a_user_stays_unchanged() {
        let comment = "an older policy until 5. # see: appliance ctl allow --comment x";
        let nat = format!("masquerade --out-on eth0 --comment '{comment}'");
        let rule = json!({"command": format!("allow any --comment '{comment}'"), "title": "allow any", "comment": comment});

        let text = view(
            &json!({"endpoints": [{"interface": "*", "rules": [rule]}], "nat": [{"rule": nat}], "access": {}}),
        );
        assert!(text.contains(&format!("allow any  # {comment}\n")) && text.contains(&nat), "{text}");
    }

    #[test]
    fn table_without_rows_calls_no_port_closed_and_no_rule_idle() {
        let deny = json!({"action": "Deny", "protocol": "TCP", "destination": {"ports": [5432]}});
        let endpoint = json!({"interface": "*", "rules": [{"command": "deny 5432/tcp", "rule": deny}]});
        let service = json!({"protocol": 6, "port": 5432, "process": "postgres"});

        for cause in [Unknown::SilentHost, Unknown::OtherRules, Unknown::LimitReached] {
            let text = view(
                &json!({"endpoints": [endpoint], "services": [service], "access": {"unknown": [cause]}}),
            );
            assert!(text.contains("5432/tcp  postgres  not known  deny 5432/tcp\n"), "{text}");
        }
    }

    #[test]
    fn closed_port_has_a_row_if_all_other_ports_are_open() {
        let smtp = json!({"type": "range", "protocol": 6, "first": 25, "last": 25});
        let closed = json!({"target": {"way": "incoming", "ports": smtp}, "access": {}});
        let rest = json!({"way": "incoming", "ports": {"type": "allOthers", "except": [smtp]}});

        for (admitted, has_row) in [(json!([{}]), true), (json!([]), false)] {
            let rows = json!([closed, {"target": rest, "access": {"admitted": admitted}}]);
            let text = view(&json!({"endpoints": [{"interface": "*"}], "access": {"rows": rows}}));
            assert_eq!(text.contains("25/tcp"), has_row, "{text}");
        }
    }

    #[test]
    fn problem_appears_once_and_only_its_parts_change_its_words() {
        let gap = Gap::new(GapKind::Guests, "", Message::from("run: ").ctl("protect"));
        let alarm = Message::from("see ").mention("recover");
        let problems = [&gap.message, &alarm.to_string(), "try appliance ctl status"];

        let text = view(
            &json!({"answered": true, "hostState": {"gaps": [gap]}, "alarms": [alarm], "problems": problems}),
        );
        assert_eq!(
            Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("  Problem: "))),
            ["run: appliance protect", "see `appliance recover`", "try appliance ctl status"]
        );
    }
}
