//! Lets a packet skip the parts of a long list of policies or rules that cannot match it.
//!
//! ```text
//!  hep/h1/input ──► protocol . port @part jump ──► part-2-… ──► saddr @part jump ──► part-1-… ──► jump gnp/a/ingress
//!                   a section: 400 policies                      the next 40                      jump gnp/b/ingress
//! ```
//!
//! A long list is cut into sections, and each section into parts, which are chains. Each rule has a key (`keys`): its ports or its
//! addresses, whichever the fewest other rules of its section have. A packet enters a part only if it has the key of a rule in it. For
//! example, a packet to port 22 skips a part whose policies are all for the ports 8000 to 8039. The order of the rules stays as it is,
//! so an unnecessary key costs time, but changes no verdict.
//!
//! Sections and parts begin at items whose names have a certain hash, as in content-defined chunking. So a new policy usually changes
//! only its own part, and the keys that lead into that part. A section depends on no other one.

use std::ops::{Add, Sub};

use appliance_resources::PolicyType;
use appliance_resources::packet::stage::{OnAllow, OnDeny};

use crate::nft::{Chain, Expr, Purpose, Rule};
use crate::policy::policy_list::CHUNK_POLICIES;
use crate::policy::rules::{PolicyRule, name_hash};
use crate::rule_renderer::keys::{Frequencies, Keys};
use crate::rule_renderer::{TableBuilder, names};

/// Upper limits for the parts in one table, and for the members of their sets. Further lists are not divided. The limit for parts is
/// needed because the kernel finds a set by a linear search.
const PARTS_MAX: usize = 3_000;
const MEMBERS_MAX: usize = 400_000;

/// The end of the name of a chain that has the lookups of a part.
const KEYS: &str = "-keys";

/// An inner part has items, and an outer part has inner ones.
const INNER_LEVEL: usize = 1;
const OUTER_LEVEL: usize = 2;

/// When and how lists are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartSizes {
    /// A shorter list stays as it is.
    list_min: usize,
    /// A lookup is worth its cost only for at least this number of consecutive items with keys, or of parts.
    run_min: usize,
    /// The items that a part has at least, and the average number of further ones.
    part_min: usize,
    part_more: u32,
    /// The same for a section.
    section_min: usize,
    section_more: u32,
    /// From this number of policies on a host, parts have the rules of short policies instead of jumps to them.
    inline_min: usize,
}

impl PartSizes {
    /// Parts of about 40 items, in sections of about 400. Smaller parts make each change slower, because nft reads all chains and sets.
    pub const USUAL: PartSizes = PartSizes {
        list_min: 32,
        run_min: 4,
        part_min: 24,
        part_more: 16,
        section_min: 200,
        section_more: CHUNK_POLICIES,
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

    /// Splits a list into sections, of which none is empty. An entry can stand for several items: `len` returns their number, and
    /// `hash` the hash of the name of the first one.
    pub(super) fn sections<T>(
        self,
        entries: &[T],
        len: impl Fn(&T) -> usize,
        hash: impl Fn(&T) -> u32,
    ) -> impl Iterator<Item = &[T]> {
        // The number of items in the current section. `chunk_by` calls the closure once for each pair of neighbours, in order.
        let mut length = 0;
        entries.chunk_by(move |last, next| {
            length += len(last);
            let ends = length >= self.section_min && hash(next).is_multiple_of(self.section_more);
            if ends {
                length = 0;
            }
            !ends
        })
    }
}

/// How much of [`PARTS_MAX`] and [`MEMBERS_MAX`] a table or a piece of it uses.
#[derive(Clone, Copy, Default)]
pub(super) struct Spent {
    parts: usize,
    members: usize,
    /// How often there was no room for parts.
    refused: usize,
}

impl Spent {
    /// Whether both together stay within the limits. The result is also false if `more` was rendered without some parts for lack of
    /// room, so that the cache renders it again.
    pub(super) fn has_room_for(self, more: Spent) -> bool {
        more.refused == 0
            && self.parts + more.parts <= PARTS_MAX
            && self.members + more.members <= MEMBERS_MAX
    }

    /// Without the parts among these chains, which another section has added already.
    pub(super) fn without<'a>(self, chains: impl Iterator<Item = &'a str>) -> Spent {
        let is_part = |chain: &str| owner(chain) != chain && !chain.ends_with(KEYS);
        let parts = chains.filter(|chain| is_part(chain)).count();
        Spent { parts: self.parts.saturating_sub(parts), ..self }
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
    /// The rules of the item. A packet that matches none of them can skip it. `None` if the item must not move into a part.
    pub(super) conditions: Option<&'a [PolicyRule]>,
    /// Whether it can end the list without a verdict, as a Pass rule does. In a part, it must then set the Pass bit, and return.
    pub(super) may_end: bool,
}

/// Where the rules of an item are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ItemPlace {
    /// In the chain that has the list, and in each other chain with the same list.
    Owner,
    /// In a part, which these chains share.
    Part,
}

/// What a list is rendered for. The same policies become different rules for each use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ListUse {
    /// The rules decide about packets. With `inlines`, a part has the rules of short policies in place of jumps to them.
    Enforce { direction: PolicyType, allow: OnAllow, deny: OnDeny, inlines: bool },
    /// The rules count packets for staged policies. `is_last` says that no tier follows.
    Count { direction: PolicyType, is_last: bool },
}

/// How the new chains of a section are named.
#[derive(Clone, Copy)]
pub(super) struct PartNames<'a> {
    /// The beginning of the names. The rest depends on the first item of a part, so most changes keep it.
    pub(super) owner: &'a str,
    /// Set for a variant of another section (see `sections`): the beginning of the names of its innermost parts, and the use of the
    /// list. The rest of such a name is a hash of all items and keys, so variants share their equal parts.
    pub(super) shared: Option<(&'a str, &'a ListUse)>,
}

impl PartNames<'_> {
    pub(super) fn of(owner: &str) -> PartNames<'_> {
        PartNames { owner, shared: None }
    }

    fn chain(self, level: usize, nodes: &[Node<'_>]) -> String {
        match self.shared {
            Some((owner, list_use)) if level == INNER_LEVEL => {
                let content = Vec::from_iter(nodes.iter().map(|node| (&node.name, node.keys.kinds())));
                names::part(owner, level, &format!("{list_use:?} {content:?}"))
            }
            _ => names::part(self.owner, level, &nodes[0].name),
        }
    }
}

/// A node of the tree that [`nest`] builds: an item with its rules, or a part with the rules that jump into it.
#[derive(Default)]
struct Node<'a> {
    name: String,
    keys: Keys<'a>,
    may_end: bool,
    rules: Vec<Rule>,
}

/// Returns the rules of one section, and adds its parts to the table. `render` is called once for each item, with its index. In the
/// result, [`return_if_ended`] follows each jump to a part that can end the list.
pub(super) fn divide<'t>(
    table: &mut TableBuilder<'t>,
    names: PartNames<'_>,
    items: Vec<Item<'_>>,
    mut render: impl FnMut(&mut TableBuilder<'t>, usize, ItemPlace) -> Vec<Rule>,
) -> Vec<Rule> {
    let frequencies = Frequencies::new(items.iter().filter_map(|item| item.conditions).flatten());
    let node = |Item { name, conditions, may_end }| {
        Some(Node { name, keys: frequencies.rarest(conditions?)?, may_end, rules: Vec::new() })
    };
    let mut nodes: Vec<(usize, Option<Node<'_>>)> = items.into_iter().map(node).enumerate().collect();

    // An item without keys stays where it is. So each run of items with keys gets parts of its own.
    let mut rules = Vec::new();
    for run in nodes.chunk_by_mut(|(_, left), (_, right)| left.is_some() && right.is_some()) {
        let mut nodes: Vec<Node<'_>> = run.iter_mut().filter_map(|(_, node)| node.take()).collect();
        if reserve(table, &nodes) {
            for (node, (index, _)) in nodes.iter_mut().zip(run) {
                node.rules = render(table, *index, ItemPlace::Part);
            }
            rules.extend(nest(table, names, nodes));
        } else {
            rules.extend(run.iter().flat_map(|(index, _)| render(table, *index, ItemPlace::Owner)));
        }
    }
    rules
}

/// The rule that returns if an item has ended the list. A `return` leaves only one chain, so each chain above that item needs this
/// rule.
pub(super) fn return_if_ended(table: &TableBuilder<'_>) -> Rule {
    Rule::new(Purpose::ListEnded, vec![Expr::MarkSet(table.structure.settings.marks.pass), Expr::ret()])
}

/// The chain whose list has this part. Any other chain is its own owner.
pub(crate) fn owner(chain: &str) -> &str {
    chain.rsplit_once('/').filter(|(_, last)| last.starts_with(names::PART)).map_or(chain, |(owner, _)| owner)
}

/// Whether these consecutive items are enough for parts, and the table has room for those. If so, their set members count as spent.
fn reserve(table: &mut TableBuilder<'_>, nodes: &[Node<'_>]) -> bool {
    let sizes = table.options.parts;
    if nodes.len() < sizes.run_min {
        return false;
    }

    // Each key is in the sets of both levels.
    let members = 2 * nodes.iter().map(|node| node.keys.members()).sum::<usize>();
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

/// Puts the nodes into parts, and many parts into an outer one. There are only two levels, because each level needs two of the 16
/// nested jumps that the kernel allows, in an endpoint and again in a policy.
fn nest(table: &mut TableBuilder<'_>, names: PartNames<'_>, nodes: Vec<Node<'_>>) -> Vec<Rule> {
    let sizes = table.options.parts;

    let mut parts = Vec::new();
    let mut part = Vec::new();
    for node in nodes {
        if part.len() >= sizes.part_min && name_hash(&node.name).is_multiple_of(sizes.part_more) {
            parts.push(add_part(table, names, INNER_LEVEL, std::mem::take(&mut part)));
        }
        part.push(node);
    }
    parts.push(add_part(table, names, INNER_LEVEL, part));

    if parts.len() >= sizes.run_min {
        return add_part(table, names, OUTER_LEVEL, parts).rules;
    }
    parts.into_iter().flat_map(|part| part.rules).collect()
}

/// Adds the chain and the sets of a part with at least one node. The result has the rules that enter the part.
fn add_part<'a>(
    table: &mut TableBuilder<'_>,
    names: PartNames<'_>,
    level: usize,
    nodes: Vec<Node<'a>>,
) -> Node<'a> {
    let chain = names.chain(level, &nodes);
    let label = format!("from {}", nodes[0].name);

    let mut part = Node { name: nodes[0].name.clone(), ..Node::default() };
    let mut rules = Vec::new();
    for node in nodes {
        part.keys.append(node.keys);
        part.may_end |= node.may_end;
        rules.extend(node.rules);
    }

    let lookups = part.keys.matches(table, &chain);
    let with = |exprs: &[Expr], verdict: Expr| Rule::new(label.clone(), [exprs, &[verdict]].concat());
    let enter = match &lookups[..] {
        [only] => with(only, Expr::jump(&chain)),
        // A packet with two keys must not enter twice.
        several => {
            let keys = [&chain, KEYS].concat();
            table.add_chain(
                &keys,
                Chain::new(several.iter().map(|exprs| with(exprs, Expr::goto(&chain))).collect()),
            );
            with(&[], Expr::jump(keys))
        }
    };

    table.add_chain(chain, Chain::new(rules));
    table.spent.parts += 1;
    part.rules = [enter].into_iter().chain(part.may_end.then(|| return_if_ended(table))).collect();
    part
}
