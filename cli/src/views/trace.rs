//! `trace`: first the answer, then the closest rule and the command that would allow a denied connection.

use appliance_analysis::words::{self, Author, Cause};
use appliance_resources::packet::check::Check;
use appliance_resources::packet::live_trace::Packet;
use appliance_resources::packet::origin::Reference;
use appliance_resources::packet::{ICMP, ICMP_V6};
use appliance_resources::{Action, Rule};
use serde::Deserialize;
use serde_json::Value;

use super::page::{INDENT, Page, Span};
use super::port_rows::has_port;
use super::screen::{Mark, Screen, Tone};
use super::table::{Cell, cell, plain};
use super::words::{advice, many};
use crate::error::ClientError;
use crate::output::live_trace::{self, LiveTrace};
use crate::output::trace as plain_trace;
use crate::response::decode;

/// The rules that are named as the closest ones.
const CLOSEST_MAX: usize = 2;

/// A part of the note of the node about a trial that its answer leaves out.
const OPEN_TRIAL: &str = "but the hosts enforce trial";

// The response can be that of any version, so verdicts, directions and actions are text here.
type Answer = appliance_analysis::tracer::Answer<String, String, Step>;
type Half = appliance_analysis::tracer::Half<String, String, Step>;

/// A step, with the content that the node adds for each rule.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Step {
    #[serde(flatten)]
    place: plain_trace::Step,
    content: Option<Value>,
    text: Option<String>,
    command: Option<String>,
}

/// What was asked.
pub(crate) struct Asked<'a> {
    pub(crate) from: &'a str,
    pub(crate) to: &'a str,
    /// The protocol and the port of the server.
    pub(crate) service: Option<(u8, u16)>,
    /// Whether the view lists each rule.
    pub(crate) each_rule: bool,
}

pub(crate) fn render(screen: Screen, status: &Value, asked: &Asked<'_>) -> Result<Page, ClientError> {
    let answer: Answer = decode(status)?;
    let mut page = Page::new(screen);

    // The hosts can do the opposite of this answer, so it must not be read without this warning.
    if answer.notes.iter().any(|note| note.contains(OPEN_TRIAL)) {
        page.message(
            0,
            "A trial is open, and this answer leaves it out. Add --trial for what the hosts do now.",
            Tone::Warning,
        );
    }

    match (&answer.verdict, answer.halves.iter().find(|half| half.verdict == "Deny").or(answer.halves.last()))
    {
        (Some(_), Some(half)) => decision(&mut page, half, asked),
        (Some(verdict), None) => headline(&mut page, verdict, Vec::new()),
        (None, _) => no_verdict(&mut page, &answer),
    }

    if asked.each_rule {
        answer.halves.iter().for_each(|half| each_rule(&mut page, half));
    }
    for note in answer.notes.iter().filter(|note| !note.contains(OPEN_TRIAL)) {
        page.message(INDENT, &format!("Note: {note}"), Tone::Faint);
    }
    Ok(page)
}

/// The answer of `trace --live`.
pub(crate) fn render_live(screen: Screen, status: &Value) -> Result<Page, ClientError> {
    let LiveTrace { verdict, hosts } = decode(status)?;
    let mut page = Page::new(screen);

    match verdict {
        Some(verdict) => headline(&mut page, &verdict, Vec::new()),
        None => page.paragraph(
            0,
            &[page.mark(Mark::Attention), Span::new(live_trace::without_verdict(&hosts), Tone::Strong)],
        ),
    }
    for host in &hosts {
        for packet in &host.recording.packets {
            page.paragraph(INDENT, &live_packet(&host.node, packet));
        }
        for remark in live_trace::remarks(host) {
            page.message(INDENT, &remark, Tone::Faint);
        }
    }
    Ok(page)
}

fn headline(page: &mut Page, verdict: &str, rest: Vec<Span>) {
    let (mark, word) = if verdict == "Allow" { (Mark::Done, "Allowed") } else { (Mark::Bad, "Denied") };
    page.paragraph(0, &[vec![page.mark(mark), Span::new(word, mark.tone())], rest].concat());
}

fn decision(page: &mut Page, half: &Half, asked: &Asked<'_>) {
    let last_with_action = half.steps.iter().rfind(|step| step.place.action.is_some());
    let Some(last) = last_with_action.or(half.steps.last()) else { return };
    let why = half.why.clone().unwrap_or_else(|| cause(&last.place, last.command.as_deref()).text());

    let what = match (half.reply, half.direction.as_str()) {
        (true, _) => " for its answer",
        (false, "Egress") => " on the way out",
        (false, _) => "",
    };
    let why = match &last.command {
        Some(command) if command.starts_with(&why) => [Span::plain(" by "), Span::new(why, Tone::Command)],
        _ => [Span::plain(": "), Span::plain(format!("{why}."))],
    };
    headline(page, &half.verdict, [&[Span::plain(format!(" at {}{what}", half.node))], &why[..]].concat());
    page.message(INDENT, &format!("From {} to {}", asked.from, asked.to), Tone::Faint);

    if let Some(change) =
        last.place.change.as_ref().filter(|change| last.place.policy.is_some() && !change.author.is_empty())
    {
        let reason =
            if change.reason.is_empty() { String::new() } else { format!(": \"{}\"", change.reason) };
        page.message(
            INDENT,
            &format!("Added by {} in change {}{reason}", change.author, change.revision),
            Tone::Faint,
        );
    }
    if matches!(last.place.check, Some(Check::End | Check::EndOfTier)) {
        closest_rules(page, half, asked);
    }
    if let Some(remedy) = &half.remedy {
        page.message(INDENT, &advice("it", remedy), Tone::Plain);
    }
}

/// The rules that allow the port, but not for this connection.
fn closest_rules(page: &mut Page, half: &Half, asked: &Asked<'_>) {
    let Some((protocol, port)) = asked.service.filter(|(protocol, _)| ![ICMP, ICMP_V6].contains(protocol))
    else {
        return;
    };
    let allows_port = |step: &&Step| {
        let rule = step.content.as_ref().and_then(|content| decode::<Rule>(content).ok());
        rule.is_some_and(|rule| rule.action == Action::Allow && has_port(&rule, protocol, port))
    };

    let mut closest: Vec<&Step> = half.steps.iter().filter(allows_port).collect();
    closest.dedup_by(|next, one| one.place.policy == next.place.policy);
    for step in closest.into_iter().take(CLOSEST_MAX) {
        page.paragraph(INDENT, &[&[Span::plain("Closest rule: ")], &name(step)[..]].concat());
        page.message(2 * INDENT, &format!("But {}.", mismatch(&step.place.message, asked.from)), Tone::Plain);
    }
}

/// The condition in which a rule differs, from the name of its field.
fn mismatch(message: &str, client: &str) -> String {
    match message.strip_prefix("differs in ").unwrap_or(message) {
        "source.selector" | "source.nets" | "source.domains" => format!("{client} is not one of its clients"),
        "source.notSelector" | "source.notNets" => format!("it excludes {client}"),
        "destination.selector" | "destination.nets" | "destination.domains" => {
            "it is for other servers".to_owned()
        }
        "source.interfaces" | "destination.interfaces" => "it is for other interfaces".to_owned(),
        "destination.ports" | "protocol" | "icmp" => "it is for another port or protocol".to_owned(),
        "ipVersion" => "it is for the other IP version".to_owned(),
        field if field.contains("expires") => "it has ended".to_owned(),
        _ => format!("it {message}"),
    }
}

fn no_verdict(page: &mut Page, answer: &Answer) {
    let text = if answer.choices.is_empty() {
        "No answer: no host of the cluster is known to be on the way."
    } else {
        "The answer depends on the way. Add one of these to the command:"
    };
    page.paragraph(0, &[page.mark(Mark::Attention), Span::new(text, Tone::Strong)]);

    let row = |[flags, verdict]: [String; 2]| vec![verdict_cell(&verdict), cell(flags, Tone::Command)];
    page.table(&["", ""], &Vec::from_iter(plain_trace::choice_rows(&answer.choices).into_iter().map(row)));
}

fn each_rule(page: &mut Page, half: &Half) {
    let verb = if half.direction == "Egress" { "LEAVES" } else { "ARRIVES AT" };
    let interface = if half.interface == "*" { String::new() } else { format!(" ON {}", half.interface) };

    let mut rows = Vec::new();
    for step in &half.steps {
        let mut text = match step.place.policy {
            Some(_) => name(step),
            None if step.place.action.is_some() => plain(cause(&step.place, None).text()),
            None => continue,
        };
        if step.place.action.is_none() && step.place.rule.is_some() {
            text.push(Span::new(format!("  ({})", mismatch(&step.place.message, "the client")), Tone::Faint));
        }
        rows.push(vec![verdict_cell(step.place.action.as_deref().unwrap_or("no match")), text]);
    }
    rows.dedup();

    page.separate();
    page.paragraph(INDENT, &[Span::new(format!("{verb} {}{interface}", half.node), Tone::Faint)]);
    page.table(&["", ""], &rows);
}

/// A rule as its command, or else by its policy and its content.
fn name(step: &Step) -> Cell {
    let policy = step.place.policy.clone().unwrap_or_default();
    let name = words::rule(&policy, step.command.as_deref());

    match (&step.command, &step.text) {
        (Some(_), _) => cell(name, Tone::Command),
        (None, Some(text)) if Author::of(&policy) != Author::Command => plain(format!("{name}: {text}")),
        (None, _) => plain(name),
    }
}

fn verdict_cell(action: &str) -> Cell {
    match action {
        "Allow" => cell("allowed", Tone::Good),
        "Deny" => cell("denied", Tone::Bad),
        other => cell(other.to_lowercase(), Tone::Faint),
    }
}

fn cause<'a>(step: &'a plain_trace::Step, command: Option<&'a str>) -> Cause<'a> {
    let policy: Option<&Reference> = step.policy.as_ref();
    let is_allowed = step.action.as_deref() == Some("Allow");

    Cause {
        is_allowed,
        tier: step.tier.as_deref(),
        policy,
        rule: step.rule,
        command,
        check: step.check.as_ref(),
        is_ssh: false,
    }
}

fn live_packet(host: &str, packet: &Packet<String, String>) -> Vec<Span> {
    let mut spans = vec![Span::plain(format!(
        "{host}: {}{}: ",
        many(packet.count, "packet", "packets"),
        live_trace::way(packet)
    ))];

    let Some(verdict) = &packet.verdict else {
        spans.push(Span::plain(live_trace::ENDED_ELSEWHERE));
        return spans;
    };
    let why = match packet.steps.last() {
        Some(plain_trace::Step { table: Some(table), .. }) => {
            format!("the table {table} of another program decides")
        }
        // A live trace has only the name of the policy.
        Some(step) => cause(
            step,
            step.policy.as_ref().and_then(|policy| words::command_in_name(&policy.name)).as_deref(),
        )
        .text(),
        None => "the host is not protected".to_owned(),
    };
    let trial = if packet.trial { ", on trial" } else { "" };

    spans.extend(verdict_cell(verdict));
    spans.push(Span::plain(format!(" ({why}{trial})")));
    spans
}
