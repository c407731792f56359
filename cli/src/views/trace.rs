//! The view of `trace` and `trace --live`: first the verdict, then for a denied connection the closest rules and the command that would
//! allow it.
//!
//! A *closest* rule allows the port, but does not match for another reason. A `Half` is what one endpoint on the way does with the packet.

use appliance_analysis::evaluator::{Condition, EntityCondition};
use appliance_analysis::tracer::{NoteKind, Remark};
use appliance_analysis::words::{self, Author, VerdictCause};
use appliance_protocol::OpenEnum;
use appliance_protocol::queries::trace::received::{
    Answer, Choice, Half, LiveStep, LiveTraceStatus, Packet, Step, TraceStatus,
};
use appliance_resources::packet::check::Check;
use appliance_resources::packet::{ICMP, ICMP_V6};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, EntityRule, Kind, PolicyType, Port, Rule};

use super::page::{INDENT, Page, Span};
use super::remedy;
use super::screen::{Mark, Screen, Tone};
use super::table::{Cell, cell, plain};
use crate::facts::trace::{
    ENDED_ELSEWHERE, as_live, distinct_flags, not_enforced, remarks, way, without_verdict,
};
use crate::facts::words::many;

/// Upper limit for the closest rules that are named.
const CLOSEST_MAX: usize = 2;

/// The question that the user has asked.
pub(crate) struct Asked<'a> {
    pub(crate) from: &'a str,
    pub(crate) to: &'a str,
    /// The protocol and the port of the server.
    pub(crate) service: Option<(u8, u16)>,
    /// Whether the view lists each rule.
    pub(crate) each_rule: bool,
}

/// What the headline of an answer says.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lead {
    Verdict,
    /// Our rules allow the connection, but something else stops it.
    Obstacle,
    /// A NAT rule has an unknown effect.
    Doubt,
}

pub(crate) fn render(
    screen: Screen,
    TraceStatus { answer, lagging, .. }: &TraceStatus,
    asked: &Asked<'_>,
) -> Page {
    let mut page = Page::new(screen);

    // The hosts can do the opposite of this answer, so it must not be read without this warning.
    if answer.remarks.iter().any(|remark| remark.kind == NoteKind::TrialLeftOut) {
        page.message(
            0,
            "A trial is open, and this answer leaves it out. Add --trial for what the hosts do now.",
            Tone::Warning,
        );
    }
    for warning in not_enforced(lagging) {
        page.message(0, warning, Tone::Warning);
    }

    // An obstacle or a doubt comes before the verdict, and replaces it as the headline.
    let mut lead = Lead::Verdict;
    for remark in &answer.remarks {
        let text = match remark.kind {
            _ if stops_allowed(answer, remark) => format!("{}.", remark.text),
            NoteKind::UnknownNat | NoteKind::UnknownTag => format!("Not known: {}.", remark.text),
            _ => continue,
        };
        page.paragraph(0, &[page.mark(Mark::Attention), Span::new(text, Tone::Strong)]);
        lead = if answer.is_uncertain { Lead::Doubt } else { Lead::Obstacle };
    }

    // Explain the endpoint that denies, or else the last one that has a deciding step.
    let denying = answer.halves.iter().find(|half| half.verdict == Verdict::Deny);
    let deciding = answer.halves.iter().rfind(|half| half.deciding_step().is_some());
    match (&answer.verdict, denying.or(deciding).or(answer.halves.last())) {
        (Some(_), Some(half)) => decision(&mut page, answer, half, asked, lead),
        (Some(_), None) if lead != Lead::Verdict => {}
        (Some(verdict), None) => headline(&mut page, verdict, Vec::new()),
        (None, Some(half)) if lead == Lead::Doubt && answer.choices.is_empty() => {
            decision(&mut page, answer, half, asked, lead);
        }
        (None, _) => no_verdict(&mut page, &answer.choices),
    }
    if lead == Lead::Doubt {
        page.message(INDENT, "To see what happens to a real packet, add --live.", Tone::Plain);
    }

    for remark in answer.remarks.iter().filter(|remark| remark.kind == NoteKind::FurtherObstacle) {
        page.message(INDENT, format!("{}.", remark.text), Tone::Warning);
    }

    if asked.each_rule {
        answer.halves.iter().for_each(|half| each_rule(&mut page, half));
    }
    for note in notes(answer) {
        page.message(INDENT, format!("Note: {note}"), Tone::Faint);
    }
    page
}

/// The answer of `trace --live`.
pub(crate) fn render_live(
    screen: Screen,
    LiveTraceStatus { verdict, hosts, remarks: of_sockets }: &LiveTraceStatus,
) -> Page {
    let mut page = Page::new(screen);

    let (obstacles, notes): (Vec<&Remark>, _) =
        of_sockets.iter().partition(|remark| remark.kind == NoteKind::Obstacle);
    for Remark { text, .. } in &obstacles {
        page.paragraph(0, &[page.mark(Mark::Attention), Span::new(format!("{text}."), Tone::Strong)]);
    }

    match verdict {
        Some(_) if !obstacles.is_empty() => {}
        Some(verdict) => headline(&mut page, verdict, Vec::new()),
        None => {
            page.paragraph(0, &[page.mark(Mark::Attention), Span::new(without_verdict(hosts), Tone::Strong)])
        }
    }
    for host in hosts {
        for packet in &host.recording.packets {
            page.paragraph(INDENT, &live_packet(&host.node, packet));
        }
        for remark in remarks(host) {
            page.message(INDENT, &remark, Tone::Faint);
        }
    }
    for Remark { text, .. } in notes {
        page.message(INDENT, format!("Note: {text}"), Tone::Faint);
    }
    page
}

/// Whether a remark says that a connection fails although the verdict allows it. The remark then replaces `✓ Allowed` as the headline.
fn stops_allowed(answer: &Answer, remark: &Remark) -> bool {
    match remark.kind {
        NoteKind::ForeignDrop | NoteKind::Obstacle => true,
        NoteKind::NotForwarded => answer.verdict == Some(OpenEnum::Known(Verdict::Allow)),
        _ => false,
    }
}

/// The notes below the answer.
fn notes(answer: &Answer) -> Vec<&String> {
    let denial =
        answer.halves.iter().find(|half| half.verdict == Verdict::Deny).and_then(Half::deciding_step);
    let is_only_for_nat = denial.is_some_and(|step| matches!(step.check, Some(Check::OnlyForNat)));
    // The remarks that the view shows in another place are left out.
    let below = answer.remarks.iter().filter(|remark| match remark.kind {
        NoteKind::TrialLeftOut | NoteKind::ForeignDrop | NoteKind::Obstacle => false,
        NoteKind::UnknownNat | NoteKind::UnknownTag => false,
        NoteKind::NotForwarded => !is_only_for_nat && !stops_allowed(answer, remark),
        NoteKind::UnprotectedClient | NoteKind::FurtherObstacle => false,
        NoteKind::Unprotected | NoteKind::OnlyOwnRules | NoteKind::Other => true,
    });
    below.map(|remark| &remark.text).collect()
}

fn headline(page: &mut Page, verdict: &OpenEnum<Verdict>, rest: Vec<Span>) {
    let (mark, word) =
        if *verdict == Verdict::Allow { (Mark::Done, "Allowed") } else { (Mark::Bad, "Denied") };
    page.paragraph(0, &[vec![page.mark(mark), Span::new(word, mark.tone())], rest].concat());
}

fn is_final(action: Option<&OpenEnum<Action>>) -> bool {
    matches!(action, Some(OpenEnum::Known(Action::Allow | Action::Deny)))
}

/// Adds the decision of one endpoint: the verdict and its rule, the author of that rule, the closest rules and the remedy. The verdict is
/// the headline only with `Lead::Verdict`, because the page otherwise has one already.
fn decision(page: &mut Page, answer: &Answer, half: &Half, asked: &Asked<'_>, lead: Lead) {
    let step = half.deciding_step();
    let why = half.why.as_deref().unwrap_or(words::NO_DENIAL);

    let what = match (half.reply, &half.direction) {
        (true, _) => " for its answer",
        (false, OpenEnum::Known(PolicyType::Egress)) => " on the way out",
        (false, _) => "",
    };
    let why = match step.and_then(|step| step.command.as_ref()) {
        Some(_) => [Span::plain(" by "), Span::new(why, Tone::Command)],
        None => [Span::plain(": "), Span::plain(format!("{why}."))],
    };
    let rest = [&[Span::plain(format!(" at {}{what}", half.node))], &why[..]].concat();
    let word = if half.verdict == Verdict::Allow { "allowed" } else { "denied" };
    match lead {
        Lead::Verdict => headline(page, &half.verdict, rest),
        Lead::Obstacle => page.paragraph(INDENT, &[vec![Span::plain("It is allowed")], rest].concat()),
        Lead::Doubt => {
            let is_about_tag = answer.remarks.iter().any(|remark| remark.kind == NoteKind::UnknownTag);
            let unknown = if is_about_tag { "a tag" } else { "that NAT" };
            page.paragraph(
                INDENT,
                &[vec![Span::plain(format!("Without {unknown}, it is {word}"))], rest].concat(),
            );
        }
    }
    page.message(INDENT, format!("From {} to {}", asked.from, asked.to), Tone::Faint);

    // Who has added the deciding rule.
    let Some(step) = step else { return };
    if step.policy.is_some()
        && let Some(change) = &step.change
        && !change.author.is_empty()
    {
        let reason =
            if change.reason.is_empty() { String::new() } else { format!(": \"{}\"", change.reason) };
        let text = format!("Added by {} in change {}{reason}", change.author, change.revision);
        page.paragraph(INDENT, &[Span::new(text, Tone::Faint)]);
    }

    for (rule, why) in closest(answer, half, asked) {
        page.paragraph(INDENT, &[&[Span::plain("Closest rule: ")], &rule[..]].concat());
        if let Some(why) = why {
            page.message(2 * INDENT, format!("But {why}."), Tone::Plain);
        }
    }
    if let Some(remark) = answer.remarks.iter().find(|remark| remark.kind == NoteKind::UnprotectedClient) {
        page.message(INDENT, format!("{}.", remark.text), Tone::Warning);
    }
    if let Some(advice) = &half.advice {
        remedy::show(page, "it", advice);
    }
}

/// If no rule allows the connection: the rules that allow its port, each with the reason why it does not match. A client that only lacks
/// its protection may well have the label that a rule selects, so such a rule gets no reason.
pub(crate) fn closest(answer: &Answer, half: &Half, asked: &Asked<'_>) -> Vec<(Cell, Option<String>)> {
    let lacks_rule =
        half.deciding_step().is_some_and(|step| matches!(step.check, Some(Check::End | Check::EndOfTier)));
    let Some((protocol, port)) = asked.service else { return Vec::new() };
    if !lacks_rule || [ICMP, ICMP_V6].contains(&protocol) {
        return Vec::new();
    }

    let allows_port = |step: &&Step| {
        let rule = step.content.as_ref();
        rule.is_some_and(|rule| rule.action == Action::Allow && has_port(rule, protocol, port))
    };

    let lacks_protection = answer.remarks.iter().any(|remark| remark.kind == NoteKind::UnprotectedClient);
    let reason = |step: &Step| {
        let is_about_labels = matches!(step.mismatch, Some(Condition::Source(EntityCondition::Selector)));
        if lacks_protection && is_about_labels { None } else { Some(mismatch(step, asked.from)) }
    };

    let mut closest: Vec<&Step> = half.steps.iter().filter(allows_port).collect();
    closest.dedup_by(|next, one| one.policy == next.policy);
    closest.into_iter().take(CLOSEST_MAX).map(|step| (name(step), reason(step))).collect()
}

/// Whether a rule is for this port, whoever the client is.
fn has_port(rule: &Rule, protocol: u8, port: u16) -> bool {
    let contains = |ports: &[Port]| ports.iter().any(|named| named.contains(&Port::single(port)));
    let EntityRule { ports, not_ports, .. } = &rule.destination;

    rule.protocol.is_none_or(|named| named.number() == protocol)
        && rule.not_protocol.is_none_or(|named| named.number() != protocol)
        && (ports.is_empty() || contains(ports))
        && !contains(not_ports)
}

/// Why a rule does not match.
fn mismatch(step: &Step, client: &str) -> String {
    use Condition::{Destination, Expires, Icmp, IpVersion, Protocol, Source};
    use EntityCondition::{Domains, Interfaces, Nets, NotNets, NotSelector, Ports, Selector};

    match step.mismatch {
        Some(Source(Selector | Nets | Domains)) => format!("{client} is not one of its clients"),
        Some(Source(NotSelector | NotNets)) => format!("it excludes {client}"),
        Some(Destination(Selector | Nets | Domains)) => "it is for other servers".to_owned(),
        Some(Source(Interfaces) | Destination(Interfaces)) => "it is for other interfaces".to_owned(),
        Some(Destination(Ports) | Protocol | Icmp) => "it is for another port or protocol".to_owned(),
        Some(IpVersion) => "it is for the other IP version".to_owned(),
        Some(Expires) => "it has ended".to_owned(),
        _ => format!("it {}", step.message),
    }
}

fn no_verdict(page: &mut Page, choices: &[Choice]) {
    let text = if choices.is_empty() {
        "No answer: no host of the cluster is known to be on the way."
    } else if choices.iter().any(|choice| choice.dnat.is_some()) {
        "The answer depends on the way, and NAT chooses the target by chance. Add one of these to the command:"
    } else {
        "The answer depends on the way. Add one of these to the command:"
    };
    page.paragraph(0, &[page.mark(Mark::Attention), Span::new(text, Tone::Strong)]);

    let row = |choice: &Choice| {
        vec![verdict_cell(&choice.verdict), cell(distinct_flags(choice, choices), Tone::Command)]
    };
    page.table(&["", ""], &Vec::from_iter(choices.iter().map(row)));
}

fn each_rule(page: &mut Page, half: &Half) {
    let verb = if half.direction == PolicyType::Egress { "LEAVES" } else { "ARRIVES AT" };
    let interface = if half.interface == "*" { String::new() } else { format!(" ON {}", half.interface) };

    page.separate();
    page.paragraph(INDENT, &[Span::new(format!("{verb} {}{interface}", half.node), Tone::Faint)]);
    page.table(&["", ""], &rule_rows(half));
}

/// The result and the name of each rule on the way of the packet.
pub(crate) fn rule_rows(half: &Half) -> Vec<Vec<Cell>> {
    let mut rows = Vec::new();
    for step in &half.steps {
        // The network set of a block is no rule.
        let mut text = match &step.policy {
            Some(policy) if policy.kind != Kind::GlobalNetworkSet.name() => name(step),
            _ if step.action.is_some() => plain(cause(&as_live(step), None).text()),
            _ => continue,
        };
        if step.action.is_none() && step.rule.is_some() {
            text.push(Span::new(format!("  ({})", mismatch(step, "the client")), Tone::Faint));
        }
        rows.push(vec![action_cell(step), text]);
    }
    rows.dedup();
    rows
}

/// A rule as its command, or else by its policy and its content.
fn name(step: &Step) -> Cell {
    let policy = step.policy.clone().unwrap_or_default();
    let name = words::rule(&policy, step.title.as_deref().or(step.command.as_deref()));

    match (&step.command, &step.text) {
        (Some(_), _) => cell(name, Tone::Command),
        (None, Some(text)) if Author::of(&policy) != Author::Command => plain(format!("{name}: {text}")),
        (None, _) => plain(name),
    }
}

fn action_cell(step: &Step) -> Cell {
    match &step.action {
        Some(OpenEnum::Known(Action::Allow)) => verdict_cell(&OpenEnum::Known(Verdict::Allow)),
        Some(OpenEnum::Known(Action::Deny)) => verdict_cell(&OpenEnum::Known(Verdict::Deny)),
        Some(other) => cell(other.to_string().to_lowercase(), Tone::Faint),
        None => cell("no match", Tone::Faint),
    }
}

fn verdict_cell(verdict: &OpenEnum<Verdict>) -> Cell {
    match verdict {
        OpenEnum::Known(Verdict::Allow) => cell("allowed", Tone::Good),
        OpenEnum::Known(Verdict::Deny) => cell("denied", Tone::Bad),
        OpenEnum::Unknown(other) => cell(other.to_lowercase(), Tone::Faint),
    }
}

fn cause<'a>(step: &'a LiveStep, command: Option<&'a str>) -> VerdictCause<'a> {
    VerdictCause {
        is_allowed: step.action == Some(OpenEnum::Known(Action::Allow)),
        tier: step.tier.as_deref(),
        policy: step.policy.as_ref(),
        rule: step.rule,
        command,
        check: step.check.as_ref(),
        is_ssh: false,
    }
}

fn live_packet(host: &str, packet: &Packet) -> Vec<Span> {
    let mut spans =
        vec![Span::plain(format!("{host}: {}{}: ", many(packet.count, "packet", "packets"), way(packet)))];

    let Some(verdict) = &packet.verdict else {
        spans.push(Span::plain(ENDED_ELSEWHERE));
        return spans;
    };
    let why = match packet.steps.iter().rfind(|step| is_final(step.action.as_ref())) {
        Some(LiveStep { table: Some(table), .. }) => {
            format!("the table {table} of another program decides")
        }
        // A live trace has only the name of the policy.
        Some(step) => cause(
            step,
            step.policy.as_ref().and_then(|policy| words::command_in_name(&policy.name)).as_deref(),
        )
        .text(),
        None => words::NO_DENIAL.to_owned(),
    };
    let trial = if packet.trial { ", on trial" } else { "" };

    spans.extend(verdict_cell(verdict));
    spans.push(Span::plain(format!(" ({why}{trial})")));
    spans
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The view of a connection that db1 denies.
    fn denied(mut answer: Value, mut half: Value) -> String {
        half["node"] = "db1".into();
        half["verdict"] = "Deny".into();
        answer["revision"] = 7.into();
        answer["verdict"] = "Deny".into();
        answer["halves"] = json!([half]);

        let asked = Asked { from: "web1", to: "db1:80", service: Some((6, 80)), each_rule: false };
        render(Screen { width: 200, ..Screen::PLAIN }, &serde_json::from_value(answer).unwrap(), &asked)
            .finish()
    }

    #[test]
    fn kinds_decide_and_the_text_of_a_user_stays() {
        let reason = "appliance ctl x --comment y until its last policy. # z --remove";
        let remarks = json!([{"kind": "TrialLeftOut", "text": "one"}, {"kind": "Later", "text": "two"}]);
        let step = json!({"policy": {"kind": "GlobalNetworkPolicy", "name": "p"}, "action": "Deny",
            "command": "deny 80", "revision": 7, "author": "ana", "time": "", "reason": reason});
        let half = json!({"steps": [step], "decidedBy": {"type": "step", "index": 0}, "why": "three", "remedy": "four",
            "advice": {"kind": "RemoveDeny", "command": "five"}});

        let expected = format!(
            "A trial is open, and this answer leaves it out. Add --trial for what the hosts do now.
x Denied at db1 by three
  From web1 to db1:80
  Added by ana in change 7: \"{reason}\"
  To allow it, this deny must go: appliance five
  Note: two
"
        );
        assert_eq!(denied(json!({"remarks": remarks}), half), expected);
    }

    #[test]
    fn drop_by_another_program_replaces_the_tick() {
        let half =
            json!({"node": "db1", "verdict": "Allow", "why": "two", "decidedBy": {"type": "noDenial"}});
        let with_half = "! one.\n  It is allowed at db1: two.\n  From web1 to db1:80\n";

        for (halves, expected) in [(json!([half]), with_half), (json!([]), "! one.\n")] {
            let remarks = json!([{"kind": "ForeignDrop", "text": "one"}]);
            let status = json!({"revision": 7, "verdict": "Allow", "halves": halves, "remarks": remarks});

            let asked = Asked { from: "web1", to: "db1:80", service: None, each_rule: false };
            assert_eq!(
                render(Screen::PLAIN, &serde_json::from_value(status).unwrap(), &asked).finish(),
                expected
            );
        }
    }

    #[test]
    fn unknown_nat_replaces_the_tick_and_the_cross() {
        for (verdict, word) in [("Allow", "allowed"), ("Deny", "denied")] {
            let half =
                json!({"node": "db1", "verdict": verdict, "why": "two", "decidedBy": {"type": "noDenial"}});
            let remarks = json!([{"kind": "UnknownNat", "text": "one"}]);
            let status = json!({"revision": 7, "verdict": verdict, "isUncertain": true, "halves": [half], "remarks": remarks});

            let expected = format!(
                "! Not known: one.
  Without that NAT, it is {word} at db1: two.
  From web1 to db1:80
  To see what happens to a real packet, add --live.
"
            );
            let asked = Asked { from: "web1", to: "db1:80", service: None, each_rule: false };
            assert_eq!(
                render(Screen::PLAIN, &serde_json::from_value(status).unwrap(), &asked).finish(),
                expected
            );
        }
    }

    #[test]
    fn silent_host_comes_first_and_each_needed_command_is_listed() {
        let advice =
            json!({"kind": "Unblock", "command": "one", "further": [{"kind": "Allow", "command": "two"}]});
        let half = json!({"steps": [{"check": "blocked", "action": "Deny"}], "decidedBy": {"type": "step", "index": 0}, "why": "the address is blocked", "remedy": "", "advice": advice});

        let expected = "db1 does not answer. The rules in force there can differ from this answer.
x Denied at db1: the address is blocked.
  From web1 to db1:80
  To allow it, run all of these:
    appliance one
    appliance two
";
        assert_eq!(denied(json!({"lagging": [{"name": "db1", "cause": "Silent"}]}), half), expected);
    }

    #[test]
    fn mismatch_of_another_version_is_printed_as_it_comes() {
        for (mismatch, expected) in [
            (json!("Expires"), "But it has ended.\n"),
            (json!({"Source": "Later"}), "But it differs.\n"),
            (Value::Null, "But it differs.\n"),
        ] {
            let rule = json!({"action": "Allow", "protocol": "TCP", "destination": {"ports": [80]}});
            let closest = json!({"content": rule, "mismatch": mismatch, "message": "differs"});

            let shown = denied(
                json!({}),
                json!({"steps": [closest, {"check": "end", "action": "Deny"}], "decidedBy": {"type": "step", "index": 1}}),
            );
            assert!(shown.ends_with(expected), "{shown}");
        }
    }
}
