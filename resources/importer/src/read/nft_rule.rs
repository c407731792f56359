//! Parses the statements of one rule of nftables, from nft's JSON. A verdict map or a set of concatenations becomes one rule of the model for
//! each element.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::packet::TCP;
use nftables::expr::{Expression, Verdict};
use nftables::stmt::{Limit, NAT};
use serde::Deserialize;
use serde_json::Value;

use super::nft_match::Matcher;
use crate::model::firewall::{Condition, Rule, Target, Translation, limit};
use crate::model::packets::Field;

/// The burst of a limit that names none, as in nft.
const BURST: u32 = 5;

/// The rules of the model for one rule of nftables. Each statement is decoded on its own, because the types of the crate `nftables` lack some
/// statements.
pub(super) fn parse(statements: &Value, matcher: &Matcher) -> Vec<Rule> {
    let mut rules = vec![Rule::default()];
    for statement in statements.as_array().into_iter().flatten() {
        let kind = statement.as_object().and_then(|fields| fields.keys().next()).map_or("", String::as_str);

        // Only one statement of a rule may have several alternatives, so that their numbers do not multiply.
        let parts =
            alternatives(kind, statement, matcher).filter(|parts| parts.len() == 1 || rules.len() == 1);
        let parts = parts.unwrap_or_else(|| match kind {
            "match" | "limit" | "meter" | "set" | "quota" | "ct count" => {
                vec![when(vec![Condition::Unknown])]
            }
            _ => vec![then(Target::Unknown)],
        });
        rules = rules.iter().flat_map(|rule| parts.iter().map(|part| joined(rule, part))).collect();
    }

    // A rule can modify a packet and decide about it.
    if statements.as_array().into_iter().flatten().any(|statement| statement.get("mangle").is_some()) {
        rules.push(then(Target::Modify));
    }
    rules
}

/// One partial rule for each alternative of a statement, or `None` if the statement is not understood.
fn alternatives(kind: &str, statement: &Value, matcher: &Matcher) -> Option<Vec<Rule>> {
    let (content, family) = (&statement[kind], matcher.family);
    let expression = |key: &str| decode(&content[key]);
    let rule = match kind {
        "match" if has_limited_element(&content["right"]) => return None,
        "match" => {
            let found =
                matcher.alternatives(&expression("left")?, content["op"].as_str()?, &expression("right")?)?;
            return Some(found.into_iter().map(when).collect());
        }
        "vmap" => return verdict_map(&expression("key")?, &expression("data")?, matcher),
        "counter" | "log" | "mangle" => Rule::default(),
        "masquerade" if content.is_null() => then(Target::Masquerade(None)),
        "snat" => then(
            fixed_source(content, matcher).map_or(Target::Modify, |source| Target::Masquerade(Some(source))),
        ),
        "masquerade" | "ct helper" | "ct timeout" | "flow" | "dup" => then(Target::Modify),
        "limit" => {
            let is_shared = true;
            when(vec![rate(content, is_shared)?])
        }
        "meter" => meter(&content["key"], &content["stmt"], family)?,
        "set" if matcher.has_state(content["set"].as_str()?) => return None,
        "set" if content["stmt"].as_array().is_none_or(|all| all.len() == 1) => {
            meter(&content["elem"], &content["stmt"][0], family)?
        }
        "reject" => {
            // nft does not list the match that the kind of the response implies.
            let implied = match content["type"].as_str() {
                Some("tcp reset") => Condition::In(Field::Protocol, Ranges::of([TCP])),
                kind => Condition::fixed(kind != Some(family.select("icmpv6", "icmp"))),
            };
            Rule { conditions: vec![implied], ..then(Target::Deny { rejects: true }) }
        }
        // A translation for the other IP version does nothing.
        "dnat" | "redirect" if content["family"] == family.select("ip6", "ip") => Rule::default(),
        "dnat" | "redirect" => then(Target::Translate(translation(content, matcher)?)),
        _ => then(target(&Verdict::deserialize(statement).ok()?)),
    };
    Some(vec![rule])
}

/// Whether an element of an anonymous set has a limit or a quota of its own.
fn has_limited_element(value: &Value) -> bool {
    let mut elements = value["set"].as_array().into_iter().flatten();

    elements
        .any(|element| ["limit", "quota", "ct count"].iter().any(|kind| element["elem"].get(kind).is_some()))
}

/// Decodes an expression. Newer versions of nft call a test for a route `check`, which the crate `nftables` knows only as `oif`.
fn decode(value: &Value) -> Option<Expression<'static>> {
    if value["fib"]["result"] == "check" {
        return decode(&serde_json::json!({"fib": {"result": "oif", "flags": value["fib"]["flags"]}}));
    }
    Expression::deserialize(value).ok()
}

fn verdict_map(key: &Expression<'_>, data: &Expression<'_>, matcher: &Matcher) -> Option<Vec<Rule>> {
    let mut rules = Vec::new();
    for element in matcher.elements(data)? {
        let Expression::List(pair) = element else { return None };
        let [value, Expression::Verdict(verdict)] = &pair[..] else { return None };
        for conditions in matcher.alternatives(key, "==", value)? {
            rules.push(Rule { conditions, ..then(target(verdict)) });
        }
    }
    Some(rules)
}

/// A statement that adds to a set, and can have a limit for each of its elements.
fn meter(key: &Value, statement: &Value, family: Family) -> Option<Rule> {
    let key = key.to_string();
    // A rate for each source port counts each connection for itself, so it does not limit new ones.
    if key.contains("sport") {
        return None;
    }

    let is_of_other_family = key.contains(family.select("\"ip6\"", "\"ip\""));
    let mut conditions = vec![Condition::fixed(!is_of_other_family)];
    if !statement.is_null() && statement.get("counter").is_none() {
        // Sources share a limit if the key lacks their address, or masks it.
        let is_shared = !key.contains("saddr") || key.contains("\"&\"");
        conditions.push(rate(statement.get("limit")?, is_shared)?);
    }
    Some(when(conditions))
}

fn rate(content: &Value, is_shared: bool) -> Option<Condition> {
    let found = Limit::deserialize(content)
        .ok()
        .filter(|found| found.rate_unit.as_deref().is_none_or(|unit| unit == "packets"))?;
    let limit = limit(found.rate, &found.per?, found.burst.filter(|burst| *burst > 0).unwrap_or(BURST))?;
    Some(Condition::Rate { limit, is_over: found.inv == Some(true), is_shared })
}

/// The address of an SNAT statement that has neither ports nor flags.
fn fixed_source(content: &Value, matcher: &Matcher) -> Option<u128> {
    let is_plain = content.as_object()?.keys().all(|key| ["addr", "family"].contains(&key.as_str()));

    if is_plain { translation(content, matcher)?.address } else { None }
}

fn translation(content: &Value, matcher: &Matcher) -> Option<Translation> {
    let mut translation = Translation { address: None, ports: None };
    let nat = NAT::deserialize(serde_json::json!({"addr": content["addr"], "port": content["port"]})).ok()?;
    if let Some(address) = &nat.addr {
        translation.address =
            Some(matcher.range(Field::Destination, address).filter(|(first, last)| first == last)?.0);
    }
    if let Some(ports) = &nat.port {
        translation.ports = Some(matcher.range(Field::Port, ports)?);
    }
    Some(translation)
}

fn target(verdict: &Verdict<'_>) -> Target {
    match verdict {
        Verdict::Accept => Target::Accept,
        Verdict::Drop => Target::Deny { rejects: false },
        Verdict::Continue => Target::Continue,
        Verdict::Return => Target::Return,
        Verdict::Jump(chain) => Target::Jump(chain.target.to_string()),
        Verdict::Goto(chain) => Target::Goto(chain.target.to_string()),
    }
}

/// A rule with one more statement. What follows a verdict has no effect.
fn joined(rule: &Rule, part: &Rule) -> Rule {
    let mut rule = rule.clone();
    if matches!(rule.target, Target::Continue | Target::Modify) {
        rule.conditions.extend(part.conditions.iter().cloned());
        if part.target != Target::Continue {
            rule.target = part.target.clone();
        }
    }
    rule
}

/// A partial rule that has only conditions.
fn when(conditions: Vec<Condition>) -> Rule {
    Rule { conditions, ..Rule::default() }
}

/// A partial rule that has only a target.
fn then(target: Target) -> Rule {
    Rule { target, ..Rule::default() }
}
