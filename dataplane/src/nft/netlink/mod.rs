//! The netlink interface to nf_tables, for what nft does too slowly.
//!
//! It changes set members (milliseconds for one member of 100,000, where nft needs a second), reads the generation,
//! lists the table, and receives `events`. Everything else goes through nft, which also replaces netlink
//! where it is forbidden.
//!
//! Calls block as long as the kernel works. Each message of a batch has its own sequence number, so an error names the
//! set.

pub(crate) mod counters;
pub(crate) mod dns_packets;
mod elements;
pub mod events;
mod handles;
pub(crate) mod members;
pub(crate) mod other_rule;
pub(crate) mod other_rules;
pub(crate) mod queue_rule;
pub(crate) mod samples;
mod structure;
mod timed_set;
pub(crate) mod trace;

use std::io;

use appliance_host::netlink::wire::{self, Message, NLMSG_ERROR, Writer};
use appliance_host::nf_tables::{DORMANT, GET_TABLE, INET, NfTables, RULE_HANDLE, SUBSYSTEM, table_flags};

pub(crate) use crate::nft::netlink::elements::SetChange;
use crate::nft::netlink::elements::{Batch, batch};

const NEW_TABLE: u16 = SUBSYSTEM << 8;
/// In requests for a table or its rules: the name of the table.
const TABLE_NAME: u16 = 1;
const RULE_USER_DATA: u16 = 7;

/// A larger batch (about 600,000 prefixes) goes through nft, which does not need one buffer for it.
const BATCH_BYTES_MAX: usize = 48 * 1_024 * 1_024;
const ERESTART: i32 = 85;
const ENOENT: i32 = 2;
const EPERM: i32 = 1;

/// Why a batch was not committed.
#[derive(Debug)]
pub enum NetlinkError {
    /// Another process committed after the generation was read.
    Stale,
    /// This set does not exist.
    Missing(String),
    /// The kernel refused the change of this set.
    Refused {
        /// The name of the set.
        set: String,
        /// The error of the kernel.
        error: io::Error,
    },
    /// Netlink cannot be used for this batch. nft may still work.
    Io(io::Error),
}

impl From<io::Error> for NetlinkError {
    fn from(error: io::Error) -> NetlinkError {
        NetlinkError::Io(error)
    }
}

/// A socket to nf_tables.
pub struct Netlink {
    tables: NfTables,
}

impl Netlink {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open() -> io::Result<Netlink> {
        Ok(Netlink { tables: NfTables::open()? })
    }

    /// The queries that concern all tables.
    pub fn tables(&self) -> &NfTables {
        &self.tables
    }

    /// Whether `table` is dormant; false if it does not exist.
    pub fn dormant(&self, table: &str) -> io::Result<bool> {
        Ok(self.flags(table)?.is_some_and(|flags| flags & DORMANT != 0))
    }

    /// Whether the base chains of `table` are called.
    pub(crate) fn is_active(&self, table: &str) -> io::Result<bool> {
        Ok(self.flags(table)?.is_some_and(|flags| flags & DORMANT == 0))
    }

    /// The flags of `table`; `None` if it does not exist.
    fn flags(&self, table: &str) -> io::Result<Option<u32>> {
        let mut flags = None;
        let each = |answer: Message<'_>| {
            if answer.kind == NEW_TABLE {
                flags = Some(table_flags(&answer));
            }
        };
        match self.tables.socket().ask(GET_TABLE, 0, |request| name_table(request, table), each) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(flags),
        }
    }

    /// Commits all `changes` in one transaction. Fails if another process has committed after `generation`.
    pub(crate) fn change(
        &self,
        table: &str,
        changes: &[SetChange<'_>],
        generation: u32,
    ) -> Result<(), NetlinkError> {
        self.commit(|first| batch(table, changes, generation, first))
    }

    /// Commits a batch. `encode` gets its first sequence number.
    fn commit(&self, encode: impl FnOnce(u32) -> Batch) -> Result<(), NetlinkError> {
        let mut socket = self.tables.socket();
        let batch = encode(socket.next_sequence());
        if batch.bytes.len() > BATCH_BYTES_MAX {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge).into());
        }
        socket.send_batch(&batch.bytes, batch.last)?;

        // The kernel answers each message that it refuses, and acknowledges the last one. The first error is the cause.
        let mut refused = None;
        loop {
            let answered = socket.receive(|answer| {
                let Some(errno) = answer.errno().filter(|_| answer.kind == NLMSG_ERROR) else { return false };
                let is_of_batch = (batch.first..=batch.last).contains(&answer.sequence);
                if errno != 0 && is_of_batch && refused.is_none() {
                    // The first message only begins the batch, so `sets` starts with the second one.
                    let set = answer
                        .sequence
                        .checked_sub(batch.first + 1)
                        .and_then(|at| batch.sets.get(at as usize));
                    refused = Some((errno, set.cloned().unwrap_or_default()));
                }
                // A response to the first or the last message ends the wait.
                answer.sequence == batch.last || answer.sequence == batch.first
            })?;
            if answered {
                return refused.map_or(Ok(()), |(errno, set)| Err(batch_error(errno, set)));
            }
        }
    }
}

fn batch_error(errno: i32, set: String) -> NetlinkError {
    let error = io::Error::from_raw_os_error(errno);
    match errno {
        ERESTART => NetlinkError::Stale,
        EPERM => NetlinkError::Io(error),
        ENOENT => NetlinkError::Missing(set),
        _ => NetlinkError::Refused { set, error },
    }
}

/// Writes the body of a request about one table.
fn name_table(request: &mut Writer, table: &str) {
    request.nfgen(INET, 0);
    request.text(TABLE_NAME, table);
}

/// The comment of a rule.
fn comment(rule: &Message<'_>) -> Option<String> {
    // The type of a comment is 0.
    let [0, length, rest @ ..] = rule.attribute(RULE_USER_DATA)? else { return None };
    rest.get(..usize::from(*length)).map(wire::text)
}
