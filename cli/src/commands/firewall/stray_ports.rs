//! Warns if a port may really belong to a text that lacks its quotes. For example, `allow 5432/tcp --comment ticket 88` also opens port 88.
//!
//! The shell has removed the quotes, so a text counts as quoted only if it is empty or has a blank.

use appliance_planner::text::quoted;
use appliance_resources::Action;
use appliance_resources::command::WarningReason;

use crate::args::firewall::RuleFlags;
use crate::console::Console;

/// The flags whose value is a free text.
const TEXT_FLAGS: [&str; 3] = ["--comment", "--reason", "--skip-tests"];

/// `words` are those from which `rule` was parsed. `place` names their line in a rules file, and is `None` for the command line.
pub(super) fn warn(
    console: &mut Console,
    words: &[String],
    action: Action,
    rule: &RuleFlags,
    place: Option<&str>,
) {
    let opens = (action == Action::Allow) != rule.remove;
    let reason = if opens { WarningReason::OpensMore } else { WarningReason::ClosesMore };

    for problem in find(words, &rule.ports) {
        let message = match place {
            Some(place) => format!("{place}: {problem}"),
            None if rule.remove => problem,
            None => format!("{problem}, and take the extra rule back with --remove"),
        };
        console.warn_with_reason(reason, &message);
    }
}

/// Returns a warning for each flag whose one-word text is directly followed by some of the `ports`.
fn find(words: &[String], ports: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (flag, attached) = match word.split_once('=') {
            Some((flag, text)) => (flag, Some(text)),
            None => (word.as_str(), None),
        };
        if !TEXT_FLAGS.contains(&flag) {
            continue;
        }

        let text = attached.or_else(|| words.next().map(String::as_str)).unwrap_or_default();
        let following = words.clone().take_while(|later| ports.contains(later));
        let stray = Vec::from_iter(following.map(String::as_str)).join(" ");
        if stray.is_empty() || text.is_empty() || text.contains(char::is_whitespace) {
            continue;
        }

        let whole = quoted(&format!("{text} {stray}"));
        problems.push(format!(
            "{flag} takes one word, so {stray} counts as a port of the rule. If that belongs to the text, write {flag} {whole}"
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, ports: &str) -> Vec<String> {
        find(&shlex::split(line).unwrap(), &shlex::split(ports).unwrap())
    }

    #[test]
    fn port_after_a_text_of_one_word_is_named() {
        for (line, ports, remedy) in [
            ("allow 5432/tcp --comment ticket 88", "5432/tcp 88", "--comment 'ticket 88'"),
            ("deny 25 --comment=no ssh 88 --to all", "25 ssh 88", "--comment 'no ssh 88'"),
            ("allow 80 --reason ticket 88 --comment shop", "80 88", "--reason 'ticket 88'"),
            ("allow 80 --skip-tests incident 7", "80 7", "--skip-tests 'incident 7'"),
        ] {
            let problems = check(line, ports);
            assert!(problems.len() == 1 && problems[0].ends_with(remedy), "{line}: {problems:?}");
        }
    }

    #[test]
    fn port_that_cannot_be_a_word_of_the_text_is_not_named() {
        for line in [
            "allow 88 --comment 88",
            "allow --comment 'the shop' 88",
            "allow --comment '' 88",
            "allow --comment=shop -- 88",
            "allow --comment shop --to web1 88",
            "ctl --reason urgent allow 88",
        ] {
            assert!(check(line, "88").is_empty(), "{line}");
        }
    }
}
