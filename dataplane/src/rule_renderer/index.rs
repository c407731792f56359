//! Lets a packet skip the parts of a long list of policies or rules that cannot match it.
//!
//! ```text
//!  hep/h1/input ──► protocol . port @part jump ──► part-2-… ──► saddr @part jump ──► part-1-… ──► jump gnp/a/ingress
//!                   a section: 400 policies                      the next 20                      jump gnp/b/ingress
//! ```
//!
//! Each rule has a key: its ports, its sources or its destinations, whichever the fewest others in its section have. A packet enters a part of
//! the list only if it has one of the keys in it. The order stays as it is, so a key too many only costs time.
//!
//! The names of the items decide where sections and parts end. So a new policy changes only its own part, and the keys above it.
//! A section depends on no other one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Add, Sub};

use ipnet::IpNet;

use crate::nft::{Chain, Element, Expr, Family, Op, Rule, Set, SetKind, Side};
use crate::policy::desired::{PolicyRule, name_hash};
use crate::policy::prefix_set::outermost;
use crate::rule_renderer::rule_matches::addresses;
use crate::rule_renderer::{Table, names};

/// The ports or networks in one key. A rule with more must have another key, or is never skipped.
const KEY_MEMBERS_MAX: usize = 128;

/// The parts and the members of their sets in one table. Beyond, lists stay plain. The kernel finds a set by a search of all.
const PARTS_MAX: usize = 3_000;
const MEMBERS_MAX: usize = 400_000;

/// When and how lists are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartSizes {
    /// A shorter list stays as it is.
    list_min: usize,
    /// So many neighbours with keys, or parts, are worth another lookup.
    run_min: usize,
    /// The items that a part has at least, and the average number of further ones.
    part_min: usize,
    part_more: u32,
    /// The same for a section.
    section_min: usize,
    section_more: u32,
    /// From this length, a list has the rules of short policies instead of jumps to them.
    inline_min: usize,
}

impl PartSizes {
    /// Parts of about 20 items, in sections of about 400.
    pub const USUAL: PartSizes = PartSizes {
        list_min: 32,
        run_min: 6,
        part_min: 12,
        part_more: 8,
        section_min: 200,
        section_more: 200,
        inline_min: 500,
    };
    /// For tests: divides all lists.
    pub const SMALLEST: PartSizes = PartSizes {
        list_min: 1,
        run_min: 1,
        part_min: 1,
        part_more: 2,
        section_min: 2,
        section_more: 3,
        inline_min: 2,
    };

    pub(super) fn divides(self, items: usize) -> bool {
        items >= self.list_min
    }

    pub(super) fn inlines(self, policies: usize) -> bool {
        policies >= self.inline_min
    }

    /// Splits a list into sections, of which none is empty. `hash` is that of the name of an item.
    pub(super) fn sections<T>(self, items: &[T], hash: impl Fn(&T) -> u32) -> impl Iterator<Item = &[T]> {
        let mut length = 0;
        items.chunk_by(move |_, next| {
            length += 1;
            let ends = length >= self.section_min && hash(next).is_multiple_of(self.section_more);
            length *= usize::from(!ends);
            !ends
        })
    }
}

/// What a table has spent on its parts.
#[derive(Clone, Copy, Default)]
pub(super) struct Spent {
    parts: usize,
    members: usize,
    /// How often there was no room for parts.
    refused: usize,
}

impl Spent {
    /// False if `more` has lacked room itself, so that it is tried again.
    pub(super) fn has_room_for(self, more: Spent) -> bool {
        more.refused == 0
            && self.parts + more.parts <= PARTS_MAX
            && self.members + more.members <= MEMBERS_MAX
    }
}

impl Add for Spent {
    type Output = Spent;

    fn add(self, more: Spent) -> Spent {
        Spent {
            parts: self.parts + more.parts,
            members: self.members + more.members,
            refused: self.refused + more.refused,
        }
    }
}

impl Sub for Spent {
    type Output = Spent;

    fn sub(self, before: Spent) -> Spent {
        Spent {
            parts: self.parts - before.parts,
            members: self.members - before.members,
            refused: self.refused - before.refused,
        }
    }
}

/// A policy in a tier, or a rule in a policy.
pub(super) struct Item<'a> {
    /// Unique in its list.
    pub(super) name: String,
    /// A packet that matches none of these can skip the item. `None` if it must stay in its chain.
    pub(super) conditions: Option<&'a [PolicyRule]>,
}

/// Where the rules of an item are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// In the chain that has the list, and in each other chain with the same list.
    Owner,
    /// In a part, which these chains share.
    Part,
}

/// What a key is compared with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Field {
    Port,
    Address(Side, Family),
}

type Member = (Field, Element);

/// An item, or a part with the rules that enter it.
struct Node {
    name: String,
    keys: Vec<Member>,
    rules: Vec<Rule>,
}

/// The rules of one section for the chain `owner`. The names of the new chains begin with its name. `render` is called once with the
/// index of each item.
pub(super) fn divide<'t>(
    table: &mut Table<'t>,
    owner: &str,
    items: Vec<Item<'_>>,
    mut render: impl FnMut(&mut Table<'t>, usize, Place) -> Vec<Rule>,
) -> Vec<Rule> {
    let mut uses = HashMap::<Member, usize>::new();
    for key in items.iter().filter_map(|item| item.conditions).flatten().flat_map(possible_keys) {
        *uses.entry(key[0]).or_default() += 1;
    }
    let rarest = |rule| possible_keys(rule).min_by_key(|key| uses.get(&key[0]));
    let node = |(index, Item { name, conditions })| {
        let keys = conditions.and_then(|rules| rules.iter().map(rarest).collect::<Option<Vec<_>>>());
        (index, keys.map(|keys| Node { name, keys: keys.concat(), rules: Vec::new() }))
    };
    let mut nodes: Vec<(usize, Option<Node>)> = items.into_iter().enumerate().map(node).collect();
    let mut rules = Vec::new();
    for run in nodes.chunk_by_mut(|(_, left), (_, right)| left.is_some() && right.is_some()) {
        let (indexes, mut nodes): (Vec<usize>, Vec<Node>) =
            run.iter_mut().filter_map(|(index, node)| Some((*index, node.take()?))).unzip();
        if reserve(table, &nodes) {
            nodes
                .iter_mut()
                .zip(indexes)
                .for_each(|(node, index)| node.rules = render(table, index, Place::Part));
            rules.extend(nest(table, owner, nodes));
        } else {
            rules.extend(run.iter().flat_map(|(index, _)| render(table, *index, Place::Owner)));
        }
    }
    rules
}

/// The chain whose list has this part. Any other chain is its own owner.
pub(crate) fn owner(chain: &str) -> &str {
    chain.rsplit_once('/').filter(|(_, last)| last.starts_with(names::PART)).map_or(chain, |(owner, _)| owner)
}

/// Each key has members, and a packet that matches the rule has one of them.
fn possible_keys(rule: &PolicyRule) -> impl Iterator<Item = Vec<Member>> {
    let ports = rule.protocol.filter(|_| rule.destination.named_ports.is_empty()).map(|protocol| {
        let ports = rule.destination.ports.iter().flat_map(|range| range.min..=range.max);
        ports
            .map(|port| (Field::Port, Element::ProtocolPort { protocol, port }))
            .take(KEY_MEMBERS_MAX + 1)
            .collect()
    });
    let nets = [(Side::Source, &rule.source.nets), (Side::Destination, &rule.destination.nets)].map(
        |(side, nets)| {
            let member = |net: &IpNet| (Field::Address(side, Family::of(net)), Element::Net(*net));
            nets.iter()
                .all(|net| net.prefix_len() > 0)
                .then(|| nets.iter().map(member).take(KEY_MEMBERS_MAX + 1).collect())
        },
    );
    [ports]
        .into_iter()
        .chain(nets)
        .flatten()
        .filter(|key: &Vec<Member>| (1..=KEY_MEMBERS_MAX).contains(&key.len()))
}

/// Whether neighbours that all have keys are worth parts, and the table has room for those.
fn reserve(table: &mut Table<'_>, nodes: &[Node]) -> bool {
    let sizes = table.options.parts;
    if nodes.len() < sizes.run_min {
        return false;
    }
    // Each key is in the sets of both levels.
    let members = 2 * nodes.iter().map(|node| node.keys.len()).sum::<usize>();
    let has_room = table.spent.has_room_for(Spent {
        parts: nodes.len().div_ceil(sizes.part_min) + 1,
        members,
        refused: 0,
    });
    if has_room {
        table.spent.members += members;
    } else {
        table.spent.refused += 1;
    }
    has_room
}

/// Puts the nodes into parts, and several parts into another one. Each level needs two of the 16 nested jumps that the kernel allows,
/// in an endpoint and again in a policy.
fn nest(table: &mut Table<'_>, owner: &str, nodes: Vec<Node>) -> Vec<Rule> {
    let sizes = table.options.parts;
    let (mut parts, mut part) = (Vec::new(), Vec::new());
    for node in nodes {
        if part.len() >= sizes.part_min && name_hash(&node.name).is_multiple_of(sizes.part_more) {
            parts.push(add_part(table, owner, 1, std::mem::take(&mut part)));
        }
        part.push(node);
    }
    parts.push(add_part(table, owner, 1, part));
    if parts.len() >= sizes.run_min {
        return add_part(table, owner, 2, parts).rules;
    }
    parts.into_iter().flat_map(|part| part.rules).collect()
}

/// Adds the chain and the sets for at least one node.
fn add_part(table: &mut Table<'_>, owner: &str, level: usize, nodes: Vec<Node>) -> Node {
    let name = nodes[0].name.clone();
    let (chain, label) = (names::part(owner, level, &name), format!("from {name}"));

    let (mut keys, mut rules) = (BTreeSet::new(), Vec::new());
    for node in nodes {
        keys.extend(node.keys);
        rules.extend(node.rules);
    }
    let mut by_field = BTreeMap::<Field, Vec<Element>>::new();
    keys.iter().for_each(|(field, element)| by_field.entry(*field).or_default().push(*element));
    let lookups: Vec<Vec<Expr>> =
        by_field.into_iter().map(|(field, elements)| lookup(table, &chain, field, elements)).collect();
    let with = |exprs: &[Expr], verdict: Expr| Rule::new(&label, [exprs, &[verdict]].concat());
    let enter = match &lookups[..] {
        [only] => with(only, Expr::jump(&chain)),
        // A packet with two keys must not enter twice.
        several => {
            let keys = format!("{chain}-keys");
            table.add_chain(
                &keys,
                Chain::new(several.iter().map(|exprs| with(exprs, Expr::goto(&chain))).collect()),
            );
            with(&[], Expr::jump(keys))
        }
    };
    table.add_chain(chain, Chain::new(rules));
    table.spent.parts += 1;
    Node { name, keys: keys.into_iter().collect(), rules: vec![enter] }
}

/// Adds a set, and returns its match.
fn lookup(table: &mut Table<'_>, chain: &str, field: Field, elements: Vec<Element>) -> Vec<Expr> {
    let Field::Address(side, family) = field else {
        let set = names::ports_of(chain);
        table.add_set(&set, Set::new(SetKind::ProtocolPorts, elements.into_iter().collect()));
        return vec![Expr::ProtocolPortSet { side: Side::Destination, set }];
    };
    // Other networks make another set: a packet could miss both if a network replaced narrower ones in an interval set.
    let nets = outermost(&elements.iter().filter_map(Element::net).collect::<Vec<_>>());
    [Expr::NfProto(family)].into_iter().chain(addresses(table, side, family, Op::Eq, &nets)).collect()
}
