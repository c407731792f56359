//! Reads nf_tables by netlink. The dataplane reads and changes its own table with the same socket. Calls block as long as the kernel works.
//!
//! ```text
//!   listing ─► ruleset, sets ──────┬─► docker_matches ─► other_tables, container_networks
//!              expression,         └─► branches ─┬─────► forward_policies, kubernetes, bans
//!              extensions              fields    └─────► nat_walk ─► nat_rules
//! ```
//!
//! Only `listing` asks the kernel about the tables of other programs, and only `expression` and `extensions` decode their rules.
//! The other files are pure functions on the result, which `tests` checks with recorded rulesets. `legacy` feeds the
//! rules of iptables-legacy into `bans`.
//!
//! These terms are used throughout the folder:
//!
//! | term | meaning | example |
//! |---|---|---|
//! | branch | one effect of a rule, with its conditions | `tcp dport vmap { 22 : accept, 25 : drop }` has two |
//! | way | the conditions under which a packet gets from a base chain to a rule | TCP port 80, for a rule behind `tcp dport 80 jump web` |
//! | walk | a search from a base chain through all its jumps | from PREROUTING to each DNAT rule of Docker |
//! | chance | a condition that picks connections at random or in turn | kube-proxy's choice of a pod |

mod bans;
mod branches;
mod condition;
mod container_networks;
pub mod docker_matches;
mod expression;
mod extensions;
mod fields;
mod forward_policies;
mod kubernetes;
mod legacy;
mod listing;
mod nat_rules;
mod nat_walk;
mod numbers;
mod other_tables;
mod ruleset;
mod sets;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::net::netlink;

pub use self::bans::ClientRules;
pub use self::expression::{Expression, Loaded, Nat, Operator, Register, Verdict};
pub use self::extensions::{Match, MatchKind, Target};
pub use self::legacy::legacy_bans;
pub(crate) use self::nat_rules::ForeignNat;
pub use self::numbers::*;
pub(crate) use self::other_tables::OtherFilters;
pub use self::ruleset::{family_name, table_flags, table_of};
use crate::netlink::Socket;
use crate::netlink::wire::{Message, NLM_F_DUMP, Writer, be32};

/// The name of our table, in the family `inet`.
pub const OWN_TABLE: &str = "appliance";

/// `NFT_MSG_GETGEN`.
const GET_GENERATION: u16 = SUBSYSTEM << 8 | 16;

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
