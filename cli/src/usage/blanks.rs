//! Suggests the correction for a command line that has a blank in the place of a comma, as in `deny 80 --except 10.0.0.5 10.0.0.6`.
//!
//! The parser takes the second value for a port or a host, so its error would lead to another rule than the user wants. Such a value, here
//! `10.0.0.6`, is called a *stray* word.

use std::net::SocketAddr;

use appliance_planner::nets;
use appliance_planner::text::{quoted_words, repeats_label};
use appliance_resources::Message;

use super::command_position;
use crate::services::Services;

/// How the names of interfaces usually begin. After `protect`, any other word can be a host.
const INTERFACE_PREFIXES: [&str; 12] =
    ["eth", "eno", "enp", "ens", "wl", "wg", "tun", "tap", "br", "vmbr", "bond", "tailscale"];

/// What a flag with several values takes.
#[derive(Clone, Copy, PartialEq)]
enum Values {
    Peers,
    Addresses,
    Interfaces,
    Ports,
    Labels,
    Urls,
}

/// A command line with commas in the place of its blanks.
pub(crate) struct Correction {
    /// The stray words, each with the flag to which it belongs.
    pub(crate) strays: Vec<(String, String)>,
    /// The corrected command line.
    words: Vec<String>,
    /// The other meaning that a single stray word can have ("client" or "server"), and the command line for that meaning.
    alternative: Option<(&'static str, Vec<String>)>,
    /// Whether the stray words can also be right, as arguments of the command.
    can_be_right: bool,
}

/// A command line as the user has typed it.
struct Line<'a> {
    command: &'a str,
    words: &'a [String],
    services: &'a Services,
    is_port: &'a dyn Fn(&str) -> bool,
}

impl Correction {
    /// Finds the correction for the `words` after `ctl`. `None` if no word seems to belong to the flag before it.
    pub(crate) fn of(words: &[String], services: &Services) -> Option<Correction> {
        Correction::with(words, services, &|word| services.resolve(&[word.to_owned()]).is_ok())
    }

    /// Like `of`, but the caller decides with `is_port` which words are ports of the command.
    pub(crate) fn with(
        words: &[String],
        services: &Services,
        is_port: &dyn Fn(&str) -> bool,
    ) -> Option<Correction> {
        let start = command_position(words);
        let command = words.get(start)?.as_str();
        let line = Line { command, words, services, is_port };

        let mut corrected = Correction {
            strays: Vec::new(),
            words: words[..=start].to_vec(),
            alternative: None,
            can_be_right: command == "protect",
        };
        let mut rest = &words[start + 1..];

        // Copy the words one by one. A flag that takes several values is copied together with the stray words after it.
        while let [word, later @ ..] = rest {
            // Read the word as `--flag=value` or as `--flag value`. `following` has the words after the value.
            let (flag, value, following) = match (word.split_once('='), later) {
                (Some((flag, value)), _) => (flag, value, later),
                (None, [value, following @ ..]) => (word.as_str(), value.as_str(), following),
                (None, []) => (word.as_str(), "", later),
            };
            let Some(values) = Values::of(command, flag).filter(|_| !value.is_empty()) else {
                corrected.words.push(word.clone());
                rest = later;
                continue;
            };

            let typed = line.values_after(flag, values, value, following);

            corrected
                .strays
                .extend(items(&typed[1..]).iter().map(|stray| ((*stray).to_owned(), flag.to_owned())));
            corrected.words.extend(values.words(flag, &typed));
            rest = &following[typed.len() - 1..];
        }

        if corrected.strays.is_empty() {
            return None;
        }
        if ["allow", "deny"].contains(&command) {
            corrected.alternative = other_end(words, &corrected.strays);
        }
        Some(corrected)
    }

    /// The advice with the corrected command. `program` is the text that precedes its words, such as `appliance `.
    pub(crate) fn text(&self, program: &str) -> String {
        let (stray, flag) = &self.strays[0];
        let mut text = format!(
            "{flag} takes one word. If {stray} belongs to it, write: `{program}{}`",
            quoted_words(&self.words)
        );

        if let Some((role, words)) = &self.alternative {
            text += &format!(". If it is the {role}: `{program}{}`", quoted_words(words));
        }
        text
    }

    /// Adds the advice to the error of the command.
    pub(crate) fn explain(&self, error: Message, program: &str) -> Message {
        if self.can_be_right {
            error.then(format!(". {}", self.text(program)))
        } else {
            Message::from(self.text(program))
        }
    }
}

impl<'a> Line<'a> {
    /// The `value` of a flag, and those of the `following` words that continue it.
    fn values_after(
        &self,
        flag: &str,
        values: Values,
        value: &'a str,
        following: &'a [String],
    ) -> Vec<&'a str> {
        let mut typed = vec![value];

        for (position, next) in following.iter().enumerate().take_while(|(_, next)| !next.starts_with('-')) {
            let fits = items(&[next]).iter().all(|item| values.fits(item, self.command, self.services));
            let has_comma = next.starts_with(',') || typed.last().is_some_and(|last| last.ends_with(','));

            // In `--to db1 10.0.0.5`, the address is the client, because no rule is for both hosts and addresses.
            let is_other_end = flag == self.flag_of_hosts()
                && is_address(next)
                && !items(&typed).into_iter().any(is_address);
            let has_other_meaning = || is_other_end || self.begins_with_port(&following[position..]);
            let continues_value = fits && (has_comma || !has_other_meaning());
            if !continues_value {
                break;
            }
            typed.push(next);
        }
        typed
    }

    /// The flag for the hosts that enforce the rule.
    fn flag_of_hosts(&self) -> &'static str {
        let has = |flag: &str| self.words.iter().any(|word| word == flag);

        match self.command {
            "allow" | "deny" if has("--out") => "--from",
            "allow" | "deny" if !has("--forward") => "--to",
            _ => "--at",
        }
    }

    /// Whether the first of some words is meant as a port of the command.
    fn begins_with_port(&self, words: &[String]) -> bool {
        if !["allow", "deny", "port-forward"].contains(&self.command) {
            return false;
        }

        // A profile can have blanks, as `Nginx Full` does. Without another port, a name is probably a misspelled one.
        let is_profile =
            |length: usize| self.services.profile_or_its_ports(&words[..length].join(" ")).is_some();
        let is_name = !words[0].contains(['.', ':', '=']);
        (self.is_port)(&words[0])
            || (2..=words.len()).any(is_profile)
            || (is_name && !self.words.iter().any(|word| (self.is_port)(word)))
    }
}

impl Values {
    fn of(command: &str, flag: &str) -> Option<Values> {
        Some(match (command, flag) {
            ("allow" | "deny", "--from" | "--to" | "--except" | "--at")
            | ("port-forward" | "masquerade", "--at")
            | ("import", "--to") => Values::Peers,
            ("allow" | "deny", "--address")
            | ("port-forward" | "masquerade", "--from" | "--to" | "--except" | "--address" | "--source")
            | ("cluster-access", "--from")
            | ("protect" | "token", "--ssh-from") => Values::Addresses,
            ("allow" | "deny" | "port-forward" | "masquerade", "--on" | "--out-on")
            | ("protect" | "token", "--ssh-on" | "--guests") => Values::Interfaces,
            ("protect" | "token", "--allow" | "--ssh-port") | ("import", "--ssh-port") => Values::Ports,
            ("protect" | "token", "--label") => Values::Labels,
            ("allow" | "deny" | "block" | "list", "--url") => Values::Urls,
            _ => return None,
        })
    }

    /// Whether an item looks like one of these values.
    fn fits(self, item: &str, command: &str, services: &Services) -> bool {
        let is_name =
            item.starts_with(|first: char| first.is_alphabetic() || first == '*') && !item.contains(' ');

        match self {
            Values::Peers => is_address(item) || (is_name && !item.contains("://")),
            Values::Addresses => is_address(item) || item.parse::<SocketAddr>().is_ok(),
            Values::Interfaces if command == "protect" => {
                INTERFACE_PREFIXES.iter().any(|prefix| item.starts_with(prefix))
            }
            Values::Interfaces => is_name && !item.contains([':', '=']),
            Values::Ports => services.resolve(&[item.to_owned()]).is_ok(),
            Values::Labels => item.contains('='),
            Values::Urls => item.contains("://"),
        }
    }

    /// The corrected words for a flag: usually the flag and its values joined by commas. URLs and repeated label keys get one flag each.
    fn words(self, flag: &str, typed: &[&str]) -> Vec<String> {
        let items = items(typed);
        let values = match typed {
            [only] => vec![(*only).to_owned()],
            _ if self == Values::Urls => typed.iter().map(|url| url.trim_matches(',').to_owned()).collect(),
            _ if repeats_label(&items) => {
                typed.iter().map(|value| value.trim_matches(',').to_owned()).collect()
            }
            _ => vec![items.join(",")],
        };

        values
            .into_iter()
            .filter(|value| !value.is_empty())
            .flat_map(|value| [flag.to_owned(), value])
            .collect()
    }
}

fn is_address(word: &str) -> bool {
    nets::entry(word).is_some()
}

fn items<'a>(words: &[&'a str]) -> Vec<&'a str> {
    words.iter().flat_map(|word| word.split(',')).filter(|item| !item.is_empty()).collect()
}

/// The role and the command line if the stray word is the other end of the connection. In `allow 5432 --to db1 web1`, the last word can
/// also be the client. A correction that only adds it to `--to` would open the port to everybody.
fn other_end(words: &[String], strays: &[(String, String)]) -> Option<(&'static str, Vec<String>)> {
    let [(stray, flag)] = strays else { return None };
    let (role, other_flag) = match flag.as_str() {
        "--to" | "--on" => ("client", "--from"),
        "--from" if !is_address(stray) => ("server", "--to"),
        _ => return None,
    };

    let position = words.iter().rposition(|word| word == stray)?;
    let has_other_end = words.iter().any(|word| word.split('=').next() == Some(other_flag));
    let is_interface = INTERFACE_PREFIXES.iter().any(|prefix| stray.starts_with(prefix)) && flag == "--on";
    if has_other_end || is_interface || words[position - 1].ends_with(',') {
        return None;
    }

    let mut words = words.to_vec();
    words.insert(position, other_flag.to_owned());
    Some((role, words))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Calicoctl;

    fn correction(line: &str) -> Option<Correction> {
        Correction::of(&shlex::split(line).unwrap(), &Services::of_rules_file())
    }

    #[test]
    fn blank_between_values_becomes_a_comma() {
        for (typed, meant) in [
            ("deny 80/tcp --except 10.0.0.5 10.0.0.6", "deny 80/tcp --except 10.0.0.5,10.0.0.6"),
            (
                "deny 80 --except 10.0.0.5, fd00::6 , web1 --reject",
                "deny 80 --except 10.0.0.5,fd00::6,web1 --reject",
            ),
            ("deny --except=10.0.0.5 10.0.0.6 https", "deny --except 10.0.0.5,10.0.0.6 https"),
            ("deny --except nl be https", "deny --except nl,be https"),
            ("deny 80 --except web1, mysql", "deny 80 --except web1,mysql"),
            ("deny 80 --except role=web role=db", "deny 80 --except role=web --except role=db"),
            ("--socket s allow 80 --from a b --to c d", "--socket s allow 80 --from a,b --to c,d"),
            ("allow 80 --on eth0 'wg*' --comment 'a b'", "allow 80 --on 'eth0,wg*' --comment 'a b'"),
            (
                "port-forward 80 --to 10.0.0.5:81 [fd00::5]:81",
                "port-forward 80 --to '10.0.0.5:81,[fd00::5]:81'",
            ),
            (
                "masquerade --out-on eth0 --except 10.0.0.0/8 fd00::/8",
                "masquerade --out-on eth0 --except 10.0.0.0/8,fd00::/8",
            ),
            ("cluster-access --from 10.0.0.0/8 fd00::/8", "cluster-access --from 10.0.0.0/8,fd00::/8"),
            ("protect --allow http 443 web1", "protect --allow http,443 web1"),
            ("protect --label a=b c=d --ssh-on wg0 eth1", "protect --label a=b,c=d --ssh-on wg0,eth1"),
            ("token create --ssh-from 10.0.0.1 10.0.0.2", "token create --ssh-from 10.0.0.1,10.0.0.2"),
            ("list nl --url https://a/4 https://a/6", "list nl --url https://a/4 --url https://a/6"),
        ] {
            let words = correction(typed).unwrap_or_else(|| panic!("no correction for {typed}")).words;

            assert_eq!(quoted_words(&words), meant);
            Calicoctl::try_parse_from([vec!["appliance".to_owned()], words].concat()).unwrap();
        }
    }

    #[test]
    fn argument_of_the_command_stays_one() {
        for line in [
            "deny --except 10.0.0.5 80",
            "allow 80 --from web1 https",
            "allow --from 10.0.0.5 htps",
            "allow 80 --on eth0 10.0.0.5",
            "allow 80 10.0.0.5",
            "allow 80 --to db1 10.0.0.5",
            "protect --allow https web1",
            "protect --ssh-on wg0 web1",
            "list --url https://a/4 nl",
            "status --from a b",
        ] {
            assert!(correction(line).is_none(), "{line}");
        }
    }

    #[test]
    fn word_after_one_end_can_be_the_other_end_but_not_after_an_exception() {
        let text = |line| correction(line).unwrap().text("");

        assert!(text("allow 5432 --to db1 web1").ends_with("client: `allow 5432 --to db1 --from web1`"));
        assert!(text("allow 5432 --from web1 db1").ends_with("server: `allow 5432 --from web1 --to db1`"));
        assert!(text("deny 5432 --except web1 db1").ends_with("write: `deny 5432 --except web1,db1`"));
    }
}
