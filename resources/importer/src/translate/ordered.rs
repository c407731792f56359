//! Turns decisions into the rules of an ordered Calico policy. This is for the decisions that cannot become `allow` and `deny`, because their
//! order matters or because no command has the flags for them.

use appliance_resources::address::Family;
use appliance_resources::blocks::LIST;
use appliance_resources::protection::{COMMENT, comment_text};
use appliance_resources::rule::interface::{ANY, PATTERNS_MAX};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{Action, EntityRule, Port, Protocol, ProtocolName, Rule};

use super::decision::{Decision, Direction, Verdict};
use super::lists::{Addresses, Lists, is_negation};
use crate::model::interfaces;
use crate::model::packets::{Field, PING, Packets, WITH_PORTS};

/// The ports in one rule. Validation allows a few more.
const PORTS_PER_RULE: usize = 32;

/// How far ahead the rules for IPv6 are searched for one that is equal to a rule for IPv4.
const SEARCHED_MAX: usize = 64;

/// The rules for the decisions of both IP versions. One that both have appears once.
pub(super) fn rules(decisions: &[Vec<Decision>; 2], direction: Direction, lists: &mut Lists) -> Vec<Rule> {
    let [ipv4, ipv6] = Family::ALL.map(|family| {
        Vec::from_iter(
            decisions[family as usize]
                .iter()
                .flat_map(|decision| rules_for(decision, family, direction, lists)),
        )
    });

    // Merge the two lists so that each keeps its order. `left` has the rules for IPv6 that are not yet in the result.
    let (mut rules, mut left) = (Vec::new(), &ipv6[..]);
    for rule in ipv4 {
        match left.iter().take(SEARCHED_MAX).position(|other| *other == rule) {
            Some(position) => {
                rules.extend(left[..position].iter().map(|other| for_version(6, other)));
                rules.push(rule);
                left = &left[position + 1..];
            }
            None => rules.push(for_version(4, &rule)),
        }
    }

    rules.extend(left.iter().map(|other| for_version(6, other)));
    rules
}

/// Limits a rule to one IP version, unless its networks do that already.
fn for_version(version: u8, rule: &Rule) -> Rule {
    let is_implied = !rule.source.nets.is_empty() || !rule.destination.nets.is_empty();
    Rule { ip_version: (!is_implied).then_some(version), ..rule.clone() }
}

/// The rules for one decision. There are several if it has several protocols, or more ports or interfaces than a rule can have.
fn rules_for(decision: &Decision, family: Family, direction: Direction, lists: &mut Lists) -> Vec<Rule> {
    let (action, options) = match decision.verdict {
        Verdict::Allow(limit) => (Action::Allow, RuleOptions { limit, ..RuleOptions::default() }),
        verdict => {
            (Action::Deny, RuleOptions { rejects: verdict != Verdict::DROP, ..RuleOptions::default() })
        }
    };
    let (packets, mut metadata) = (&decision.packets, options.metadata());
    if let Some(comment) = &decision.comment {
        metadata.get_or_insert_default().annotations.insert(COMMENT.to_owned(), comment_text(comment));
    }
    let sources = ends(packets, [Field::Source, Field::SourcePort, Field::Arriving], family, lists);
    let mut destinations = ends(packets, [Field::Destination, Field::Port, Field::Leaving], family, lists);

    // A forwarded rule names an outgoing interface, because it would otherwise match the connections to the host itself too.
    if direction == Direction::Forwarded {
        for end in destinations.iter_mut().filter(|end| end.interfaces.is_empty()) {
            end.interfaces.push(ANY.to_owned());
        }
    }

    let mut rules = Vec::new();
    for rule in protocols(packets, family, action) {
        for source in &sources {
            for destination in &destinations {
                rules.push(Rule {
                    source: source.clone(),
                    destination: destination.clone(),
                    metadata: metadata.clone(),
                    ..rule.clone()
                });
            }
        }
    }
    rules
}

/// One rule for each protocol of the packets, or a single rule if they have all protocols.
fn protocols(packets: &Packets, family: Family, action: Action) -> Vec<Rule> {
    if packets[Field::Protocol] == Packets::all(family)[Field::Protocol] {
        return vec![Rule::new(action)];
    }

    let rule = |number: u8| {
        if number == PING {
            return Rule::ping(action)[family as usize].clone();
        }
        let name =
            ProtocolName::ALL.iter().find(|name| name.number() == number && WITH_PORTS.contains(&number));
        Rule {
            protocol: Some(name.map_or(Protocol::Number(number), |name| Protocol::Name(*name))),
            ..Rule::new(action)
        }
    };
    packets[Field::Protocol].values().map(|number| rule(number as u8)).collect()
}

/// The source or the destination of a rule, from the three fields of that end. There are several if one cannot hold all ports or interfaces.
fn ends(
    packets: &Packets,
    [address, port, interface]: [Field; 3],
    family: Family,
    lists: &mut Lists,
) -> Vec<EntityRule> {
    let all = Packets::all(family);

    // The addresses, or for a negation those that are excluded.
    let mut end = EntityRule::default();
    if packets[address] != all[address] {
        let (named, nets, selector) = if is_negation(family, &packets[address]) {
            (all[address].without(&packets[address]), &mut end.not_nets, &mut end.not_selector)
        } else {
            (packets[address].clone(), &mut end.nets, &mut end.selector)
        };
        match lists.describe(family, &named) {
            Addresses::Nets(_) => *nets = family.nets(&named).iter().map(ToString::to_string).collect(),
            Addresses::List(name) => *selector = format!("{LIST} == '{name}'"),
        }
    }

    // One copy for each chunk of ports, and then of each copy one for each chunk of interfaces.
    let mut ends = vec![end.clone()];
    if packets[port] != all[port] {
        let ports: Vec<Port> = packets[port]
            .iter()
            .map(|(first, last)| Port::Range { min: first as u16, max: last as u16 })
            .collect();
        ends = ports
            .chunks(PORTS_PER_RULE)
            .map(|some| EntityRule { ports: some.to_vec(), ..end.clone() })
            .collect();
    }

    if packets[interface] != all[interface] {
        let without_interfaces = std::mem::take(&mut ends);
        for some in interfaces::patterns(&packets[interface]).chunks(PATTERNS_MAX) {
            ends.extend(
                without_interfaces.iter().map(|end| EntityRule { interfaces: some.to_vec(), ..end.clone() }),
            );
        }
    }
    ends
}
