//! The result of a command that changes something, the rules that differ, and the steps of an import.

use appliance_resources::expiry::Time;

use super::page::{INDENT, Page, Span};
use super::screen::{Mark, Screen, Tone};
use super::words::left;

/// How each result of the node begins, and how it reads after a change and after a dry run.
const RESULTS: [(&str, &str, &str); 17] = [
    ("Imported:", "Imported", "Would import"),
    ("Protected:", "Protected", "Would protect"),
    ("Observed:", "Observing", "Would observe"),
    ("Not protected any more:", "Opened all ports of", "Would open all ports of"),
    ("Allowed:", "Allowed", "Would allow"),
    ("Denied:", "Denied", "Would deny"),
    ("Forwarded:", "Forwarded", "Would forward"),
    ("Masqueraded:", "Masquerading", "Would masquerade"),
    ("Replaced:", "Replaced the rule", "Would replace the rule"),
    ("Removed:", "Removed the rule", "Would remove the rule"),
    ("Blocked:", "Blocked", "Would block"),
    ("Unblocked:", "Unblocked", "Would unblock"),
    ("Never blocked:", "Will never block", "Would never block"),
    ("Can be blocked:", "Allowed blocks of", "Would allow blocks of"),
    ("Taken out of:", "Took it out of", "Would take it out of"),
    ("List", "Stored the list", "Would store the list"),
    ("The cluster follows the file:", "The cluster follows the file:", "The cluster would follow the file:"),
];

/// The beginnings of the results for the rules of an import.
const IMPORTED_RULES: [&str; 10] = [
    "Allowed:",
    "Denied:",
    "Blocked:",
    "Forwarded:",
    "Masqueraded:",
    "Already allowed:",
    "Already denied:",
    "Already forwarded:",
    "Already masqueraded:",
    "Ordered rules:",
];

/// Whether a change is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Made {
    Stored,
    OnTrial,
    DryRun,
}

/// The messages of the node about a command.
pub(crate) fn results(screen: Screen, messages: &[String], made: Made, now: Time) -> Page {
    let mut page = Page::new(screen);
    for message in messages {
        let message = with_end_last(message, now);
        let known =
            RESULTS.iter().find_map(|(start, done, would)| Some((done, would, message.strip_prefix(start)?)));

        match (known, made) {
            (None, _) => page.message(0, &message, Tone::Plain),
            (Some((_, would, rest)), Made::DryRun) => page.message(0, &format!("{would}{rest}"), Tone::Plain),
            (Some((done, _, rest)), Made::OnTrial) => {
                done_line(&mut page, &format!("{done}{rest} (on trial)"))
            }
            (Some((done, _, rest)), Made::Stored) => done_line(&mut page, &format!("{done}{rest}")),
        }
    }
    page
}

/// A message of the node as it reads before the change is made.
pub(crate) fn as_preview(message: &str) -> String {
    let reworded =
        |(start, _, would): &(&str, &str, &str)| Some(format!("{would}{}", message.strip_prefix(start)?));

    RESULTS.iter().find_map(reworded).unwrap_or_else(|| message.to_owned())
}

/// An import has listed its rules before it asks, so its result only says that they are there.
pub(crate) fn without_imported_rules(messages: &[String]) -> Vec<String> {
    let is_rule = |message: &&String| IMPORTED_RULES.iter().any(|start| message.starts_with(start));

    let mut shown = Vec::from_iter(messages.iter().filter(|message| !is_rule(message)).cloned());
    if messages.iter().filter(is_rule).any(|message| !message.starts_with("Already")) {
        shown.push("Imported: the rules above".to_owned());
    }
    shown
}

/// One sentence about something that has succeeded.
pub(crate) fn done_line(page: &mut Page, text: &str) {
    page.paragraph(0, &[page.mark(Mark::Done), Span::plain(text)]);
}

/// The commands that end (`-`), begin (`+`) and change (`~`).
pub(crate) fn difference(page: &mut Page, lines: &[String]) {
    for line in lines {
        let (sign, command) = line.split_at_checked(2).unwrap_or(("", line));
        let tone = match sign {
            "+ " => Tone::Good,
            "- " => Tone::Bad,
            _ => Tone::Warning,
        };
        page.paragraph(INDENT, &[Span::new(sign, tone), Span::new(command, Tone::Command)]);
    }
}

/// A text whose headings are followed by indented lines. These are commands, or sentences if they end with a full stop. A
/// comment stays on one line, because the rest of a wrapped comment would run when it is pasted.
pub(crate) fn sections(screen: Screen, text: &str) -> Page {
    let mut page = Page::new(screen);
    for line in text.lines() {
        match line.strip_prefix("  ") {
            None if line.is_empty() => page.separate(),
            None => page.message(0, line, if line.ends_with(':') { Tone::Strong } else { Tone::Plain }),
            Some(comment) if comment.starts_with('#') => {
                page.verbatim(INDENT, &Span::new(comment, Tone::Faint))
            }
            Some(step) if step.contains("  # ") => page.verbatim(INDENT, &Span::new(step, Tone::Command)),
            Some(sentence) if sentence.ends_with('.') => page.message(INDENT, sentence, Tone::Plain),
            Some(command) => page.paragraph(INDENT, &[Span::new(command, Tone::Command)]),
        }
    }
    page
}

/// Turns `Blocked until TIME: 192.0.2.1` into `Blocked: 192.0.2.1 for 1 h`, and each other end into the time that is left.
fn with_end_last(message: &str, now: Time) -> String {
    let Some((before, after)) = message.split_once(" until ") else { return message.to_owned() };
    let (time, rest) = after.split_at(after.find('Z').map_or(0, |position| position + 1));
    let Some(left) = time.parse().ok().and_then(|end| left(end, now)) else {
        return before.to_owned()
            + &if rest.starts_with(':') {
                format!("{rest} until {time}")
            } else {
                format!(" until {after}")
            };
    };

    let rest = with_end_last(rest, now);
    if rest.starts_with(':') {
        format!("{before}{rest} for {left}")
    } else {
        format!("{before} for {left}{rest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(message: &str, made: Made, expected: &str) {
        let now = "2027-01-01T12:00:00Z".parse().unwrap();
        assert_eq!(
            results(Screen::PLAIN, &[message.to_owned()], made, now).finish(),
            format!("{expected}\n")
        );
    }

    #[test]
    fn dry_run_says_would() {
        check("Protected: web1", Made::DryRun, "Would protect web1");
        check("Blocked until 2027-01-01T13:00:01Z: 192.0.2.1", Made::DryRun, "Would block 192.0.2.1 for 1 h");
        check("Already protected: web1", Made::DryRun, "Already protected: web1");
    }

    #[test]
    fn comment_after_a_command_is_not_wrapped_into_a_second_command() {
        let comment = "# Do not stop it, which would delete the tables of all programs.";
        let shown = sections(Screen::PLAIN, &format!("  systemctl disable nftables  {comment}")).finish();

        assert!(shown.contains(comment), "{shown}");

        let whole_line = format!("  {comment} {comment}\n");
        assert_eq!(sections(Screen::PLAIN, &whole_line).finish(), whole_line);
    }

    #[test]
    fn end_of_a_rule_is_relative() {
        check(
            "Allowed: 80/tcp from anywhere to web1, until 2027-01-01T14:00:00Z",
            Made::Stored,
            "* Allowed 80/tcp from anywhere to web1, for 2 h",
        );
        check(
            "Blocked until 2026-01-01T00:00:00Z: 192.0.2.1",
            Made::Stored,
            "* Blocked 192.0.2.1 until 2026-01-01T00:00:00Z",
        );
    }
}
