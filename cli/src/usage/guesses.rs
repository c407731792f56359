//! Answers a guessed command or flag with the right one, in one line. None of these guesses has a meaning here.
//!
//! A reply names a command that deletes data or opens a host only if the guess asks for exactly that, as `member rm` does.

use std::net::IpAddr;

use appliance_planner::text::quoted;
use appliance_resources::Message;
use appliance_resources::services::services;

/// The words of the guess, what the user probably wants, and the command for it.
///
/// `a|b` is either word. The last word of a guess can be a [`Placeholder`], whose value the command then gets. The first match wins.
const COMMANDS: &[(&str, &str, &str)] = &[
    // Rules.
    ("ls|list|show|view|dump|print NUMBER!", "To show one change", "history NUMBER"),
    ("ls|list|show|view hosts|nodes|servers|members", "To list the hosts", "status --all"),
    ("ls|list|show|view blocks|bans|blocked", "To list what is blocked", "status -o wide"),
    ("ls|list|show|view changes|history", "To list the changes", "history"),
    ("ls|list|show|view tokens", "To list the tokens", "token list"),
    ("ls|view|dump|print|info|state|ports|listening|overview", "To see what is open", "status"),
    ("allow|deny|rule|rules list|ls", "To list the rules", "status"),
    ("open|add|permit|accept|expose PORT", "To open a port", "allow PORT"),
    (
        "open|add|permit|accept|expose|whitelist|allowlist ADDRESS",
        "To admit a client",
        "allow PORT --from ADDRESS",
    ),
    ("close|drop|forbid PORT", "To close a port", "deny PORT"),
    ("remove|rm|del PORT", "To remove a rule", "allow PORT --remove"),
    ("remove|rm|del ADDRESS", "To remove a block", "unblock ADDRESS"),
    ("remove|rm|del host|node|member", "To see how to remove a host", "member remove --help"),
    ("add|new host|node|member|server", "To add a host", "token create"),
    ("open|add|permit|accept|expose", "To open a port", "allow PORT"),
    ("remove|rm|del", "To remove a rule, repeat it", "allow PORT --remove"),
    ("flush|clear|purge|wipe", "Remove rules one by one. To list them", "status"),
    ("lock|lockdown|secure|harden|on|activate", "To close all ports", "protect"),
    ("rate-limit|ratelimit|throttle", "To limit a port", "allow PORT --limit 6/30s"),
    // Blocks.
    ("ban|blacklist|blocklist|denylist|close|drop ADDRESS!", "To block an address", "block ADDRESS"),
    ("blocks|bans|blocked|banned|blacklist|blocklist|denylist", "To list what is blocked", "status -o wide"),
    ("block|ban list|ls|show", "To list what is blocked", "status -o wide"),
    ("ban", "To block an address", "block ADDRESS"),
    ("close|drop|forbid", "To close a port", "deny PORT"),
    ("unban ADDRESS", "To end a block", "unblock ADDRESS"),
    // Changes.
    ("revert NUMBER!", "To take that change back", "undo NUMBER"),
    ("revert|back", "To take back the last change", "undo"),
    ("keep|commit", "To keep a change on trial", "confirm"),
    ("abort|cancel", "To revert a change on trial", "trial abort"),
    ("trial revert|cancel|undo|rollback", "To revert it now", "trial abort"),
    ("trial keep|commit|accept", "To keep it", "trial confirm"),
    ("trial list|ls|show", "To show the open trial", "trial status"),
    ("trials", "To show the open trial", "trial status"),
    ("changes|audit|changelog", "To list the changes", "history"),
    ("search|grep|find", "To search the changes", "history --search TEXT"),
    ("save", "Each change is saved at once. For a copy", "export"),
    ("load", "To load a file of rules", "sync FILE --check"),
    // Traffic.
    ("denied|dropped|denials|rejected", "To see denied connections", "drops"),
    ("tail|follow|monitor|watch|top", "To follow denied connections", "drops -f"),
    ("connections|traffic|stats", "To see the connections", "flows"),
    ("why|reach|probe|can|simulate", "To test a connection", "trace CLIENT HOST:PORT"),
    ("web|ui|gui|webui|www|console", "To open the web page", "dashboard"),
    // The cluster.
    ("nodes|servers|machines|peers", "To list the hosts", "status --all"),
    (
        "node|host|hosts|cluster|member|members list|ls|show|members|nodes|hosts",
        "To list the hosts",
        "member list",
    ),
    ("members", "To list the hosts", "member list"),
    ("member|node|host|cluster rm|del|delete|remove|kick", "To remove a host", "member remove NAME"),
    ("member|node|host|cluster add|new|create|invite", "To add a host", "token create"),
    ("member|node|host rename", "A name is fixed, but a label is not", "label HOST KEY=VALUE"),
    ("rename", "A name is fixed, but a label is not", "label HOST KEY=VALUE"),
    ("tag|labels", "To label a host", "label HOST KEY=VALUE"),
    ("member|node|cluster|leader info|state|health|status", "To check the cluster", "cluster status"),
    ("doctor|health|healthcheck|check|diagnose|debug", "To look for problems", "cluster check"),
    ("ping", "To ask every host to answer", "cluster ping"),
    ("cluster join", "To join a cluster", "join ADDRESS TOKEN"),
    ("cluster init|create|bootstrap", "Each node begins as a cluster. To add a host", "token create"),
    ("init|setup|bootstrap", "The node needs no set-up. To close all ports", "protect"),
    ("invite", "To add a host", "token create"),
    ("token new|add|generate", "To create a token", "token create"),
    ("token ls|show", "To list the tokens", "token list"),
    ("token rm|del|delete|remove", "To end a token", "token revoke ID"),
    ("tokens", "To list the tokens", "token list"),
    ("backup", "To make a backup", "snapshot save FILE"),
    ("snapshot|cluster create|new|take|backup", "To make a backup", "snapshot save FILE"),
    ("snapshot list|ls|show|info|verify", "To check a backup", "snapshot status FILE"),
    ("restore", "To see how to restore a backup", "snapshot restore --help"),
    ("whoami|user|users|login", "Root is the administrator. For other users", "credential list"),
];

/// The same for the commands of other programs.
const OTHER_PROGRAMS: &[(&str, &str, &str)] = &[
    ("start", "To start the node", "systemctl start appliance"),
    ("restart", "To restart the node", "systemctl restart appliance"),
    ("stop", "The rules stay in force without the node", "systemctl stop appliance"),
    ("journal", "To read the log of the node", "journalctl -u appliance"),
    ("config|settings", "The settings are in a file", "less /etc/appliance/config.yaml"),
];

/// The commands or `*` for all others, the flags, and the reply as above.
const FLAGS: &[(&str, &str, &str, &str)] = &[
    (
        "allow|deny",
        "--host|--node|--server|--dst|--dest|--destination",
        "To name the server",
        "allow PORT --to HOST",
    ),
    ("allow|deny", "--source|--src|--ip|-s", "To name the clients", "allow PORT --from WHO"),
    (
        "allow|deny",
        "--port|--ports|-p|--proto|--protocol|--tcp|--udp",
        "The port is an argument",
        "allow 53/udp",
    ),
    ("allow|deny", "--interface|-i", "To name an interface", "allow PORT --on NAME"),
    (
        "allow|deny|block",
        "--ttl|--duration|--expires|--until",
        "To limit its time, add --for",
        "allow PORT --for 2h",
    ),
    ("allow|deny", "--delete", "To remove a rule", "allow PORT --remove"),
    ("block", "--list", "To list what is blocked", "status -o wide"),
    ("history", "--host|--node", "The host is an argument", "history HOST"),
    ("history", "--port", "To search for a port", "history --search PORT"),
    ("*", "--host|--node", "Name the host as an argument", "status HOST"),
    ("status", "-v|--verbose|--wide|--long", "For all details", "status -o wide"),
    ("status", "-a", "For all hosts", "status --all"),
    ("status", "-f|--follow", "To watch it", "status --watch"),
];

/// An argument of a guess. It can be left out, unless a `!` follows its name.
#[derive(Clone, Copy)]
enum Placeholder {
    Port,
    Address,
    Number,
}

impl Placeholder {
    fn named(name: &str) -> Option<Placeholder> {
        match name {
            "PORT" => Some(Placeholder::Port),
            "ADDRESS" => Some(Placeholder::Address),
            "NUMBER" => Some(Placeholder::Number),
            _ => None,
        }
    }

    fn accepts(self, word: &str) -> bool {
        let start = word.split(['/', ',']).next().unwrap_or_default();

        match self {
            Placeholder::Port => start.parse::<u16>().is_ok() || services().any(|(name, _)| name == start),
            Placeholder::Address => start.parse::<IpAddr>().is_ok(),
            Placeholder::Number => word.parse::<u64>().is_ok(),
        }
    }
}

/// Whether a guess begins with this word.
pub(super) fn can_begin(word: &str) -> bool {
    let is_command =
        |(guess, ..): &(&str, _, _)| is_one_of(guess.split(' ').next().unwrap_or_default(), word);
    COMMANDS.iter().chain(OTHER_PROGRAMS).any(is_command) || of_flag("*", word).is_some()
}

/// The reply to words that begin with the command.
pub(super) fn of_command(words: &[&str]) -> Option<Message> {
    let arguments = Vec::from_iter(words.iter().copied().take_while(|word| !word.starts_with('-')));

    if let Some((_, goal, command)) =
        OTHER_PROGRAMS.iter().find(|(guess, ..)| fill(guess, "", &arguments).is_some())
    {
        return Some(reply(goal).shell(*command));
    }
    COMMANDS
        .iter()
        .find_map(|(guess, goal, command)| Some(reply(goal).ctl(fill(guess, command, &arguments)?)))
}

/// The reply to a flag that a command does not have.
pub(super) fn of_flag(command: &str, flag: &str) -> Option<Message> {
    let name = flag.split('=').next().unwrap_or_default();
    let (commands, _, goal, example) = FLAGS.iter().find(|(commands, flags, ..)| {
        (*commands == "*" || is_one_of(commands, command)) && is_one_of(flags, name)
    })?;

    // The reply to `deny` must not name `allow`.
    let example = match (example.strip_prefix("allow PORT"), command) {
        (Some(rest), "block") => format!("block ADDRESS{rest}"),
        _ if commands.starts_with("allow") => example.replacen("allow", command, 1),
        _ => (*example).to_owned(),
    };
    Some(Message::from(format!("unknown flag: {name}. {goal}: ")).ctl(example))
}

fn reply(goal: &str) -> Message {
    Message::from(format!("No such command. {goal}: "))
}

/// The command with the argument of the user, if the words fit the guess.
fn fill(guess: &str, command: &str, words: &[&str]) -> Option<String> {
    let mut words = words.iter();

    for expected in guess.split(' ') {
        let name = expected.trim_end_matches('!');

        match (Placeholder::named(name), words.next()) {
            (None, Some(word)) if is_one_of(expected, word) => {}
            (Some(placeholder), Some(word)) if placeholder.accepts(word) => {
                return Some(command.replace(name, &quoted(word)));
            }
            (Some(_), None) if name == expected => {}
            _ => return None,
        }
    }
    Some(command.to_owned())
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
    use crate::usage::{reply_to_guess, reply_to_listing, spellings};

    fn words(line: &str) -> Vec<String> {
        spellings::rewrite(line.split(' ').map(str::to_owned).collect())
    }

    fn reply(line: &str) -> Option<String> {
        let words = words(line);
        let error = Calicoctl::try_parse_from([&["appliance".to_owned()], &words[..]].concat()).err();

        let reply = reply_to_listing(&words).or_else(|| reply_to_guess(&words, &error?));
        reply.map(|reply| reply.for_people())
    }

    #[test]
    fn reply_has_the_argument_of_the_guess() {
        for (guess, command) in [
            ("open 8080/tcp", "allow 8080/tcp"),
            ("open", "allow PORT"),
            ("close https", "deny https"),
            ("close 10.0.0.0/8", "block 10.0.0.0/8"),
            ("ban 2001:db8::1", "block 2001:db8::1"),
            ("remove 80", "allow 80 --remove"),
            ("remove web1", "allow PORT --remove"),
            ("show 38", "history 38"),
            ("revert --help", "undo"),
            ("help backup", "snapshot save FILE"),
            ("--socket s member rm web1", "member remove NAME"),
            ("block list", "status -o wide"),
        ] {
            assert!(
                reply(guess).is_some_and(|reply| reply.ends_with(&format!(": appliance {command}"))),
                "{guess}: {:?}",
                reply(guess)
            );
        }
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
            "show",
        ] {
            assert_eq!(reply(line), None, "{line}");
        }
    }

    #[test]
    fn each_reply_is_one_line_with_a_valid_command() {
        let commands = COMMANDS.iter().map(|(_, goal, command)| (*goal, *command));

        for (goal, command) in commands.chain(FLAGS.iter().map(|(.., goal, command)| (*goal, *command))) {
            let line = words(&command.replace("NUMBER", "1"));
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
        let reply =
            |command, flag| of_flag(command, flag).map(|reply| reply.for_people()).unwrap_or_default();

        assert!(reply("deny", "--source").ends_with("appliance deny PORT --from WHO"));
        assert!(reply("block", "--ttl=1h").ends_with("appliance block ADDRESS --for 2h"));
        assert!(reply("status", "--host").ends_with("appliance status HOST"));
    }
}
