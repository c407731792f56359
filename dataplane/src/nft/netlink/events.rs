//! Receives the kernel's announcements of commits to nf_tables.
//!
//! The kernel sends one message for each changed object, and then one with the new *generation* (its counter of commits) and the process.
//! This file combines them into one `Commit`, and describes the changes of our table in words for the report. If the socket's buffer
//! overflows, an `Overrun` stands for the lost events.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;

use appliance_host::netlink::wire::{Message, be32, messages, text};
use appliance_host::netlink::{RECEIVE_BYTES, async_socket, from_kernel, set_receive_buffer, socket};
use appliance_host::nf_tables::{DORMANT, GENERATION_ID, INET, SUBSYSTEM, table_flags};
use rustix::net::{RecvFlags, SocketAddrAny, netlink};
use tokio::io::unix::AsyncFd;

/// `NFNLGRP_NFTABLES`, as a bit.
pub(super) const GROUP: u32 = 1 << (7 - 1);
/// The size of the socket's buffer. Loading 100,000 prefixes causes 200,000 messages of about 100 bytes.
const BUFFER_BYTES: usize = 16 * 1_024 * 1_024;
/// Datagrams that one call of `drain` reads, in case other processes commit without end.
const DRAIN_MAX: usize = 10_000;
/// Changes of one commit that the report names.
const REPORTED_CHANGES_MAX: usize = 3;
/// In all messages about objects: the table.
const TABLE: u16 = 1;
/// In messages about rules and other objects: the chain or the name.
const NAME: u16 = 2;
const SET_NAME: u16 = 2;
const CHAIN_NAME: u16 = 3;
const GENERATION_PID: u16 = 2;
const GENERATION_PROCESS: u16 = 3;
const NEW_ELEMENTS: u8 = 12;
const DELETED_ELEMENTS: u8 = 14;
const NEW_GENERATION: u8 = 15;

/// An event of nf_tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KernelEvent {
    /// A process committed.
    Commit(Commit),
    /// Events were lost.
    Overrun,
}

/// A commit of any process, including this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The new generation.
    pub generation: u32,
    /// The changes of our table in words; empty if there are none.
    pub changes: String,
    /// The sets of our table whose members have changed.
    pub sets: BTreeSet<String>,
    /// The process, for example `nft (pid 4711)`.
    pub process: String,
}

/// Receives commits.
pub struct Events {
    socket: AsyncFd<OwnedFd>,
    table: String,
    buffer: Vec<u8>,
    reader: Reader,
}

/// Combines the messages of each commit.
#[derive(Default)]
struct Reader {
    ready: Vec<KernelEvent>,
    changes: Vec<String>,
    /// The number of further changes that did not fit into `changes`.
    unnamed: usize,
    sets: BTreeSet<String>,
}

impl Events {
    /// Receives events of the network namespace of the calling thread. Changes of `table` are described.
    pub fn listen(table: &str) -> io::Result<Events> {
        let fd = socket(Some(netlink::NETFILTER), GROUP)?;
        let _ = set_receive_buffer(&fd, BUFFER_BYTES);
        let buffer = vec![0; RECEIVE_BYTES];
        Ok(Events { socket: async_socket(fd)?, table: table.to_owned(), buffer, reader: Reader::default() })
    }

    /// Waits for at least one event. Cancel-safe.
    pub async fn next(&mut self) -> io::Result<Vec<KernelEvent>> {
        loop {
            let ready = self.take();
            if !ready.is_empty() {
                return Ok(ready);
            }
            let mut guard = self.socket.readable().await?;
            let read = |socket: &AsyncFd<OwnedFd>| {
                Ok(rustix::net::recvfrom(socket, &mut self.buffer[..], RecvFlags::empty())?)
            };
            match guard.try_io(read) {
                Ok(Ok((_, length, from))) => self.received(length, from.as_ref()),
                Ok(Err(error)) if is_overrun(&error) => self.reader.overrun(),
                Ok(Err(error)) => return Err(error),
                Err(_would_block) => {}
            }
        }
    }

    /// Returns the events that have arrived, without waiting.
    pub fn drain(&mut self) -> Vec<KernelEvent> {
        self.empty_buffer();
        self.take()
    }

    /// Makes room in the socket's buffer. The next call of `next` or `drain` returns the events.
    pub fn empty_buffer(&mut self) {
        for _ in 0..DRAIN_MAX {
            match rustix::net::recvfrom(&self.socket, &mut self.buffer[..], RecvFlags::empty()) {
                Ok((_, length, from)) => self.received(length, from.as_ref()),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::NOBUFS) => self.reader.overrun(),
                // There are no more datagrams, or the socket failed; then `next` returns the error.
                Err(_) => break,
            }
        }
    }

    /// Reads the datagram in the buffer, unless another process sent it.
    fn received(&mut self, length: usize, from: Option<&SocketAddrAny>) {
        if from_kernel(from) {
            self.reader.datagram(&self.table, self.buffer.get(..length).unwrap_or(&self.buffer));
        }
    }

    fn take(&mut self) -> Vec<KernelEvent> {
        std::mem::take(&mut self.reader.ready)
    }
}

impl Reader {
    fn overrun(&mut self) {
        *self = Reader { ready: std::mem::take(&mut self.ready), ..Reader::default() };
        self.ready.push(KernelEvent::Overrun);
    }

    fn datagram(&mut self, table: &str, bytes: &[u8]) {
        for message in messages(bytes).filter(|message| message.kind >> 8 == SUBSYSTEM) {
            if message.kind as u8 == NEW_GENERATION {
                let event = self.commit(&message);
                self.ready.extend(event);
            } else if is_about(&message, table) {
                self.change(&message);
            }
        }
    }

    fn change(&mut self, message: &Message<'_>) {
        if matches!(message.kind as u8, NEW_ELEMENTS | DELETED_ELEMENTS) {
            self.sets.extend(message.attribute(SET_NAME).map(text));
        }

        let change = describe(message);
        if self.changes.contains(&change) {
            return;
        }
        if self.changes.len() < REPORTED_CHANGES_MAX { self.changes.push(change) } else { self.unnamed += 1 }
    }

    fn commit(&mut self, message: &Message<'_>) -> Option<KernelEvent> {
        let generation = be32(message.attribute(GENERATION_ID)?)?;
        let name = message.attribute(GENERATION_PROCESS).map(text).unwrap_or_default();
        let pid = message.attribute(GENERATION_PID).and_then(be32).unwrap_or_default();
        let mut changes = std::mem::take(&mut self.changes).join(", ");
        if std::mem::take(&mut self.unnamed) > 0 {
            changes.push_str(" and more");
        }

        let sets = std::mem::take(&mut self.sets);
        Some(KernelEvent::Commit(Commit {
            generation,
            changes,
            sets,
            process: format!("{name} (pid {pid})"),
        }))
    }
}

/// Whether a message is about our table. Tables of other families can have the same name.
fn is_about(message: &Message<'_>, table: &str) -> bool {
    message.payload.first() == Some(&INET) && message.attribute(TABLE).map(text).as_deref() == Some(table)
}

fn is_overrun(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::NOBUFS.raw_os_error())
}

/// Describes one change, for example `added rule to chain input`. The numbers are the kernel's `NFT_MSG_*`.
fn describe(message: &Message<'_>) -> String {
    let named = |kind| message.attribute(kind).map(text).unwrap_or_default();
    match message.kind as u8 {
        0 if table_flags(message) & DORMANT != 0 => "set the table dormant".to_owned(),
        0 => "added the table".to_owned(),
        2 => "deleted the table".to_owned(),
        3 => format!("added chain {}", named(CHAIN_NAME)),
        5 => format!("deleted chain {}", named(CHAIN_NAME)),
        6 => format!("added rule to chain {}", named(NAME)),
        8 => format!("deleted rule from chain {}", named(NAME)),
        9 => format!("added set {}", named(SET_NAME)),
        11 => format!("deleted set {}", named(SET_NAME)),
        NEW_ELEMENTS => format!("added elements to set {}", named(SET_NAME)),
        DELETED_ELEMENTS => format!("deleted elements from set {}", named(SET_NAME)),
        18 | 22 => format!("added object {}", named(NAME)),
        20 | 24 => format!("deleted object {}", named(NAME)),
        other => format!("message {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use appliance_host::netlink::wire::Writer;

    fn message(kind: u16, body: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let mut writer = Writer::default();
        let open = writer.message(SUBSYSTEM << 8 | kind, 0, 0);
        writer.nfgen(1, 0);
        body(&mut writer);
        writer.end_message(open);
        writer.bytes().to_vec()
    }

    fn rule(table: &str) -> Vec<u8> {
        message(6, |writer| {
            writer.text(TABLE, table);
            writer.text(NAME, "input");
        })
    }

    fn generation(generation: u32) -> Vec<u8> {
        message(u16::from(NEW_GENERATION), |writer| {
            writer.attribute(GENERATION_ID, &generation.to_be_bytes());
            writer.attribute(GENERATION_PID, &4711u32.to_be_bytes());
            writer.text(GENERATION_PROCESS, "nft");
        })
    }

    #[test]
    fn commit_has_its_process_and_the_changes_of_our_table() {
        let mut reader = Reader::default();
        reader.datagram("t", &[rule("t"), rule("t"), rule("other")].concat());
        assert_eq!(reader.ready, [], "the commit is not complete");
        reader.datagram("t", &[generation(7), rule("other"), generation(8)].concat());
        let commit = |generation, changes: &str| {
            KernelEvent::Commit(Commit {
                generation,
                changes: changes.into(),
                sets: BTreeSet::new(),
                process: "nft (pid 4711)".into(),
            })
        };
        assert_eq!(reader.ready, [commit(7, "added rule to chain input"), commit(8, "")]);
    }

    #[test]
    fn commit_has_all_sets_whose_members_have_changed() {
        let members = |kind: u8, table: &str, set: &str| {
            message(kind.into(), |writer| {
                writer.text(TABLE, table);
                writer.text(SET_NAME, set);
            })
        };
        let added = ["a", "b", "c", "d"].map(|set| members(NEW_ELEMENTS, "t", set)).concat();
        let others = [members(DELETED_ELEMENTS, "t", "e"), members(NEW_ELEMENTS, "other", "f")].concat();

        let mut reader = Reader::default();
        reader.datagram("t", &[added, others, generation(1), rule("t"), generation(2)].concat());

        let sets = reader.ready.iter().map(|event| match event {
            KernelEvent::Commit(commit) => String::from_iter(commit.sets.iter().cloned()),
            KernelEvent::Overrun => "overrun".to_owned(),
        });
        assert_eq!(Vec::from_iter(sets), ["abcde", ""]);
    }

    #[test]
    fn dormant_tables_are_named_and_other_families_are_ignored() {
        let table = |flags: u32| {
            message(0, |writer| {
                writer.text(TABLE, "t");
                writer.attribute(2, &flags.to_be_bytes());
            })
        };
        let mut other_family = rule("t");
        other_family[16] = 2;
        let mut reader = Reader::default();
        reader.datagram("t", &[table(1), generation(1), table(0), generation(2)].concat());
        reader.datagram("t", &[other_family, generation(3)].concat());
        let changes = reader.ready.iter().map(|event| match event {
            KernelEvent::Commit(commit) => &commit.changes[..],
            KernelEvent::Overrun => "overrun",
        });
        assert_eq!(changes.collect::<Vec<_>>(), ["set the table dormant", "added the table", ""]);
    }

    #[test]
    fn overrun_discards_the_incomplete_commit() {
        let mut reader = Reader::default();
        reader.datagram("t", &rule("t"));
        reader.overrun();
        reader.datagram("t", &generation(9));
        assert!(
            matches!(&reader.ready[..], [KernelEvent::Overrun, KernelEvent::Commit(commit)] if commit.changes.is_empty())
        );
    }
}
