//! Reads the counters of the rules.
//!
//! A rule that is written again begins at zero. But the kernel announces its deletion with the last value, so no packet is lost
//! between two listings, unless the socket for these announcements overflows.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;

use appliance_host::netlink::wire::{Message, NLM_F_DUMP, Writer, attribute, attributes, be64, text};
use appliance_host::netlink::{read_waiting, set_receive_buffer, socket};
use appliance_host::nf_tables::{GET_RULE, INET, RULE_CHAIN, RULE_EXPRESSIONS, SUBSYSTEM};
use rustix::net::netlink::NETFILTER;

use crate::nft::netlink::handles::{EXPRESSION_DATA, EXPRESSION_NAME};
use crate::nft::netlink::{Netlink, RULE_HANDLE, TABLE_NAME, comment, events, name_table};
use crate::nft::ruleset::WATCH;

const DELETED_RULE: u16 = SUBSYSTEM << 8 | 8;
pub(super) const COUNTER_PACKETS: u16 = 2;
/// The nested attributes of an immediate expression: data, verdict, chain.
const VERDICT_CHAIN: [u16; 3] = [2, 2, 2];

/// For the announcements of about 2,000 rules.
const BUFFER_BYTES: usize = 1_024 * 1_024;
/// Datagrams that one call reads, in case other processes commit without end.
const READ_MAX: usize = 10_000;

/// A rule with a counter.
#[derive(Clone, Debug, PartialEq)]
pub struct Count {
    /// The name of its chain.
    pub chain: String,
    /// Its label.
    pub label: String,
    /// The hash of its content.
    pub fingerprint: u64,
    /// The packets since the last call.
    pub packets: u64,
    /// The chain to which it jumps or goes.
    pub target: Option<String>,
    /// Whether it is gone.
    pub is_deleted: bool,
    /// The kernel's number of the rule.
    pub handle: u64,
}

/// The counters of one table.
pub struct Counters {
    table: String,
    netlink: Netlink,
    announcements: OwnedFd,
    /// The values in the last listing, by handle and fingerprint.
    listed: BTreeMap<(u64, u64), u64>,
    /// The earlier values of the rules that were missing in that listing. The announcement of their deletion can still arrive.
    missing: BTreeMap<(u64, u64), u64>,
}

impl Counters {
    /// Opens the sockets in the network namespace of the calling thread.
    pub fn open(table: &str) -> io::Result<Counters> {
        let announcements = socket(Some(NETFILTER), events::GROUP)?;
        set_receive_buffer(&announcements, BUFFER_BYTES)?;
        Ok(Counters {
            table: table.to_owned(),
            netlink: Netlink::open()?,
            announcements,
            listed: BTreeMap::new(),
            missing: BTreeMap::new(),
        })
    }

    /// All rules with a counter, and those that were deleted since the last call. The first call has their whole values.
    pub fn read(&mut self) -> io::Result<Vec<Count>> {
        // First the rules that were deleted since the last call, from the announcements.
        let mut counts = Vec::new();
        read_waiting(&self.announcements, self.netlink.tables.socket().parts().1, READ_MAX, |message| {
            if message.kind == DELETED_RULE {
                counts.extend(count(&self.table, &message));
            }
        });
        for deleted in &mut counts {
            let key = (deleted.handle, deleted.fingerprint);
            let before = self.listed.remove(&key).or_else(|| self.missing.remove(&key));
            deleted.packets = since(before, deleted.packets);
        }

        // Then the rules that exist. Each takes its earlier value out of `missing`, so only those that are gone stay there.
        let listed = self.netlink.tables.dump(
            GET_RULE,
            |request| name_table(request, &self.table),
            |rule| count(&self.table, &rule),
        )?;
        self.missing = std::mem::take(&mut self.listed);
        for rule in listed {
            let key = (rule.handle, rule.fingerprint);
            self.listed.insert(key, rule.packets);
            counts.push(Count { packets: since(self.missing.remove(&key), rule.packets), ..rule });
        }

        // These counters belong to no policy.
        counts.retain(|count| !count.chain.starts_with(WATCH));
        Ok(counts)
    }
}

impl Netlink {
    /// The sum of the counters in a short chain. 0 if the chain does not exist.
    pub(crate) fn packets(&self, table: &str, chain: &str) -> io::Result<u64> {
        let request = |request: &mut Writer| {
            name_table(request, table);
            request.text(RULE_CHAIN, chain);
        };

        let mut packets = 0_u64;
        self.tables.socket().ask(GET_RULE, NLM_F_DUMP, request, |rule| {
            packets = packets.wrapping_add(count(table, &rule).map_or(0, |count| count.packets));
        })?;
        Ok(packets)
    }
}

/// The packets since the value `before`. A counter that has become smaller was reset, so its whole value is new.
fn since(before: Option<u64>, now: u64) -> u64 {
    now.checked_sub(before.unwrap_or(0)).unwrap_or(now)
}

/// Reads a rule of our table, with the whole value of its counter. `None` for a rule without a counter or without a label.
fn count(table: &str, rule: &Message<'_>) -> Option<Count> {
    // The data of the rule's expressions with this name.
    let named = |name: &'static [u8]| {
        let expressions = attributes(rule.attribute(RULE_EXPRESSIONS).unwrap_or_default());
        expressions.filter_map(move |(_, expression)| {
            attribute(expression, EXPRESSION_DATA)
                .filter(|_| attribute(expression, EXPRESSION_NAME) == Some(name))
        })
    };

    let counter = named(b"counter\0").next()?;
    let comment = comment(rule)?;
    let is_in_our_table =
        rule.payload.first() == Some(&INET) && rule.attribute(TABLE_NAME).map(text).as_deref() == Some(table);
    if !is_in_our_table {
        return None;
    }

    let (fingerprint, label) = comment.split_once(' ')?;
    Some(Count {
        chain: text(rule.attribute(RULE_CHAIN)?),
        label: label.to_owned(),
        fingerprint: u64::from_str_radix(fingerprint, 16).ok()?,
        packets: be64(attribute(counter, COUNTER_PACKETS)?)?,
        target: named(b"immediate\0")
            .find_map(|data| VERDICT_CHAIN.into_iter().try_fold(data, attribute))
            .map(text),
        is_deleted: rule.kind == DELETED_RULE,
        handle: be64(rule.attribute(RULE_HANDLE)?)?,
    })
}
