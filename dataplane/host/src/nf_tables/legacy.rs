//! Finds the bans of a client in the filter table of iptables-legacy: the rules that drop its packets because of its address, as those of
//! fail2ban do.
//!
//! The kernel shows that table only to iptables. So this file parses the output of `iptables -S` into the `Branch`es (conditions and an
//! effect) that `bans` also searches for nftables.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::host::nat::NatCondition;
use appliance_resources::host::other_firewalls::{ForeignDrop, owner_of};
use appliance_resources::network::{BanHook, ForeignBan, ForwardCondition, TrackedState};
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::parse_net;
use ipnet::IpNet;

use super::bans::{self, Chains};
use super::branches::{Branch, Effect};
use super::condition::{Condition, UNKNOWN};
use super::expression::Verdict;
use crate::iptables::{Iptables, set_contains};
use crate::legacy_tables;

/// Upper limit for the sets of ipset that are searched for a client. Each search starts a program.
const SETS_MAX: usize = 16;

/// The match modules whose `-m` is no condition by itself, so that only their options count.
const PLAIN_MATCHES: [&str; 7] = ["tcp", "udp", "multiport", "comment", "set", "state", "conntrack"];

/// The rules by the name of their chain.
struct Filter(BTreeMap<String, Vec<Rule>>);

#[derive(Default)]
struct Rule {
    branch: Branch,
    /// The program that maintains the ipset in this rule, such as CrowdSec.
    owner: Option<&'static str>,
}

/// For each ipset that was searched: the address of the client if the set contains it, and otherwise an empty list.
type Sets<'a> = BTreeMap<&'a str, Vec<IpNet>>;

/// The bans of a client. A host without that table has none.
pub async fn legacy_bans(client: IpAddr) -> io::Result<Vec<ForeignBan>> {
    let family = Family::of_address(client);
    if !legacy_tables::loaded(family).contains("filter") {
        return Ok(Vec::new());
    }

    let listing = Iptables { family, is_legacy: true }.list().await?;
    let mut sets = Sets::new();
    for name in listing.split("--match-set ").skip(1).filter_map(|rest| rest.split(' ').next()) {
        if sets.len() < SETS_MAX && !sets.contains_key(name) {
            let is_member = set_contains(name, client).await;
            sets.insert(name, Vec::from_iter(is_member.then(|| client.into())));
        }
    }

    Ok(Filter::parse(&listing, &sets).bans(client))
}

impl Filter {
    /// Reads the output of `iptables -S`.
    fn parse(listing: &str, sets: &Sets<'_>) -> Filter {
        let mut chains: BTreeMap<String, Vec<Rule>> = BTreeMap::new();

        for words in listing.lines().filter_map(shlex::split) {
            let words = Vec::from_iter(words.iter().map(String::as_str));
            if let ["-A", chain, options @ ..] = &words[..] {
                chains.entry((*chain).to_owned()).or_default().push(Rule::parse(options, sets));
            }
        }
        Filter(chains)
    }

    fn bans(&self, client: IpAddr) -> Vec<ForeignBan> {
        let mut found = Vec::new();
        for (chain, hook) in [("INPUT", BanHook::Input), ("FORWARD", BanHook::Forward)] {
            bans::search(self, chain, hook, client, &mut found);
        }
        found
    }
}

impl<'a> Chains for &'a Filter {
    type Rule = &'a Rule;

    fn rules(self, chain: &str) -> impl Iterator<Item = &'a Rule> {
        self.0.get(chain).into_iter().flatten()
    }

    fn branches_of(self, rule: &Rule) -> Vec<Branch> {
        vec![rule.branch.clone()]
    }

    fn place(self, chain: &str, rule: &Rule) -> ForeignDrop {
        let program = owner_of(chain).or(rule.owner).map(str::to_owned);

        ForeignDrop { chain: chain.to_owned(), program, ..ForeignDrop::default() }
    }
}

impl Rule {
    fn parse(mut words: &[&str], sets: &Sets<'_>) -> Rule {
        let mut rule = Rule::default();

        // Each round reads one option, such as `! -s 192.0.2.1`. The target ends the rule.
        while !words.is_empty() {
            let is_negated = words[0] == "!";
            let option = if is_negated { &words[1..] } else { words };
            let (condition, rest) = match option {
                [flag @ ("-j" | "-g"), target, ..] => {
                    rule.branch.effect = Effect::Verdict(verdict(flag, target));
                    break;
                }
                ["-m", name, rest @ ..] if PLAIN_MATCHES.contains(name) => (None, rest),
                ["--comment", _, rest @ ..] => (None, rest),
                ["--match-set", name, "src", rest @ ..] if sets.contains_key(name) => {
                    rule.owner = rule.owner.or(owner_of(name));
                    (Some(Condition::Packet(NatCondition::Source(sets[name].clone()))), rest)
                }
                [flag, value, rest @ ..] if !value.starts_with('-') => (Some(condition(flag, value)), rest),
                other => (Some(UNKNOWN), other.get(1..).unwrap_or_default()),
            };

            rule.branch.conditions.extend(condition.map(|condition| condition.negated_if(is_negated)));
            words = rest;
        }
        rule
    }
}

/// A target such as LOG counts as a jump to a chain without rules.
fn verdict(flag: &str, target: &str) -> Verdict {
    match target {
        "DROP" | "REJECT" => Verdict::Drop,
        "ACCEPT" => Verdict::Accept,
        "RETURN" => Verdict::Return,
        _ if flag == "-g" => Verdict::Goto(target.to_owned()),
        _ => Verdict::Jump(target.to_owned()),
    }
}

fn condition(flag: &str, value: &str) -> Condition {
    let on_packet = match (flag, value) {
        ("--state" | "--ctstate", _) => return states(value),
        ("-s", _) => parse_net(value).map(|net| NatCondition::Source(vec![net])),
        ("-d", _) => parse_net(value).map(|net| NatCondition::Destination(vec![net])),
        ("-i", _) => Some(NatCondition::Interface(value.replace('+', "*"))),
        ("-p", "tcp") => Some(NatCondition::Protocols(vec![TCP])),
        ("-p", "udp") => Some(NatCondition::Protocols(vec![UDP])),
        ("--dport" | "--dports", _) => {
            value.split(',').map(range).collect::<Option<_>>().map(NatCondition::Ports)
        }
        _ => None,
    };

    on_packet.map_or(UNKNOWN, Condition::Packet)
}

/// Parses a list of conntrack states. A ban must stop the first packet of a connection, so a list without `NEW` counts as unknown.
fn states(names: &str) -> Condition {
    if names.split(',').any(|name| name == "NEW") {
        Condition::Tracked(ForwardCondition::States(vec![TrackedState::New]))
    } else {
        UNKNOWN
    }
}

fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));

    first.parse().ok().zip(last.parse().ok())
}

#[test]
fn only_a_drop_that_selects_the_client_is_its_ban() {
    let listing = r#"-P INPUT DROP
-N f2b-sshd
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -s 192.0.2.4/32 -j ACCEPT
-A INPUT -p tcp -m multiport --dports 22,2200:2222 -m comment --comment "-j ACCEPT it" -j f2b-sshd
-A INPUT -m set --match-set crowdsec-blacklists src -j DROP
-A INPUT -s 192.0.2.5/32 -m recent --rcheck --name x -j DROP
-A INPUT ! -s 192.0.2.6/32 -j DROP
-A f2b-sshd -s 192.0.2.1/32 -j REJECT --reject-with icmp-port-unreachable
-A f2b-sshd -s 192.0.2.4/32 -j DROP
-A f2b-sshd -j RETURN
"#;
    let sets = Sets::from([("crowdsec-blacklists", Vec::from_iter(parse_net("192.0.2.2")))]);
    let filter = Filter::parse(listing, &sets);
    let bans = |last: u8| {
        let describe = |ban: &ForeignBan| format!("{} {:?}", ban.by, ban.ports());
        Vec::from_iter(filter.bans([192, 0, 2, last].into()).iter().map(describe))
    };

    assert_eq!(bans(1), ["fail2ban drops it (iptables-legacy f2b-sshd) [(22, 22), (2200, 2222)]"]);
    assert_eq!(bans(2), ["CrowdSec drops it (iptables-legacy INPUT) []"]);
    assert!((3..=6).all(|last| bans(last).is_empty()));
}
