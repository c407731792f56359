//! Replies to a command or flag that does not exist with the right one, in one line. For `open 443`, the reply suggests `allow 443`. The
//! guess itself is never run. `guess_table` has the patterns.
//!
//! Pasting a reply never deletes the data of a node, or ends the protection of a host. If the guess asks for such a step, as `disable`
//! and `member rm` do, the reply leads to the help, or lacks the name of the host.

use std::net::IpAddr;

use appliance_planner::text::quoted_words;
use appliance_resources::Message;
use appliance_resources::services::services;

use super::guess_table::{ARGUMENT, COMMANDS, END, FLAGS, MISUSES, OTHER_PROGRAMS};
use crate::change_number::ChangeNumber;
use crate::duration;

/// A word in capitals in the pattern of a guess, which stands for an argument. It can be left out, unless a `!` follows its name.
#[derive(Clone, Copy)]
enum Placeholder {
    Port,
    Address,
    Number,
    Duration,
    /// A host or a file.
    Name,
}

impl Placeholder {
    fn named(name: &str) -> Option<Placeholder> {
        match name {
            "PORT" => Some(Placeholder::Port),
            "ADDRESS" => Some(Placeholder::Address),
            "NUMBER" => Some(Placeholder::Number),
            "DURATION" => Some(Placeholder::Duration),
            "HOST" | "FILE" => Some(Placeholder::Name),
            _ => None,
        }
    }

    fn accepts(self, word: &str) -> bool {
        let start = word.split(['/', ',']).next().unwrap_or_default();

        match self {
            Placeholder::Port => start.parse::<u16>().is_ok() || services().any(|(name, _)| name == start),
            Placeholder::Address => start.parse::<IpAddr>().is_ok(),
            Placeholder::Number => word.parse::<ChangeNumber>().is_ok(),
            Placeholder::Duration => word.ends_with(char::is_alphabetic) && duration::parse(word).is_ok(),
            Placeholder::Name => !word.starts_with('-'),
        }
    }
}

/// Whether a guess begins with this word.
pub(super) fn can_begin(word: &str) -> bool {
    let is_command =
        |(guess, ..): &(&str, _, _)| is_one_of(guess.split(' ').next().unwrap_or_default(), word);
    COMMANDS.iter().chain(OTHER_PROGRAMS).any(is_command)
        || (word.starts_with('-') && of_flag("", word).is_some())
}

/// The reply to an unknown command. `words` begin with that command.
pub(super) fn of_command(words: &[&str]) -> Option<Message> {
    let arguments = Vec::from_iter(words.iter().copied().filter(|word| !["-h", "--help"].contains(word)));

    if let Some((_, goal, command)) =
        OTHER_PROGRAMS.iter().find(|(guess, ..)| fill(guess, "", &arguments).is_some())
    {
        return Some(reply(goal).shell(*command));
    }
    COMMANDS
        .iter()
        .find_map(|(guess, goal, command)| Some(reply(goal).ctl(fill(guess, command, &arguments)?)))
}

/// The hint below the error of a command that exists, but is for something else.
pub(super) fn of_misuse(words: &[&str]) -> Option<Message> {
    MISUSES.iter().find_map(|(guess, goal, command)| {
        Some(Message::from(format!("{goal}: ")).ctl(fill(guess, command, words)?))
    })
}

/// The reply to a flag or an argument that a command does not have.
pub(super) fn of_flag(command: &str, flag: &str) -> Option<Message> {
    let (name, problem) = match flag.split('=').next().filter(|name| name.starts_with('-')) {
        Some(name) => (name, format!("unknown flag: {name}")),
        None => (ARGUMENT, format!("unexpected argument {flag:?}")),
    };
    let (commands, _, goal, example) = FLAGS.iter().find(|(commands, flags, ..)| {
        (*commands == "*" || is_one_of(commands, command)) && is_one_of(flags, name)
    })?;

    // The example of an entry for several commands begins with the first of them, so the reply replaces that word.
    let is_first_of_several = |word: &str| commands.starts_with(word) && commands.contains('|');
    let example = match example.split_once(' ') {
        Some((first, _)) if !is_first_of_several(first) => (*example).to_owned(),
        Some((_, rest)) if command.ends_with("block") => {
            format!("{command} {}", rest.replace("PORT", "ADDRESS"))
        }
        Some((_, rest)) => format!("{command} {rest}"),
        None => (*example).to_owned(),
    };
    Some(Message::from(format!("{problem}. {goal}: ")).ctl(example))
}

fn reply(goal: &str) -> Message {
    Message::from(format!("No such command. {goal}: "))
}

/// Matches the user's `words` against the pattern `guess`. If they fit, returns `command` with the user's arguments in its placeholders.
fn fill(guess: &str, command: &str, words: &[&str]) -> Option<String> {
    let mut words = words.iter();
    let mut filled = command.to_owned();

    for expected in guess.split(' ') {
        let name = expected.trim_end_matches('!');

        let is_optional = name == expected;
        match (Placeholder::named(name), words.next()) {
            (None, None) if expected == END => {}
            (None, Some(word)) if is_one_of(expected, word) => {}
            (Some(placeholder), Some(word)) if placeholder.accepts(word) => {
                filled = filled.replace(name, &quoted_words([word]))
            }
            (Some(_), None) if is_optional => {}
            _ => return None,
        }
    }

    // Append the remaining words. Without them, `open 5432 --from db1` would get a command that opens the port to everybody.
    let has_filled_placeholder = filled != command;
    if has_filled_placeholder && words.len() > 0 {
        filled += &format!(" {}", quoted_words(words));
    }
    Some(filled)
}

fn is_one_of(choices: &str, word: &str) -> bool {
    choices.split('|').any(|choice| choice == word)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;
    use crate::args::Calicoctl;
    use crate::usage::{reply_to_guess, reply_to_verb, spellings};

    fn words(line: &str) -> Vec<String> {
        spellings::rewrite(line.split(' ').map(str::to_owned).collect())
    }

    fn reply(line: &str) -> Option<String> {
        let typed = Vec::from_iter(line.split(' ').map(str::to_owned));
        let words = words(line);
        let error = Calicoctl::try_parse_from([&["appliance".to_owned()], &words[..]].concat()).err();

        let reply = reply_to_verb(&typed).or_else(|| reply_to_guess(&words, &error?));
        reply.map(|reply| reply.to_string())
    }

    #[test]
    fn reply_has_the_argument_of_the_guess() {
        for (guess, command) in [
            ("open 8080/tcp", "allow 8080/tcp"),
            ("open", "allow PORT"),
            ("close https", "deny https"),
            ("close 10.0.0.0/8", "block 10.0.0.0/8"),
            ("up", "protect"),
            ("ip", "status --all"),
            ("bugreport", "node diags"),
            ("allow 80 --except 192.0.2.1", "deny PORT --from ADDRESS"),
            ("protect --except 80", "protect --allow PORT"),
            ("ban 2001:db8::1", "block 2001:db8::1"),
            ("remove 80", "allow 80 --remove"),
            ("remove web1", "member remove --help"),
            ("open 5432 --from 10.0.0.5", "allow 5432 --from 10.0.0.5"),
            ("ban 192.0.2.1 --for 1h", "block 192.0.2.1 --for 1h"),
            ("revert ..990007", "undo ..990007"),
            ("--host db1 allow 80", "allow PORT --to HOST"),
            ("protect --host db1", "protect HOST"),
            ("show 38", "history 38"),
            ("revert --help", "undo"),
            ("help backup", "snapshot save FILE"),
            ("--socket s member rm web1", "member remove NAME"),
            ("block list", "status -o wide"),
            ("disable", "unprotect --help"),
            ("reset", "status"),
            ("host show db1", "status db1"),
            ("host replace db1", "member remove --help"),
            ("who-can-reach 3306", "status 3306"),
            ("unlabel web1 env", "label HOST KEY --remove"),
            ("backup restore", "snapshot restore --help"),
            ("show HEAD", "history"),
            ("hosts ls", "member list"),
            ("hosts db1", "status db1"),
            ("port-forward list", "status"),
            ("rule rm 80", "allow 80 --remove"),
            ("join-token", "token create"),
            ("token create ci", "kubeconfig --help"),
        ] {
            assert!(
                reply(guess).is_some_and(|reply| reply.ends_with(&format!(": appliance {command}"))),
                "{guess}: {:?}",
                reply(guess)
            );
        }
    }

    #[test]
    fn misuse_gets_a_hint_only_in_its_exact_form() {
        let hint = |line: &str| {
            of_misuse(&Vec::from_iter(line.split(' '))).map(|hint| hint.to_string()).unwrap_or_default()
        };

        assert!(
            hint("block 192.0.2.1 1h --reason x").ends_with("appliance block 192.0.2.1 --for 1h --reason x")
        );
        assert!(hint("describe db1").ends_with("appliance status db1"));
        assert!(hint("history show 3").ends_with("appliance history 3"));
        assert!(hint("undo last").ends_with("appliance undo"));
        assert!(hint("sync status").ends_with("appliance status --all"));
        assert_eq!(hint("describe hep eth0"), "");
        assert_eq!(hint("rollback 38"), "");
    }

    #[test]
    fn valid_commands_get_no_reply() {
        for line in [
            "member list",
            "node status",
            "cluster status",
            "member remove a",
            "block 10.0.0.1",
            "token list",
            "hosts",
            "hosts -o json",
            "show",
        ] {
            assert_eq!(reply(line), None, "{line}");
        }
    }

    #[test]
    fn each_reply_is_one_line_with_a_valid_command() {
        let commands = COMMANDS.iter().chain(MISUSES).map(|(_, goal, command)| (*goal, *command));

        for (goal, command) in commands.chain(FLAGS.iter().map(|(.., goal, command)| (*goal, *command))) {
            let line = words(
                &command.replace("NUMBER", "1").replace("ADDRESS", "192.0.2.1").replace("DURATION", "1h"),
            );
            let parsed = Calicoctl::try_parse_from([vec!["appliance".to_owned()], line].concat());
            assert!(
                parsed.is_ok() || parsed.is_err_and(|error| error.kind() == ErrorKind::DisplayHelp),
                "{command}"
            );

            assert!(format!("{goal}: appliance {command}").len() <= 80, "{goal}");
        }
    }

    #[test]
    fn reply_to_a_flag_keeps_the_command() {
        let reply = |command, flag| of_flag(command, flag).map(|reply| reply.to_string()).unwrap_or_default();

        assert!(reply("deny", "--source").ends_with("appliance deny PORT --from WHO"));
        assert!(reply("block", "--ttl=1h").ends_with("appliance block ADDRESS --for 2h"));
        assert!(reply("unblock", "--yes").ends_with("appliance unblock ADDRESS"));
        assert!(reply("flows", "--tail").ends_with("appliance flows --limit 20"));
        assert!(reply("test", "10.0.0.1").ends_with("appliance trace CLIENT HOST:PORT"));
        assert!(reply("status", "--host").ends_with("appliance status HOST"));
    }
}
