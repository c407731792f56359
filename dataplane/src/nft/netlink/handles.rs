//! Reads the handles of rules, by which the node notices that another process has changed a rule.
//!
//! The kernel gives each new rule a new handle. But `nft replace rule` keeps the handle and can keep the comment, so this file adds a
//! hash of the expressions to the upper bits of each handle.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use appliance_host::netlink::wire::{Message, Writer, attribute, attributes, be64, text};
use appliance_host::nf_tables::{GET_RULE, NEW_RULE, RULE_CHAIN, RULE_EXPRESSIONS};

use crate::nft::netlink::{Netlink, RULE_HANDLE, name_table};

pub(super) const EXPRESSION_NAME: u16 = 1;
pub(super) const EXPRESSION_DATA: u16 = 2;

/// For more chains, one request for the whole table is faster.
const CHAIN_REQUESTS_MAX: usize = 200;

impl Netlink {
    /// The handles of the rules in at least these chains of `table`, in order. The upper 32 bits are the hash.
    pub fn handles(&self, table: &str, chains: &[&str]) -> io::Result<BTreeMap<String, Vec<u64>>> {
        let requests =
            if chains.len() > CHAIN_REQUESTS_MAX { vec![None] } else { chains.iter().map(Some).collect() };
        let mut handles: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for chain in requests {
            let request = |request: &mut Writer| {
                name_table(request, table);
                chain.iter().for_each(|chain| request.text(RULE_CHAIN, chain));
            };
            for (chain, handle) in self.tables.dump(GET_RULE, request, |answer| rule_handle(&answer))? {
                handles.entry(chain).or_default().push(handle);
            }
        }
        Ok(handles)
    }
}

/// The chain of a rule, and its handle with the hash.
pub(super) fn rule_handle(answer: &Message<'_>) -> Option<(String, u64)> {
    if answer.kind != NEW_RULE {
        return None;
    }
    let hash = hash(answer.attribute(RULE_EXPRESSIONS).unwrap_or_default());
    Some((text(answer.attribute(RULE_CHAIN)?), hash << 32 ^ be64(answer.attribute(RULE_HANDLE)?)?))
}

/// Hashes the expressions of a rule. It leaves out what differs between two listings: counters, and the empty attributes that align
/// others.
fn hash(expressions: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (_, expression) in attributes(expressions) {
        let name = attribute(expression, EXPRESSION_NAME).unwrap_or_default();
        name.hash(&mut hasher);
        let data =
            attribute(expression, EXPRESSION_DATA).filter(|_| name != b"counter\0").unwrap_or_default();
        attributes(data).filter(|(_, value)| !value.is_empty()).for_each(|field| field.hash(&mut hasher));
    }
    hasher.finish()
}
