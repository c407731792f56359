//! Finds other tables of the host that can drop packets.

use std::collections::BTreeSet;
use std::io;

use crate::nft::netlink::elements::{INET, SUBSYSTEM};
use crate::nft::netlink::wire::{Message, NLM_F_DUMP, attribute, attributes, be32, text};
use crate::nft::netlink::{GET_RULE, NEW_RULE, Netlink};

// Constants of the kernel, from `linux/netfilter/nf_tables.h`.

/// `NFT_MSG_GETCHAIN`.
const GET_CHAIN: u16 = SUBSYSTEM << 8 | 4;
/// `NFT_MSG_NEWCHAIN`.
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
/// `NFTA_CHAIN_TABLE` and `NFTA_RULE_TABLE`.
const TABLE: u16 = 1;
/// `NFTA_CHAIN_POLICY`.
const CHAIN_POLICY: u16 = 5;
/// `NFTA_RULE_EXPRESSIONS`.
const RULE_EXPRESSIONS: u16 = 4;
/// `NFTA_EXPR_NAME` and `NFTA_TARGET_NAME`.
const NAME: u16 = 1;
/// `NFTA_EXPR_DATA`, `NFTA_IMMEDIATE_DATA` and `NFTA_DATA_VERDICT`.
const DATA: u16 = 2;
/// `NFTA_VERDICT_CODE`.
const VERDICT_CODE: u16 = 1;
/// `NF_DROP`.
const DROP: u32 = 0;

impl Netlink {
    /// The tables besides `inet own` with a rule or a chain policy that drops or rejects packets, for example `ip filter`.
    pub(crate) fn other_tables_that_drop(&self, own: &str) -> io::Result<BTreeSet<String>> {
        let mut tables = BTreeSet::new();
        let mut each = |answer: Message<'_>| {
            let drops = match answer.kind {
                NEW_CHAIN => answer.attribute(CHAIN_POLICY).and_then(be32) == Some(DROP),
                NEW_RULE => answer.attribute(RULE_EXPRESSIONS).is_some_and(has_drop),
                _ => false,
            };
            let is_own = |family: u8, table: &str| family == INET && table == own;
            if let (true, Some(family), Some(table)) =
                (drops, answer.payload.first(), answer.attribute(TABLE).map(text))
                && !is_own(*family, &table)
            {
                tables.insert(format!("{} {table}", family_name(*family)));
            }
        };
        for kind in [GET_CHAIN, GET_RULE] {
            self.locked().ask(kind, NLM_F_DUMP, |request| request.nfgen(0, 0), &mut each)?;
        }
        Ok(tables)
    }
}

/// Whether one of the expressions drops or rejects the packet.
fn has_drop(expressions: &[u8]) -> bool {
    attributes(expressions).any(|(_, expression)| {
        let data = attribute(expression, DATA).unwrap_or_default();
        match attribute(expression, NAME).map(text).as_deref() {
            Some("reject") => true,
            Some("immediate") => {
                let verdict = attribute(data, DATA).and_then(|value| attribute(value, DATA));
                verdict.and_then(|verdict| attribute(verdict, VERDICT_CODE)).and_then(be32) == Some(DROP)
            }
            // Written by iptables-nft.
            Some("target") => {
                attribute(data, NAME).is_some_and(|name| matches!(&text(name)[..], "DROP" | "REJECT"))
            }
            _ => false,
        }
    })
}

/// The name that nft uses for a family.
pub(super) fn family_name(family: u8) -> &'static str {
    match family {
        INET => "inet",
        2 => "ip",
        3 => "arp",
        5 => "netdev",
        7 => "bridge",
        10 => "ip6",
        _ => "unknown",
    }
}
