//! The view after a command such as `allow`: what it has done, as in `✓ Allowed 443/tcp`, and the rules that differ.

use appliance_resources::command::CommandStatus;
use appliance_resources::command_result::{DifferenceLine, ResultAction, ResultLine, Sign};

use super::page::{INDENT, Page, Span};
use super::screen::{Mark, Screen, Tone};
use crate::facts::clock::Clock;
use crate::facts::lagging::{Intent, NotInForce};

/// How a change was made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Made {
    Stored,
    OnTrial,
    DryRun,
}

impl Made {
    /// The suffix for each message of the node, because the message itself does not say whether the change is stored.
    fn suffix(self) -> &'static str {
        match self {
            Made::Stored => "",
            Made::OnTrial => " (on trial)",
            Made::DryRun => " (dry run)",
        }
    }
}

/// One line for each result of a command. A change is marked with a tick (✓), unless `missing` says that some host does not enforce it.
pub(crate) fn results(
    screen: Screen,
    status: &CommandStatus,
    made: Made,
    missing: Option<(NotInForce, Intent)>,
    clock: Clock,
) -> Page {
    let mark = if missing.is_some() { Mark::Attention } else { Mark::Done };
    let share = missing.as_ref().map(|(missing, _)| missing.share()).unwrap_or_default();

    let mut page = Page::new(screen);
    for (index, message) in status.messages.iter().enumerate() {
        // A command such as `rollback` has messages without results.
        let Some(result) = status.results.get(index) else {
            page.message(0, format!("{message}{}", made.suffix()), Tone::Plain);
            continue;
        };

        let text = sentence(result, made, clock).unwrap_or_else(|| message.clone());
        let is_real_change = made != Made::DryRun && verbs(result).is_some();
        if is_real_change {
            page.paragraph(0, &[page.mark(mark), Span::plain(text + &share + made.suffix())]);
        } else {
            page.message(0, text, Tone::Plain);
        }
    }

    for line in missing.iter().flat_map(|(missing, intent)| missing.lines(*intent)) {
        page.message(INDENT, line, Tone::Warning);
    }
    page
}

/// The sentences of a dry run, without layout.
pub(crate) fn preview(status: &CommandStatus, clock: Clock) -> Vec<String> {
    let mut lines = status.messages.clone();
    for (line, result) in lines.iter_mut().zip(&status.results) {
        if let Some(text) = sentence(result, Made::DryRun, clock) {
            *line = text;
        }
    }
    lines
}

/// Our sentence for one result. `None` if the message of the node is shown as it is.
fn sentence(result: &ResultLine, made: Made, clock: Clock) -> Option<String> {
    let details = result.details(&|end| match end.parse().ok().and_then(|end| clock.left(end)) {
        Some(left) => format!("for {left}"),
        None => format!("until {end}"),
    });
    let has_end = result.periods.iter().any(|period| period.end.is_some());

    match verbs(result) {
        Some((_, would)) if made == Made::DryRun => Some(format!("{would} {details}")),
        Some((done, _)) => Some(format!("{done} {details}")),
        None if has_end && result.action != ResultAction::Other => {
            Some(format!("{}: {details}", result.label()))
        }
        None => None,
    }
}

/// The first words of a result, after a real change and after a dry run. `None` for a note, and if there was nothing to do.
fn verbs(result: &ResultLine) -> Option<(&'static str, &'static str)> {
    Some(match result.action {
        ResultAction::StoreList => ("Stored the list", "Would store the list"),
        ResultAction::BlockList => ("Blocked", "Would block"),
        ResultAction::Exempt => ("Will never block", "Would never block"),
        ResultAction::EndExemption => ("Allowed blocks of", "Would allow blocks of"),
        ResultAction::AdmitToCluster => {
            ("The cluster's ports are open to", "The cluster's ports would be open to")
        }
        _ if !result.changed => return None,
        ResultAction::Protect => ("Protected", "Would protect"),
        ResultAction::Observe => ("Observing", "Would observe"),
        ResultAction::Unprotect => ("Opened all ports of", "Would open all ports of"),
        ResultAction::Allow => ("Allowed", "Would allow"),
        ResultAction::Deny => ("Denied", "Would deny"),
        ResultAction::Forward => ("Forwarded", "Would forward"),
        ResultAction::Masquerade => ("Masquerading", "Would masquerade"),
        ResultAction::Replace => ("Replaced the rule", "Would replace the rule"),
        ResultAction::Remove => ("Removed the rule", "Would remove the rule"),
        ResultAction::RemoveList => ("Removed the list", "Would remove the list"),
        ResultAction::Block => ("Blocked", "Would block"),
        ResultAction::Unblock => ("Unblocked", "Would unblock"),
        ResultAction::TakeOut => ("Took it out of", "Would take it out of"),
        ResultAction::Import => ("Imported", "Would import"),
        ResultAction::Sync => ("The cluster follows the file:", "The cluster would follow the file:"),
        ResultAction::Other => return None,
    })
}

/// Replaces the results for the rules of an import by one line, because `import` has listed these rules before it asked.
pub(crate) fn summarise_imported_rules(status: &mut CommandStatus) {
    use ResultAction::{Allow, Block, BlockList, Deny, Forward, Import, Masquerade};

    let is_rule = |result: &ResultLine| {
        matches!(result.action, Allow | Deny | Block | BlockList | Forward | Masquerade | Import)
    };
    let has_new_rule = status.results.iter().any(|result| is_rule(result) && result.changed);

    // Each message belongs to the result with the same index, so both lists lose the same positions.
    let mut results = status.results.iter();
    status.messages.retain(|_| !results.next().is_some_and(is_rule));
    status.results.retain(|result| !is_rule(result));

    if has_new_rule {
        status.messages.push("Imported: the rules above".to_owned());
        let changed = true;
        status.results.push(ResultLine::new(Import, "the rules above", changed));
    }
}

/// The difference as a list of commands: removed (`-`), added (`+`) and changed (`~`).
pub(crate) fn difference(screen: Screen, heading: Option<&str>, status: &CommandStatus) -> Page {
    let mut page = Page::new(screen);
    if let Some(heading) = heading {
        page.message(0, heading, Tone::Strong);
    }

    for DifferenceLine { sign, subject } in &status.difference_lines {
        let tone = match sign {
            Sign::Added => Tone::Good,
            Sign::Removed => Tone::Bad,
            Sign::Changed => Tone::Warning,
        };
        page.paragraph(
            INDENT,
            &[Span::new(format!("{} ", sign.symbol()), tone), Span::new(subject, Tone::Command)],
        );
    }
    page
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::ResultAction::{Allow, Block, Protect, Remove};
    use super::*;
    use appliance_resources::expiry::Time;

    /// 2027-01-01T12:00:00Z.
    const NOW: Time = Time(1_798_804_800);
    const IN_AN_HOUR: Option<Time> = Some(Time(NOW.0 + 3_601));

    fn shown(status: &CommandStatus, made: Made) -> String {
        results(Screen::PLAIN, status, made, None, Clock::relative(NOW)).finish()
    }

    fn check(result: ResultLine, made: Made, expected: &str) {
        let mut status = CommandStatus::default();
        status.report(result);

        assert_eq!(shown(&status, made), format!("{expected}\n"));
    }

    #[test]
    fn change_that_a_host_lacks_has_no_tick() {
        let mut status = CommandStatus::default();
        status.report(ResultLine::new(Block, "192.0.2.1", true));
        let silent = json!({"name": "db2", "cause": "Silent", "silentSeconds": 10_800});
        let response = json!({"revision": 7, "enforcing": 1, "lagging": [silent]});
        let missing = NotInForce::Change(serde_json::from_value(response).unwrap());

        assert_eq!(
            results(
                Screen::PLAIN,
                &status,
                Made::Stored,
                Some((missing, Intent::Closes)),
                Clock::relative(NOW)
            )
            .finish(),
            "! Blocked 192.0.2.1, on 1 of 2 hosts\n  db2 has not answered for 3 h. What is open there stays open until it returns.\n"
        );
    }

    #[test]
    fn dry_run_says_would() {
        check(ResultLine::new(Protect, "web1", true), Made::DryRun, "Would protect web1");
        check(ResultLine::new(Protect, "web1", false), Made::DryRun, "Already protected: web1");
    }

    #[test]
    fn end_is_relative_until_it_has_passed() {
        let block = |changed, end| ResultLine::new(Block, "192.0.2.1", changed).until(end);

        check(
            ResultLine::new(Allow, "80", true).until(IN_AN_HOUR),
            Made::OnTrial,
            "* Allowed 80, for 1 h (on trial)",
        );
        check(block(true, IN_AN_HOUR), Made::DryRun, "Would block 192.0.2.1 for 1 h");
        check(block(false, IN_AN_HOUR), Made::Stored, "Already blocked: 192.0.2.1 for 1 h");
        check(block(true, Some(NOW)), Made::Stored, "* Blocked 192.0.2.1 until 2027-01-01T12:00:00Z");
    }

    #[test]
    fn subject_arrives_unchanged() {
        let subject = "a until 2027-01-01T14:00:00Z: appliance ctl # b.";

        check(ResultLine::new(Remove, subject, true), Made::Stored, &format!("* Removed the rule {subject}"));
    }

    #[test]
    fn message_of_another_version_is_printed_as_it_comes() {
        let older = json!({"messages": ["Allowed: 80"]});
        let later = json!({"messages": ["Paused: 80"], "results": [{"action": "Pause", "subject": "80", "changed": true}]});

        assert_eq!(shown(&serde_json::from_value(older).unwrap(), Made::DryRun), "Allowed: 80 (dry run)\n");
        assert_eq!(shown(&serde_json::from_value(later).unwrap(), Made::Stored), "Paused: 80\n");
    }

    #[test]
    fn import_has_one_line_for_its_rules() {
        let mut status = CommandStatus::default();
        status.report(ResultLine::new(Allow, "80", true));
        status.report(ResultLine::new(Protect, "web1", false));
        summarise_imported_rules(&mut status);

        assert_eq!(shown(&status, Made::Stored), "Already protected: web1\n* Imported the rules above\n");
    }
}
