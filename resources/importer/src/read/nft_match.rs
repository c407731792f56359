//! Turns a match of nftables, such as `tcp dport { 80, 443 }`, into conditions of the model. In this file, a result of `None` always means
//! that the import does not understand the match.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::{Family, Ranges};
use appliance_resources::packet::{TCP, UDP};
use nftables::expr::{
    BinaryOperation, CT, CTDir, Expression, Fib, FibFlag, FibResult, MetaKey, NamedExpression, Payload,
    SetItem,
};
use serde::Deserialize;
use serde_json::Value;

use crate::model::addresses;
use crate::model::firewall::Condition;
use crate::model::interfaces;
use crate::model::packets::{Field, PING, SCTP, WITH_PORTS};

/// Reads the matches of one table for one IP version.
pub(super) struct Matcher {
    pub(super) family: Family,
    /// The elements of the sets and maps that do not change by themselves, by `@NAME`.
    sets: BTreeMap<String, Vec<Expression<'static>>>,
    /// The sets whose elements have a limit or a quota, by `@NAME`.
    with_state: BTreeSet<String>,
    /// The values of the named sets that were already converted, because many rules can use one large set.
    known: RefCell<BTreeMap<String, Ranges>>,
}

/// The operator and the right side of a match.
#[derive(Clone, Copy)]
struct Test<'a> {
    operator: &'a str,
    value: &'a Expression<'a>,
}

impl Test<'_> {
    fn is_negated(self) -> bool {
        ["!=", "!"].contains(&self.operator)
    }

    /// Whether the operator is `<`, `<=`, `>` or `>=`.
    fn is_ordering(self) -> bool {
        self.operator.starts_with(['<', '>'])
    }
}

impl Matcher {
    /// Collects the sets and maps among the JSON objects of a table.
    pub(super) fn new(family: Family, table: &[Value]) -> Matcher {
        let statements = table.iter().filter_map(|object| object["rule"]["expr"].as_array()).flatten();
        let filled_by_rules: BTreeSet<&str> = statements
            .filter_map(|statement| statement["set"]["set"].as_str().or(statement["map"]["map"].as_str()))
            .collect();

        let mut sets = BTreeMap::new();
        let mut with_state = BTreeSet::new();
        for set in table.iter().filter_map(|object| object.get("set").or(object.get("map"))) {
            let name = format!("@{}", set["name"].as_str().unwrap_or_default());
            if has_state(&set["stmt"]) {
                with_state.insert(name);
                continue;
            }

            let expires = set["flags"].to_string().contains("timeout") || set.get("timeout").is_some();
            if !expires
                && !filled_by_rules.contains(&*name)
                && let Ok(elements) = Option::<Vec<Expression<'static>>>::deserialize(&set["elem"])
            {
                sets.insert(name, elements.unwrap_or_default());
            }
        }
        Matcher { family, sets, with_state, known: RefCell::default() }
    }

    /// Whether each element of this set has a limit or a quota, which decides whether a rule goes on.
    pub(super) fn has_state(&self, name: &str) -> bool {
        self.with_state.contains(name)
    }

    /// The names of the known sets in the text of a rule, each with whether it is empty.
    pub(super) fn sets_in<'a>(&'a self, rule: &'a str) -> impl Iterator<Item = (&'a str, bool)> {
        rule.split(' ').filter_map(|word| Some((word.strip_prefix('@')?, self.sets.get(word)?.is_empty())))
    }

    /// The conditions for the match `left operator right`. It holds if all conditions of one alternative do. A concatenation, such as
    /// `ip saddr . tcp dport`, has one alternative for each element of its set, and any other match has only one.
    pub(super) fn alternatives(
        &self,
        left: &Expression<'_>,
        operator: &str,
        right: &Expression<'_>,
    ) -> Option<Vec<Vec<Condition>>> {
        let Expression::Named(NamedExpression::Concat(keys)) = left else {
            return Some(vec![self.conditions(left, Test { operator, value: right })?]);
        };
        if operator != "==" {
            return None;
        }

        let mut alternatives = Vec::new();
        for element in self.elements(right)? {
            let Expression::Named(NamedExpression::Concat(values)) = element else { return None };
            let parts =
                keys.iter().zip(values).map(|(key, value)| self.conditions(key, Test { operator, value }));
            alternatives.push(parts.collect::<Option<Vec<_>>>()?.concat());
        }
        Some(alternatives)
    }

    /// The elements of a set, or a single value, without their comments and counters.
    pub(super) fn elements<'a>(&'a self, value: &'a Expression<'a>) -> Option<Vec<&'a Expression<'a>>> {
        let element =
            |item: &'a SetItem<'a>| if let SetItem::Element(element) = item { Some(element) } else { None };
        let elements = match value {
            Expression::String(name) if name.starts_with('@') => self.sets.get(&**name)?.iter().collect(),
            Expression::Named(NamedExpression::Set(items)) => {
                items.iter().map(element).collect::<Option<_>>()?
            }
            single => vec![single],
        };

        let bare = |element: &'a Expression<'a>| match element {
            Expression::Named(NamedExpression::Elem(element)) => &*element.val,
            other => other,
        };
        Some(elements.into_iter().map(bare).collect())
    }

    /// The numbers of a single value, a range or a prefix.
    pub(super) fn range(&self, field: Field, value: &Expression<'_>) -> Option<(u128, u128)> {
        match (field, value) {
            (Field::Arriving | Field::Leaving, Expression::String(name)) => interfaces::parse(name, '*'),
            (Field::Arriving | Field::Leaving, _) => None,
            (_, Expression::Range(ends)) => {
                Some((self.range(field, &ends.range[0])?.0, self.range(field, &ends.range[1])?.1))
            }
            (Field::Source | Field::Destination, Expression::String(address)) => {
                addresses::parse(self.family, address)
            }
            (Field::Source | Field::Destination, Expression::Named(NamedExpression::Prefix(prefix))) => {
                let Expression::String(address) = &*prefix.addr else { return None };
                addresses::parse(self.family, &format!("{address}/{}", prefix.len))
            }
            (_, Expression::Number(number)) => Some(((*number).into(), (*number).into())),
            _ => None,
        }
    }

    fn conditions(&self, left: &Expression<'_>, test: Test<'_>) -> Option<Vec<Condition>> {
        let condition = match left {
            Expression::Named(NamedExpression::Payload(Payload::PayloadField(header))) => {
                return Some(self.header(&header.protocol, &header.field, None, test));
            }
            Expression::BinaryOperation(operation) => {
                let BinaryOperation::AND(
                    Expression::Named(NamedExpression::Payload(Payload::PayloadField(header))),
                    mask,
                ) = &**operation
                else {
                    return None;
                };
                return Some(self.header(&header.protocol, &header.field, Some(mask), test));
            }
            Expression::Named(NamedExpression::Meta(meta)) => self.meta(meta.key, test)?,
            Expression::Named(NamedExpression::CT(key)) => return self.connection(key, test),
            Expression::Named(NamedExpression::Fib(lookup)) => self.route(lookup, test)?,
            Expression::Named(NamedExpression::Exthdr(header))
                if header.name == "rt" && header.field.is_some() =>
            {
                Condition::fixed(false)
            }
            _ => return None,
        };
        Some(vec![condition])
    }

    /// The conditions for a field of a header, such as `tcp dport`. The field implies its protocol, even if the rest is unknown.
    fn header(
        &self,
        protocol: &str,
        field: &str,
        mask: Option<&Expression<'_>>,
        test: Test<'_>,
    ) -> Vec<Condition> {
        let is_of_other_family = self.family.select(["ip6", "icmpv6"], ["ip", "icmp"]).contains(&protocol);
        if is_of_other_family {
            return vec![Condition::fixed(false)];
        }

        let implied = match protocol {
            "tcp" => Ranges::of([TCP]),
            "udp" => Ranges::of([UDP]),
            "sctp" => Ranges::of([SCTP]),
            "th" => Ranges::of(WITH_PORTS),
            "icmp" | "icmpv6" => Ranges::of([PING]),
            _ => Ranges::all(),
        };

        let condition = match (protocol, field, mask) {
            ("ip" | "ip6", "saddr", None) => self.field(Field::Source, test),
            ("ip" | "ip6", "daddr", None) => self.field(Field::Destination, test),
            ("ip" | "ip6", "protocol" | "nexthdr", None) => self.field(Field::Protocol, test),
            ("tcp" | "udp" | "sctp" | "th", "dport", None) => self.field(Field::Port, test),
            ("tcp" | "udp" | "sctp" | "th", "sport", None) => self.field(Field::SourcePort, test),
            ("icmp" | "icmpv6", "type", None) => self.constant("echo-request", test),
            // nft prints the code 0 with the name that it has in an error.
            ("icmp" | "icmpv6", "code", None) => {
                self.constant(self.family.select("net-unreachable", "no-route"), test)
            }
            ("ether", "type", None) => self.meta(MetaKey::Protocol, test),
            ("tcp", "flags", _) => self.tcp_flags(mask, test),
            // The model has no fragments, so this field is always 0.
            ("ip", "frag-off", Some(Expression::Number(0x1fff | 0x3fff))) => self.constant("", test),
            _ => None,
        };
        vec![Condition::In(Field::Protocol, implied), condition.unwrap_or(Condition::Unknown)]
    }

    fn meta(&self, key: MetaKey, test: Test<'_>) -> Option<Condition> {
        match key {
            MetaKey::L4proto => self.field(Field::Protocol, test),
            MetaKey::Iif | MetaKey::Iifname => self.field(Field::Arriving, test),
            MetaKey::Oif | MetaKey::Oifname => self.field(Field::Leaving, test),
            MetaKey::Nfproto => self.constant(self.family.select("ipv4", "ipv6"), test),
            MetaKey::Protocol => self.constant(self.family.select("ip", "ip6"), test),
            MetaKey::Iiftype | MetaKey::Oiftype if self.names(test)? == ["loopback"] => {
                Some(Condition::fixed(test.is_negated()))
            }
            MetaKey::Pkttype => {
                Condition::address_type(Field::Destination, &self.names(test)?, test.is_negated())
            }
            _ => None,
        }
    }

    /// The conditions for a `ct` expression.
    fn connection(&self, key: &CT<'_>, test: Test<'_>) -> Option<Vec<Condition>> {
        match (&*key.key, &key.dir) {
            ("state" | "status" | "direction", None) => {
                Some(vec![Condition::state(&self.names(test)?, test.is_negated())?])
            }
            ("proto-dst", Some(CTDir::Original)) => Some(vec![
                Condition::In(Field::Protocol, Ranges::of(WITH_PORTS)),
                Condition::Original(Field::Port, self.values(Field::Port, test)?),
            ]),
            _ => None,
        }
    }

    /// The condition for a `fib` expression.
    fn route(&self, lookup: &Fib, test: Test<'_>) -> Option<Condition> {
        let field = if lookup.flags.contains(&FibFlag::Saddr) { Field::Source } else { Field::Destination };
        match (&lookup.result, field, test.value) {
            (FibResult::Type, ..) if lookup.flags.len() == 1 => {
                Condition::address_type(field, &self.names(test)?, test.is_negated())
            }
            (FibResult::Oif, Field::Source, Expression::Boolean(exists)) => {
                Some(Condition::ReversePath(*exists != test.is_negated()))
            }
            _ => None,
        }
    }

    fn tcp_flags(&self, mask: Option<&Expression<'_>>, test: Test<'_>) -> Option<Condition> {
        let examined = mask.map_or(Some(vec!["syn", "ack"]), flag_names)?;
        let wanted: Vec<Vec<&str>> =
            self.elements(test.value)?.into_iter().map(flag_names).collect::<Option<_>>()?;
        let needs_any = match test.operator {
            "in" | "!" => true,
            "==" | "!=" => false,
            _ => return None,
        };

        Some(Condition::tcp_flag(|flag| {
            let present: &[&str] = if examined.contains(&flag) { &[flag] } else { &[] };
            let matches = |flags: &Vec<&str>| {
                if needs_any { present.iter().any(|flag| flags.contains(flag)) } else { flags == present }
            };
            wanted.iter().any(matches) != test.is_negated()
        }))
    }

    /// The condition for a field that has the value `name` in all packets of the model, such as the ICMP type `echo-request`. It holds for
    /// all packets or for none. The number 0 counts as that value too.
    fn constant(&self, name: &str, test: Test<'_>) -> Option<Condition> {
        let mut is_named = false;
        for element in self.elements(test.value)? {
            match element {
                Expression::String(text) => is_named |= text == name,
                Expression::Number(number) => is_named |= *number == 0,
                _ => return None,
            }
        }
        (!test.is_ordering()).then(|| Condition::fixed(is_named != test.is_negated()))
    }

    fn field(&self, field: Field, test: Test<'_>) -> Option<Condition> {
        Some(Condition::field(self.family, field, self.values(field, test)?))
    }

    /// The values of a field that pass the test.
    fn values(&self, field: Field, test: Test<'_>) -> Option<Ranges> {
        let values = self.set(field, test.value)?;
        match test.operator {
            "==" | "!=" => Some(values.negated_if(test.is_negated())),
            "<=" | ">" => Some(Ranges::new([(0, values.bounds()?.1)]).negated_if(test.operator == ">")),
            ">=" | "<" => {
                Some(Ranges::new([(values.bounds()?.0, u128::MAX)]).negated_if(test.operator == "<"))
            }
            _ => None,
        }
    }

    /// The values on the right side of a match. Those of a named set are converted only once.
    fn set(&self, field: Field, value: &Expression<'_>) -> Option<Ranges> {
        let name = if let Expression::String(text) = value { text.strip_prefix('@') } else { None };
        if let Some(known) = name.and_then(|name| self.known.borrow().get(name).cloned()) {
            return Some(known);
        }
        let ranges = self.elements(value)?.into_iter().map(|element| self.range(field, element));
        let mut values = Ranges::new(ranges.collect::<Option<Vec<_>>>()?);
        if let Some(name) = name {
            values = values.named(name);
            self.known.borrow_mut().insert(name.to_owned(), values.clone());
        }
        Some(values)
    }

    fn names<'a>(&'a self, test: Test<'a>) -> Option<Vec<&'a str>> {
        let names = self.elements(test.value)?.into_iter().map(flag_names).collect::<Option<Vec<_>>>()?;
        (!test.is_ordering()).then(|| names.concat())
    }
}

/// Whether the statements of a set do more than count.
fn has_state(statements: &Value) -> bool {
    statements.as_array().into_iter().flatten().any(|statement| statement.get("counter").is_none())
}

/// The names in `a`, `a,b` or `a | b`.
fn flag_names<'a>(value: &'a Expression<'a>) -> Option<Vec<&'a str>> {
    let parts = match value {
        Expression::String(name) => return Some(vec![name]),
        Expression::Number(0) => return Some(Vec::new()),
        Expression::List(parts) => parts,
        Expression::BinaryOperation(operation) => match &**operation {
            BinaryOperation::OR(parts) => parts,
            _ => return None,
        },
        _ => return None,
    };
    Some(parts.iter().map(flag_names).collect::<Option<Vec<_>>>()?.concat())
}
