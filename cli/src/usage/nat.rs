//! Replies to a request for NAT in the words of another firewall, such as `dnat` or firewalld's `--add-masquerade`. The reply has our
//! `port-forward` or `masquerade` command, and nothing is run.

use appliance_planner::rule_command::RuleCommand;
use appliance_planner::text::quoted_words;
use appliance_resources::command::NatSpec;

/// The words that people try as a command.
const GUESSES: [&str; 8] =
    ["forward", "nat", "dnat", "snat", "redirect", "masq", "forward-port", "portforward"];

/// The flags of `firewall-cmd`.
const FLAGS: [&str; 4] =
    ["--add-masquerade", "--remove-masquerade", "--add-forward-port", "--remove-forward-port"];

/// The flags of `firewall-cmd` that often stand before one of `FLAGS`.
const LEADING_FLAGS: [&str; 2] = ["--permanent", "--zone"];

const EXAMPLE_OF_FORWARD: [&str; 4] = ["port-forward", "8080/tcp", "--to", "10.0.0.5:80"];
const EXAMPLE_OF_MASQUERADE: [&str; 5] = ["masquerade", "--on", "wg0", "--out-on", "eth0"];

/// Whether a command line with this first word may ask for NAT.
pub(super) fn can_begin(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or_default();

    GUESSES.contains(&name) || FLAGS.contains(&name) || LEADING_FLAGS.contains(&name)
}

/// The reply to the `words` after `ctl`, or `None` if they do not ask for NAT. `command_position` is the index of the command in them.
pub(super) fn translate(words: &[&str], command_position: usize) -> Option<String> {
    let may_ask_for_nat = words.first().is_some_and(|first| can_begin(first));
    if may_ask_for_nat && let Some(reply) = of_firewalld(words) {
        return Some(reply);
    }

    let (guess, arguments) = words[command_position..].split_first()?;
    GUESSES.contains(guess).then(|| of_guess(guess, arguments))
}

fn of_guess(guess: &str, arguments: &[&str]) -> String {
    let has = |flag: &str| arguments.iter().any(|word| word.split('=').next() == Some(flag));
    let start = format!("nothing was done, because there is no command {guess:?}.");

    let meant = match (has("--to"), has("--out-on")) {
        (true, false) => Some("port-forward"),
        (false, true) if guess != "forward" => Some("masquerade"),
        _ => None,
    };
    if let Some(command) = meant {
        return format!(
            "{start} Here the command is:\n\tappliance {}",
            quoted_words([&[command], arguments].concat())
        );
    }

    format!(
        "{start} To send a port of this host to another machine or port:\n\tappliance {}\n\
         To let the clients behind this host reach the internet with its address:\n\tappliance {}\n\
         To let a protected host forward connections without NAT:\n\tappliance {}",
        quoted_words(EXAMPLE_OF_FORWARD),
        quoted_words(EXAMPLE_OF_MASQUERADE),
        quoted_words(["allow", "any", "--forward", "--on", "wg0", "--out-on", "eth1"])
    )
}

fn of_firewalld(words: &[&str]) -> Option<String> {
    let position = words.iter().position(|word| FLAGS.iter().any(|flag| word.starts_with(flag)))?;
    let next = words.get(position + 1).copied().unwrap_or_default();
    let (flag, value) = words[position].split_once('=').unwrap_or((words[position], next));

    let start = "nothing was done, because this is the form of firewalld.";
    let remove = flag.starts_with("--remove");
    if flag.ends_with("masquerade") {
        let example = quoted_words(EXAMPLE_OF_MASQUERADE.into_iter().chain(remove.then_some("--remove")));
        return Some(format!(
            "{start} Here you name the interface of the clients, and the one that leads to the internet. For example:\n\tappliance {example}"
        ));
    }

    Some(match forward_port(value) {
        Some(rule) => {
            let command = RuleCommand::PortForward(NatSpec { remove, ..rule }).to_string();
            format!("{start} Here the command is:\n\tappliance {command}")
        }
        None => format!(
            "{start} Here a forward looks like this:\n\tappliance {}",
            quoted_words(EXAMPLE_OF_FORWARD)
        ),
    })
}

/// Reads `port=8080:proto=tcp:toport=80:toaddr=10.0.0.5`. The address can have colons of its own.
fn forward_port(value: &str) -> Option<NatSpec> {
    // The value of a field ends where the next known field begins.
    let field = |name: &str| {
        let rest = format!(":{value}").split_once(&format!(":{name}="))?.1.to_owned();
        let end =
            [":port=", ":proto=", ":toport=", ":toaddr="].iter().filter_map(|next| rest.find(next)).min();
        Some(rest[..end.unwrap_or(rest.len())].to_owned()).filter(|text| !text.is_empty())
    };

    let target = match (field("toaddr"), field("toport")) {
        (Some(address), Some(port)) if address.contains(':') => format!("[{address}]:{port}"),
        (Some(address), None) => address,
        (address, port) => format!("{}:{}", address.unwrap_or_default(), port?),
    };
    let ports = vec![format!("{}/{}", field("port")?, field("proto")?)];
    Some(NatSpec { ports, to: Some(vec![target]), ..NatSpec::default() })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Calicoctl;

    fn first_command(line: &str) -> Option<String> {
        let text = translate(&Vec::from_iter(line.split(' ')), 0)?;
        let commands = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("\tappliance ")));

        for command in &commands {
            Calicoctl::try_parse_from(["ctl"].into_iter().chain(command.split(' '))).unwrap();
        }
        Some(commands[0].to_owned())
    }

    #[test]
    fn requests_for_nat_get_our_command() {
        for (theirs, ours) in [
            ("forward 8080/tcp --to 10.0.0.7:80", "port-forward 8080/tcp --to 10.0.0.7:80"),
            ("nat --on eth1 --out-on eth0", "masquerade --on eth1 --out-on eth0"),
            ("dnat", "port-forward 8080/tcp --to 10.0.0.5:80"),
            ("--permanent --zone=public --add-masquerade", "masquerade --on wg0 --out-on eth0"),
            (
                "--add-forward-port=port=81:proto=tcp:toport=80:toaddr=10.0.0.7",
                "port-forward 81/tcp --to 10.0.0.7:80",
            ),
            ("--add-forward-port port=80:proto=tcp:toport=8080", "port-forward 80/tcp --to :8080"),
            (
                "--add-forward-port=port=53:proto=udp:toaddr=fd00::7:toport=54",
                "port-forward 53/udp --to '[fd00::7]:54'",
            ),
            (
                "--remove-forward-port=port=5-6:proto=udp:toport=:toaddr=10.0.0.7",
                "port-forward 5-6/udp --to 10.0.0.7 --remove",
            ),
            ("--add-forward-port=80", "port-forward 8080/tcp --to 10.0.0.5:80"),
        ] {
            assert_eq!(first_command(theirs).as_deref(), Some(ours), "{theirs}");
        }
    }

    #[test]
    fn our_commands_keep_their_meaning() {
        for line in
            ["allow 80 --comment --add-masquerade", "status nat", "allow any --forward", "--permanent"]
        {
            assert_eq!(first_command(line), None, "{line}");
        }
    }
}
