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
mod members;
mod nat_expressions;
mod nat_rules;
mod other_tables;
pub(crate) mod queue_rule;
pub(crate) mod samples;
mod structure;
mod timed_set;
pub(crate) mod trace;
pub(crate) mod wire;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, sockopt};
use tokio::io::unix::AsyncFd;

pub(crate) use crate::nft::netlink::elements::SetChange;
use crate::nft::netlink::elements::{Batch, INET, SUBSYSTEM, batch};
use crate::nft::netlink::wire::{
    Message, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, Writer, be32, messages,
};

const GET_TABLE: u16 = SUBSYSTEM << 8 | 1;
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;
const GET_GENERATION: u16 = SUBSYSTEM << 8 | 16;
const NEW_GENERATION: u16 = SUBSYSTEM << 8 | 15;
const GENERATION_ID: u16 = 1;
/// In requests for a table or its rules: the name of the table.
const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
/// The flag `dormant` of a table: its base chains are not called.
const DORMANT: u32 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
const RULE_USER_DATA: u16 = 7;

/// The kernel answers before the send call returns, so a longer wait is useless.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A part of a listing has up to 32 KiB. An error contains the refused message, which has up to 64 KiB.
const RECEIVE_BYTES: usize = 128 * 1_024;
/// A larger batch (about 600,000 prefixes) goes through nft, which does not need one buffer for it.
const BATCH_BYTES_MAX: usize = 48 * 1_024 * 1_024;
/// Maximum number of attempts if other processes commit during a listing.
const DUMP_ATTEMPTS: usize = 8;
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
    socket: Mutex<Socket>,
}

/// A socket for requests.
pub(crate) struct Socket {
    fd: OwnedFd,
    sequence: u32,
    buffer: Vec<u8>,
}

impl Netlink {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open() -> io::Result<Netlink> {
        Ok(Netlink { socket: Mutex::new(Socket::open(Some(netlink::NETFILTER))?) })
    }

    /// The generation of the ruleset, which changes with every commit of any process.
    pub fn generation(&self) -> io::Result<u32> {
        let mut generation = None;
        let each = |answer: Message<'_>| {
            if answer.kind == NEW_GENERATION {
                generation = answer.attribute(GENERATION_ID).and_then(be32);
            }
        };
        self.locked().ask(GET_GENERATION, 0, |request| request.nfgen(0, 0), each)?;
        generation.ok_or_else(|| io::ErrorKind::InvalidData.into())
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
        match self.locked().ask(GET_TABLE, 0, |request| name_table(request, table), each) {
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
        let mut socket = self.locked();
        let batch = encode(socket.sequence);
        if batch.bytes.len() > BATCH_BYTES_MAX {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge).into());
        }
        socket.sequence = batch.last.wrapping_add(1);
        socket.send(&batch.bytes)?;
        let mut refused = None;
        loop {
            let answered = socket.receive(|answer| {
                let Some(errno) = answer.errno().filter(|_| answer.kind == NLMSG_ERROR) else { return false };
                if errno != 0 && refused.is_none() && (batch.first..=batch.last).contains(&answer.sequence) {
                    let set = answer
                        .sequence
                        .checked_sub(batch.first + 1)
                        .and_then(|at| batch.sets.get(at as usize));
                    refused = Some((errno, set.cloned().unwrap_or_default()));
                }
                answer.sequence == batch.last || answer.sequence == batch.first
            })?;
            if answered {
                return refused.map_or(Ok(()), |(errno, set)| Err(batch_error(errno, set)));
            }
        }
    }

    /// Lists objects.
    fn dump<T: PartialEq>(
        &self,
        kind: u16,
        request: impl Fn(&mut Writer),
        read: impl Fn(Message<'_>) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        consistent_listing(|found| {
            self.locked().ask(kind, NLM_F_DUMP, &request, |answer| found.extend(read(answer)))
        })
    }

    fn locked(&self) -> std::sync::MutexGuard<'_, Socket> {
        // After a panic, answers may be left unread. They are ignored because of their sequence numbers.
        self.socket.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Repeats `list`, which returns false if a process has committed meanwhile. The kernel reports that also for a commit to
/// another table, which can happen during each attempt. So a listing also counts if it equals the previous one.
fn consistent_listing<T: PartialEq>(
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

fn table_flags(message: &Message<'_>) -> u32 {
    message.attribute(TABLE_FLAGS).and_then(be32).unwrap_or_default()
}

/// A netlink socket in the network namespace of the calling thread, listening to `groups`.
pub(crate) fn socket(protocol: Option<Protocol>, groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | if groups == 0 { SocketFlags::empty() } else { SocketFlags::NONBLOCK };
    let fd = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    rustix::net::bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    Ok(fd)
}

impl Socket {
    /// Opens a socket in the network namespace of the calling thread.
    pub(crate) fn open(protocol: Option<Protocol>) -> io::Result<Socket> {
        let fd = socket(protocol, 0)?;
        sockopt::set_socket_timeout(&fd, sockopt::Timeout::Recv, Some(ANSWER_TIMEOUT))?;
        Ok(Socket { fd, sequence: 1, buffer: vec![0; RECEIVE_BYTES] })
    }

    /// Sends a request and calls `each` for every answer. Returns false if a change made a listing inconsistent.
    pub(crate) fn ask(
        &mut self,
        kind: u16,
        flags: u16,
        body: impl FnOnce(&mut Writer),
        mut each: impl FnMut(Message<'_>),
    ) -> io::Result<bool> {
        let sequence = self.request(kind, flags, body)?;
        let (mut failed, mut consistent) = (None, true);
        let is_listing = flags & NLM_F_DUMP != 0;
        while !self.receive(|answer| {
            if answer.sequence != sequence {
                return false;
            }
            consistent &= answer.flags & NLM_F_DUMP_INTR == 0;
            let is_last = !is_listing || matches!(answer.kind, NLMSG_ERROR | NLMSG_DONE);
            match answer.kind {
                // A listing that fails after its first part has the error in its last message.
                NLMSG_ERROR | NLMSG_DONE => failed = answer.errno().filter(|errno| *errno > 0),
                _ => each(answer),
            }
            is_last
        })? {}
        failed.map_or(Ok(consistent), |errno| Err(io::Error::from_raw_os_error(errno)))
    }

    /// The payloads of a listing, which ends once it has at least `count`. Only closing the socket ends a listing early.
    pub(crate) fn list_first(mut self, kind: u16, header: &[u8], count: usize) -> io::Result<Vec<Vec<u8>>> {
        self.request(kind, NLM_F_DUMP, |request| request.raw(header))?;
        let (mut payloads, mut failed, mut is_done) = (Vec::new(), None, false);
        while !is_done && payloads.len() < count {
            is_done = self.receive(|answer| {
                let is_last = matches!(answer.kind, NLMSG_ERROR | NLMSG_DONE);
                if is_last {
                    failed = answer.errno().filter(|errno| *errno > 0);
                } else {
                    payloads.push(answer.payload.to_vec());
                }
                is_last
            })?;
        }
        failed.map_or(Ok(payloads), |errno| Err(io::Error::from_raw_os_error(errno)))
    }

    /// Sends a request, and returns its sequence number.
    fn request(&mut self, kind: u16, flags: u16, body: impl FnOnce(&mut Writer)) -> io::Result<u32> {
        let sequence = self.sequence;
        self.sequence = sequence.wrapping_add(1);
        let mut request = Writer::default();
        let message = request.message(kind, NLM_F_REQUEST | flags, sequence);
        body(&mut request);
        request.end_message(message);
        self.send(request.bytes())?;
        Ok(sequence)
    }

    /// Sends a batch with one call, as the kernel requires. The socket's buffer must be large enough.
    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        // The kernel's own overhead counts too.
        let wanted = bytes.len() * 2;
        if sockopt::socket_send_buffer_size(&self.fd)? < wanted {
            sockopt::set_socket_send_buffer_size_force(&self.fd, wanted)?;
        }
        let sent = rustix::net::send(&self.fd, bytes, SendFlags::empty())?;
        if sent == bytes.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
    }

    /// Receives one datagram and calls `handle` for its messages, which returns true for the last answer. Returns whether
    /// the last answer has arrived. Datagrams of other processes are ignored.
    fn receive(&mut self, mut handle: impl FnMut(Message<'_>) -> bool) -> io::Result<bool> {
        let (_, length, from) = rustix::net::recvfrom(&self.fd, &mut self.buffer[..], RecvFlags::empty())?;
        if !from_kernel(from.as_ref()) {
            return Ok(false);
        }
        let received = self.buffer.get(..length).unwrap_or(&self.buffer);
        let mut done = false;
        for message in messages(received) {
            done |= handle(message);
        }
        Ok(done)
    }
}

/// Enlarges the buffer of a socket. Without the privilege, it gets the size that the system allows.
fn set_receive_buffer(socket: &OwnedFd, bytes: usize) -> io::Result<()> {
    let forced = sockopt::set_socket_recv_buffer_size_force(socket, bytes);
    Ok(forced.or_else(|_| sockopt::set_socket_recv_buffer_size(socket, bytes))?)
}

/// Calls `each` for the messages that have arrived, in at most `datagrams`. Returns whether the kernel has lost some.
fn read_waiting(
    socket: &OwnedFd,
    buffer: &mut [u8],
    datagrams: usize,
    mut each: impl FnMut(Message<'_>),
) -> bool {
    let mut lost = false;
    for _ in 0..datagrams {
        match rustix::net::recvfrom(socket, &mut *buffer, RecvFlags::DONTWAIT) {
            Ok((_, length, from)) if from_kernel(from.as_ref()) => {
                messages(buffer.get(..length).unwrap_or_default()).for_each(&mut each);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::NOBUFS) => lost = true,
            Err(error) => return lost || error != Errno::AGAIN,
        }
    }
    lost
}

/// The comment of a rule.
fn comment(rule: &Message<'_>) -> Option<String> {
    // The type of a comment is 0.
    let [0, length, rest @ ..] = rule.attribute(RULE_USER_DATA)? else { return None };
    rest.get(..usize::from(*length)).map(wire::text)
}

/// Makes a socket asynchronous.
#[expect(
    deprecated,
    reason = "the replacement is unsafe; nothing closes this socket, because `AsyncFd` owns it"
)]
pub(crate) fn async_socket(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::new(fd)
}

/// Whether a datagram is from the kernel.
pub(crate) fn from_kernel(from: Option<&rustix::net::SocketAddrAny>) -> bool {
    from.and_then(|from| SocketAddrNetlink::try_from(from.clone()).ok()).is_some_and(|from| from.pid() == 0)
}
