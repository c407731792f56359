//! Queries the chains, rules and counters of other tables. The numbers are those of `linux/netfilter/nf_tables.h`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use appliance_host::netlink::wire::{Message, NLM_F_DUMP, Writer, attribute, attributes, be32, be64, text};
use appliance_host::nf_tables::{
    CHAIN_POLICY, DORMANT, Expression, GET_CHAIN, GET_ELEMENTS, GET_RULE, GET_TABLE, NfTables, RULE_CHAIN,
    TABLE, family_name, table_flags, table_of,
};
use appliance_resources::host::other_firewalls::{ForeignDrop, bans_clients, owner_of_chain};
use tokio::time::Instant;

use crate::nft::netlink::RULE_HANDLE;
use crate::nft::netlink::counters::COUNTER_PACKETS;
use crate::nft::netlink::elements::{LIST_ELEMENTS, LIST_SET};
use crate::nft::netlink::members::element_verdict;
use crate::nft::netlink::other_rule::{OtherRule, counted_packets};
use crate::nft::netlink::structure::{CHAIN_HOOK, CHAIN_NAME, CHAIN_TYPE, hook_place};
use crate::nft::ruleset::{Hook, Verdict};

const CHAIN_COUNTERS: u16 = 8;
const DROP: u32 = 0;

/// A fingerprint is reused for this multiple of the time that it took, because a large table can change all the time.
const FINGERPRINT_REUSE: u32 = 50;

/// A socket for queries about other tables. Each table is named with its family, as in `ip filter`.
pub struct OtherRules {
    tables: NfTables,
    /// The results of [`OtherRules::fingerprint`], by table.
    fingerprints: BTreeMap<String, TableFingerprint>,
}

struct TableFingerprint {
    value: u64,
    /// The generation of the ruleset to which it belongs.
    generation: u32,
    reused_until: Instant,
}

/// A rule, or without a handle the policy of a chain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) table: String,
    pub(crate) chain: String,
    pub(crate) handle: Option<u64>,
}

/// A chain without its rules.
#[derive(Debug, PartialEq)]
pub(crate) struct OtherChain {
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) hook: Option<Hook>,
    pub(crate) policy_drops: bool,
    /// Whether it counts the packets that reach its policy.
    pub(crate) is_counted: bool,
}

impl OtherRules {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open() -> io::Result<OtherRules> {
        Ok(OtherRules { tables: NfTables::open()?, fingerprints: BTreeMap::new() })
    }

    /// Whether the rule or the policy still drops packets. That is assumed for a filter without a table.
    pub fn exists(&self, drop: &ForeignDrop) -> io::Result<bool> {
        if drop.table.is_empty() {
            return Ok(true);
        }
        if !self.active_tables()?.contains(&drop.table) {
            return Ok(false);
        }

        let place = Place { table: drop.table.clone(), chain: drop.chain.clone(), handle: drop.handle };
        Ok(match drop.handle {
            Some(_) => self.rule(&place)?.is_some_and(|rule| rule.drops || rule.verdict_map.is_some()),
            None => self.get(&place, chain)?.is_some_and(|chain| chain.policy_drops),
        })
    }

    /// A number that changes when the table of this drop gains or loses a rule, apart from bans.
    pub fn fingerprint(&mut self, drop: &ForeignDrop) -> io::Result<u64> {
        let Some((_, name)) = drop.table.split_once(' ') else { return Ok(0) };
        let generation = self.generation()?;
        let start = Instant::now();

        self.fingerprints.retain(|_, known| known.generation == generation || start < known.reused_until);
        if let Some(known) = self.fingerprints.get(&drop.table) {
            return Ok(known.value);
        }

        let mut hasher = DefaultHasher::new();
        for rule in self.rules(&drop.table)? {
            if !owner_of_chain(name, &rule.chain).is_some_and(bans_clients) {
                (rule.chain, rule.handle, rule.drops).hash(&mut hasher);
            }
        }

        let value = hasher.finish();
        let reused_until = start + start.elapsed() * FINGERPRINT_REUSE;
        self.fingerprints.insert(drop.table.clone(), TableFingerprint { value, generation, reused_until });
        Ok(value)
    }

    pub(crate) fn generation(&self) -> io::Result<u32> {
        self.tables.generation()
    }

    /// The tables that are not dormant, including ours.
    pub(crate) fn active_tables(&self) -> io::Result<Vec<String>> {
        let read =
            |table: Message<'_>| if table_flags(&table) & DORMANT == 0 { table_of(&table) } else { None };
        self.tables.dump(GET_TABLE, |request| request.nfgen(0, 0), read)
    }

    /// The chains of all tables.
    pub(crate) fn chains(&self) -> io::Result<Vec<OtherChain>> {
        self.tables.dump(GET_CHAIN, |request| request.nfgen(0, 0), |message| chain(&message))
    }

    pub(crate) fn rules(&self, table: &str) -> io::Result<Vec<OtherRule>> {
        self.tables.dump(GET_RULE, |request| select(request, table), |rule| OtherRule::read(&rule))
    }

    pub(crate) fn rule(&self, place: &Place) -> io::Result<Option<OtherRule>> {
        self.get(place, OtherRule::read)
    }

    /// The verdicts in a map.
    pub(crate) fn verdicts(&self, table: &str, map: &str) -> io::Result<Vec<Verdict>> {
        let request = |request: &mut Writer| {
            select(request, table);
            request.text(LIST_SET, map);
        };

        let mut verdicts = Vec::new();
        self.tables.socket().ask(GET_ELEMENTS, NLM_F_DUMP, request, |message| {
            let elements = attributes(message.attribute(LIST_ELEMENTS).unwrap_or_default());
            verdicts.extend(elements.filter_map(|(_, element)| element_verdict(element)));
        })?;
        Ok(verdicts)
    }

    /// The packets that a rule or a policy has counted. 0 if it is gone.
    pub(crate) fn packets(&self, place: &Place) -> io::Result<u64> {
        let read = |message: &Message<'_>| match place.handle {
            Some(_) => counted_packets(&Expression::all_of(message)),
            None => be64(attribute(message.attribute(CHAIN_COUNTERS)?, COUNTER_PACKETS)?),
        };
        Ok(self.get(place, read)?.unwrap_or(0))
    }

    /// Reads the rule, or the chain for a policy. `None` if it does not exist.
    fn get<T>(&self, place: &Place, read: impl Fn(&Message<'_>) -> Option<T>) -> io::Result<Option<T>> {
        let kind = if place.handle.is_some() { GET_RULE } else { GET_CHAIN };
        let request = |request: &mut Writer| {
            select(request, &place.table);
            if let Some(handle) = place.handle {
                request.text(RULE_CHAIN, &place.chain);
                request.attribute(RULE_HANDLE, &handle.to_be_bytes());
            } else {
                request.text(CHAIN_NAME, &place.chain);
            }
        };

        let mut found = None;
        match self.tables.socket().ask(kind, 0, request, |message| found = read(&message)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(found),
        }
    }
}

/// Begins a request about one table.
fn select(request: &mut Writer, table: &str) {
    let (family, name) = table.split_once(' ').unwrap_or_default();
    request.nfgen((0..=u8::MAX).find(|number| family_name(*number) == family).unwrap_or(0), 0);
    request.text(TABLE, name);
}

fn chain(message: &Message<'_>) -> Option<OtherChain> {
    let is_nat = message.attribute(CHAIN_TYPE).is_some_and(|kind| text(kind) == "nat");
    let place = message.attribute(CHAIN_HOOK).and_then(hook_place);

    Some(OtherChain {
        table: table_of(message)?,
        name: text(message.attribute(CHAIN_NAME)?),
        hook: place.map(|(point, priority)| Hook { point, priority, is_nat }),
        policy_drops: message.attribute(CHAIN_POLICY).and_then(be32) == Some(DROP),
        is_counted: message.attribute(CHAIN_COUNTERS).is_some(),
    })
}
