//! Reads the DNAT rules of all other tables, from the NAT chains at `prerouting` through their jumps.
//!
//! nft cannot do this: its JSON omits the targets of iptables-nft, and an older nft crashes on the sets of a newer one.

use std::io;

use appliance_resources::address::Family;
use appliance_resources::host::nat::{NatCondition, NatRule};

use crate::netlink::wire::{Message, Writer, attribute, attributes, be32, text};
use crate::nf_tables::nat_expressions::{Effect, Range, RuleReader, before};
use crate::nf_tables::other_tables::{GET_CHAIN, GET_SETS, RULE_EXPRESSIONS, TABLE, table_of};
use crate::nf_tables::{
    DORMANT, GET_ELEMENTS, GET_RULE, GET_TABLE, INET, NfTables, OWN_TABLE, RULE_CHAIN, table_flags,
};

/// The conditions in all rules together. One rule with an unknown target stands for the rest, so the record of a host stays small.
const CONDITIONS_MAX: usize = 4_096;

/// The chains that are read. kube-proxy has several for each service.
const CHAINS_MAX: usize = 512;

/// A larger set is an unknown condition.
const MEMBERS_MAX: usize = 64;

const IPV6: u8 = 10;

/// A NAT chain at `prerouting`. Chains sort in the order in which a packet meets them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BaseChain {
    priority: i32,
    /// For example `ip nat`.
    label: String,
    family: u8,
    table: String,
    name: String,
}

/// What must be true for a packet to get to a rule.
#[derive(Clone, Default)]
struct Way {
    conditions: Vec<NatCondition>,
    unless: Vec<Vec<NatCondition>>,
}

/// The search below one base chain.
struct Walk<'a> {
    netlink: &'a NfTables,
    base: &'a BaseChain,
    rules: &'a mut Vec<NatRule>,
    /// The ways on which the base chain has ended.
    ended: Vec<Vec<NatCondition>>,
    budget: &'a mut Budget,
}

struct Budget {
    chains: usize,
    conditions: usize,
}

impl NfTables {
    /// The rules in the order in which an arriving packet meets them. The targets have no interfaces yet.
    pub(crate) fn nat_rules(&self) -> io::Result<Vec<NatRule>> {
        let all = |request: &mut Writer| request.nfgen(0, 0);
        let dormant = self.dump(GET_TABLE, all, |answer| {
            table_of(&answer).filter(|_| table_flags(&answer) & DORMANT != 0)
        })?;
        let mut bases = self.dump(GET_CHAIN, all, |answer| base_chain(&answer))?;
        bases.retain(|base| (base.family, base.table.as_str()) != (INET, OWN_TABLE));
        bases.sort();

        let (mut rules, mut budget) = (Vec::new(), Budget { chains: CHAINS_MAX, conditions: CONDITIONS_MAX });
        for base in bases.iter().filter(|base| !dormant.contains(&base.label)) {
            let family = (base.family != INET).then_some(NatCondition::Family(ip_family(base.family)));
            let way = Way { conditions: Vec::from_iter(family), unless: Vec::new() };
            let mut walk =
                Walk { netlink: self, base, rules: &mut rules, ended: Vec::new(), budget: &mut budget };
            if !walk.chain(&base.name, way.clone())? {
                rules.push(NatRule {
                    table: base.label.clone(),
                    conditions: way.conditions,
                    unless: Vec::new(),
                    target: None,
                });
            }
        }
        Ok(rules)
    }
}

impl Walk<'_> {
    /// Adds the rules of a chain. Returns false if a limit is reached. The kernel allows only 16 levels of jumps.
    fn chain(&mut self, name: &str, mut way: Way) -> io::Result<bool> {
        let Some(left) = self.budget.chains.checked_sub(1) else { return Ok(false) };
        self.budget.chains = left;
        let expressions = |answer: Message<'_>| Some(answer.attribute(RULE_EXPRESSIONS)?.to_vec());
        for rule in self.netlink.dump(GET_RULE, |request| self.name(request, name), expressions)? {
            let (own, effect) =
                RuleReader::read(&rule, ip_family(self.base.family), &|set| self.members(set));
            let here = Way { conditions: [&way.conditions[..], &own].concat(), unless: way.unless.clone() };
            let is_complete = match &effect {
                Effect::Jump(chain) | Effect::Goto(chain) => self.chain(chain, here)?,
                Effect::Translate(target) => {
                    let (table, unless) = (self.base.label.clone(), [&here.unless[..], &self.ended].concat());
                    self.add(NatRule { table, conditions: here.conditions, unless, target: target.clone() })
                }
                Effect::End => {
                    // Whether the packet has returned before is not kept.
                    let doubt = (!here.unless.is_empty()).then_some(NatCondition::Unknown);
                    self.ended.push(here.conditions.into_iter().chain(doubt).collect());
                    true
                }
                Effect::None | Effect::Return => true,
            };
            if !is_complete || way.unless.len() + self.ended.len() > CONDITIONS_MAX {
                return Ok(false);
            }
            match (effect, &own[..]) {
                (Effect::Return | Effect::Goto(_), []) => break,
                (Effect::Return | Effect::Goto(_), [only]) => way.conditions.push(only.clone().negated()),
                (Effect::Return | Effect::Goto(_), _) => way.unless.push(own),
                _ => {}
            }
        }
        Ok(true)
    }

    fn add(&mut self, rule: NatRule) -> bool {
        let size = 1 + rule.conditions.iter().chain(rule.unless.iter().flatten()).map(size).sum::<usize>();
        let Some(left) = self.budget.conditions.checked_sub(size) else { return false };
        self.budget.conditions = left;
        self.rules.push(rule);
        true
    }

    /// The members of a small set that never changes.
    fn members(&self, set: &str) -> Option<Vec<Range>> {
        let mut flags = None;
        self.netlink
            .socket()
            .ask(
                GET_SETS,
                0,
                |request| self.name(request, set),
                |answer| flags = answer.attribute(3).and_then(be32),
            )
            .ok()?;
        // `NFT_SET_TIMEOUT` and `NFT_SET_EVAL`: packets change such a set.
        let flags = Some(flags.unwrap_or(0)).filter(|flags| flags & 0x30 == 0)?;
        let edges = |answer: Message<'_>| {
            let edge = |(_, element)| {
                let is_end = attribute(element, 3).and_then(be32) == Some(1);
                Some((attribute(attribute(element, 1)?, 1)?.to_vec(), !is_end))
            };
            Some(attributes(answer.attribute(3)?).map(edge).collect::<Vec<_>>())
        };
        let edges = self.netlink.dump(GET_ELEMENTS, |request| self.name(request, set), edges).ok()?.concat();
        let mut edges: Vec<(Vec<u8>, bool)> = edges.into_iter().collect::<Option<_>>()?;
        edges.sort();
        let range = |(at, (first, _)): (usize, &(Vec<u8>, bool))| match edges.get(at + 1) {
            // `NFT_SET_INTERVAL`.
            _ if flags & 4 == 0 => Some((first.clone(), first.clone())),
            Some((end, _)) => Some((first.clone(), before(end)?)),
            None => Some((first.clone(), vec![0xff; first.len()])),
        };
        let ranges: Vec<Range> =
            edges.iter().enumerate().filter(|(_, (_, begins))| *begins).map(range).collect::<Option<_>>()?;
        (ranges.len() <= MEMBERS_MAX).then_some(ranges)
    }

    /// Writes a request about a chain or a set. Both names have the same attribute.
    fn name(&self, request: &mut Writer, name: &str) {
        request.nfgen(self.base.family, 0);
        request.text(TABLE, &self.base.table);
        request.text(RULE_CHAIN, name);
    }
}

/// The attributes are `NFTA_CHAIN_NAME` (3), `NFTA_CHAIN_HOOK` (4) and `NFTA_CHAIN_TYPE` (7).
fn base_chain(answer: &Message<'_>) -> Option<BaseChain> {
    let hook = answer.attribute(4).filter(|_| answer.attribute(7).is_some_and(|kind| text(kind) == "nat"))?;
    let priority =
        be32(attribute(hook, 2)?).filter(|_| attribute(hook, 1).and_then(be32) == Some(0))?.cast_signed();
    let (table, name) = (text(answer.attribute(TABLE)?), text(answer.attribute(3)?));
    Some(BaseChain { priority, label: table_of(answer)?, family: *answer.payload.first()?, table, name })
}

fn size(condition: &NatCondition) -> usize {
    match condition {
        NatCondition::Source(nets) | NatCondition::Destination(nets) => nets.len().max(1),
        NatCondition::Ports(ranges) => ranges.len().max(1),
        NatCondition::Not(other) => size(other),
        _ => 1,
    }
}

/// The IP version of the packets in a table of the nftables family `ip` or `ip6`. A table of the family `inet` counts as IPv4.
fn ip_family(table_family: u8) -> Family {
    if table_family == IPV6 { Family::V6 } else { Family::V4 }
}
