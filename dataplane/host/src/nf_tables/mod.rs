//! Reads nf_tables by netlink. `nat_rules`, `forward_policies` and `other_tables` are about the tables of other programs. The dataplane
//! reads and changes its own table with the same socket. Calls block as long as the kernel works.

mod base_chains;
mod container_networks;
pub mod docker_matches;
mod extensions;
mod forward_policies;
mod nat_expressions;
mod nat_rules;
mod other_tables;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::net::netlink;

pub(crate) use self::base_chains::{IPV4, IPV6};
pub(crate) use self::other_tables::{CHAIN_NAME, OtherFilters};
pub use self::other_tables::{
    CHAIN_POLICY, GET_CHAIN, GET_SETS, RULE_EXPRESSIONS, TABLE, VERDICT_CODE, family_name, has_drop, table_of,
};
use crate::netlink::Socket;
use crate::netlink::wire::{Message, NLM_F_DUMP, Writer, be32};

/// The name of our table, in the family `inet`.
pub const OWN_TABLE: &str = "appliance";

/// `NFPROTO_INET`.
pub const INET: u8 = 1;
/// The nf_tables subsystem of nfnetlink.
pub const SUBSYSTEM: u16 = 10;
/// `NFT_MSG_GETTABLE`.
pub const GET_TABLE: u16 = SUBSYSTEM << 8 | 1;
/// `NFT_MSG_NEWRULE`.
pub const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;
/// `NFT_MSG_GETRULE`.
pub const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
/// `NFT_MSG_GETSETELEM`.
pub const GET_ELEMENTS: u16 = SUBSYSTEM << 8 | 13;
/// `NFT_MSG_NEWGEN`.
pub const NEW_GENERATION: u16 = SUBSYSTEM << 8 | 15;
/// `NFT_MSG_GETGEN`.
const GET_GENERATION: u16 = SUBSYSTEM << 8 | 16;
/// `NFTA_GEN_ID`.
pub const GENERATION_ID: u16 = 1;
/// `NFTA_TABLE_FLAGS`.
const TABLE_FLAGS: u16 = 2;
/// `NFTA_RULE_CHAIN`.
pub const RULE_CHAIN: u16 = 2;
/// The flag `dormant` of a table: its base chains are not called.
pub const DORMANT: u32 = 1;

/// Maximum number of attempts if other processes commit during a listing.
const DUMP_ATTEMPTS: usize = 8;

/// A socket to nf_tables.
pub struct NfTables {
    socket: Mutex<Socket>,
}

impl NfTables {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open() -> io::Result<NfTables> {
        Ok(NfTables { socket: Mutex::new(Socket::open(Some(netlink::NETFILTER))?) })
    }

    /// The generation of the ruleset, which changes with every commit of any process.
    pub fn generation(&self) -> io::Result<u32> {
        let mut generation = None;
        let each = |answer: Message<'_>| {
            if answer.kind == NEW_GENERATION {
                generation = answer.attribute(GENERATION_ID).and_then(be32);
            }
        };
        self.socket().ask(GET_GENERATION, 0, |request| request.nfgen(0, 0), each)?;
        generation.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Lists objects.
    pub fn dump<T: PartialEq>(
        &self,
        kind: u16,
        request: impl Fn(&mut Writer),
        read: impl Fn(Message<'_>) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        consistent_listing(|found| {
            self.socket().ask(kind, NLM_F_DUMP, &request, |answer| found.extend(read(answer)))
        })
    }

    /// The socket, for one request or batch.
    pub fn socket(&self) -> MutexGuard<'_, Socket> {
        // After a panic, answers may be left unread. They are ignored because of their sequence numbers.
        self.socket.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repeats `list`, which returns false if a process has committed meanwhile. The kernel reports that also for a commit to
/// another table, which can happen during each attempt. So a listing also counts if it equals the previous one.
pub fn consistent_listing<T: PartialEq>(
    mut list: impl FnMut(&mut Vec<T>) -> io::Result<bool>,
) -> io::Result<Vec<T>> {
    let mut previous = None;
    for _ in 0..DUMP_ATTEMPTS {
        let mut found = Vec::new();
        if list(&mut found)? || previous.as_ref() == Some(&found) {
            return Ok(found);
        }
        previous = Some(found);
    }
    Err(io::Error::other("other processes keep changing the ruleset"))
}

/// The flags in the answer about a table.
pub fn table_flags(message: &Message<'_>) -> u32 {
    message.attribute(TABLE_FLAGS).and_then(be32).unwrap_or_default()
}
