//! Parses the matches and the target of one rule of iptables, such as `-p tcp --dport 22 -j ACCEPT`. A match that is not understood becomes
//! [`Condition::Unknown`], and the translation decides later whether that matters.

use std::collections::BTreeSet;

use appliance_planner::ports::Ports;
use appliance_resources::address::{Family, Ranges};
use appliance_resources::compact::CompactSort;
use appliance_resources::host::other_firewalls::owner_of;
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::services::protocol_number;

use super::ipset::Sets;
use super::placeholders;
use crate::model::addresses;
use crate::model::firewall::{Condition, Recent, Rule, Target, Translation, limit, note_about_set};
use crate::model::interfaces;
use crate::model::packets::{Field, ICMP_V6, PING, SCTP, WITH_PORTS};

/// The modules that match nothing by themselves.
const MODULES: &str = "tcp udp sctp icmp icmp6 icmpv6 ipv6-icmp multiport iprange state conntrack comment hashlimit recent set \
    addrtype pkttype";

/// The options that are no match, or that are read together with another one.
const DETAILS: &str = "-4 -6 -c --comment --reject-with --to --to-destination --to-port --to-ports --to-source --limit --limit-burst \
    --name --rsource --rttl --reap --seconds --hitcount --hashlimit-burst --hashlimit-mode --hashlimit-name --hashlimit-htable-expire \
    --hashlimit-htable-size --hashlimit-htable-max --invert --loose --validmark --random --persistent --rt-type";

/// The targets that change a packet without deciding about it.
const MODIFYING: &str =
    "MASQUERADE SNAT MARK CONNMARK TCPMSS TOS DSCP TTL HL CLASSIFY CHECKSUM CT SECMARK CONNSECMARK TEE";

const PORT_FLAGS: &str =
    "--dport --dports --destination-port --destination-ports --sport --sports --source-port --source-ports";

/// Names that iptables knows even if this host lacks `/etc/services`.
const USUAL_SERVICES: &str = "domain 53/tcp\nwww 80/tcp\nbootps 67/udp\nbootpc 68/udp";

/// What the names in rules stand for.
pub(super) struct Names {
    pub(super) sets: Sets,
    /// The content of `/etc/services`. `None` for the rules in the kernel, which have only numbers and cannot have a syntax error.
    pub(super) services: Option<String>,
}

/// An option with its values.
struct Flag<'a> {
    name: &'a str,
    values: Vec<&'a str>,
    is_negated: bool,
}

struct Parser<'a> {
    flags: Vec<Flag<'a>>,
    family: Family,
    names: &'a Names,
}

/// Parses the words after `-A CHAIN`. Fails only for a syntax error.
pub(super) fn parse(
    words: &[&str],
    family: Family,
    names: &Names,
    notes: &mut BTreeSet<String>,
) -> Result<Rule, String> {
    let parser = Parser { flags: flags(words)?, family, names };
    let is_from_file = names.services.is_some();
    if is_from_file {
        parser.refuse_placeholders()?;
    }

    let comment = parser.value(&["--comment"]).map(|text| comment(text).into());
    let mut rule = Rule { comment, recent: parser.recent(), ..Rule::default() };
    for flag in parser.flags.iter().filter(|flag| !is_among(flag.name, DETAILS)) {
        match (flag.name, &flag.values[..]) {
            ("-j" | "--jump", [name]) => rule.target = parser.target(name).unwrap_or(Target::Unknown),
            ("-g" | "--goto", [name]) => rule.target = Target::Goto((*name).to_owned()),
            ("-j" | "--jump" | "-g" | "--goto", _) => return Err(format!("{} takes one name", flag.name)),
            ("-m" | "--match", [name]) if is_among(name, MODULES) => {}
            _ => rule.conditions.push(parser.condition(flag).unwrap_or(Condition::Unknown)),
        }
    }

    // If the rule has no target, the unknown option may be a mistyped `-j`.
    if rule.has_unknown_match() && parser.flag(&["-j", "--jump", "-g", "--goto"]).is_none() {
        rule.target = Target::Unknown;
    }

    if let Some(name) = parser.value(&["--match-set"]) {
        rule.owner = owner_of(name);
        if rule.owner.is_none()
            && let Some(addresses) = names.sets.get(family, name)
        {
            notes.insert(note_about_set(name, addresses.is_empty()));
        }
    }

    rule.conditions.compact_sort();
    Ok(rule)
}

impl<'a> Parser<'a> {
    fn refuse_placeholders(&self) -> Result<(), String> {
        for flag in &self.flags {
            for value in &flag.values {
                // iptables reads a leading zero as octal. That is valid, although the import does not know it.
                let is_port = |item: &str| item.starts_with('0') || self.port_range(item).is_some();
                if is_among(flag.name, PORT_FLAGS) && !value.split(',').all(is_port) {
                    return Err(placeholders::error(
                        flag.name,
                        value,
                        "a port, or a name from /etc/services",
                    ));
                }
                placeholders::check(flag.name, value)?;
            }
        }
        Ok(())
    }

    fn recent(&self) -> Option<Recent> {
        let list = self.value(&["--name"]).unwrap_or("DEFAULT").to_owned();
        if self.flag(&["--set"]).is_some() {
            return Some(Recent::Records { list });
        }

        self.flag(&["--update", "--rcheck"])?;
        Some(Recent::Counts { list, hits: self.value(&["--hitcount"])?.parse().ok()? })
    }

    /// The condition for one option, or `None` if it is unknown.
    fn condition(&self, flag: &Flag<'_>) -> Option<Condition> {
        let (family, is_negated) = (self.family, flag.is_negated);
        let is_in =
            |field, values: Ranges| Some(Condition::field(family, field, values.negated_if(is_negated)));
        let addresses = |text: &str| list(text, |item| addresses::parse(family, item));
        let interface = |text: &str| Some(Ranges::new([interfaces::parse(text, '+')?]));
        match (flag.name, &flag.values[..]) {
            ("-p" | "--protocol" | "--proto", ["all" | "ALL" | "0"]) => Some(Condition::fixed(!is_negated)),
            ("-p" | "--protocol" | "--proto", [name]) => {
                is_in(Field::Protocol, Ranges::of([protocol(name)?]))
            }
            ("-s" | "--source" | "--src" | "--src-range", [text]) => is_in(Field::Source, addresses(text)?),
            ("-d" | "--destination" | "--dst" | "--dst-range", [text]) => {
                is_in(Field::Destination, addresses(text)?)
            }
            ("-i" | "--in-interface", [name]) => is_in(Field::Arriving, interface(name)?),
            ("-o" | "--out-interface", [name]) => is_in(Field::Leaving, interface(name)?),
            ("--dport" | "--dports" | "--destination-port" | "--destination-ports", [text]) => {
                is_in(Field::Port, self.ports(text)?)
            }
            ("--sport" | "--sports" | "--source-port" | "--source-ports", [text]) => {
                is_in(Field::SourcePort, self.ports(text)?)
            }
            ("--match-set", [name, "src"]) => is_in(Field::Source, self.names.sets.get(family, name)?),
            ("--match-set", [name, "dst"]) => is_in(Field::Destination, self.names.sets.get(family, name)?),
            ("--ctorigdstport", [text]) => {
                Some(Condition::Original(Field::Port, self.ports(text)?.negated_if(is_negated)))
            }
            ("--ctorigdst", [text]) => {
                Some(Condition::Original(Field::Destination, addresses(text)?.negated_if(is_negated)))
            }
            ("--state" | "--ctstate" | "--ctdir", [names]) => Condition::state(&items(names), is_negated),
            ("--src-type", [names]) => Condition::address_type(Field::Source, &items(names), is_negated),
            ("--pkt-type", ["unicast"]) => Condition::address_type(Field::Destination, &["host"], is_negated),
            ("--dst-type" | "--pkt-type", [names]) => {
                Condition::address_type(Field::Destination, &items(names), is_negated)
            }
            ("--icmp-type" | "--icmpv6-type", [name]) => {
                let name = name.trim_end_matches("/0").to_lowercase();
                let is_ping =
                    is_among(&name, family.select("8 255 any ping echo-request", "128 ping echo-request"));
                Some(Condition::fixed(is_ping != is_negated))
            }
            ("--syn", []) => Some(Condition::tcp_flag(|flag| (flag == "syn") != is_negated)),
            ("--tcp-flags", [mask, wanted]) => Some(Condition::tcp_flag(|flag| {
                let is_examined = mask.eq_ignore_ascii_case("all") || mask.to_lowercase().contains(flag);
                wanted.eq_ignore_ascii_case(if is_examined { flag } else { "none" }) != is_negated
            })),
            // Connection tracking joins fragments, and the kernel drops routing headers.
            ("-f" | "--fragment", []) | ("-m", ["rt"]) => Some(Condition::fixed(is_negated)),
            ("-m", ["rpfilter"]) => Some(Condition::ReversePath(self.flag(&["--invert"]).is_none())),
            ("--set", []) => Some(Condition::fixed(!is_negated)),
            // With a shorter mask, `-m recent` counts a whole network as one source.
            ("--mask", [mask]) => {
                (family.number(mask.parse().ok()?)? == family.highest()).then(|| Condition::fixed(true))
            }
            _ => self.rate(flag),
        }
    }

    /// The condition for an option of `-m limit`, `-m hashlimit` or `-m recent`.
    fn rate(&self, flag: &Flag<'_>) -> Option<Condition> {
        let with_burst = |text: &str, burst: &str| {
            let (rate, unit) = text.split_once('/').unwrap_or((text, "second"));
            limit(rate.parse().ok()?, unit, self.value(&[burst]).unwrap_or("5").parse().ok()?)
        };
        let mode = self.value(&["--hashlimit-mode"]).unwrap_or_default();

        match (flag.name, &flag.values[..]) {
            ("-m" | "--match", ["limit"]) => {
                let limit = with_burst(self.value(&["--limit"]).unwrap_or("3/hour"), "--limit-burst")?;
                Some(Condition::Rate { limit, is_over: false, is_shared: true })
            }
            // A rate for each source port counts each connection for itself, so it does not limit new ones.
            ("--hashlimit" | "--hashlimit-upto" | "--hashlimit-above", [text])
                if !mode.contains("srcport") =>
            {
                Some(Condition::Rate {
                    limit: with_burst(text, "--hashlimit-burst")?,
                    is_over: (flag.name == "--hashlimit-above") != flag.is_negated,
                    is_shared: !mode.contains("srcip"),
                })
            }
            ("--update" | "--rcheck", []) => {
                let limit = format!("{}/{}s", self.value(&["--hitcount"])?, self.value(&["--seconds"])?)
                    .parse()
                    .ok()?;
                Some(Condition::Rate { limit, is_over: !flag.is_negated, is_shared: false })
            }
            _ => None,
        }
    }

    fn target(&self, name: &str) -> Option<Target> {
        Some(match name {
            "ACCEPT" => Target::Accept,
            "DROP" | "REJECT" => Target::Deny { rejects: name == "REJECT" },
            "RETURN" => Target::Return,
            "LOG" | "NFLOG" | "ULOG" | "AUDIT" | "TRACE" => Target::Continue,
            "DNAT" => self.translation(self.value(&["--to-destination", "--to"])?)?,
            "REDIRECT" => self.translation(&format!(
                "[]:{}",
                self.value(&["--to-ports", "--to-port", "--to"]).unwrap_or_default()
            ))?,
            "CT" if self.flag(&["--notrack"]).is_some() => Target::Unknown,
            "MASQUERADE" if self.flag(&["--to-ports", "--random", "--random-fully"]).is_none() => {
                Target::Masquerade(None)
            }
            "SNAT" if self.flag(&["--random", "--random-fully", "--persistent"]).is_none() => {
                let address = self.value(&["--to-source", "--to"]).and_then(|text| text.parse().ok());
                address
                    .and_then(|address| self.family.number(address))
                    .map_or(Target::Modify, |source| Target::Masquerade(Some(source)))
            }
            _ if is_among(name, MODIFYING) => Target::Modify,
            _ => Target::Jump(name.to_owned()),
        })
    }

    /// Reads `ADDRESS:PORT`, in which each part can be missing.
    fn translation(&self, text: &str) -> Option<Target> {
        let has_port = self.family == Family::V4 || text.contains("]:");
        let (address, ports) = match text.rsplit_once(':') {
            Some(parts) if has_port => parts,
            _ => (text, ""),
        };
        let address = address.trim_matches(['[', ']']);
        Some(Target::Translate(Translation {
            address: if address.is_empty() { None } else { Some(self.family.number(address.parse().ok()?)?) },
            ports: if ports.is_empty() { None } else { Some(self.port_range(&ports.replace('-', ":"))?) },
        }))
    }

    fn ports(&self, text: &str) -> Option<Ranges> {
        let protocol_flag = self.flag(&["-p", "--protocol", "--proto"]).filter(|flag| !flag.is_negated)?;
        if WITH_PORTS.contains(&protocol(protocol_flag.values.first()?)?) {
            list(text, |item| self.port_range(item))
        } else {
            None
        }
    }

    /// Reads `22`, `ssh`, `80:90`, `:1023` or `1024:`.
    fn port_range(&self, text: &str) -> Option<(u128, u128)> {
        let port = |text: &str, omitted: u16| match text.parse::<u16>() {
            // iptables reads a leading zero as octal.
            Ok(_) if text.len() > 1 && text.starts_with('0') => None,
            Ok(port) => Some(port),
            Err(_) if text.is_empty() => Some(omitted),
            Err(_) => self.service(text),
        };

        let (first, last) = text.split_once(':').unwrap_or((text, text));
        let first = port(first, 0)?;
        let last = port(last, u16::MAX)?;
        (first <= last && !text.is_empty()).then_some((first.into(), last.into()))
    }

    /// The port of a service for the protocol of the rule. Our own names come last, for a file from a host with other services.
    fn service(&self, name: &str) -> Option<u16> {
        let protocol = self.value(&["-p", "--protocol", "--proto"]).unwrap_or_default();
        for line in self.names.services.as_deref().unwrap_or_default().lines() {
            let words = Vec::from_iter(line.split('#').next().unwrap_or_default().split_whitespace());
            if let Some((port, listed)) = words.get(1).and_then(|entry| entry.split_once('/'))
                && words.contains(&name)
                && self::protocol(listed) == self::protocol(protocol)
            {
                return port.parse().ok();
            }
        }

        match Ports::parse(&[name.to_owned()], USUAL_SERVICES).ok()?[..] {
            [Ports::Range { first, last, .. }] if first == last => Some(first),
            _ => None,
        }
    }

    fn flag(&self, names: &[&str]) -> Option<&Flag<'a>> {
        self.flags.iter().find(|flag| names.contains(&flag.name))
    }

    fn value(&self, names: &[&str]) -> Option<&'a str> {
        self.flag(names)?.values.first().copied()
    }
}

/// Groups the words of a rule into options with their values.
fn flags<'a>(words: &[&'a str]) -> Result<Vec<Flag<'a>>, String> {
    let (mut flags, mut is_negated) = (Vec::<Flag<'a>>::new(), false);
    for word in words.iter().copied() {
        match flags.last_mut() {
            Some(last) if awaits_free_text(last) => last.values.push(word),
            _ if word == "!" => is_negated = true,
            _ if word.starts_with('-') => {
                let mut parts = word.splitn(2, '=');
                let name = parts.next().unwrap_or_default();
                flags.push(Flag {
                    name,
                    values: parts.collect(),
                    is_negated: std::mem::take(&mut is_negated),
                });
            }
            Some(last) if word.is_ascii() => {
                // Old versions have the `!` after the option.
                last.is_negated |= std::mem::take(&mut is_negated);
                last.values.push(word);
            }
            _ => {
                return Err(format!(
                    "{word:?} is no option; an editor may have replaced a hyphen or a quote"
                ));
            }
        }
    }
    Ok(flags)
}

/// Whether the next word is the text of a comment or of a log prefix, even if it begins with `-` or is `!`.
fn awaits_free_text(flag: &Flag<'_>) -> bool {
    flag.values.is_empty() && (flag.name == "--comment" || flag.name.ends_with("-prefix"))
}

fn protocol(name: &str) -> Option<u8> {
    match name.to_lowercase().as_str() {
        "tcp" => Some(TCP),
        "udp" => Some(UDP),
        "sctp" => Some(SCTP),
        "icmp" => Some(PING),
        "icmpv6" | "ipv6-icmp" => Some(ICMP_V6),
        "igmp" => Some(2),
        "ipencap" => Some(4),
        "ipv6" => Some(41),
        // In /etc/protocols, this name does not have the number that Linux uses.
        "ipip" => Some(94),
        "pim" => Some(103),
        "l2tp" => Some(115),
        other => other.parse().ok().or_else(|| protocol_number(other)),
    }
}

fn list(text: &str, parse: impl Fn(&str) -> Option<(u128, u128)>) -> Option<Ranges> {
    Some(Ranges::new(text.split(',').map(parse).collect::<Option<Vec<_>>>()?))
}

fn items(text: &str) -> Vec<&str> {
    text.split(',').collect()
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// ufw writes the name of a profile as `'dapp_WWW%20Full'`.
fn comment(text: &str) -> String {
    match text.strip_prefix("'dapp_") {
        Some(profile) => profile.trim_end_matches('\'').replace("%20", " "),
        None => text.to_owned(),
    }
}
