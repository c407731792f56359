//! Finds the base chains of other tables at one hook, and reads the rules of their tables.

use std::io;

use appliance_resources::address::Family;

use crate::netlink::wire::{Message, Writer, attribute, attributes, be32, text};
use crate::nf_tables::nat_expressions::{Range, ReadRule, RuleReader, before};
use crate::nf_tables::other_tables::{
    CHAIN_NAME, CHAIN_POLICY, DROP, GET_CHAIN, GET_SETS, RULE_EXPRESSIONS, TABLE, table_of,
};
use crate::nf_tables::{
    DORMANT, GET_ELEMENTS, GET_RULE, GET_TABLE, INET, NfTables, OWN_TABLE, RULE_CHAIN, table_flags,
};

/// A larger set is an unknown condition.
const MEMBERS_MAX: usize = 64;

/// `NFPROTO_IPV4` and `NFPROTO_IPV6`.
pub(crate) const IPV4: u8 = 2;
pub(crate) const IPV6: u8 = 10;

/// `NFTA_CHAIN_HOOK` and `NFTA_CHAIN_TYPE`.
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;

/// A chain at a hook. Chains sort in the order in which a packet meets them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BaseChain {
    priority: i32,
    /// For example `ip nat`.
    pub(super) label: String,
    family: u8,
    pub(super) table: String,
    pub(super) name: String,
    pub(super) is_nat: bool,
    /// Whether its policy is `drop`.
    pub(super) drops: bool,
}

impl NfTables {
    /// The chains of other tables that an IP packet meets at a hook, in their order.
    pub(super) fn base_chains(&self, hook: u32) -> io::Result<Vec<BaseChain>> {
        let all = |request: &mut Writer| request.nfgen(0, 0);
        let dormant = self.dump(GET_TABLE, all, |answer| {
            if table_flags(&answer) & DORMANT == 0 { None } else { table_of(&answer) }
        })?;

        let mut bases = self.dump(GET_CHAIN, all, |answer| BaseChain::at(hook, &answer))?;
        bases.retain(|base| (base.family, base.table.as_str()) != (INET, OWN_TABLE));
        bases.retain(|base| !dormant.contains(&base.label));
        bases.sort();
        Ok(bases)
    }

    /// Whether the table of a base chain has a chain with this name.
    pub(super) fn has_chain(&self, base: &BaseChain, name: &str) -> io::Result<bool> {
        let read = |answer: Message<'_>| Some((table_of(&answer)?, text(answer.attribute(CHAIN_NAME)?)));
        let chains = self.dump(GET_CHAIN, |request| request.nfgen(base.family, 0), read)?;

        Ok(chains.iter().any(|(table, chain)| *table == base.label && chain == name))
    }

    /// The rules of a chain in the table of a base chain.
    pub(super) fn rules_of(&self, base: &BaseChain, chain: &str) -> io::Result<Vec<ReadRule>> {
        let expressions = |answer: Message<'_>| Some(answer.attribute(RULE_EXPRESSIONS)?.to_vec());
        let rules = self.dump(GET_RULE, |request| base.select(request, chain), expressions)?;

        let family = base.ip_families()[0];
        Ok(rules.iter().map(|rule| RuleReader::read(rule, family, &|set| self.members(base, set))).collect())
    }

    /// The members of a small set that never changes.
    fn members(&self, base: &BaseChain, set: &str) -> Option<Vec<Range>> {
        let mut flags = None;
        self.socket()
            .ask(
                GET_SETS,
                0,
                |request| base.select(request, set),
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
        let edges = self.dump(GET_ELEMENTS, |request| base.select(request, set), edges).ok()?.concat();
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
}

impl BaseChain {
    /// `None` for any chain that is not at this hook of IPv4 or IPv6.
    fn at(hook: u32, answer: &Message<'_>) -> Option<BaseChain> {
        let family = *answer.payload.first()?;
        let place = answer.attribute(CHAIN_HOOK)?;
        if ![INET, IPV4, IPV6].contains(&family) || be32(attribute(place, 1)?)? != hook {
            return None;
        }

        Some(BaseChain {
            priority: be32(attribute(place, 2)?)?.cast_signed(),
            label: table_of(answer)?,
            family,
            table: text(answer.attribute(TABLE)?),
            name: text(answer.attribute(CHAIN_NAME)?),
            is_nat: text(answer.attribute(CHAIN_TYPE)?) == "nat",
            drops: answer.attribute(CHAIN_POLICY).and_then(be32) == Some(DROP),
        })
    }

    /// The IP versions of its packets.
    pub(super) fn ip_families(&self) -> &'static [Family] {
        match self.family {
            IPV4 => &[Family::V4],
            IPV6 => &[Family::V6],
            _ => &Family::ALL,
        }
    }

    /// Writes a request about a chain or a set of its table. Both names have the same attribute.
    fn select(&self, request: &mut Writer, name: &str) {
        request.nfgen(self.family, 0);
        request.text(TABLE, &self.table);
        request.text(RULE_CHAIN, name);
    }
}
